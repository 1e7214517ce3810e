//! Tracks all tasks of one query, including those that DataFusion spawns for it. Ending the query
//! waits until none of them is running, however busy the threads are with other queries.

use std::any::Any;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use datafusion::common::runtime::{JoinSetTracer, set_join_set_tracer};
use futures::FutureExt;
use futures::future::{BoxFuture, poll_fn};
use parking_lot::Mutex;
use tokio::sync::RwLock;

/// The time that work may continue after cancellation. Including the process kill, it ends within a
/// second.
pub const CANCEL_GRACE_PERIOD: Duration = Duration::from_millis(600);
/// The CPU time below which a process is considered starved during the grace period, not stuck.
pub const STUCK_CPU_TIME_MIN: Duration = Duration::from_millis(200);

tokio::task_local! {
    static CURRENT_VERSION_STAGE: QueryTasks;
}

/// A shared handle that pauses, resumes or ends all tasks of one query.
#[derive(Debug, Clone)]
pub struct QueryTasks(Arc<QueryTasksState>);

#[derive(Debug, Default)]
struct QueryTasksState {
    /// Each task holds a read lock while it is being polled.
    running: RwLock<()>,
    /// The wakers of DataFusion's tasks while the query is paused, and `None` otherwise.
    paused: Mutex<Option<Vec<Waker>>>,
}

impl Default for QueryTasks {
    fn default() -> Self {
        Self::new()
    }
}

impl QueryTasks {
    /// Creates a tracker for one query, and installs the DataFusion task tracer if none is set.
    pub fn new() -> Self {
        let _set_before = set_join_set_tracer(&QueryTaskTracer);
        Self(Arc::default())
    }

    /// Runs `task` as part of this query. Once the query has ended, the task is never polled again.
    pub fn track<T: 'static>(
        self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<'static, T> {
        let mut task = task.boxed();
        poll_fn(move |cx| {
            self.run_unless_query_ended(|| task.poll_unpin(cx)).unwrap_or(Poll::Pending)
        })
        .boxed()
    }

    /// Runs `step` as part of this query. Returns `None` if the query has ended.
    pub fn run_unless_query_ended<T>(&self, step: impl FnOnce() -> T) -> Option<T> {
        let _on_a_thread = self.0.running.try_read().ok()?;
        Some(CURRENT_VERSION_STAGE.sync_scope(self.clone(), step))
    }

    /// Suspends the tasks that DataFusion has spawned.
    pub fn pause(&self) {
        self.0.paused.lock().get_or_insert_default();
    }

    /// Resumes the tasks that [`Self::pause`] suspended.
    pub fn resume(&self) {
        let waiting = self.0.paused.lock().take();
        waiting.into_iter().flatten().for_each(Waker::wake);
    }

    /// Ends the query, and waits until none of its tasks is running.
    pub async fn end_and_wait_for_tasks(&self) {
        #[expect(clippy::mem_forget, reason = "the lock stays held, so that no task starts again")]
        std::mem::forget(self.0.running.write().await);
    }
}

struct QueryTaskTracer;

type TaskOutput = Box<dyn Any + Send>;

impl JoinSetTracer for QueryTaskTracer {
    fn trace_future(
        &self,
        mut task: BoxFuture<'static, TaskOutput>,
    ) -> BoxFuture<'static, TaskOutput> {
        let Ok(work) = CURRENT_VERSION_STAGE.try_get() else { return task };
        work.clone().track(poll_fn(move |cx| {
            if let Some(waiting) = &mut *work.0.paused.lock() {
                waiting.push(cx.waker().clone());
                return Poll::Pending;
            }
            task.poll_unpin(cx)
        }))
    }

    /// Blocking tasks are not tracked: they wait for files, and end by themselves.
    fn trace_block(
        &self,
        block: Box<dyn FnOnce() -> TaskOutput + Send>,
    ) -> Box<dyn FnOnce() -> TaskOutput + Send> {
        block
    }
}

#[cfg(test)]
mod tests {
    use datafusion::common::runtime::SpawnedTask;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn ending_a_query_waits_for_running_tasks_and_stops_polling_them() {
        let (has_begun, begun) = tokio::sync::oneshot::channel();
        let (leave, stay) = std::sync::mpsc::channel();
        let stubborn = async move {
            has_begun.send(()).expect("heard");
            stay.recv().expect("told");
            tokio::task::yield_now().await;
        };
        let work = QueryTasks::new();
        let query = tokio::spawn(work.clone().track(async { SpawnedTask::spawn(stubborn).await }));
        begun.await.expect("it runs");
        let mut end = std::pin::pin!(work.end_and_wait_for_tasks());
        assert!(futures::poll!(&mut end).is_pending());
        leave.send(()).expect("it waits");
        end.await;
        assert!(work.clone().track(async {}).now_or_never().is_none() && !query.is_finished());
        assert!(QueryTasks::new().track(async {}).now_or_never().is_some(), "the control");
    }
}
