//! The queue of sessions that wait for a pooled connection.
//!
//! Waiters are served in FIFO order until their deadline. As a bounded exception, a waiter may skip
//! ahead if it runs on the thread that owns the free connection's socket.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use tokio::time::Instant;

use super::ConnectionPool;
use crate::thread_number;

/// Maximum number of times that a waiter is skipped in favor of one on the connection's own thread.
/// Using another thread's connection wakes that thread twice per transaction.
const SKIPS_MAX: u64 = 16;
/// Number of waiters that are scanned for one on the connection's own thread.
const SCANNED_WAITERS_MAX: usize = 64;
/// In a pool of at least this size, one principal cannot hold the last connection. A DBA can then still work when an
/// application leaks transactions.
const POOL_SIZE_FOR_RESERVE_MIN: usize = 4;

const STATUS_WAITING: u8 = 0;
const STATUS_GRANTED: u8 = 1;
const STATUS_TIMED_OUT: u8 = 2;

/// The number of permits that one principal holds. It changes only while the pool is locked.
#[derive(Default)]
pub(super) struct PermitCount(AtomicUsize);

impl PermitCount {
    fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    fn set(&self, count: usize) {
        self.0.store(count, Ordering::Relaxed);
    }
}

/// A session that waits for a permit.
pub(super) struct PoolWaiter {
    permits: Arc<PermitCount>,
    /// `WAITS`, `SERVED` or `LATE`. It changes only while the pool is locked.
    status: AtomicU8,
    deadline: Instant,
    /// The number of the waiter's thread.
    thread: usize,
    /// The value that `PermitQueue::departed_count` has when this waiter's turn comes in strict FIFO order.
    fifo_position: u64,
    waker: AtomicWaker,
}

impl PoolWaiter {
    fn status(&self) -> u8 {
        self.status.load(Ordering::Acquire)
    }

    fn set_status(&self, turn: u8) {
        self.status.store(turn, Ordering::Release);
    }

    /// Wakes the waiter. Do not call this while the pool is locked.
    pub(super) fn wake(&self) {
        self.waker.wake();
    }
}

/// The pool's permits, and the sessions that wait for one. There is one permit per connection. A
/// session holds one while it uses or opens a connection.
pub(super) struct PermitQueue {
    free: usize,
    /// Maximum number of permits that one principal can hold.
    per_principal_max: usize,
    /// The waiters. While a permit is free, they all belong to principals that are at their limit.
    waiting: VecDeque<Arc<PoolWaiter>>,
    /// Number of waiters that have left the queue so far.
    departed_count: u64,
    /// True while a task is enforcing the deadlines.
    has_deadline_task: bool,
}

impl PermitQueue {
    pub(super) fn new(connections_max: usize) -> Self {
        let per_principal_max =
            connections_max - usize::from(connections_max >= POOL_SIZE_FOR_RESERVE_MIN);
        Self {
            free: connections_max,
            per_principal_max,
            waiting: VecDeque::new(),
            departed_count: 0,
            has_deadline_task: false,
        }
    }

    pub(super) fn can_acquire(&self, held: &PermitCount) -> bool {
        self.free > 0 && held.get() < self.per_principal_max
    }

    /// Takes a permit if the principal can have one. Returns true on success.
    pub(super) fn try_acquire(&mut self, held: &PermitCount) -> bool {
        let any = self.can_acquire(held);
        self.free -= usize::from(any);
        held.set(held.get() + usize::from(any));
        any
    }

