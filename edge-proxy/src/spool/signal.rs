//! Wake-up primitives for the spool's threads, for the shipper, and for tasks that wait for a
//! record to become durable.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;

#[derive(Default)]
struct WorkSignalFlags {
    has_work: bool,
    stop: bool,
}

/// Wakes one thread. Signals that arrive before the thread checks are coalesced.
#[derive(Default)]
pub(super) struct WorkSignal {
    flags: Mutex<WorkSignalFlags>,
    condvar: Condvar,
}

impl WorkSignal {
    /// Signals that there is work.
    pub(super) fn notify(&self) {
        self.flags.lock().has_work = true;
        self.condvar.notify_one();
    }

    #[cfg(test)]
    pub(super) fn has_work(&self) -> bool {
        self.flags.lock().has_work
    }

    /// Tells the thread to exit.
    pub(super) fn stop(&self) {
        self.flags.lock().stop = true;
        self.condvar.notify_one();
    }

    /// Blocks until there is work. Returns false if the thread should exit.
    pub(super) fn wait(&self) -> bool {
        let mut rung = self.flags.lock();
        while !rung.has_work && !rung.stop {
            self.condvar.wait(&mut rung);
        }
        rung.has_work = false;
        !rung.stop
    }
}

/// The highest appended sequence number, which tasks can wait on. Setting it costs two atomic
/// operations when there are no waiters.
#[derive(Default)]
pub(super) struct AppendNotifier {
    seq: AtomicU64,
    has_waiter: AtomicBool,
    notify: Notify,
}

impl AppendNotifier {
    /// Sets the sequence number. Called after each append, in order.
    pub(super) fn set(&self, seq: u64) {
        // Sequentially consistent on both sides: either the waiter sees the number, or this sees the waiter.
        self.seq.store(seq, Ordering::SeqCst);
        if self.has_waiter.load(Ordering::SeqCst) && self.has_waiter.swap(false, Ordering::SeqCst) {
            self.notify.notify_waiters();
        }
    }

    /// Returns the current sequence number.
    pub(super) fn get(&self) -> u64 {
        self.seq.load(Ordering::SeqCst)
    }

    /// Waits until a record after `seq` has been appended, and returns the highest sequence number.
    pub(super) async fn wait_for_record_after(&self, seq: u64) -> u64 {
        loop {
            let mut notified = std::pin::pin!(self.notify.notified());
            notified.as_mut().enable();
            self.has_waiter.store(true, Ordering::SeqCst);
            let now = self.get();
            if now > seq {
                return now;
            }
            notified.await;
        }
    }
}

#[derive(Default)]
struct DurabilityWaiters {
    durable: u64,
    closed: bool,
    wakers: BTreeMap<u64, Waker>,
}

/// The tasks that wait for records to become durable. A sync wakes only the tasks whose records it
/// covered.
#[derive(Default)]
pub(super) struct DurabilityNotifier(Mutex<DurabilityWaiters>);

impl DurabilityNotifier {
    /// Polls until record `seq` is durable, and returns the highest durable sequence number.
    /// Returns `None` if the record will never be confirmed.
    ///
    /// Each record has one waker, from the last poll. A task that has stopped waiting gets a
    /// spurious wake-up.
    pub(super) fn poll(&self, seq: u64, cx: &Context<'_>) -> Poll<Option<u64>> {
        let mut waits = self.0.lock();
        if waits.durable >= seq {
            return Poll::Ready(Some(waits.durable));
        }
        if waits.closed {
            return Poll::Ready(None);
        }
        let waker = waits.wakers.entry(seq).or_insert_with(|| cx.waker().clone());
        waker.clone_from(cx.waker());
        Poll::Pending
    }

    /// Marks all records up to `seq` as durable, and wakes their waiters.
    pub(super) fn mark_durable(&self, seq: u64) {
        let mut waits = self.0.lock();
        waits.durable = waits.durable.max(seq);
        let later = waits.wakers.split_off(&seq.saturating_add(1));
        let reached = std::mem::replace(&mut waits.wakers, later);
        drop(waits);
        reached.into_values().for_each(Waker::wake);
    }

    /// Marks that no more records will become durable, and wakes all waiters.
    pub(super) fn close(&self) {
        let mut waits = self.0.lock();
        waits.closed = true;
        let wakers = std::mem::take(&mut waits.wakers);
        drop(waits);
        wakers.into_values().for_each(Waker::wake);
    }
}
