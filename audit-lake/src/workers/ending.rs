//! A worker's part of a question ends with the question. The library only forgets a plan then, at some later time, and what runs of it goes on
//! until that: a join that nobody waits for would keep its cores.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use datafusion::common::exec_err;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::StreamExt;
use http_body_util::BodyExt;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;

use crate::around::{Around, Way};
use crate::paced::Paced;

tokio::task_local! {
    /// Of the request that a task answers.
    static ENDED: CancellationToken;
}

/// Says to what it calls when the request is over. That which brings a plan goes on for as long as its question.
#[derive(Debug, Clone)]
pub(super) struct Ending<S>(pub(super) S);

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
        let ended = CancellationToken::new();
        let guard = ended.clone().drop_guard();
        let held = move |frame| {
            let _with_the_body = &guard;
            frame
        };
        let request = request.map(|body| Body::new(body.map_frame(held)));
        Box::pin(ENDED.scope(ended, self.0.call(request)))
    }
}

/// Gives no more rows once a request is over.
#[derive(Debug, Clone)]
pub(super) struct UntilEnded(CancellationToken);

impl UntilEnded {
    /// Of the request that is being answered.
    pub(super) fn of_request() -> Self {
        Self(ENDED.try_with(Clone::clone).unwrap_or_default())
    }

    /// Everywhere in `plan` that work begins: where rows are read, and where a join takes its next ones.
    pub(super) fn within(&self, plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        let ended = plan.transform_up(|step| {
            Ok(match step.children().is_empty() || step.is::<Around<Paced>>() {
                true => Transformed::yes(self.clone().around(step)),
                false => Transformed::no(step),
            })
        })?;
        Ok(ended.data)
    }
}

impl Way for UntilEnded {
    const NAME: &'static str = "UntilEndedExec";

    fn run(
        &self,
        input: &dyn ExecutionPlan,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let ended = self.0.clone();
        let rows =
            input.execute(partition, context)?.map(move |batch| match ended.is_cancelled() {
                true => exec_err!("nobody waits for this answer any more"),
                false => batch,
            });
        Ok(Box::pin(RecordBatchStreamAdapter::new(input.schema(), rows)))
    }
}
