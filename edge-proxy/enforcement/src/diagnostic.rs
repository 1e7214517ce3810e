//! The errors and notices that the edge itself sends.

use writ_model::sqlstate::SqlState;
use writ_model::{ApprovalId, Epoch};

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
    /// The decision that the message reports, for clients inside the edge. Other clients read `detail`.
    pub decision: Option<Box<ReportedDecision>>,
}

/// The policy decision behind an error or a notice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportedDecision {
    /// The ids of the deciding rules, separated by commas.
    pub rules: String,
    /// The statement's approval request.
    pub request: Option<ApprovalId>,
    /// True if the statement will be held for approval if the session runs it again.
    pub holds_retry: bool,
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
            decision: None,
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
        self.with_rules(decision.policy.deciding_rules().join(","), request, decision.policy.epoch)
    }

    /// Like [`Self::with_decision`], but names `rules` in place of the decision's own.
    pub(crate) fn with_rules(
        self,
        rules: String,
        request: Option<&ApprovalId>,
        epoch: Epoch,
    ) -> Self {
        let detail = match request {
            Some(id) => format!("rule={rules} request={id} epoch={epoch}"),
            None => format!("rule={rules} epoch={epoch}"),
        };
        let reported = ReportedDecision { rules, request: request.cloned(), holds_retry: false };
        Self { detail, decision: Some(Box::new(reported)), ..self }
    }

    /// Sets [`ReportedDecision::holds_retry`].
    pub(crate) fn with_held_retry(mut self, holds_retry: bool) -> Self {
        self.decision.iter_mut().for_each(|reported| reported.holds_retry = holds_retry);
        self
    }
}
