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

use super::rest::Leftovers;
use crate::around::Way;
use crate::work::Work;

tokio::task_local! {
    /// The task tracker of the request that this task serves.
    static REQUEST: Work;
}

/// A service layer that ends a request's work when the request is over. The request that carries a
/// plan lasts as long as its query.
#[derive(Clone)]
pub(super) struct Ending<S>(pub(super) S, pub(super) Leftovers);

impl<S: NamedService> NamedService for Ending<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Ending<S>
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
        let work = Work::new();
        let guard = Open(work.clone(), self.1.clone());
        let held = move |frame| {
            let _with_the_body = &guard;
            frame
        };
        let request = request.map(|body| Body::new(body.map_frame(held)));
        Box::pin(REQUEST.scope(work, self.0.call(request)))
    }
}

/// Ends the work of a request when it is dropped.
struct Open(Work, Leftovers);

impl Drop for Open {
    fn drop(&mut self) {
        self.1.add(self.0.clone());
    }
}

/// Runs a plan as part of a request's work, and stops producing rows when the request ends.
#[derive(Debug, Clone)]
pub(super) struct UntilEnded(Work);

impl UntilEnded {
    /// Binds to the request that is being served.
    pub(super) fn of_request() -> Self {
        Self(REQUEST.try_get().unwrap_or_else(|_| Work::new()))
    }
}

fn ended<T>() -> Result<T> {
    exec_err!("the query has ended")
}

impl Way for UntilEnded {
    const NAME: &'static str = "UntilEndedExec";

    fn run(
        &self,
        input: &dyn ExecutionPlan,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let work = self.0.clone();
        let mut rows = work.step(|| input.execute(partition, context)).unwrap_or_else(ended)?;
        let rows = stream::poll_fn(move |cx| {
            work.step(|| rows.poll_next_unpin(cx)).unwrap_or_else(|| Poll::Ready(Some(ended())))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(input.schema(), rows)))
    }
}
