//! The edge's metrics, and the HTTP routes `/metrics`, `/livez` and `/readyz`.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use axum::Router;
use axum::http::{StatusCode, header};
use axum::routing::get;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::{Metric, Registry, Unit};
use writ_model::{DatabaseName, PrincipalId};

use crate::limits::LimitKind;
use crate::thread_number;

/// The media type of the OpenMetrics text format.
const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The upper bounds of histogram buckets, in microseconds. They range from a cached decision to a
/// wait for a human approval.
const BUCKET_BOUNDS_US: [u64; 18] = [
    10,
    25,
    50,
    100,
    250,
    500,
    1_000,
    2_500,
    5_000,
    10_000,
    50_000,
    100_000,
    500_000,
    1_000_000,
    5_000_000,
    30_000_000,
    300_000_000,
    3_600_000_000,
];

/// Number of stripes in a metric. With more threads than this, threads share stripes.
const STRIPES: usize = 16;

/// A value that is padded to prevent false sharing. It is aligned to two cache lines, because
/// processors fetch lines in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
struct CacheAligned<T>(T);

/// A value that is striped by thread to avoid contention.
#[derive(Debug, Default)]
struct Striped<T>([CacheAligned<T>; STRIPES]);

impl<T> Striped<T> {
    fn stripe_for_current_thread(&self) -> &T {
        let [first, ..] = &self.0;
        &self.0.get(thread_number::current() % STRIPES).unwrap_or(first).0
    }

    fn sum(&self, of: impl Fn(&T) -> u64) -> u64 {
        self.0.iter().map(|part| of(&part.0)).fold(0, u64::wrapping_add)
    }
}

/// A monotonic counter.
#[derive(Debug, Default, Clone)]
pub struct Counter(Arc<Striped<AtomicU64>>);

impl Counter {
    /// Adds `count`.
    pub fn add(&self, count: u64) {
        self.0.stripe_for_current_thread().fetch_add(count, Ordering::Relaxed);
    }

    /// Returns the total.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.sum(|part| part.load(Ordering::Relaxed))
    }
}

impl TypedMetric for Counter {
    const TYPE: MetricType = MetricType::Counter;
}

impl EncodeMetric for Counter {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        encoder.encode_counter::<NoLabelSet, u64, f64>(&self.get(), None)
    }
    fn metric_type(&self) -> MetricType {
        MetricType::Counter
    }
}

/// A value that can go up and down.
#[derive(Debug, Default, Clone)]
pub struct Gauge(Arc<AtomicI64>);

impl Gauge {
    /// Adds `count`, which may be negative.
    pub fn add(&self, count: i64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// Returns the value, or 0 if it is negative.
    #[must_use]
    pub fn get(&self) -> u64 {
        u64::try_from(self.0.load(Ordering::Relaxed)).unwrap_or(0)
    }
}

impl EncodeMetric for Gauge {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        encoder.encode_gauge(&self.get())
    }
    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }
}

/// A histogram of durations. It is striped, so threads update it without contention.
#[derive(Debug, Default, Clone)]
pub struct Histogram(Arc<Striped<HistogramBuckets>>);

#[derive(Debug, Default)]
struct HistogramBuckets {
    counts: [AtomicU64; BUCKET_BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

impl Histogram {
    /// Records a duration in microseconds.
    pub fn observe_us(&self, took: u64) {
        let bucket = BUCKET_BOUNDS_US.partition_point(|bound| *bound < took);
        let mine = self.0.stripe_for_current_thread();
        if let Some(count) = mine.counts.get(bucket) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        mine.sum_us.fetch_add(took, Ordering::Relaxed);
    }

    /// Records the time elapsed since `start`.
    pub fn observe_since(&self, start: std::time::Instant) {
        self.observe_us(u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX));
    }
}

impl TypedMetric for Histogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Histogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        let count = |bucket: usize| {
            let of = |part: &HistogramBuckets| {
                part.counts.get(bucket).map(|n| n.load(Ordering::Relaxed))
            };
            self.0.sum(|part| of(part).unwrap_or(0))
        };
        let bounds =
            BUCKET_BOUNDS_US.iter().map(|bound| *bound as f64 / 1e6).chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> =
            bounds.enumerate().map(|(at, bound)| (bound, count(at))).collect();
        let all = buckets.iter().map(|(_, count)| count).sum();
        let sum = self.0.sum(|part| part.sum_us.load(Ordering::Relaxed)) as f64 / 1e6;
        encoder.encode_histogram::<NoLabelSet>(sum, all, &buckets, None)
    }
    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

