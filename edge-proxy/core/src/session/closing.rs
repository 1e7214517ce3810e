//! Ends a session without reporting a committed change as an error (E10).
//!
//! A cancel request can arrive after the commit. A session that must end therefore waits for the answer to a statement
//! that may commit. If no answer comes, the client is told that the outcome is unknown.

use writ_model::facts::SessionEffect;
use writ_model::sqlstate;

use super::limits::implicit_transaction::ImplicitTransaction;
use super::protocol::pending::PendingReply;
use super::protocol::replies::{CopyInState, TransactionStatus};
use super::{Session, StepContext};
use crate::gate::Gate;
use crate::wire::frame::{self, FrameScan};
use crate::wire::write::DiagnosticMessage;

/// The largest answer that a closing session waits for, in bytes.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

/// Returns true if the server can commit a change without a further message from the edge.
#[must_use]
pub fn may_commit<G: Gate>(session: &Session<G>) -> bool {
    match session.usage.meter.as_ref().map_or(&ImplicitTransaction::No, |meter| &meter.wrap) {
        ImplicitTransaction::No => {}
        ImplicitTransaction::Commit(_) => {
            return session
                .replies
                .pending
                .iter()
                .filter_map(PendingReply::run)
                .all(|run| run.sqlstate.is_none());
        }
        ImplicitTransaction::Begin(_)
        | ImplicitTransaction::Inside(_)
        | ImplicitTransaction::Rollback(_) => return false,
    }
    let replies = &session.replies;
    let is_idle = replies.transaction == TransactionStatus::Idle;
    // The statements before a lone Sync are no longer known.
    let mut has_changes = matches!(replies.pending.front(), Some(PendingReply::Sync));
    replies.copy_in != CopyInState::Running
        && replies.pending.iter().any(|pending| {
            let run = pending.run().filter(|run| run.refusal.is_none() && run.sqlstate.is_none());
            let facts = run.map(|run| &run.ruling.facts);
            has_changes |= facts.is_some_and(|it| it.may_write() || !it.opaque.is_empty());
            facts.is_some_and(|it| it.session.contains(&SessionEffect::TransactionEnd))
                || (is_idle && has_changes && ends_series(pending))
        })
}

fn ends_series(pending: &PendingReply) -> bool {
    matches!(pending, PendingReply::Query(_) | PendingReply::Sync)
}

/// Replaces [`Session::on_upstream`] in a closing session. It passes on only the answers of statements that have
/// completed. Returns the number of bytes consumed, or `None` once the session should end.
pub fn on_upstream<G: Gate>(
    session: &mut Session<G>,
    input: &[u8],
    cx: &mut StepContext<'_>,
) -> Option<usize> {
    if !may_commit(session) {
        return None;
    }
    let (mut at, mut completed) = (session.frames.upstream_pass + session.frames.upstream_drop, 0);
    while let FrameScan::Frame(header) = frame::scan(input.get(at..).unwrap_or_default())
        && at + header.total <= input.len().min(ANSWER_BYTES_MAX)
    {
        at += header.total;
        match header.tag {
            b'C' => completed = at,
            b'Z' => return Some(session.on_upstream(input.get(..at)?, cx)),
            b'E' if completed > 0 => return Some(session.on_upstream(input.get(..completed)?, cx)),
            b'E' => {
                note_failed(session);
                return None;
            }
            b'G' => {
                session.replies.copy_in = CopyInState::Running;
                return None;
            }
            _ => {}
        }
    }
    (input.len() < ANSWER_BYTES_MAX).then_some(0)
}

/// Records that the first query or series in flight has failed.
fn note_failed<G: Gate>(session: &mut Session<G>) {
    for pending in &mut session.replies.pending {
        if let PendingReply::Query(run) | PendingReply::Execute(run) | PendingReply::Wrap(run) =
            pending
        {
            run.note_error(sqlstate::ADMIN_SHUTDOWN.0.as_bytes());
        }
        if ends_series(pending) {
            break;
        }
    }
}

/// Returns the error to end the session with in place of `message`, if a change may still commit. The statements'
/// records get its code too.
pub(super) fn unknown_outcome<G: Gate>(
    session: &mut Session<G>,
    message: &DiagnosticMessage,
) -> Option<DiagnosticMessage> {
    if !may_commit(session) {
        return None;
    }
    for pending in &mut session.replies.pending {
        if let PendingReply::Query(run) | PendingReply::Execute(run) | PendingReply::Wrap(run) =
            pending
        {
            run.note_error(sqlstate::OUTCOME_UNKNOWN.0.as_bytes());
        }
    }
    let hint = "the last change may have committed; check before you run it again".into();
    Some(DiagnosticMessage { code: sqlstate::OUTCOME_UNKNOWN, hint, ..message.clone() })
}
