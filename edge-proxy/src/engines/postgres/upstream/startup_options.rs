//! Puts a session's settings into the startup parameter `options`, as libpq does.
//!
//! Managed endpoints such as Neon's forward only the parameters that libpq sends. The server treats both forms alike.

/// The parameters that callers cannot set, because they come from the database's entry or would change the protocol.
const RESERVED_PARAMETERS: [&str; 4] = ["user", "database", "replication", "options"];
/// The settings that libpq sends as parameters of their own.
const LIBPQ_PARAMETERS: [&str; 2] = ["application_name", "client_encoding"];

/// Returns a setting as an argument, or `None` if the server might split it differently.
fn to_option_argument(name: &str, value: &str) -> Option<String> {
    let is_plain = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"_.".contains(&it));
    // Some locales take these bytes of a UTF-8 character for spaces.
    if !is_plain || value.bytes().any(|it| matches!(it, 0x85 | 0xa0)) {
        return None;
    }
    let escaped = value
        .chars()
        .flat_map(|it| (it <= ' ' || it == '\\').then_some('\\').into_iter().chain([it]));
    Some(format!("-c {name}={}", escaped.collect::<String>()))
}

/// Returns the startup parameters for `settings`. The last value of a name wins.
pub(super) fn to_startup_parameters(settings: &[(String, String)]) -> Vec<(&str, String)> {
    let mut parameters = Vec::new();
    let mut arguments = Vec::new();
    for (index, (name, value)) in settings.iter().enumerate() {
        let is_replaced = settings.iter().skip(index + 1).any(|it| it.0.eq_ignore_ascii_case(name));
        if is_replaced || RESERVED_PARAMETERS.contains(&name.as_str()) {
            continue;
        }
        let argument = to_option_argument(name, value);
        if argument.is_none() || LIBPQ_PARAMETERS.contains(&name.as_str()) {
            parameters.push((name.as_str(), value.clone()));
        }
        arguments.extend(argument);
    }
    parameters.extend((!arguments.is_empty()).then(|| ("options", arguments.join(" "))));
    parameters
}

#[cfg(test)]
mod tests {
    use crate::engines::postgres::upstream::connect;
    use crate::engines::postgres::upstream::testing::{Postgres, query_one};
    use crate::upstream::ConnectLimits;

    #[tokio::test]
    async fn setting_values_cannot_inject_other_startup_options() {
        let server = Postgres::start();
        for value in
            ["", "a -c own.b=x", "a\\ -c own.b=x\\", "a\x0b-cown.b=x\n", "à-cown.b=x", "é=\"'"]
        {
            let settings =
                [("client_encoding", "UTF8"), ("OWN.b", "à"), ("own.b", "kept"), ("own.a", value)]
                    .map(|(name, it)| (name.to_owned(), it.to_owned()));
            let mut session = connect(&server.database(), &settings, &ConnectLimits::default())
                .await
                .expect("connected");
            assert_eq!(
                query_one(
                    &mut session,
                    "SELECT current_setting('own.a') || current_setting('own.b')"
                )
                .await,
                format!("{value}kept")
            );
        }
    }
}