/// The labels for database and principal kind. Their cardinality does not grow with the number of
/// principals.
type ClassLabels = [(&'static str, String); 2];
/// The labels for database, principal kind and decision.
type DecisionLabels = [(&'static str, String); 3];
/// The label for the limit that was reached.
type LimitLabels = [(&'static str, &'static str); 1];

/// The statement metrics for one database and one kind of principal.
#[derive(Debug, Clone, Default)]
pub struct StatementMetrics {
    /// Statements that were allowed unchanged.
    pub allowed: Counter,
    /// Statements whose results are masked.
    pub masked: Counter,
    /// Statements that were held for approval or ran under one.
    pub held: Counter,
    /// Statements that were refused.
    pub denied: Counter,
    /// Time from the decision to the last byte of the result.
    pub statement: Histogram,
    /// Time from receiving a statement until it is decided and recorded.
    pub decide: Histogram,
}

/// The counters of the task that ships audit records to the lake.
#[derive(Debug, Clone, Default)]
pub struct ShipMetrics {
    /// Connections on which the chains matched.
    pub connections: Counter,
    /// Connections that failed or ended.
    pub failures: Counter,
    /// Connections on which the chains had diverged.
    pub divergences: Counter,
    /// Batches sent.
    pub batches: Counter,
    /// Records sent.
    pub records: Counter,
    /// Bytes of records sent.
    pub bytes: Counter,
    /// Batches acknowledged.
    pub acknowledged: Counter,
}

/// The metrics of an edge.
#[derive(Debug, Default)]
pub struct EdgeMetrics {
    /// Sessions open now.
    pub sessions: Gauge,
    /// Statements that wait for an approval now.
    pub held: Gauge,
    /// Pooled connections open now.
    pub pool_connections: Gauge,
    /// Sessions waiting for a pooled connection now.
    pub pool_waiting: Gauge,
    /// Waits for a pooled connection that timed out.
    pub pool_timeouts: Counter,
    /// Sessions opened since the process started.
    pub sessions_opened: Counter,
    /// Client connections that were refused.
    pub connections_refused: Counter,
    /// Logins with an invalid password or token.
    pub logins_failed: Counter,
    /// Logins refused because of too many earlier failures.
    pub logins_limited: Counter,
    /// Statements with an intent record.
    pub statements: Counter,
    /// Statements refused because they could not be recorded.
    pub statements_unrecorded: Counter,
    /// Result values in which screening hid sensitive data.
    pub values_screened: Counter,
    /// Records dropped because the spool was full.
    pub records_lost: Counter,
    /// Damaged or missing spools that were found at startup.
    pub spool_losses: Counter,
    /// Spans that the trace collector accepted.
    pub spans_exported: Counter,
    /// Spans dropped because the queue was full or the export failed.
    pub spans_dropped: Counter,
    /// Time from the first byte to an open session, including authentication and connecting to the
    /// database.
    pub login: Histogram,
    /// Time that sessions waited for a pooled connection.
    pub pool_wait: Histogram,
    /// Time that statements waited for approval, whatever the outcome.
    pub approval_wait: Histogram,
    /// Statements delayed by the rate limit.
    pub statements_delayed: Counter,
    /// The shipping of this process's audit records.
    pub shipper: ShipMetrics,
    limited: Family<LimitLabels, Counter>,
    decisions: Family<DecisionLabels, Counter>,
    statement: Family<ClassLabels, Histogram>,
    decide: Family<ClassLabels, Histogram>,
}

impl EdgeMetrics {
    /// Returns the metrics for sessions of `principal` in `database`. Each session looks them up
    /// once.
    #[must_use]
    pub fn statement_metrics(
        &self,
        database: &DatabaseName,
        principal: &PrincipalId,
    ) -> StatementMetrics {
        let class: ClassLabels = [
            ("database", database.to_string()),
            ("principal_kind", principal.kind().as_str().to_owned()),
        ];
        let decided = |decision: &str| {
            let [database, kind] = class.clone();
            let labels = [database, kind, ("decision", decision.to_owned())];
            self.decisions.get_or_create(&labels).deref().clone()
        };

        StatementMetrics {
            allowed: decided("allow"),
            masked: decided("mask"),
            held: decided("hold"),
            denied: decided("deny"),
            statement: self.statement.get_or_create(&class).deref().clone(),
            decide: self.decide.get_or_create(&class).deref().clone(),
        }
    }

    /// Counts a refusal that `limit` caused.
    pub fn count_limit_refusal(&self, limit: LimitKind) {
        self.limited.get_or_create(&[("limit", limit.as_str())]).add(1);
    }

    /// Returns a registry that has each of the edge's metrics, with its name and help text.
    fn build_registry(&self) -> Registry {
        let mut registry = Registry::with_prefix("writ_edge");
        let mut add = |name: &str, help: &str, metric: &dyn RegisterMetric| {
            metric.add(&mut registry, name, help)
        };

        // Sessions, the connection pool and logins.
        add("sessions", "Sessions open now", &self.sessions);
        add("held_statements", "Statements waiting for approval", &self.held);
        add("pool_connections", "Open pooled connections", &self.pool_connections);
        add("pool_waiting_sessions", "Sessions waiting for a connection", &self.pool_waiting);
        add("pool_timeouts", "Waits for a pooled connection that timed out", &self.pool_timeouts);
        add("sessions_opened", "Sessions opened", &self.sessions_opened);
        add("connections_refused", "Client connections refused", &self.connections_refused);
        add("logins_failed", "Logins with an invalid password or token", &self.logins_failed);
        let limited = "Logins refused after too many failures";
        add("logins_limited", limited, &self.logins_limited);

        // Statements, their audit records and limits.
        add("statements", "Statements recorded", &self.statements);
        let unrecorded = "Statements refused because they could not be recorded";
        add("statements_unrecorded", unrecorded, &self.statements_unrecorded);
        let screened = "Result values in which screening hid sensitive data";
        add("values_screened", screened, &self.values_screened);
        add("records_lost", "Audit records dropped because the spool was full", &self.records_lost);
        add("spool_losses", "Damaged or missing spools found at startup", &self.spool_losses);
        let delayed = "Statements delayed by the rate limit";
        add("statements_delayed", delayed, &self.statements_delayed);
        add("limit_refusals", "Refusals caused by a limit", &self.limited);

        // Trace export.
        add("spans_exported", "Spans accepted by the trace collector", &self.spans_exported);
        add(
            "spans_dropped",
            "Spans dropped by a full queue or a failed export",
            &self.spans_dropped,
        );

        // The shipping of audit records to the lake.
        let ShipMetrics {
            connections,
            failures,
            divergences,
            batches,
            records,
            bytes,
            acknowledged,
        } = &self.shipper;
        add("lake_connections", "Connections to the lake", connections);
        add("lake_connection_failures", "Connections to the lake that failed or ended", failures);
        add("lake_divergences", "Connections that found other records in the lake", divergences);
        add("batches_shipped", "Batches of audit records sent to the lake", batches);
        add("batches_acknowledged", "Batches that the lake acknowledged", acknowledged);
        add("records_shipped", "Audit records sent to the lake", records);
        add("shipped_bytes", "Bytes of audit records sent to the lake", bytes);

        // Decisions and latencies.
        add("decisions", "Statements by decision", &self.decisions);
        add("login", "Time from the first byte to an open session", &self.login);
        add("pool_wait", "Time spent waiting for a pooled connection", &self.pool_wait);
        add("approval_wait", "Time spent waiting for an approval", &self.approval_wait);
        add("statement", "Time from the decision to the last result byte", &self.statement);
        add("decide", "Time to decide and record a statement", &self.decide);

        registry
    }
}

/// Registers a metric of any type.
trait RegisterMetric {
    fn add(&self, registry: &mut Registry, name: &str, help: &str);
}

impl<M: Metric + Clone> RegisterMetric for M {
    fn add(&self, registry: &mut Registry, name: &str, help: &str) {
        match self.metric_type() {
            MetricType::Histogram => {
                registry.register_with_unit(name, help, Unit::Seconds, self.clone());
            }
            _ => registry.register(name, help, self.clone()),
        }
    }
}

/// A source of readiness and of gauges that are computed at scrape time.
pub trait HealthSource: Send + Sync + 'static {
    /// Returns additional gauges as (name without prefix, help, value).
    fn gauges(&self) -> Vec<(&'static str, &'static str, u64)>;
    /// Returns the reason that the edge is not ready, or `None` if it is ready.
    fn not_ready_reason(&self) -> Option<String>;
    /// Returns the name of a database whose catalog has not been read yet.
    fn unreached_database(&self) -> Option<String>;
}

/// Renders the metrics in the OpenMetrics text format.
#[must_use]
pub fn render(metrics: &EdgeMetrics, health: &dyn HealthSource) -> String {
    let mut registry = metrics.build_registry();
    for (name, help, value) in health.gauges() {
        let gauge = Gauge::default();
        gauge.add(i64::try_from(value).unwrap_or(i64::MAX));
        registry.register(name, help, gauge);
    }
    let mut out = String::new();
    // Writing to a String does not fail.
    let _ = encode_registry(&mut out, &registry).and_then(|()| encode_eof(&mut out));
    out
}

/// Returns the routes of the metrics listener.
pub fn router(metrics: Arc<EdgeMetrics>, health: Arc<dyn HealthSource>) -> Router {
    let readiness_source = Arc::clone(&health);
    let serve_metrics = move || {
        let text = render(&metrics, health.as_ref());
        async move { ([(header::CONTENT_TYPE, CONTENT_TYPE)], text) }
    };
    let serve_readiness = move |uri: axum::http::Uri| {
        let response = readiness_response(readiness_source.as_ref(), &uri);
        async move { response }
    };

    Router::new()
        .route("/metrics", get(serve_metrics))
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(serve_readiness))
}

/// Answers a request for `/readyz`.
fn readiness_response(health: &dyn HealthSource, uri: &axum::http::Uri) -> (StatusCode, String) {
    if let Some(reason) = health.not_ready_reason() {
        return (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"));
    }

    // A load balancer must not drop every edge because one database is down.
    let needs_databases = uri.query() != Some("exclude=databases");
    if needs_databases && let Some(name) = health.unreached_database() {
        let reason = format!("the catalog of {name} has not been read yet\n");
        return (StatusCode::SERVICE_UNAVAILABLE, reason);
    }

    (StatusCode::OK, "ok\n".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Fine;

    impl HealthSource for Fine {
        fn gauges(&self) -> Vec<(&'static str, &'static str, u64)> {
            vec![("epoch", "The configuration's epoch", 7)]
        }
        fn not_ready_reason(&self) -> Option<String> {
            None
        }
        fn unreached_database(&self) -> Option<String> {
            None
        }
    }

    #[test]
    fn metrics_are_labelled_by_database_principal_kind_and_decision() {
        let metrics = EdgeMetrics::default();
        let shop = "shop".parse().expect("a name");
        let class = |who: &str| metrics.statement_metrics(&shop, &who.parse().expect("an id"));
        class("user:dana").masked.add(2);
        class("user:ada").masked.add(1);
        class("agent:copilot").denied.add(1);
        metrics.count_limit_refusal(LimitKind::Cancels);
        class("user:dana").statement.observe_us(50);
        class("user:dana").statement.observe_us(51);
        class("user:dana").statement.observe_us(u64::MAX / 4);
        metrics.sessions.add(3);
        metrics.statements.add(4);
        let text = render(&metrics, &Fine);
        for line in [
            "# TYPE writ_edge_decisions counter",
            r#"writ_edge_decisions_total{database="shop",principal_kind="user",decision="mask"} 3"#,
            r#"writ_edge_decisions_total{database="shop",principal_kind="agent",decision="deny"} 1"#,
            r#"writ_edge_limit_refusals_total{limit="cancels"} 1"#,
            "writ_edge_sessions 3",
            "writ_edge_statements_total 4",
            "writ_edge_epoch 7",
            "# TYPE writ_edge_statement_seconds histogram",
            r#"writ_edge_statement_seconds_bucket{le="0.00005",database="shop",principal_kind="user"} 1"#,
            r#"writ_edge_statement_seconds_bucket{le="0.0001",database="shop",principal_kind="user"} 2"#,
            r#"writ_edge_statement_seconds_bucket{le="+Inf",database="shop",principal_kind="user"} 3"#,
        ] {
            assert!(text.lines().any(|shown| shown == line), "{line} is not in\n{text}");
        }
        assert!(text.ends_with("# EOF\n"));
    }

    #[test]
    fn striped_metrics_sum_the_updates_of_all_threads() {
        let counter = Counter::default();
        let histogram = Histogram::default();
        std::thread::scope(|scope| {
            for _ in 0..2 * STRIPES {
                scope.spawn(|| {
                    counter.add(2);
                    histogram.observe_us(11);
                });
            }
        });
        assert_eq!(counter.get(), 4 * STRIPES as u64);
        let mut registry = Registry::default();
        registry.register("took", "", histogram);
        let mut text = String::new();
        encode_registry(&mut text, &registry).expect("encoded");
        let count = 2 * STRIPES;
        let sum = 22.0 * STRIPES as f64 / 1e6;
        for line in [format!("took_count {count}"), format!("took_sum {sum}")] {
            assert!(text.lines().any(|shown| shown == line), "{line} is not in\n{text}");
        }
        let within = |le: &str| text.contains(&format!("took_bucket{{le=\"{le}\"}} {count}"));
        assert!(within("0.000025") && !within("0.00001"), "{text}");
    }
}
