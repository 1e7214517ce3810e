//! Labels in `application_name` that identify the principal of a database connection. They appear
//! in `pg_stat_activity` and in the database's log (`%a` in `log_line_prefix`).
//!
//! The format is `writ:KIND:NAME SESSION CLIENT`: the principal's ID, the session's ID unless the
//! connection is shared, and as much of the client's own application name as fits.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::{PrincipalId, SessionId};
use crate::text::UnknownChoice;

/// The name of the setting.
pub const APPLICATION_NAME: &str = "application_name";
/// The length to which the server truncates `application_name`, in bytes (NAMEDATALEN - 1).
pub const APPLICATION_NAME_BYTES_MAX: usize = 63;
/// The prefix of every label.
const PREFIX: &str = "writ:";
/// The marker at the end of a truncated principal ID.
const TRUNCATION_MARKER: char = '~';

/// The session details that are added to a connection's `application_name`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LabelMode {
    /// None. The client's application name is used as is.
    #[default]
    None,
    /// The principal.
    Principal,
    /// The principal, and the session unless the connection is shared.
    Session,
}

impl LabelMode {
    /// All modes.
    pub const ALL: [Self; 3] = [Self::None, Self::Principal, Self::Session];

    /// Returns the name of the mode.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Principal => "principal",
            Self::Session => "session",
        }
    }

    /// Returns the label of a connection for `principal`, or `None` if labels are disabled. Pass
    /// `session` only if the connection is not shared.
    #[must_use]
    pub fn label_for(
        self,
        principal: &PrincipalId,
        session: Option<&SessionId>,
    ) -> Option<LabelText> {
        let session = match self {
            Self::None => return None,
            Self::Principal => String::new(),
            Self::Session => {
                session.map(|s| format!(" {}", replace_unprintable(s.as_str()))).unwrap_or_default()
            }
        };

        let room = APPLICATION_NAME_BYTES_MAX.saturating_sub(PREFIX.len() + session.len());
        let mut who = replace_unprintable(&principal.to_string());
        if who.len() > room {
            who.truncate(room.saturating_sub(1));
            who.push(TRUNCATION_MARKER);
        }

        let mut text = format!("{PREFIX}{who}{session}");
        text.truncate(APPLICATION_NAME_BYTES_MAX);
        Some(LabelText(text))
    }
}

impl fmt::Display for LabelMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for LabelMode {
    type Err = UnknownChoice;
    fn from_str(text: &str) -> Result<Self, UnknownChoice> {
        let known = Self::ALL.into_iter().find(|one| one.as_str() == text);
        known.ok_or_else(|| UnknownChoice::new(text, &Self::ALL.map(Self::as_str)))
    }
}

/// The label of one connection: printable ASCII, [`APPLICATION_NAME_BYTES_MAX`] bytes at most.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LabelText(String);

impl LabelText {
    /// Returns the full `application_name` for a client whose own application name is `client`.
    #[must_use]
    pub fn application_name(&self, client: &str) -> String {
        let mut name = self.0.clone();
        if !client.is_empty() {
            name.push(' ');
            name.push_str(&replace_unprintable(client));
        }
        name.truncate(APPLICATION_NAME_BYTES_MAX);
        name.truncate(name.trim_end().len());
        name
    }
}

/// Sanitizes a client's application name. Bytes that are not printable ASCII become `?`, as in
/// PostgreSQL before version 16, and the name is truncated to the server's limit.
#[must_use]
pub fn sanitize_client_name(given: &str) -> String {
    let mut name = replace_unprintable(given);
    name.truncate(APPLICATION_NAME_BYTES_MAX);
    name
}

/// Replaces each byte that is not printable ASCII with `?`, so that the result can be truncated at
/// any byte.
fn replace_unprintable(text: &str) -> String {
    text.bytes().map(|byte| if matches!(byte, 32..=126) { char::from(byte) } else { '?' }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(text: &str) -> PrincipalId {
        text.parse().expect("an id")
    }

    fn session() -> SessionId {
        "s-01jdabcdefghjkmnpqrstvwxyz".parse().expect("an id")
    }

    #[test]
    fn a_label_names_the_principal_and_its_own_session() {
        let alice = id("user:alice@corp");
        assert_eq!(LabelMode::None.label_for(&alice, Some(&session())), None);
        let label = LabelMode::Principal.label_for(&alice, Some(&session())).expect("a label");
        assert_eq!(label.application_name("psql"), "writ:user:alice@corp psql");
        assert_eq!(label.application_name(""), "writ:user:alice@corp");
        let label = LabelMode::Session.label_for(&alice, Some(&session())).expect("a label");
        assert_eq!(
            label.application_name("psql"),
            "writ:user:alice@corp s-01jdabcdefghjkmnpqrstvwxyz psql"
        );
        // A connection that sessions share is of none of them.
        let label = LabelMode::Session.label_for(&alice, None).expect("a label");
        assert_eq!(label.application_name("psql"), "writ:user:alice@corp psql");
    }

    #[test]
    fn labels_are_truncated_to_the_server_limit_and_keep_the_session_id() {
        let long = id(&format!("user:{}", "a".repeat(100)));
        let label = LabelMode::Session.label_for(&long, Some(&session())).expect("a label");
        let name = label.application_name("psql");
        assert_eq!(name.len(), APPLICATION_NAME_BYTES_MAX);
        assert!(name.ends_with("aa~ s-01jdabcdefghjkmnpqrstvwxyz"), "{name}");
        for client in
            ["", "x", "a client with a name that is longer than anyone would want it to be"]
        {
            for who in [
                "user:a",
                "user:a@b",
                "service:aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
            ] {
                for label in [LabelMode::Principal, LabelMode::Session] {
                    let name = label
                        .label_for(&id(who), Some(&session()))
                        .expect("a label")
                        .application_name(client);
                    assert!(name.len() <= APPLICATION_NAME_BYTES_MAX, "{name}");
                    assert!(name.starts_with("writ:"), "{name}");
                }
            }
        }
    }

    #[test]
    fn application_names_are_sanitized_to_63_printable_ascii_bytes() {
        assert_eq!(sanitize_client_name("psql"), "psql");
        assert_eq!(sanitize_client_name("é\nx"), "???x");
        assert_eq!(sanitize_client_name(&"x".repeat(64)).len(), 63);
        let label = LabelMode::Principal.label_for(&id("user:zoë"), None).expect("a label");
        assert_eq!(label.application_name("ü"), "writ:user:zo?? ??");
    }

    #[test]
    fn label_modes_round_trip_through_their_names() {
        for label in LabelMode::ALL {
            assert_eq!(label.as_str().parse(), Ok(label));
        }
        assert!(
            "all"
                .parse::<LabelMode>()
                .expect_err("unknown label mode")
                .to_string()
                .contains("principal")
        );
    }
}