    /// Returns a permit whose connection belongs to thread `home`, and gives it to a waiter on that
    /// thread. The first eligible waiter gets it instead if there is none on that thread, or if it
    /// was skipped too often. The caller must wake the returned waiter.
    pub(super) fn release(&mut self, held: &PermitCount, home: usize) -> Option<Arc<PoolWaiter>> {
        self.free += 1;
        held.set(held.get().saturating_sub(1));
        let first = self.waiting.iter().position(|place| self.can_acquire(&place.permits))?;
        let skips = self.departed_count.saturating_sub(self.waiting.get(first)?.fifo_position);
        let near =
            |place: &Arc<PoolWaiter>| place.thread == home && self.can_acquire(&place.permits);
        let near = self.waiting.iter().take(SCANNED_WAITERS_MAX).position(near);
        let at = if skips < SKIPS_MAX { near.unwrap_or(first) } else { first };
        let next = self.waiting.remove(at)?;
        self.try_acquire(&next.permits);
        self.departed_count += 1;
        next.set_status(STATUS_GRANTED);
        Some(next)
    }

    /// Adds a waiter at the end of the queue.
    fn enqueue(
        &mut self,
        held: &Arc<PermitCount>,
        deadline: Instant,
        thread: usize,
    ) -> Arc<PoolWaiter> {
        let fifo_position = self.departed_count.saturating_add(self.waiting.len() as u64);
        let status = AtomicU8::new(STATUS_WAITING);
        let waker = AtomicWaker::new();
        let place = Arc::new(PoolWaiter {
            permits: Arc::clone(held),
            status,
            deadline,
            thread,
            fifo_position,
            waker,
        });
        self.waiting.push_back(Arc::clone(&place));
        place
    }

    /// Removes a waiter that has stopped waiting.
    fn remove_waiter(&mut self, place: &Arc<PoolWaiter>) {
        let before = self.waiting.len();
        self.waiting.retain(|other| !Arc::ptr_eq(other, place));
        self.departed_count += (before - self.waiting.len()) as u64;
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Removes and returns the waiters whose deadline has passed. All have the same timeout, so
    /// these are at the front.
    fn take_expired(&mut self, now: Instant) -> Vec<Arc<PoolWaiter>> {
        let late = self.waiting.partition_point(|place| place.deadline <= now);
        let late: Vec<_> = self.waiting.drain(..late).collect();
        self.departed_count += late.len() as u64;
        late.iter().for_each(|place| place.set_status(STATUS_TIMED_OUT));
        late
    }
}

/// A guard for a waiter. Dropping it removes the waiter from the queue.
struct PoolWaiterGuard<'a> {
    pool: &'a ConnectionPool,
    waiter: Arc<PoolWaiter>,
    is_done: bool,
}

impl PoolWaiterGuard<'_> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        self.waiter.waker.register(cx.waker());
        let turn = self.waiter.status();
        self.is_done = turn != STATUS_WAITING;
        if self.is_done { Poll::Ready(turn == STATUS_GRANTED) } else { Poll::Pending }
    }
}

impl Drop for PoolWaiterGuard<'_> {
    fn drop(&mut self) {
        let Self { pool, waiter, is_done } = self;
        if *is_done {
            return;
        }
        let mut state = pool.state.lock();
        if waiter.status() == STATUS_GRANTED {
            // The waiter got a permit but never used it. Pass the permit on.
            pool.release_permit(state, &waiter.permits, waiter.thread);
        } else {
            state.queue.remove_waiter(waiter);
            pool.update_waiting_count(&state);
        }
    }
}

impl ConnectionPool {
    /// Waits for a permit. Returns false on timeout.
    pub(super) async fn wait_for_permit(self: &Arc<Self>, held: &Arc<PermitCount>) -> bool {
        let Some(mut waits) = self.acquire_or_enqueue(held) else { return true };
        std::future::poll_fn(|cx| waits.poll(cx)).await
    }

