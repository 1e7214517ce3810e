//! Gives each partition of a worker's result its own stream.
//!
//! `datafusion-distributed` multiplexes them on one stream, and pauses it when its buffer is full.
//! A merge that waits for one partition while another fills the buffer would deadlock.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::error::Result;
use datafusion::execution::TaskContext;
use datafusion::physical_plan::metrics::ExecutionPlanMetricsSet;
use datafusion_distributed::{
    CoordinatorToWorkerMsg, ExecuteTaskRequest, GetWorkerInfoRequest, GetWorkerInfoResponse,
    SetPlanRequest, WorkerChannel, WorkerToCoordinatorMsg,
};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tonic::codegen::http::HeaderMap;

/// A channel to a worker that requests each partition separately.
pub(super) struct StreamPerPartition(pub(super) Box<dyn WorkerChannel>);

type PartitionStreams = Vec<BoxStream<'static, Result<RecordBatch>>>;

impl WorkerChannel for StreamPerPartition {
    fn coordinator_channel<'a: 'future, 'b: 'future, 'future>(
        &'a mut self,
        headers: HeaderMap,
        plan: SetPlanRequest,
        messages: BoxStream<'static, CoordinatorToWorkerMsg>,
        metrics: ExecutionPlanMetricsSet,
        context: &'b Arc<TaskContext>,
    ) -> BoxFuture<'future, Result<BoxStream<'static, Result<WorkerToCoordinatorMsg>>>> {
        self.0.coordinator_channel(headers, plan, messages, metrics, context)
    }

    fn execute_task<'a: 'future, 'b: 'future, 'future>(
        &'a mut self,
        headers: HeaderMap,
        all: ExecuteTaskRequest,
        metrics: ExecutionPlanMetricsSet,
        context: &'b Arc<TaskContext>,
    ) -> BoxFuture<'future, Result<PartitionStreams>> {
        self.request_each_partition(headers, all, metrics, context)
    }

    fn get_worker_info<'a: 'future, 'future>(
        &'a mut self,
        request: GetWorkerInfoRequest,
    ) -> BoxFuture<'future, Result<GetWorkerInfoResponse>> {
        self.0.get_worker_info(request)
    }
}

impl StreamPerPartition {
    fn request_each_partition<'a>(
        &'a mut self,
        headers: HeaderMap,
        all: ExecuteTaskRequest,
        metrics: ExecutionPlanMetricsSet,
        context: &'a Arc<TaskContext>,
    ) -> BoxFuture<'a, Result<PartitionStreams>> {
        Box::pin(async move {
            let mut streams = Vec::new();
            for partition in all.target_partition_start..all.target_partition_end {
                let one = ExecuteTaskRequest {
                    task_key: all.task_key,
                    target_partition_start: partition,
                    target_partition_end: partition + 1,
                    producer_head: all.producer_head.clone(),
                };
                streams.extend(
                    self.0.execute_task(headers.clone(), one, metrics.clone(), context).await?,
                );
            }

            Ok(streams)
        })
    }
}
