//! The error for a client that gets no session.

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
