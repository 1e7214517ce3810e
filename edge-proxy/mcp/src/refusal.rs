//! The one form in which tools report a refusal or an error.

use serde::{Deserialize, Serialize};
use writ_model::sqlstate;

/// The maximum length of a text in a refusal, in characters. A database error can quote any value.
const TEXT_CHARS_MAX: usize = 1_000;

/// The reason that a call did not succeed, and what the agent can do about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// A stable name for the kind of problem, such as `refused`. The agent guide lists them.
    pub code: String,
    /// The problem, in one sentence.
    pub message: Box<str>,
    /// The ids of the deciding rules, separated by commas. Empty if no rule was involved.
    pub rule: String,
    /// The next step.
    pub next_step: String,
    /// True if the same call may succeed later.
    pub retry: bool,
    /// The SQLSTATE that a PostgreSQL client would get.
    pub sqlstate: Box<str>,
}

/// Returns the start of `text`, with an ellipsis if it was cut.
pub(crate) fn truncate_text(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
        None => text.to_owned(),
    }
}

impl Refusal {
    /// Converts an SQL error with the SQLSTATE `state` into a refusal that an AI agent can act on.
    /// The refusal has a short code, a suggested next step, and a flag that says whether to retry.
    ///
    /// `hint` is the error's own advice, and may be empty.
    #[must_use]
    pub fn from_sqlstate(state: &str, message: impl AsRef<str>, hint: impl AsRef<str>) -> Self {
        // The first two characters of a SQLSTATE are its class.
        let class = state.get(..2).unwrap_or_default();
        let (code, default_step) = match (state, class) {
            ("42501", _) => ("refused", "ask the person you act for"),
            ("54000", _) => ("limit_reached", "ask for less"),
            ("57014", _) => {
                ("cancelled", "make the statement faster, or ask the person you act for")
            }
            ("3D000", _) => ("unknown_database", ""),
            (_, "28") => ("invalid_token", ""),
            // A lock was not available, or the transaction was rolled back.
            ("55P03", _) | (_, "40") => ("conflict", "send the same call again"),
            // A failure of the connection, of resources or of the system, or an intervention.
            (_, "08" | "53" | "57" | "58") => ("unavailable", "try again in a few seconds"),
            _ => ("sql_error", "correct the SQL; describe shows the tables and columns"),
        };
        let retry = matches!(code, "conflict" | "unavailable");

        // The error's own hint is preferred to the default step. The exceptions are two errors
        // whose hints name commands that an agent does not have.
        let next_step = match (code, hint.as_ref()) {
            ("unknown_database", _) => "call databases to see the names",
            ("invalid_token", _) => {
                "ask the person you act for to start a new delegation with `writ agent run`, or to connect this client again"
            }
            (_, "") => default_step,
            (_, hint) => hint,
        };

        Self {
            code: code.to_owned(),
            message: truncate_text(message.as_ref(), TEXT_CHARS_MAX).into(),
            rule: String::new(),
            next_step: truncate_text(next_step, TEXT_CHARS_MAX),
            retry,
            sqlstate: state.into(),
        }
    }

    /// Marks the refusal as Writ's own, made by these rules.
    #[must_use]
    pub fn with_deciding_rules(self, rules: &str) -> Self {
        let refusal =
            if self.code == "cancelled" { Self::not_approved(&self.message) } else { self };
        Self { rule: truncate_text(rules, 300), ..refusal }
    }

    /// Creates the refusal for a token that is not accepted.
    #[must_use]
    pub fn invalid_token(message: &str) -> Self {
        Self::from_sqlstate(sqlstate::AUTHENTICATION.0, message, "")
    }

    /// Creates the refusal for a temporary failure.
    #[must_use]
    pub fn unavailable(message: &str) -> Self {
        Self::from_sqlstate(sqlstate::UNAVAILABLE.0, message, "")
    }

    /// Creates the refusal for a change whose request ended without a grant.
    pub(crate) fn not_approved(message: &str) -> Self {
        let next_step = "nothing was changed; if somebody gave a reason, follow it, and otherwise ask the person you act for before you propose it again";
        Self { code: "not_approved".to_owned(), ..Self::from_sqlstate("57014", message, next_step) }
    }

    /// Creates a refusal by one of the MCP server's own rules, which is named after `code`.
    pub(crate) fn by_mcp_rule(code: &str, state: &str, message: &str, next_step: &str) -> Self {
        let rule = format!("mcp.{}", code.replace('_', "-"));
        Self { code: code.to_owned(), rule, ..Self::from_sqlstate(state, message, next_step) }
    }

    pub(crate) fn invalid_arguments(message: &str, next_step: &str) -> Self {
        Self::by_mcp_rule("invalid_arguments", "22023", message, next_step)
    }

    /// Creates the refusal for a caller that must slow down.
    pub(crate) fn too_many_requests(message: &str, next_step: &str) -> Self {
        Self::by_mcp_rule("too_many_calls", "53400", message, next_step)
    }

    /// Returns true if the MCP server itself refused, so that no session has recorded it.
    pub(crate) fn is_by_mcp_rule(&self) -> bool {
        self.rule.strip_prefix("mcp.") == Some(&self.code.replace('_', "-"))
    }
}
