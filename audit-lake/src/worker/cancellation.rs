//! Cancels a worker's part of a query when the query ends. `datafusion-distributed` drops the plan
//! only later, so an abandoned join would keep using its cores.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use datafusion::common::exec_err;
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::{StreamExt, stream};
use http_body_util::BodyExt;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;
use writ_lake_pg_dialect::passthrough_exec::ExecutionStrategy;
use writ_lake_query::task_tracker::QueryTasks;

use super::watchdog::StuckWorkDetector;

tokio::task_local! {
    /// The task tracker of the request that this task serves.
    static REQUEST: QueryTasks;
}

/// A service layer that ends a request's work when the request is over. The request that carries a
/// plan lasts as long as its query.
#[derive(Clone)]
pub(super) struct CancelOnRequestEnd<S>(pub(super) S, pub(super) StuckWorkDetector);

impl<S: NamedService> NamedService for CancelOnRequestEnd<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for CancelOnRequestEnd<S>
where
    S: Service<http::Request<Body>, Error = Infallible, Future: Send + 'static>,
{
    type Response = S::Response;
    type Error = Infallible;
    type Future = BoxFuture<S::Response, Infallible>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let work = QueryTasks::new();
        let guard = RequestEndGuard(work.clone(), self.1.clone());
        let held = move |frame| {
            let _with_the_body = &guard;
            frame
        };
        let request = request.map(|body| Body::new(body.map_frame(held)));
        Box::pin(REQUEST.scope(work, self.0.call(request)))
    }
}

/// Ends the work of a request when it is dropped.
struct RequestEndGuard(QueryTasks, StuckWorkDetector);

impl Drop for RequestEndGuard {
    fn drop(&mut self) {
        self.1.track_abandoned_work(self.0.clone());
    }
}

/// Runs a plan as part of a request's work, and stops producing rows when the request ends.
#[derive(Debug, Clone)]
pub(super) struct UntilEnded(QueryTasks);

impl UntilEnded {
    /// Binds to the request that is being served.
    pub(super) fn for_current_request() -> Self {
        Self(REQUEST.try_get().unwrap_or_else(|_| QueryTasks::new()))
    }
}

fn query_ended_error<T>() -> Result<T> {
    exec_err!("the query has ended")
}

impl ExecutionStrategy for UntilEnded {
    const NAME: &'static str = "UntilEndedExec";

    fn run(
        &self,
        input: &dyn ExecutionPlan,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let work = self.0.clone();
        let mut rows = work
            .run_unless_query_ended(|| input.execute(partition, context))
            .unwrap_or_else(query_ended_error)?;
        let rows = stream::poll_fn(move |cx| {
            work.run_unless_query_ended(|| rows.poll_next_unpin(cx))
                .unwrap_or_else(|| Poll::Ready(Some(query_ended_error())))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(input.schema(), rows)))
    }
}
