//! Wraps a simple query that runs outside a transaction in the edge's own BEGIN and COMMIT, so that
//! it can be rolled back if it exceeds a limit. The client sees a single statement that commits or
//! fails.

use bytes::BytesMut;
use writ_enforcement::Permit;

use super::metering::FrameAction;
use crate::gate::Gate;
use crate::session::ending::end_on_unexpected_reply;
use crate::session::limits::row_counts;
use crate::session::masking::rollback_oracle::UncommittedGuesses;
use crate::session::pooling::lease::ConnectionLease;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::replies::{ReplyTracker, send_to_client};
use crate::session::running::{RunningStatement, record_statement_outcome};
use crate::session::{PostgresUsage, Session, StepContext};
use crate::wire::frame::{self, tx_status};
use crate::wire::write;

/// The maximum number of ROLLBACK attempts. A cancel request can hit the ROLLBACK.
const ROLLBACK_ATTEMPTS_MAX: u32 = 3;

/// The state of the edge's own transaction.
#[derive(Debug, Default)]
pub(crate) enum ImplicitTransaction {
    /// The statement is not wrapped.
    #[default]
    No,
    /// BEGIN is in flight, and the statement follows it.
    Begin(Permit),
    /// The statement is running. Its last CommandComplete is withheld until the transaction ends.
    Inside(BytesMut),
    /// COMMIT is in flight.
    Commit(BytesMut),
    /// The nth ROLLBACK is in flight.
    Rollback(u32),
}

impl ImplicitTransaction {
    /// Withholds a completion message until the transaction ends. Returns true if it did.
    pub(crate) fn withhold_command_complete(&mut self, whole: &[u8]) -> bool {
        match self {
            Self::Inside(held) => {
                held.extend_from_slice(whole);
                true
            }
            _ => false,
        }
    }
}

impl<G: Gate> Session<G> {
    /// Advances a query that the edge has wrapped in a transaction of its own, in order to roll it
    /// back if it exceeds a limit. The sequence is BEGIN, the client's query, and COMMIT or
    /// ROLLBACK.
    ///
    /// This handles the ReadyForQuery after each of the edge's three commands. `whole` is that
    /// message, and its `body` is the transaction status. The client sees only the last one.
    pub(crate) fn on_implicit_tx_ready_for_query(
        &mut self,
        whole: &[u8],
        body: &[u8],
        cx: &mut StepContext<'_>,
    ) {
        let status = body.first().copied().unwrap_or_default();
        let Some(PendingReply::Wrap(run)) = self.protocol.replies.pending.pop_front() else {
            return;
        };

        match (take_implicit_tx(&mut self.enforcer.usage), status) {
            // BEGIN has opened the transaction, so the client's statement can be sent.
            (ImplicitTransaction::Begin(permit), tx_status::OPEN) => {
                let Session { enforcer, protocol, freshness, .. } = self;
                let decision = std::sync::Arc::clone(&run.decision);
                freshness.note_statement_sent(cx.now, &protocol.replies);
                // Changed rows are counted by reading the server's counters before and after the
                // query.
                row_counts::send_initial_row_count_probe(
                    &decision,
                    protocol,
                    freshness,
                    &mut enforcer.usage,
                    cx,
                );

                let sql = protocol.encoded_sql(&decision);
                write::query_frame(sql, cx.out.statement_buffer(permit));
                self.track_session_effects(&decision, cx);

                let inside = ImplicitTransaction::Inside(BytesMut::new());
                set_implicit_tx(&mut self.enforcer.usage, inside);
                self.protocol.replies.pending.push_back(PendingReply::Query(run));
                return;
            }
            // A cancel request can hit the ROLLBACK and leave the transaction open. It is retried.
            (ImplicitTransaction::Rollback(attempts), tx_status::OPEN | tx_status::FAILED)
                if attempts < ROLLBACK_ATTEMPTS_MAX =>
            {
                write::query_frame(b"ROLLBACK", cx.out.control_buffer());
                set_implicit_tx(
                    &mut self.enforcer.usage,
                    ImplicitTransaction::Rollback(attempts + 1),
                );
                self.protocol.replies.pending.push_back(PendingReply::Wrap(run));
                return;
            }
            // COMMIT has succeeded, so the client gets the query's CommandComplete, which was held
            // back until now.
            (ImplicitTransaction::Commit(withheld_completion), tx_status::IDLE)
                if run.sqlstate.is_none() =>
            {
                send_to_client(&mut self.enforcer.usage, &withheld_completion, cx)
            }
            // The transaction has ended without a commit, so no completion is sent.
            (_, tx_status::IDLE) => {}
            // The edge cannot tell what has happened to the transaction, so the session ends.
            _ => {
                let Session { gate, enforcer, protocol, .. } = self;
                let prepared = &mut protocol.prepared;
                let is_cancelled = true;
                record_statement_outcome(gate, &run, is_cancelled, prepared, enforcer, cx);
                let what = "an unexpected transaction status after BEGIN, COMMIT or ROLLBACK";
                self.end(end_on_unexpected_reply(what), cx);
                return;
            }
        }

        // The transaction is over. This ReadyForQuery now answers the client's query.
        let Session { gate, enforcer, protocol, masking, .. } = self;
        send_to_client(&mut enforcer.usage, whole, cx);
        let is_cancelled = false;
        record_statement_outcome(gate, &run, is_cancelled, &mut protocol.prepared, enforcer, cx);
        masking.guesses.on_transaction_status(body, gate, cx);
        self.on_transaction_status(body, cx);
    }
}

