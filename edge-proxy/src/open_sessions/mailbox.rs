//! A lightweight channel for the events that a session receives from outside its two sockets.
//!
//! An empty mailbox takes a few words of memory, and checking it is one atomic load. This suits
//! sessions, which are mostly idle and receive few events even when busy.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use parking_lot::Mutex;

use crate::open_sessions::registry::{EffectReply, SessionEvent};

#[derive(Debug, Default)]
struct MailboxState {
    /// True if `events` may be non-empty.
    has_events: AtomicBool,
    /// The queue, or `None` once the session has ended.
    events: Mutex<Option<VecDeque<SessionEvent>>>,
    waker: AtomicWaker,
}

/// The sending half of a session's mailbox.
#[derive(Debug, Clone)]
pub struct EventSender(Arc<MailboxState>);

/// The receiving half of a session's mailbox. The channel never closes from the sending side,
/// because the session itself holds a sender.
#[derive(Debug)]
pub struct EventReceiver(Arc<MailboxState>);

/// The error for sending to a session that has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the session is over")]
pub struct SessionOver;

/// Creates the mailbox for a new session.
#[must_use]
pub fn mailbox() -> (EventSender, EventReceiver) {
    let mail = Arc::new(MailboxState {
        events: Mutex::new(Some(VecDeque::new())),
        ..MailboxState::default()
    });
    (EventSender(Arc::clone(&mail)), EventReceiver(mail))
}

impl EventSender {
    /// Queues an event and wakes the session. It never blocks.
    pub fn send(&self, event: SessionEvent) -> Result<(), SessionOver> {
        self.0.events.lock().as_mut().ok_or(SessionOver)?.push_back(event);
        self.0.has_events.store(true, Ordering::Release);
        self.0.waker.wake();
        Ok(())
    }

    /// Queues the result of an effect. A session that has ended no longer needs it.
    pub(crate) fn reply(&self, reply: EffectReply) {
        let _ = self.send(SessionEvent::Reply(reply));
    }
}

impl EventReceiver {
    /// Returns the next event, if there is one.
    pub(crate) fn try_recv(&mut self) -> Option<SessionEvent> {
        if !self.0.has_events.load(Ordering::Acquire) {
            return None;
        }
        let mut events = self.0.events.lock();
        let event = events.as_mut().and_then(VecDeque::pop_front);
        if events.as_ref().is_none_or(VecDeque::is_empty) {
            self.0.has_events.store(false, Ordering::Relaxed);
        }
        event
    }

    /// Polls for the next event, and registers the task to be woken when one arrives.
    pub(crate) fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<SessionEvent> {
        self.0.waker.register(cx.waker());
        // Check after registering, so that an event sent in between is not missed.
        self.try_recv().map_or(Poll::Pending, Poll::Ready)
    }

    /// Waits for the next event.
    #[cfg(test)]
    pub(crate) async fn recv(&mut self) -> Option<SessionEvent> {
        Some(std::future::poll_fn(|cx| self.poll_recv(cx)).await)
    }
}

impl Drop for EventReceiver {
    fn drop(&mut self) {
        // Drop the undelivered events, which releases any sender that waits for a reply.
        self.0.events.lock().take();
    }
}

#[cfg(test)]
mod tests {
    use futures::task::noop_waker_ref;

    use super::*;

    #[test]
    fn events_come_in_their_order_until_the_session_is_over() {
        let (sender, mut receiver) = mailbox();
        assert!(receiver.try_recv().is_none());
        for event in [SessionEvent::Drain, SessionEvent::Revoked] {
            sender.send(event).expect("open");
        }
        assert!(matches!(receiver.try_recv(), Some(SessionEvent::Drain)));
        let mut cx = Context::from_waker(noop_waker_ref());
        assert!(matches!(receiver.poll_recv(&mut cx), Poll::Ready(SessionEvent::Revoked)));
        assert!(receiver.poll_recv(&mut cx).is_pending());
        drop(receiver);
        assert_eq!(sender.send(SessionEvent::Drain), Err(SessionOver));
    }

    #[tokio::test]
    async fn send_wakes_the_receiver_and_dropping_it_discards_queued_events() {
        let (sender, mut receiver) = mailbox();
        let waits = tokio::spawn(async move {
            let event = std::future::poll_fn(|cx| receiver.poll_recv(cx)).await;
            (event, receiver)
        });
        tokio::task::yield_now().await;
        sender.send(SessionEvent::Drain).expect("open");
        let (event, receiver) = waits.await.expect("no panic");
        assert!(matches!(event, SessionEvent::Drain));
        let (done, over) = tokio::sync::oneshot::channel();
        sender.send(SessionEvent::Cancel(done)).expect("open");
        drop(receiver);
        over.await.expect_err("nobody deals with it any more");
    }
}
