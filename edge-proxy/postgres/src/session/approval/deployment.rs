//! Lets a deployment drop tables and columns that hold no data. The check runs in the session's own transaction.

use writ_model::DurationMs;

use crate::gate::{Gate, PostgresDecision};
use crate::session::freshness::{FreshnessTracker, probe};
use crate::session::protocol::replies::ReplyTracker;
use crate::session::{PostgresEnforcer, StepContext};
use crate::wire::frame;

/// The time for which a guarded statement waits while its transaction holds locks. It stops waiting earlier if
/// another session needs one.
pub(crate) const HOLD_TIMEOUT_WITH_LOCKS: DurationMs = DurationMs::from_seconds(30);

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
            Some(row.and_then(frame::read_data_row).is_some_and(|row| row == [Some(&b"f"[..])]));
    }

    /// Finds out whether the tables and columns that a migration's statement drops are empty, in
    /// which case it needs no approval. The first call sends a query (a "probe") to the server, and
    /// a later call picks up the answer from `self`.
    ///
    /// Returns `None` until the answer is known, `Some(true)` if they are empty, and `Some(false)`
    /// if they have data or cannot be checked.
    pub(in crate::session) fn poll_destroys_no_data(
        &mut self,
        decision: &PostgresDecision,
        gate: &impl Gate,
        replies: &mut ReplyTracker,
        freshness: &mut FreshnessTracker,
        enforcer: &PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) -> Option<bool> {
        // If the statement is not one whose loss of data can be checked, it still needs its
        // approval.
        let Some(destroyed) = gate.destroyed_data(decision) else { return Some(false) };
        let query = destroyed.data_exists_sql();

        // The query needs a connection without pending replies, and a transaction that can run it.
        if freshness.probe.is_some() || !replies.check_all_answered_or_flush(cx) {
            return None;
        }
        if replies.is_transaction_failed() {
            return Some(false);
        }

        // A stored answer is used only once, and only for the query that produced it.
        let last_check = std::mem::take(self);
        if let Some(is_empty) = last_check.is_empty
            && last_check.query == query
        {
            return Some(is_empty);
        }

        probe::start_data_loss_probe(freshness, &query, replies, enforcer, cx);
        self.query = query;
        None
    }
}