impl ProtocolState {
    /// Sends BEGIN. The statement `run` is forwarded once the transaction is open.
    pub(crate) fn begin_implicit_tx(
        &mut self,
        permit: Permit,
        run: RunningStatement,
        lease: &mut ConnectionLease,
        usage: &mut PostgresUsage,
        cx: &mut StepContext<'_>,
    ) {
        lease.note_unnamed_dropped(&mut self.prepared);
        write::query_frame(b"BEGIN", cx.out.control_buffer());
        set_implicit_tx(usage, ImplicitTransaction::Begin(permit));
        self.replies.pending.push_back(PendingReply::Wrap(run));
        self.replies.end_series();
    }
}

impl ReplyTracker {
    /// Handles an error in the edge's own BEGIN, COMMIT or ROLLBACK. `Pass` means that the client must get it.
    pub(crate) fn on_implicit_tx_error(
        &mut self,
        body: &[u8],
        guesses: &mut UncommittedGuesses,
        usage: &PostgresUsage,
    ) -> FrameAction {
        if let Some(meter) = &usage.meter
            && matches!(meter.engine.implicit_tx, ImplicitTransaction::Rollback(_))
        {
            // The ROLLBACK is retried. The client already has the statement's own error.
            return FrameAction::Drop;
        }

        guesses.on_rollback();
        if let Some(PendingReply::Wrap(run)) = self.pending.front_mut() {
            run.note_error(frame::error_field(body, b'C').unwrap_or_default());
        }
        FrameAction::Pass
    }

    /// Ends the transaction in which the edge has wrapped a client's query, once that query has
    /// been answered. `body` is the transaction status from the query's ReadyForQuery.
    ///
    /// Returns `Drop` after sending COMMIT or ROLLBACK, because the client must get only the
    /// ReadyForQuery that follows that. Returns `Pass` if the query was not wrapped.
    pub(crate) fn end_implicit_tx(
        &mut self,
        body: &[u8],
        guesses: &mut UncommittedGuesses,
        usage: &mut PostgresUsage,
        cx: &mut StepContext<'_>,
    ) -> FrameAction {
        let withheld_completion = match take_implicit_tx(usage) {
            ImplicitTransaction::Inside(withheld_completion) => withheld_completion,
            other_state => {
                // No wrapped statement is running, so the state is put back.
                set_implicit_tx(usage, other_state);
                return FrameAction::Pass;
            }
        };
        let Some(PendingReply::Query(run)) = self.pending.pop_front() else {
            return FrameAction::Pass;
        };

        // Commit only if neither the server nor the edge has failed the statement.
        let is_tx_open = body.first() == Some(&tx_status::OPEN);
        let has_succeeded = run.sqlstate.is_none() && run.refusal.is_none();
        if is_tx_open && has_succeeded {
            write::query_frame(b"COMMIT", cx.out.control_buffer());
            set_implicit_tx(usage, ImplicitTransaction::Commit(withheld_completion));
        } else {
            // Rolled-back writes to masked columns count as guesses at their values.
            guesses.on_rollback();
            write::query_frame(b"ROLLBACK", cx.out.control_buffer());
            let attempt = 1;
            set_implicit_tx(usage, ImplicitTransaction::Rollback(attempt));
        }

        // The query stays pending until the edge's own command has been answered.
        self.pending.push_back(PendingReply::Wrap(run));
        FrameAction::Drop
    }
}

fn set_implicit_tx(usage: &mut PostgresUsage, wrap: ImplicitTransaction) {
    if let Some(meter) = &mut usage.meter {
        meter.engine.implicit_tx = wrap;
    }
}

fn take_implicit_tx(usage: &mut PostgresUsage) -> ImplicitTransaction {
    usage.meter.as_mut().map_or(ImplicitTransaction::No, |meter| {
        std::mem::replace(&mut meter.engine.implicit_tx, ImplicitTransaction::No)
    })
}
