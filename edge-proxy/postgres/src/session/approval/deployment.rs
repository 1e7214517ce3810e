//! Lets a deployment drop tables and columns that hold no data. The check runs in the session's own transaction.

use writ_model::{DurationMs, Verdict};
use writ_policy::session::deployment::APPROVED_RULE;

use crate::gate::{Gate, StatementDecision};
use crate::session::freshness::probe;
use crate::session::{Session, StepContext};
use crate::wire::frame;

/// The time for which a guarded statement waits while its transaction holds locks. It stops waiting earlier if
/// another session needs one.
pub(super) const EXPIRES_WITH_LOCKS: DurationMs = DurationMs::from_seconds(30);

/// The answer to the last check, until its statement is admitted.
#[derive(Debug, Default)]
pub(crate) struct DataCheck {
    query: String,
    is_empty: Option<bool>,
}

impl DataCheck {
    /// Stores the row that the probe returned. Without one, there may be data.
    pub(in crate::session) fn on_row(&mut self, row: Option<&[u8]>) {
        self.is_empty =
            Some(row.and_then(frame::data_row).is_some_and(|row| row == [Some(&b"f"[..])]));
    }
}

/// Returns the decision to record if a held statement destroys no data after all. Returns `None` while
/// the check is pending.
pub(in crate::session) fn allowed_if_empty<G: Gate>(
    session: &mut Session<G>,
    decision: &StatementDecision,
    cx: &mut StepContext<'_>,
) -> Option<Option<StatementDecision>> {
    let Some(query) = session.gate.destroyed_data(decision).map(|it| it.data_query()) else {
        return Some(None);
    };
    if session.freshness.probe.is_some() || !session.replies.drained(cx) {
        return None;
    }
    if session.replies.has_failed() {
        return Some(None);
    }
    let check = std::mem::take(&mut session.apart.changes.data_check);
    if let Some(is_empty) = check.is_empty.filter(|_| check.query == query) {
        let rule = APPROVED_RULE.parse().ok().filter(|_| is_empty);
        return Some(rule.and_then(|rule| decision.overridden(rule, Verdict::Allow)));
    }
    probe::ask_for_data(session, &query, cx);
    session.apart.changes.data_check.query = query;
    None
}

/// Returns the end of a hint for DDL that did not run, which a migration tool may have sent.
pub(super) fn suggestion(decision: &StatementDecision) -> &'static str {
    if decision.facts.has_permanent_ddl() {
        "; a migration tool needs only one approval under `writ migrate`"
    } else {
        ""
    }
}

/// Returns the hint for a statement that a deployment's guard held in vain.
pub(in crate::session) fn next_step(decision: &StatementDecision) -> Option<String> {
    let Verdict::Hold(terms) = &decision.policy.verdict else { return None };
    writ_policy::session::deployment::is_deployment_decision(&decision.policy).then(|| format!("{}; earlier transactions stay committed; correct the migration or the request, and run `writ migrate` again", terms.reason))
}
