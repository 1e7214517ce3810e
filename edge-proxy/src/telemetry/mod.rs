//! OpenTelemetry tracing of logins and statements (docs/guides/tracing.md). Nothing is recorded unless a
//! collector is configured.
//!
//! A span is built once its outcome is known, from timestamps taken along the way. Sessions queue
//! it without blocking. A span holds the principal, the kind of operation, the duration and the
//! outcome. It never holds SQL, values or error messages.

mod export;
mod login;
pub mod metrics;
mod session;
mod settings;
mod spans;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use export::{FLUSH_WAIT_MAX, SpanExporter};
pub use login::{LoginTrace, LoginTraceStep};
use opentelemetry::Context;
use opentelemetry::trace::{
    SpanContext, SpanId, SpanKind, TraceContextExt, TraceFlags, TraceId, TraceState,
};
use opentelemetry_sdk::trace::{Sampler, SamplingDecision, ShouldSample};
pub use session::{SessionTrace, SessionWaits};
pub use settings::{TracingSettings, TracingSettingsError};
use spans::FinishedOperation;
use tokio::sync::mpsc;
use writ_enforcement::trace_context::TraceContext;
use writ_model::Timestamp;
use writ_node::Clock;

use crate::telemetry::metrics::{Counter, EdgeMetrics};

/// The maximum number of finished logins and statements queued for export. Further ones are dropped
/// and counted.
pub const EXPORT_QUEUE_MAX: usize = 8_192;

/// Fills a buffer with cryptographically secure random bytes.
pub type TraceIdRandom = Arc<dyn Fn(&mut [u8]) + Send + Sync>;

/// The handle through which sessions queue finished spans. Cheap to clone.
#[derive(Clone)]
pub struct Telemetry(Arc<TelemetryState>);

struct TelemetryState {
    sender: mpsc::Sender<FinishedOperation>,
    dropped: Counter,
    clock: Clock,
    random: TraceIdRandom,
    sampler: Sampler,
}

/// The trace ID, span ID and parent span ID of a span.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SpanIds {
    trace: TraceId,
    span: SpanId,
    /// The parent span, such as the client's.
    parent: Option<SpanId>,
}

impl Telemetry {
    /// Starts exporting spans. The error describes the invalid setting.
    pub fn start(
        settings: &TracingSettings,
        edge: &str,
        environment: &str,
        clock: Clock,
        random: TraceIdRandom,
        metrics: &EdgeMetrics,
    ) -> Result<(Self, SpanExporter), TracingSettingsError> {
        let (sender, finished) = mpsc::channel(EXPORT_QUEUE_MAX);
        let resource = settings.resource_attributes(edge, environment);
        let exporter = SpanExporter::start(
            settings,
            &resource,
            finished,
            Arc::clone(&random),
            metrics.spans_exported.clone(),
            metrics.spans_dropped.clone(),
        )?;
        let dropped = metrics.spans_dropped.clone();
        let sampler = settings.sampler.clone();
        Ok((Self(Arc::new(TelemetryState { sender, dropped, clock, random, sampler })), exporter))
    }

    fn now(&self) -> Timestamp {
        (self.0.clock)()
    }

    /// Counts spans that were dropped because a queue was full.
    fn count_dropped_spans(&self, count: u64) {
        self.0.dropped.add(count);
    }

    /// Allocates the IDs of a new span. Returns `None` if its trace is not sampled.
    fn new_span_ids_if_sampled(&self, parent: Option<&TraceContext>) -> Option<SpanIds> {
        let random = &self.0.random;
        let trace = parent.map_or_else(|| random_id(random), |parent| parent.trace_id);
        let trace = TraceId::from_bytes(trace);
        if !is_sampled(&self.0.sampler, trace, parent) {
            return None;
        }

        let span = SpanId::from_bytes(random_id(random));
        let parent = parent.map(|parent| SpanId::from_bytes(parent.span_id));
        Some(SpanIds { trace, span, parent })
    }

    /// Queues a finished login or statement for export, or drops it if the queue is full.
    fn queue_for_export(&self, finished: FinishedOperation) {
        if let Err(
            mpsc::error::TrySendError::Full(lost) | mpsc::error::TrySendError::Closed(lost),
        ) = self.0.sender.try_send(finished)
        {
            self.count_dropped_spans(lost.exported_span_count());
        }
    }
}

/// Returns true if `sampler` keeps a trace. `parent` is the client's span.
fn is_sampled(sampler: &Sampler, trace: TraceId, parent: Option<&TraceContext>) -> bool {
    let context = parent.map(|parent| {
        let id = SpanId::from_bytes(parent.span_id);
        let flags = TraceFlags::default().with_sampled(parent.sampled);
        let span = SpanContext::new(trace, id, flags, true, TraceState::NONE);
        Context::new().with_remote_span_context(span)
    });

    // The span's name and attributes are not known yet, and the supported samplers ignore them.
    let result = sampler.should_sample(context.as_ref(), trace, "", &SpanKind::Server, &[], &[]);
    result.decision == SamplingDecision::RecordAndSample
}

/// Returns a random ID that is not all zeros.
fn random_id<const N: usize>(random: &TraceIdRandom) -> [u8; N] {
    let mut bytes = [0; N];
    random(&mut bytes);
    if bytes == [0; N]
        && let Some(last) = bytes.last_mut()
    {
        *last = 1;
    }
    bytes
}
