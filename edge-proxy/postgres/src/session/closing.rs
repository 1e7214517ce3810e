//! Ends a session without reporting a committed change as an error (E10).
//!
//! A cancel request can arrive after the commit. A session that must end therefore waits for the answer to a statement
//! that may commit. If no answer comes, the client is told that the outcome is unknown.

use writ_enforcement::DiagnosticMessage;
use writ_model::facts::SessionEffect;
use writ_model::{StatementFacts, sqlstate};

use super::limits::implicit_transaction::ImplicitTransaction;
use super::protocol::pending::PendingReply;
use super::protocol::replies::{CopyInState, TransactionStatus};
use super::{PostgresUsage, Session, StepContext};
use crate::gate::Gate;
use crate::session::protocol::replies::ReplyTracker;
use crate::wire::frame::{self, FrameScan, server_tag};

/// The largest answer that a closing session waits for, in bytes.
const CLOSING_REPLY_BYTES_MAX: usize = 64 * 1024;

/// The effects of the statements that have completed since the last ReadyForQuery.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SeriesProgress {
    pub(crate) has_written: bool,
    has_ended_transaction: bool,
}

impl SeriesProgress {
    #[inline]
    pub(crate) fn note_statement_completed(&mut self, facts: &StatementFacts) {
        self.has_written |= may_change_data(facts);
        self.has_ended_transaction |= facts.session.contains(&SessionEffect::TransactionEnd);
    }
}

/// Returns true if the server can commit a change without a further message from the edge.
#[must_use]
pub fn may_commit_in_flight_write<G: Gate>(session: &Session<G>) -> bool {
    session.protocol.replies.may_commit_in_flight_write(&session.enforcer.usage)
}

/// Returns true if a change can commit in a later query or series than the running one. A cancel request does not stop it.
#[must_use]
pub fn has_queued_write<G: Gate>(session: &Session<G>) -> bool {
    let later =
        session.protocol.replies.pending.iter().skip_while(|it| !ends_query_or_series(it)).skip(1);
    let mut facts =
        later.filter_map(PendingReply::running_statement).map(|run| &run.decision.facts);
    may_commit_in_flight_write(session)
        && facts
            .any(|it| may_change_data(it) || it.session.contains(&SessionEffect::TransactionEnd))
}

#[inline]
fn may_change_data(facts: &StatementFacts) -> bool {
    facts.may_write() || !facts.opaque.is_empty()
}

pub(super) fn ends_query_or_series(pending: &PendingReply) -> bool {
    matches!(pending, PendingReply::Query(_) | PendingReply::Sync)
}

/// Handles the server's bytes in place of [`Session::on_upstream_bytes`] once a session must end.
///
/// A change that is in flight may still commit, and the client must not be told that it failed. The
/// session therefore waits for the answer to the oldest pending query, and passes on the results of
/// the statements that have completed.
///
/// Returns `(bytes_consumed, should_end)`.
pub fn on_upstream_while_closing<G: Gate>(
    session: &mut Session<G>,
    input: &[u8],
    cx: &mut StepContext<'_>,
) -> (usize, bool) {
    // The session waits only to learn the outcome of a change that may commit.
    if !may_commit_in_flight_write(session) {
        return (0, true);
    }

    // Look ahead for that outcome, without consuming anything. Skip the rest of any message that is
    // already partly forwarded or discarded.
    let frames = &session.protocol.frames;
    let mut scanned = frames.upstream_forward + frames.upstream_discard;
    let scan_limit = input.len().min(CLOSING_REPLY_BYTES_MAX);
    let mut last_completion_end = 0;
    loop {
        let unscanned = input.get(scanned..).unwrap_or_default();
        let FrameScan::Frame(header) = frame::scan_header(unscanned) else { break };
        scanned += header.total_len;
        if scanned > scan_limit {
            break;
        }

        match header.tag {
            server_tag::COMMAND_COMPLETE => last_completion_end = scanned,
            // The answer is complete, so the client gets all of it.
            server_tag::READY_FOR_QUERY => {
                let replies = input.get(..scanned).unwrap_or_default();
                let consumed = session.on_upstream_bytes(replies, cx);
                let is_fully_consumed = consumed == scanned;
                return (consumed, is_fully_consumed);
            }
            // The statements before an error are passed on first. A later call handles the error.
            server_tag::ERROR if last_completion_end > 0 => {
                let replies = input.get(..last_completion_end).unwrap_or_default();
                let consumed = session.on_upstream_bytes(replies, cx);
                return (consumed, false);
            }
            // The query has failed, so there is no commit left to wait for.
            server_tag::ERROR => {
                note_series_failed(&mut session.protocol.replies);
                return (0, true);
            }
            // A COPY that waits for the client's data cannot commit.
            server_tag::COPY_IN_RESPONSE => {
                session.protocol.replies.copy_in = CopyInState::Running;
                return (0, true);
            }
            _ => {}
        }
    }

    // The session keeps waiting, unless the answer is too large to buffer.
    let is_too_large = input.len() >= CLOSING_REPLY_BYTES_MAX;
    (0, is_too_large)
}

