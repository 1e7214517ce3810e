//! Wraps a simple query that runs outside a transaction in the edge's own BEGIN and COMMIT, so that
//! it can be rolled back if it exceeds a limit. The client sees a single statement that commits or
//! fails.

use bytes::BytesMut;
use writ_enforcement::Permit;

use super::metering::FrameAction;
use crate::gate::Gate;
use crate::session::limits::approved_rows;
use crate::session::protocol::pending::PendingReply;
use crate::session::running::RunningStatement;
use crate::session::{Session, StepContext};
use crate::wire::{frame, write};

/// The maximum number of ROLLBACK attempts. A cancel request can hit the ROLLBACK.
const ROLLBACKS_MAX: u32 = 3;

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
    pub(crate) fn hold_back(&mut self, whole: &[u8]) -> bool {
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
    /// Sends BEGIN. The statement `run` is forwarded once the transaction is open.
    pub(crate) fn begin_wrap(
        &mut self,
        permit: Permit,
        run: RunningStatement,
        cx: &mut StepContext<'_>,
    ) {
        self.note_unnamed_dropped();
        write::query(b"BEGIN", cx.out.control());
        self.set_wrap(ImplicitTransaction::Begin(permit));
        self.replies.pending.push_back(PendingReply::Wrap(run));
        (self.replies.series_open, self.replies.flushed) = (false, true);
    }

    fn set_wrap(&mut self, wrap: ImplicitTransaction) {
        if let Some(meter) = &mut self.enforcer.usage.meter {
            meter.engine.wrap = wrap;
        }
    }

    fn take_wrap(&mut self) -> ImplicitTransaction {
        self.enforcer.usage.meter.as_mut().map_or(ImplicitTransaction::No, |meter| {
            std::mem::replace(&mut meter.engine.wrap, ImplicitTransaction::No)
        })
    }

    /// Sends COMMIT or ROLLBACK once the wrapped statement has been answered.
    pub(crate) fn wrap_up(&mut self, body: &[u8], cx: &mut StepContext<'_>) -> FrameAction {
        let held = match self.take_wrap() {
            ImplicitTransaction::Inside(held) => held,
            other => {
                self.set_wrap(other);
                return FrameAction::Pass;
            }
        };
        let Some(PendingReply::Query(run)) = self.replies.pending.pop_front() else {
            return FrameAction::Pass;
        };
        let ok = body.first() == Some(&b'T') && run.sqlstate.is_none() && run.refusal.is_none();
        if ok {
            write::query(b"COMMIT", cx.out.control());
            self.set_wrap(ImplicitTransaction::Commit(held));
        } else {
            self.note_guess_undone();
            write::query(b"ROLLBACK", cx.out.control());
            self.set_wrap(ImplicitTransaction::Rollback(1));
        }
        self.replies.pending.push_back(PendingReply::Wrap(run));
        FrameAction::Drop
    }

    /// Handles a reply to the edge's own BEGIN, COMMIT or ROLLBACK.
    pub(crate) fn wrap_reply(
        &mut self,
        tag: u8,
        whole: &[u8],
        body: &[u8],
        cx: &mut StepContext<'_>,
    ) {
        match tag {
            b'E' => self.wrap_error(whole, body, cx),
            b'Z' => self.wrap_ready(whole, body, cx),
            b'C' => {}
            other => self.broken(&format!("message type 0x{other:02x} for a transaction"), cx),
        }
    }

    fn wrap_error(&mut self, whole: &[u8], body: &[u8], cx: &mut StepContext<'_>) {
        if let Some(meter) = &mut self.enforcer.usage.meter
            && matches!(meter.engine.wrap, ImplicitTransaction::Rollback(_))
        {
            // The ROLLBACK is retried. The client already has the statement's own error.
            return;
        }
        self.note_guess_undone();
        let code = frame::error_field(body, b'C').unwrap_or_default();
        if let Some(PendingReply::Wrap(run)) = self.replies.pending.front_mut() {
            run.note_error(code);
        }
        self.put(whole, cx);
    }

    fn wrap_ready(&mut self, whole: &[u8], body: &[u8], cx: &mut StepContext<'_>) {
        let status = body.first().copied().unwrap_or_default();
        let Some(PendingReply::Wrap(run)) = self.replies.pending.pop_front() else { return };
        match (self.take_wrap(), status) {
            (ImplicitTransaction::Begin(permit), b'T') => {
                let decision = std::sync::Arc::clone(&run.decision);
                self.note_sent(cx.now);
                approved_rows::count_before(self, cx);
                write::query(self.bytes_of(&decision), cx.out.statement(permit));
                self.note_effects(&decision, cx);
                self.set_wrap(ImplicitTransaction::Inside(BytesMut::new()));
                self.replies.pending.push_back(PendingReply::Query(run));
                return;
            }
            (ImplicitTransaction::Rollback(times), b'T' | b'E') if times < ROLLBACKS_MAX => {
                write::query(b"ROLLBACK", cx.out.control());
                self.set_wrap(ImplicitTransaction::Rollback(times + 1));
                self.replies.pending.push_back(PendingReply::Wrap(run));
                return;
            }
            (ImplicitTransaction::Commit(held), b'I') if run.sqlstate.is_none() => {
                self.put(&held, cx)
            }
            (_, b'I') => {}
            _ => {
                self.finish(&run, true, cx);
                self.broken("an unexpected transaction status after BEGIN, COMMIT or ROLLBACK", cx);
                return;
            }
        }
        self.put(whole, cx);
        self.finish(&run, false, cx);
        self.settle_guesses(body, cx);
        self.note_transaction(body, cx);
    }
}
