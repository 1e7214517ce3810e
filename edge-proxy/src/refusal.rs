//! The error for a client that gets no session.

use writ_enforcement::DiagnosticMessage;
use writ_model::sqlstate::{self, SqlState};

/// The error that a refused client receives: SQLSTATE, message and hint.
#[derive(Debug)]
pub struct ClientRefusal {
    pub(crate) code: SqlState,
    pub(crate) reason: String,
    pub(crate) hint: String,
}

impl ClientRefusal {
    pub(crate) fn new(code: SqlState, reason: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { code, reason: reason.into(), hint: hint.into() }
    }
}

pub(crate) fn no_config_refusal() -> ClientRefusal {
    ClientRefusal::new(
        sqlstate::UNAVAILABLE,
        "this edge has no configuration yet: it has not reached its control plane",
        "try again in a moment; an operator can check the edge with `writ edges list`",
    )
}

impl From<DiagnosticMessage> for ClientRefusal {
    fn from(message: DiagnosticMessage) -> Self {
        let DiagnosticMessage { code, message, detail, hint, .. } = message;
        let reason = if detail.is_empty() { message } else { format!("{message}: {detail}") };
        Self::new(code, reason, hint)
    }
}

/// Returns the error for a database to which the edge cannot connect.
pub(crate) fn unreachable_refusal(database: &str) -> ClientRefusal {
    ClientRefusal::new(
        sqlstate::UPSTREAM_UNREACHABLE,
        format!("the database {database} cannot be reached from this edge"),
        "try again in a moment; the database owner or an operator can find the cause in the edge's log",
    )
}
