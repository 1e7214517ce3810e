//! The worker threads that run sessions.
//!
//! Each thread has its own event loop, and a session stays on one thread until it ends. A statement
//! therefore never waits for another core. A large statement is analyzed on a thread of its
//! own, and all other work runs on the main runtime.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;

/// Number of sessions assigned to a thread before the next thread is used. Packing lets one wakeup
/// serve several sessions, and an unused thread costs nothing.
const TARGET_SESSIONS_PER_THREAD: usize = 16;
/// Stack size of each thread, in bytes. Analyzing deeply nested SQL needs a large stack.
const STACK_BYTES: usize = 16 * 1024 * 1024;

/// One worker thread.
struct WorkerThread {
    handle: Handle,
    /// Number of unfinished tasks on the thread.
    load: Arc<AtomicUsize>,
    thread: Option<JoinHandle<()>>,
}

/// The set of worker threads. Dropping it stops the threads and their remaining tasks.
pub struct SessionWorkers {
    workers: Vec<WorkerThread>,
    stop: CancellationToken,
}

/// A guard that decrements a worker's load when its task ends, even by panic or cancellation.
struct LoadGuard(Arc<AtomicUsize>);

impl Drop for LoadGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl SessionWorkers {
    /// Starts `count` threads, at least one.
    pub fn start(count: usize) -> io::Result<Self> {
        let mut workers = Self { workers: Vec::new(), stop: CancellationToken::new() };
        for number in 0..count.max(1) {
            let runtime = Builder::new_current_thread()
                .thread_name("large-input")
                .thread_stack_size(STACK_BYTES)
                .enable_all()
                .build()?;
            let handle = runtime.handle().clone();
            let stop = workers.stop.clone();
            let thread = thread::Builder::new()
                .name(format!("sessions-{number}"))
                .stack_size(STACK_BYTES)
                .spawn(move || runtime.block_on(stop.cancelled_owned()))?;
            workers.workers.push(WorkerThread {
                handle,
                load: Arc::default(),
                thread: Some(thread),
            });
        }
        Ok(workers)
    }

    /// Runs a task on the first thread with fewer than `TARGET_SESSIONS_PER_THREAD` tasks, or else on the
    /// least loaded thread.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let load = |worker: &&WorkerThread| worker.load.load(Ordering::Relaxed);
        let first = self.workers.iter().find(|worker| load(worker) < TARGET_SESSIONS_PER_THREAD);
        let Some(worker) = first.or_else(|| self.workers.iter().min_by_key(load)) else { return };
        worker.load.fetch_add(1, Ordering::Relaxed);
        let counted = LoadGuard(Arc::clone(&worker.load));
        worker.handle.spawn(async move {
            let _counted = counted;
            task.await;
        });
    }
}

impl Drop for SessionWorkers {
    fn drop(&mut self) {
        self.stop.cancel();
        for thread in self.workers.iter_mut().filter_map(|worker| worker.thread.take()) {
            // A thread that panicked has nothing more to say here.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::thread::ThreadId;

    use tokio::sync::{mpsc, oneshot};

    use super::*;

    #[tokio::test]
    async fn tasks_are_balanced_across_threads_and_release_their_load() {
        let workers = SessionWorkers::start(2).expect("threads");
        const TASKS: usize = 4 * TARGET_SESSIONS_PER_THREAD;
        for round in 0..3 {
            let (threads, mut seen) = mpsc::unbounded_channel::<ThreadId>();
            let mut holds = Vec::new();
            for _ in 0..TASKS {
                let (release, held) = oneshot::channel::<()>();
                holds.push(release);
                let threads = threads.clone();
                workers.spawn(async move {
                    let _ = threads.send(thread::current().id());
                    let _ = held.await;
                });
            }
            drop(threads);
            let mut by_thread: HashMap<ThreadId, usize> = HashMap::new();
            for _ in 0..TASKS {
                *by_thread.entry(seen.recv().await.expect("a task")).or_default() += 1;
            }
            let mut shares: Vec<usize> = by_thread.into_values().collect();
            shares.sort_unstable();
            assert_eq!(shares, [TASKS / 2, TASKS / 2], "round {round}");
            drop(holds);
            while workers.workers.iter().any(|w| w.load.load(Ordering::Relaxed) > 0) {
                tokio::task::yield_now().await;
            }
        }
    }

    #[tokio::test]
    async fn panicking_task_releases_its_load_and_the_thread_survives() {
        let workers = SessionWorkers::start(1).expect("a thread");
        workers.spawn(async { panic!("as planned") });
        let (done, finished) = oneshot::channel();
        workers.spawn(async move {
            let _ = done.send(());
        });
        finished.await.expect("the thread goes on");
        while workers.workers.iter().any(|w| w.load.load(Ordering::Relaxed) > 0) {
            tokio::task::yield_now().await;
        }
    }
}
