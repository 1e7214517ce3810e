//! Sends spans to the collector in batches. If the collector is unavailable, spans are dropped and
//! counted, and nothing else is affected.
//!
//! The SDK's batch processor and exporter do not report how many spans were lost. See
//! `docs/adr/0027-the-edge-batches-spans-itself.md`.

use std::time::Duration;

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_client::TraceServiceClient;
use opentelemetry_proto::transform::common::tonic::ResourceAttributesWithSchema;
use opentelemetry_proto::transform::trace::tonic::group_spans_by_resource_and_scope;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SpanData;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::metadata::{AsciiMetadataKey, AsciiMetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use writ_node::Backoff;

use super::settings::{TracingSettings, TracingSettingsError};
use super::spans::FinishedOperation;
use super::{TraceIdRandom, random_id};
use crate::telemetry::metrics::Counter;

/// The maximum number of spans per export. The spans of the last statement in a batch may exceed
/// it.
const BATCH_SPANS_MAX: usize = 512;
/// The maximum number of attempts to send a batch after retryable errors.
const ATTEMPTS_MAX: u32 = 4;
/// The delays between attempts to export one batch.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(700), Duration::from_secs(10));
/// The minimum interval between logged export failures.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum time to wait for the remaining spans to be exported at shutdown.
pub const FLUSH_WAIT_MAX: Duration = Duration::from_secs(5);

/// A handle to the task that exports spans.
pub struct SpanExporter {
    shutdown: CancellationToken,
    task: JoinHandle<()>,
}

struct SpanExportTask {
    client: TraceServiceClient<Channel>,
    headers: Vec<(AsciiMetadataKey, AsciiMetadataValue)>,
    timeout: Duration,
    delay: Duration,
    resource: ResourceAttributesWithSchema,
    include_identities: bool,
    random: TraceIdRandom,
    finished: mpsc::Receiver<FinishedOperation>,
    shutdown: CancellationToken,
    exported: Counter,
    dropped: Counter,
    /// The time at which a failure was last logged. `dropped_spans` counts the spans dropped since.
    last_logged: Option<Instant>,
    dropped_spans: u64,
}

impl SpanExporter {
    /// Starts the task that exports the operations from `finished` as spans. `exported` and
    /// `dropped` count the spans. Fails if the collector's endpoint or a header is invalid.
    pub(super) fn start(
        settings: &TracingSettings,
        resource: &Resource,
        finished: mpsc::Receiver<FinishedOperation>,
        random: TraceIdRandom,
        exported: Counter,
        dropped: Counter,
    ) -> Result<Self, TracingSettingsError> {
        let shutdown = CancellationToken::new();

        // The channel connects on first use, so the collector need not be reachable yet.
        let channel = settings.collector_endpoint()?.connect_lazy();
        let headers = settings.grpc_metadata()?;
        let export_task = SpanExportTask {
            client: TraceServiceClient::new(channel),
            headers,
            timeout: settings.timeout,
            delay: settings.delay,
            resource: resource.into(),
            include_identities: settings.include_identities,
            random,
            finished,
            shutdown: shutdown.clone(),
            exported,
            dropped,
            last_logged: None,
            dropped_spans: 0,
        };

        let task = tokio::spawn(export_task.run());
        Ok(Self { shutdown, task })
    }

    /// Flushes the remaining spans and stops the task. Waits at most [`FLUSH_WAIT_MAX`].
    pub async fn shut_down(self) {
        self.shutdown.cancel();
        let abort = self.task.abort_handle();
        if timeout(FLUSH_WAIT_MAX, self.task).await.is_err() {
            abort.abort();
            tracing::warn!("timed out sending the last spans to the trace collector");
        }
    }
}

impl SpanExportTask {
    async fn run(mut self) {
        loop {
            let spans = self.next_batch().await;
            if !spans.is_empty() {
                self.export_with_retries(spans).await;
            } else if self.finished.is_closed() || self.shutdown.is_cancelled() {
                return;
            }
        }
    }

    /// Collects the next batch of spans. Returns an empty batch if no more will arrive.
    async fn next_batch(&mut self) -> Vec<SpanData> {
        let mut spans = Vec::new();
        let ending = self.shutdown.clone();
        let first = tokio::select! {
            first = self.finished.recv() => first,
            () = ending.cancelled() => self.finished.try_recv().ok(),
        };
        let Some(first) = first else { return spans };
        self.append_spans(first, &mut spans);
        let due = Instant::now() + self.delay;
        while spans.len() < BATCH_SPANS_MAX {
            let next = tokio::select! {
                next = timeout_at(due, self.finished.recv()) => next.ok().flatten(),
                () = ending.cancelled() => self.finished.try_recv().ok(),
            };
            let Some(next) = next else { break };
            self.append_spans(next, &mut spans);
        }
        spans
    }

    fn append_spans(&self, finished: FinishedOperation, spans: &mut Vec<SpanData>) {
        spans.extend(finished.into_spans(self.include_identities, || random_id(&self.random)));
    }

    /// Sends one batch of spans to the collector. Retryable errors are retried a limited number of
    /// times. Each span is counted as either exported or dropped.
    async fn export_with_retries(&mut self, spans: Vec<SpanData>) {
        let span_count = spans.len() as u64;
        let resource_spans = group_spans_by_resource_and_scope(spans, &self.resource);
        let message = ExportTraceServiceRequest { resource_spans };

        let mut backoff = RETRY_BACKOFF;
        for attempt in 1.. {
            match self.export_once(message.clone()).await {
                // The collector may accept only a part of the batch. The rest is not sent again.
                Ok(reported_rejected) => {
                    let rejected = reported_rejected.min(span_count);
                    self.exported.add(span_count - rejected);
                    if rejected > 0 {
                        self.record_dropped_spans(rejected, "the collector rejected some spans");
                    }
                    return;
                }
                Err(status) if attempt == ATTEMPTS_MAX || !is_retryable(&status) => {
                    return self.record_dropped_spans(span_count, &describe_status(&status));
                }
                Err(_) => {
                    // During shutdown, the next attempt is made without a delay.
                    let shutdown = self.shutdown.clone();
                    tokio::select! {
                        () = backoff.wait() => {}
                        () = shutdown.cancelled() => {}
                    }
                }
            }
        }
    }

    /// Sends one export request, and returns the number of spans that the collector rejected.
    async fn export_once(&mut self, message: ExportTraceServiceRequest) -> Result<u64, Status> {
        let mut request = Request::new(message);
        for (key, value) in &self.headers {
            request.metadata_mut().insert(key.clone(), value.clone());
        }
        let answer = timeout(self.timeout, self.client.export(request)).await;
        let answer = answer.map_err(|_| Status::deadline_exceeded("no answer in time"))??;
        let rejected = answer.into_inner().partial_success.map_or(0, |part| part.rejected_spans);
        Ok(u64::try_from(rejected).unwrap_or(0))
    }

    fn record_dropped_spans(&mut self, count: u64, reason: &str) {
        self.dropped.add(count);
        self.dropped_spans += count;
        if self.last_logged.is_some_and(|at| at.elapsed() < FAILURE_LOG_INTERVAL) {
            return;
        }
        let spans = std::mem::take(&mut self.dropped_spans);
        self.last_logged = Some(Instant::now());
        tracing::warn!(
            spans,
            reason,
            "spans could not be sent to the collector; nothing else is affected"
        );
    }
}

/// Returns true if the error is retryable.
fn is_retryable(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::DeadlineExceeded | Code::Aborted | Code::Cancelled
    )
}

/// Formats the status code and the local causes. The collector's message is omitted, because it may
/// echo the request, including its headers.
fn describe_status(status: &Status) -> String {
    let mut text = format!("{:?}", status.code());
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}