    /// Joins the queue, or takes a free permit and returns `None`.
    fn acquire_or_enqueue(
        self: &Arc<Self>,
        held: &Arc<PermitCount>,
    ) -> Option<PoolWaiterGuard<'_>> {
        let mut state = self.state.lock();
        if state.queue.try_acquire(held) {
            return None;
        }
        // Read the clock under the lock, so that the queue is sorted by deadline.
        let until = Instant::now() + self.wait_max;
        let waiter = state.queue.enqueue(held, until, thread_number::current());
        self.update_waiting_count(&state);
        let watched = std::mem::replace(&mut state.queue.has_deadline_task, true);
        drop(state);
        if !watched {
            self.runtime.spawn(run_waiter_timeout_loop(Arc::downgrade(self)));
        }
        Some(PoolWaiterGuard { pool: self, waiter, is_done: false })
    }

    /// Times out the overdue waiters. Returns the next deadline, or `None` if the queue is empty.
    fn expire_waiters(&self) -> Option<Instant> {
        let (late, next) = {
            let mut state = self.state.lock();
            let late = state.queue.take_expired(Instant::now());
            self.update_waiting_count(&state);
            let next = state.queue.waiting.front().map(|first| first.deadline);
            state.queue.has_deadline_task = next.is_some();
            (late, next)
        };
        late.iter().for_each(|place| place.wake());
        next
    }
}

/// Enforces the deadlines of all waiters with one timer, until the queue is empty.
async fn run_waiter_timeout_loop(pool: Weak<ConnectionPool>) {
    while let Some(next) = pool.upgrade().and_then(|pool| pool.expire_waiters()) {
        tokio::time::sleep_until(next).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_on_the_connections_thread_overtake_up_to_the_skip_limit() {
        let here = 1;
        let there = 2;
        let until = Instant::now();
        let mut line = PermitQueue::new(1);
        let held = Arc::<PermitCount>::default();
        assert!(line.try_acquire(&held));
        let far = line.enqueue(&held, until, there);
        let near: Vec<_> = (0..=SKIPS_MAX).map(|_| line.enqueue(&held, until, here)).collect();
        let is = |served: Option<Arc<PoolWaiter>>, place| Arc::ptr_eq(&served.expect("one"), place);
        let (last, first) = near.split_last().expect("some");
        for place in first {
            assert!(is(line.release(&held, here), place), "in the order of one thread");
            assert_eq!((far.status(), place.status()), (STATUS_WAITING, STATUS_GRANTED));
        }
        assert!(is(line.release(&held, here), &far), "the waiter reached its skip limit");
        assert!(is(line.release(&held, there), last), "nobody else waits");
        assert!(line.release(&held, here).is_none() && line.can_acquire(&held));
    }

    #[test]
    fn departing_waiter_does_not_raise_the_skip_limit() {
        let here = 1;
        let there = 2;
        let until = Instant::now();
        let mut line = PermitQueue::new(1);
        let held = Arc::<PermitCount>::default();
        assert!(line.try_acquire(&held));
        let gone = line.enqueue(&held, until, here);
        let far = line.enqueue(&held, until, there);
        let near: Vec<_> = (0..=SKIPS_MAX).map(|_| line.enqueue(&held, until, here)).collect();
        line.remove_waiter(&gone);
        let mut skips = 0;
        while !Arc::ptr_eq(&line.release(&held, here).expect("one"), &far) {
            skips += 1;
        }
        assert_eq!((skips, line.len()), (SKIPS_MAX, near.len() - SKIPS_MAX as usize));
    }

    #[test]
    fn one_principal_cannot_take_the_last_connection() {
        let mut line = PermitQueue::new(4);
        let until = Instant::now();
        let app = Arc::<PermitCount>::default();
        let dba = Arc::<PermitCount>::default();
        assert_eq!((0..4).filter(|_| line.try_acquire(&app)).count(), 3);
        let fourth = line.enqueue(&app, until, 0);
        assert!(line.try_acquire(&dba));
        let second = line.enqueue(&dba, until, 0);
        assert!(line.release(&dba, 0).is_some_and(|next| Arc::ptr_eq(&next, &second)));
        assert!(line.release(&dba, 0).is_none(), "the free connection stays in reserve");
        assert!(line.release(&app, 0).is_some_and(|next| Arc::ptr_eq(&next, &fourth)));
        assert_eq!((app.get(), dba.get(), line.free), (3, 0, 1));
    }
}
