//! Detects a stuck worker.
//!
//! If a query's work continues after the query has ended, DataFusion is in code that cannot be
//! interrupted, and only exiting the process stops it. That is safe: a worker is stateless, and the
//! lake uses the other workers meanwhile.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use writ_lake_query::memory::resident_memory;
use writ_lake_query::memory::resident_memory::{MEMORY_CHECK_INTERVAL, PROCESS_BYTES_MAX};
use writ_lake_query::task_tracker::{CANCEL_GRACE_PERIOD, QueryTasks, STUCK_CPU_TIME_MIN};

/// The longest that all threads may be too busy to notice even the end of a request.
const UNRESPONSIVE_TIME_MAX: Duration = Duration::from_secs(30);

/// The requests that have ended while their work is still running.
#[derive(Clone, Default)]
pub(super) struct StuckWorkDetector(Arc<Mutex<Vec<AbandonedWork>>>);

struct AbandonedWork {
    end: BoxFuture<'static, ()>,
    abandoned_at: Instant,
    /// The process's CPU time when the request ended.
    cpu_time_at_end: Duration,
}

fn process_cpu_time() -> Duration {
    resident_memory::cpu_time(std::process::id()).unwrap_or_default()
}

impl StuckWorkDetector {
    /// Notes that the request of `work` has ended.
    pub(super) fn track_abandoned_work(&self, work: QueryTasks) {
        let end = async move { work.end_and_wait_for_tasks().await }.boxed();
        self.0.lock().push(AbandonedWork {
            end,
            abandoned_at: Instant::now(),
            cpu_time_at_end: process_cpu_time(),
        });
        self.has_overdue_abandoned_work();
    }

    fn has_overdue_abandoned_work(&self) -> bool {
        let mut all = self.0.lock();
        all.retain_mut(|it| (&mut it.end).now_or_never().is_none());
        all.iter().any(|it| {
            it.abandoned_at.elapsed() > CANCEL_GRACE_PERIOD
                && process_cpu_time() >= it.cpu_time_at_end + STUCK_CPU_TIME_MIN
        })
    }

    /// Blocks until this process is running abandoned work, is unresponsive, or has grown too
    /// large.
    pub(super) fn wait_until_stuck(&self, runtime: &tokio::runtime::Handle) {
        let mut probe = (runtime.spawn(async {}), Instant::now());
        let is_too_large = || {
            resident_memory::resident_bytes(std::process::id())
                .is_some_and(|bytes| bytes > PROCESS_BYTES_MAX)
        };
        while !self.has_overdue_abandoned_work()
            && probe.1.elapsed() < UNRESPONSIVE_TIME_MAX
            && !is_too_large()
        {
            std::thread::sleep(5 * MEMORY_CHECK_INTERVAL);
            if probe.0.is_finished() {
                probe = (runtime.spawn(async {}), Instant::now());
            }
        }
    }
}
