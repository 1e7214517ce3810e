//! The results and errors of statements, in a form that is the same for every engine.

use std::sync::Arc;

use writ_enforcement::DiagnosticMessage;
use writ_model::sqlstate;

use crate::refusal::ClientRefusal;

/// The part of a row that a client keeps, in bytes.
pub(crate) const ROW_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Cancels the running or held statement of one session.
pub(crate) type CancelHandle = Arc<dyn Fn() + Send + Sync>;

/// The types that a reader of results treats differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueKind {
    Integer,
    /// A decimal or floating-point number.
    Fraction,
    /// `t` or `f`.
    Boolean,
    Other,
}

/// One value in text format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RawValue<'a> {
    /// `None` is NULL.
    pub(crate) bytes: Option<&'a [u8]>,
    /// True if the end of the value is missing.
    pub(crate) is_truncated: bool,
}

/// Receives the parts of a result as they arrive.
pub(crate) trait ResultSink: Send {
    /// Starts a result with these columns.
    fn set_columns(&mut self, columns: Vec<(String, ValueKind)>);
    /// Receives a row, which has one value for each column.
    fn add_row(&mut self, values: &[RawValue<'_>]);
    /// Receives a notice of the edge or the database.
    fn add_notice(&mut self, text: &str);
    /// Receives the id of an approval request that the statement waits for.
    fn note_hold(&mut self, request: &str);
}

/// The effect of a statement that did not succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// The statement was refused or rolled back. The session is still usable.
    Rejected,
    /// Like `Rejected`, but the statement changed too many rows, and its next run is held for approval.
    NeedsApproval,
    /// The session ended, so the statement's effect is unknown.
    Lost,
}

/// The reason that a login or a statement did not succeed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StatementError {
    pub(crate) kind: FailureKind,
    pub(crate) sqlstate: String,
    pub(crate) message: String,
    pub(crate) hint: String,
    /// The ids of the deciding rules, separated by commas. `None` if the error is not a decision.
    pub(crate) rules: Option<String>,
}

impl StatementError {
    pub(crate) fn rejected(sqlstate: &str, message: String, hint: String) -> Self {
        Self {
            kind: FailureKind::Rejected,
            sqlstate: sqlstate.to_owned(),
            message,
            hint,
            rules: None,
        }
    }

    pub(crate) fn unavailable(message: &str) -> Self {
        Self::rejected(sqlstate::UNAVAILABLE.0, message.to_owned(), String::new())
    }

    pub(crate) fn session_ended() -> Self {
        Self { kind: FailureKind::Lost, ..Self::unavailable("the session ended unexpectedly") }
    }
}

impl From<ClientRefusal> for StatementError {
    fn from(ClientRefusal { code, reason, hint }: ClientRefusal) -> Self {
        Self::rejected(code.0, reason, hint)
    }
}

impl From<DiagnosticMessage> for StatementError {
    fn from(error: DiagnosticMessage) -> Self {
        Self {
            kind: if error.severity == "FATAL" { FailureKind::Lost } else { FailureKind::Rejected },
            rules: error.decision.map(|it| it.rules),
            ..Self::rejected(error.code.0, error.message, error.hint)
        }
    }
}
