//! How people name a database: as `NAME`, or as `ENVIRONMENT/NAME` if several environments have that
//! name.

/// The reason why a reference does not name exactly one database.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReferenceError {
    /// No database matches.
    #[error("there is no database `{0}`; run `writ databases list` to see which exist")]
    Unknown(String),
    /// Several databases match. The second field has their qualified names.
    #[error("several environments have a database `{0}`; use {choices}", choices = .1.join(" or "))]
    Ambiguous(String, Vec<String>),
}

/// Returns `ENVIRONMENT/NAME`.
#[must_use]
pub fn qualified_name(environment: &str, name: &str) -> String {
    format!("{environment}/{name}")
}

/// Returns the only candidate that `reference` names. `names` returns a candidate's environment and
/// name.
pub fn resolve<T>(
    reference: &str,
    candidates: impl IntoIterator<Item = T>,
    names: impl Fn(&T) -> (&str, &str),
) -> Result<T, ReferenceError> {
    let matches = |candidate: &T| {
        let (environment, name) = names(candidate);
        name == reference || reference.rsplit_once('/') == Some((environment, name))
    };
    let mut found: Vec<T> = candidates.into_iter().filter(matches).collect();
    if found.len() > 1 {
        let choices =
            found.iter().map(&names).map(|(environment, name)| qualified_name(environment, name));
        return Err(ReferenceError::Ambiguous(reference.to_owned(), choices.collect()));
    }
    found.pop().ok_or_else(|| ReferenceError::Unknown(reference.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_name_used_in_two_environments_must_be_qualified() {
        let all = [("prod", "acme"), ("staging", "acme"), ("prod", "shop")];
        let find = |reference| resolve(reference, all, |it| *it).map_err(|it| it.to_string());
        assert_eq!(find("shop"), Ok(("prod", "shop")));
        assert_eq!(find("prod/shop"), Ok(("prod", "shop")));
        assert_eq!(find("staging/acme"), Ok(("staging", "acme")));
        assert!(find("acme").is_err_and(|it| it.ends_with("use prod/acme or staging/acme")));
        assert!(find("staging/shop").is_err_and(|it| it.starts_with("there is no database")));
    }
}