/// Records that the first query or series in flight has failed.
fn note_series_failed(replies: &mut ReplyTracker) {
    replies.series.has_written = false;
    for pending in &mut replies.pending {
        if let PendingReply::Query(run) | PendingReply::Execute(run) | PendingReply::Wrap(run) =
            pending
        {
            run.note_error(sqlstate::ADMIN_SHUTDOWN.0.as_bytes());
        }
        if ends_query_or_series(pending) {
            break;
        }
    }
}

impl ReplyTracker {
    /// Returns true if the server can commit a change without a further message from the edge.
    pub(super) fn may_commit_in_flight_write(&self, usage: &PostgresUsage) -> bool {
        // The edge's own transaction commits only if its COMMIT was sent and nothing has failed.
        if let Some(meter) = &usage.meter {
            match &meter.engine.implicit_tx {
                ImplicitTransaction::No => {}
                ImplicitTransaction::Commit(_) => {
                    let mut runs = self.pending.iter().filter_map(PendingReply::running_statement);
                    return runs.all(|run| run.sqlstate.is_none());
                }
                ImplicitTransaction::Begin(_)
                | ImplicitTransaction::Inside(_)
                | ImplicitTransaction::Rollback(_) => return false,
            }
        }

        // The server is waiting for the end of the COPY data.
        if self.copy_in == CopyInState::Running {
            return false;
        }

        self.has_pending_commit_after_change()
    }

    /// Returns true if the messages that the server has received but not yet answered could commit
    /// a change. It simulates them in order, tracking whether anything has been written and whether
    /// a transaction block is open.
    #[inline]
    fn has_pending_commit_after_change(&self) -> bool {
        // Start from the effects of the statements that have completed since the last
        // ReadyForQuery.
        let SeriesProgress { mut has_written, has_ended_transaction } = self.series;
        let was_in_transaction = self.transaction != TransactionStatus::Idle;
        let mut is_autocommit = !was_in_transaction || has_ended_transaction;
        for pending in &self.pending {
            // A statement that was refused or has failed has no effect.
            if let Some(run) = pending.running_statement()
                && run.refusal.is_none()
                && run.sqlstate.is_none()
            {
                let facts = &run.decision.facts;
                has_written |= may_change_data(facts);

                let is_rollback =
                    facts.session.contains(&SessionEffect::Undo) && facts.statements == 1;
                let commits =
                    facts.session.contains(&SessionEffect::TransactionEnd) && !is_rollback;
                // An explicit commit counts after a write. It also counts if a transaction was
                // already open, because that may have earlier changes.
                if commits && (has_written || was_in_transaction) {
                    return true;
                }
                // A rollback leaves the transaction block.
                is_autocommit |= is_rollback;
            }

            // Outside a transaction block, the end of a query or a Sync commits implicitly.
            if is_autocommit && has_written && ends_query_or_series(pending) {
                return true;
            }
        }
        false
    }

    /// Returns the error to end the session with in place of `message`, if a change may still commit. The statements'
    /// records get its code too.
    pub(super) fn unknown_outcome_error(
        &mut self,
        message: &DiagnosticMessage,
        usage: &PostgresUsage,
    ) -> Option<DiagnosticMessage> {
        if !self.may_commit_in_flight_write(usage) {
            return None;
        }
        for pending in &mut self.pending {
            if let PendingReply::Query(run) | PendingReply::Execute(run) | PendingReply::Wrap(run) =
                pending
            {
                run.note_error(sqlstate::OUTCOME_UNKNOWN.0.as_bytes());
            }
        }
        let hint = "the last change may have committed; check before you run it again".into();
        Some(DiagnosticMessage { code: sqlstate::OUTCOME_UNKNOWN, hint, ..message.clone() })
    }
}
