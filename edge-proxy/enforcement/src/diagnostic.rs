//! The errors and notices that the edge itself sends.

use writ_model::ApprovalId;
use writ_model::sqlstate::SqlState;

use crate::decision::StatementDecision;

/// An error or a notice for the client. The engine encodes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiagnosticMessage {
    /// `ERROR`, `FATAL` or `NOTICE`.
    pub severity: &'static str,
    /// The SQLSTATE.
    pub code: SqlState,
    /// The primary message.
    pub message: String,
    /// The details, `rule=… request=… epoch=…`. Omitted if empty.
    pub detail: String,
    /// The next step. Omitted if empty.
    pub hint: String,
}

impl DiagnosticMessage {
    /// An error that leaves the session usable.
    #[must_use]
    pub fn error(code: SqlState, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self {
            severity: "ERROR",
            code,
            message: message.into(),
            detail: String::new(),
            hint: hint.into(),
        }
    }

    /// An error that ends the session.
    #[must_use]
    pub fn fatal(code: SqlState, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { severity: "FATAL", ..Self::error(code, message, hint) }
    }

    /// A message that is no error.
    #[must_use]
    pub fn notice(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { severity: "NOTICE", ..Self::error(SqlState("00000"), message, hint) }
    }

    /// Adds the rules and the epoch of a decision, and its approval request.
    #[must_use]
    pub fn with_decision(self, decision: &StatementDecision, request: Option<&ApprovalId>) -> Self {
        Self { detail: decision.diagnostic_detail(request), ..self }
    }
}
