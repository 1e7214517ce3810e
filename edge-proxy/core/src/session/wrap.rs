//! Wraps a simple query that runs outside a transaction in the edge's own BEGIN and COMMIT, so that
//! it can be rolled back if it exceeds a limit. The client sees a single statement that commits or
//! fails.

use bytes::BytesMut;

use super::metered::Passage;
use super::pending::Pending;
use super::running::Running;
use super::{Cx, Session};
use crate::frame;
use crate::gate::{Gate, Permit};
use crate::write;

/// The maximum number of ROLLBACK attempts. A cancel request can hit the ROLLBACK.
const ROLLBACKS_MAX: u32 = 3;

/// The state of the edge's own transaction.
#[derive(Debug)]
pub(crate) enum Wrap {
    /// The statement is not wrapped.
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

impl Wrap {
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
    pub(crate) fn begin_wrap(&mut self, permit: Permit, run: Running, cx: &mut Cx<'_>) {
        self.note_unnamed_dropped();
        write::query(b"BEGIN", cx.out.control());
        self.set_wrap(Wrap::Begin(permit));
        self.replies.pending.push_back(Pending::Wrap(run));
        (self.replies.series_open, self.replies.flushed) = (false, true);
    }

    fn set_wrap(&mut self, wrap: Wrap) {
        if let Some(meter) = &mut self.usage.meter {
            meter.wrap = wrap;
        }
    }

    fn take_wrap(&mut self) -> Wrap {
        self.usage
            .meter
            .as_mut()
            .map_or(Wrap::No, |meter| std::mem::replace(&mut meter.wrap, Wrap::No))
    }

    /// Sends COMMIT or ROLLBACK once the wrapped statement has been answered.
    pub(crate) fn wrap_up(&mut self, body: &[u8], cx: &mut Cx<'_>) -> Passage {
        let held = match self.take_wrap() {
            Wrap::Inside(held) => held,
            other => {
                self.set_wrap(other);
                return Passage::Pass;
            }
        };
        let Some(Pending::Query(run)) = self.replies.pending.pop_front() else {
            return Passage::Pass;
        };
        let ok = body.first() == Some(&b'T') && run.sqlstate.is_none() && run.refusal.is_none();
        if ok {
            write::query(b"COMMIT", cx.out.control());
            self.set_wrap(Wrap::Commit(held));
        } else {
            self.note_guess_undone();
            write::query(b"ROLLBACK", cx.out.control());
            self.set_wrap(Wrap::Rollback(1));
        }
        self.replies.pending.push_back(Pending::Wrap(run));
        Passage::Drop
    }

    /// Handles a reply to the edge's own BEGIN, COMMIT or ROLLBACK.
    pub(crate) fn wrap_reply(&mut self, tag: u8, whole: &[u8], body: &[u8], cx: &mut Cx<'_>) {
        match tag {
            b'E' => self.wrap_error(whole, body, cx),
            b'Z' => self.wrap_ready(whole, body, cx),
            b'C' => {}
            other => self.broken(&format!("message type 0x{other:02x} for a transaction"), cx),
        }
    }

    fn wrap_error(&mut self, whole: &[u8], body: &[u8], cx: &mut Cx<'_>) {
        if let Some(meter) = &mut self.usage.meter
            && matches!(meter.wrap, Wrap::Rollback(_))
        {
            // The ROLLBACK is retried. The client already has the statement's own error.
            return;
        }
        self.note_guess_undone();
        let code = frame::error_field(body, b'C').unwrap_or_default();
        if let Some(Pending::Wrap(run)) = self.replies.pending.front_mut() {
            run.note_error(code);
        }
        self.put(whole, cx);
    }

    fn wrap_ready(&mut self, whole: &[u8], body: &[u8], cx: &mut Cx<'_>) {
        let status = body.first().copied().unwrap_or_default();
        let Some(Pending::Wrap(run)) = self.replies.pending.pop_front() else { return };
        match (self.take_wrap(), status) {
            (Wrap::Begin(permit), b'T') => {
                let ruling = std::sync::Arc::clone(&run.ruling);
                self.note_sent(cx.now);
                write::query(self.bytes_of(&ruling), cx.out.statement(permit));
                self.note_effects(&ruling, cx);
                self.set_wrap(Wrap::Inside(BytesMut::new()));
                self.replies.pending.push_back(Pending::Query(run));
                return;
            }
            (Wrap::Rollback(times), b'T' | b'E') if times < ROLLBACKS_MAX => {
                write::query(b"ROLLBACK", cx.out.control());
                self.set_wrap(Wrap::Rollback(times + 1));
                self.replies.pending.push_back(Pending::Wrap(run));
                return;
            }
            (Wrap::Commit(held), b'I') if run.sqlstate.is_none() => self.put(&held, cx),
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
