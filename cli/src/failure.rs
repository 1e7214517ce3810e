//! Command outcomes and their exit codes: success, a negative answer, or a failure with a one-line
//! message.

use std::fmt;

pub(crate) use writ_node::error_chain as chain;

use crate::output::escape_unprintable;

/// The result of a command.
pub(crate) type Result<T> = std::result::Result<T, Failure>;

/// The outcome of a command that ran to completion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandOutcome {
    /// Success. Exit code 0.
    Done,
    /// A negative answer, such as a failed check. Exit code 1.
    No,
}

/// An error that ends a command, with its exit code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    code: u8,
    message: String,
}

impl Failure {
    /// Returns the failure for an error on an open connection.
    #[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
    pub(crate) fn connection_lost(error: std::io::Error) -> Self {
        Self::other(format!("the connection was lost: {error}"))
    }

    /// Creates a failure for something that was refused, not found or unreachable. Exit code 1.
    pub(crate) fn other(message: impl Into<String>) -> Self {
        Self { code: 1, message: message.into() }
    }

    /// Creates a failure for invalid or missing arguments. Exit code 2.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self { code: 2, message: message.into() }
    }

    /// The process exit code.
    pub(crate) fn exit_code(&self) -> u8 {
        self.code
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Keep the message on one line, even if a library's message has several.
        let message = escape_unprintable(&self.message);
        let mut lines = message.lines().map(str::trim).filter(|line| !line.is_empty());
        f.write_str(lines.next().unwrap_or("failed without a message"))?;
        lines.try_for_each(|line| write!(f, "; {line}"))
    }
}

impl From<writ_lake_client::LakeError> for Failure {
    fn from(error: writ_lake_client::LakeError) -> Self {
        Self::other(error.0)
    }
}

impl From<writ_model::database_reference::ReferenceError> for Failure {
    fn from(error: writ_model::database_reference::ReferenceError) -> Self {
        Self::other(error.to_string())
    }
}

impl From<writ_node::NodeError> for Failure {
    fn from(error: writ_node::NodeError) -> Self {
        Self::other(error.to_string())
    }
}

impl From<writ_node::token::InvalidAudience> for Failure {
    fn from(error: writ_node::token::InvalidAudience) -> Self {
        Self::other(error.to_string())
    }
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Self {
        let message = status.message();
        match status.code() {
            tonic::Code::InvalidArgument => Self::usage(message),
            tonic::Code::Unauthenticated => {
                let has_advice = message.contains("get a new one");
                let advice = if has_advice { "" } else { "; get a new one with `writ login`" };
                Self::other(format!(
                    "the control plane does not accept this token: {message}{advice}"
                ))
            }
            tonic::Code::Unavailable => Self::other(format!(
                "the control plane cannot be reached: {}; check WRIT_CONTROL_PLANE and that the control plane is running",
                chain(&status)
            )),
            _ if message.is_empty() => {
                Self::other(format!("the control plane answered {}", status.code()))
            }
            _ => Self::other(message),
        }
    }
}

/// Creates a failure for an operation on the file at `path`.
pub(crate) fn file_error(path: &std::path::Path, error: impl fmt::Display) -> Failure {
    Failure::other(format!("{}: {error}", path.display()))
}

/// Creates a failure for a response that this version cannot read.
pub(crate) fn decode_error(error: impl fmt::Display) -> Failure {
    Failure::other(format!("could not decode the server's response: {error}"))
}

/// Returns the candidate that `word` is probably a misspelling of.
pub(crate) fn closest_spelling<'a>(
    word: &str,
    candidates: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    let distance = |candidate: &&str| strsim::damerau_levenshtein(word, candidate);
    candidates.min_by_key(distance).filter(|best| distance(best) <= (word.len() / 4).min(2))
}

/// Rewrites serde's message about an unknown field, so that it suggests one key instead of listing all.
pub(crate) fn suggest_for_unknown_field(message: &str) -> String {
    let Some((before, rest)) = message.split_once("unknown field ") else {
        return message.to_owned();
    };
    let mut quoted = rest.split('`').skip(1).step_by(2);
    let unknown = quoted.next().unwrap_or_default();
    match closest_spelling(unknown, quoted) {
        Some(meant) => format!("{before}unknown key `{unknown}`; did you mean `{meant}`?"),
        None => format!("{before}unknown key {rest}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_message_is_joined_into_one_line() {
        assert_eq!(Failure::other("a\n  b\n\n").to_string(), "a; b");
        assert_eq!(Failure::other("").to_string(), "failed without a message");
    }

    #[test]
    fn usage_errors_exit_with_2_and_other_failures_with_1() {
        assert_eq!(Failure::from(tonic::Status::invalid_argument("x")).exit_code(), 2);
        assert_eq!(Failure::from(tonic::Status::permission_denied("x")).exit_code(), 1);
        assert_eq!(Failure::from(tonic::Status::not_found("x")).exit_code(), 1);
    }
}
