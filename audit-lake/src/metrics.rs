//! The metrics and health endpoints of a lake, a standby and a worker.

use std::fmt::Write;
use std::future::ready;

use axum::Router;
use axum::http::{StatusCode, header};
use axum::routing::get;
use tokio::net::TcpListener;
use tokio::sync::watch;
use writ_lake_pg_server::PortUsage;
use writ_lake_store::lake_state::LakeStatus;
use writ_node::metrics_port;

/// The format of the metrics.
const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// One value of a gauge or a counter.
pub(crate) struct Metric {
    /// The name without its prefix.
    name: &'static str,
    help: &'static str,
    value: u64,
}

impl Metric {
    pub(crate) fn new(name: &'static str, help: &'static str, value: u64) -> Self {
        Self { name, help, value }
    }
}

/// Serves the metrics and the health checks until the future is dropped. `not_ready` returns the reason why the process is not ready, if any.
pub(crate) async fn serve(
    listener: TcpListener,
    render: impl Fn() -> String + Clone + Send + Sync + 'static,
    not_ready: impl Fn() -> Option<&'static str> + Clone + Send + Sync + 'static,
) {
    let metrics = move || ready(([(header::CONTENT_TYPE, CONTENT_TYPE)], render()));
    let readiness = move || {
        ready(match not_ready() {
            None => (StatusCode::OK, "ok\n".to_owned()),
            Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
        })
    };
    let router = Router::new()
        .route("/metrics", get(metrics))
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(readiness));
    let (_running, stopped) = watch::channel(false);
    metrics_port::serve(listener, router, stopped).await;
}

/// Renders the metrics of a lake that is the writer, in the OpenMetrics text format.
pub fn render_lake(status: &LakeStatus, sql: &PortUsage, workers: usize) -> String {
    let LakeStatus {
        records,
        files,
        pending_records,
        unsealed_records,
        underived_records,
        checkpoint,
        failed_commits,
        duplicates,
        written_records,
        sources,
    } = status;

    let gauges = [
        Metric::new("records", "Committed records", *records),
        Metric::new("files", "Data files in the records table", *files),
        Metric::new("sources", "Streams that have written records", sources.len() as u64),
        Metric::new("pending_records", "Records received but not yet committed", *pending_records),
        Metric::new(
            "unsealed_records",
            "Records not yet covered by a signed checkpoint",
            *unsealed_records,
        ),
        Metric::new(
            "underived_records",
            "Records not yet in the derived tables",
            *underived_records,
        ),
        Metric::new("checkpoint", "Number of the last signed checkpoint", *checkpoint),
        Metric::new("sql_sessions", "Open SQL sessions", sql.session_count()),
        Metric::new("workers", "Workers that have announced themselves", workers as u64),
    ];

    let counters = [
        Metric::new("failed_commits", "Commits that failed", *failed_commits),
        Metric::new("duplicates", "Records that were shipped again and dropped", *duplicates),
        Metric::new(
            "written_records",
            "Records written to files, including rewrites by merges",
            *written_records,
        ),
        Metric::new("sql_questions", "SQL queries that were recorded", sql.query_count()),
        Metric::new("sql_refused", "Refused SQL connections", sql.refused_connection_count()),
    ];

    render(&gauges, &counters)
}

/// Formats metrics whose names start with `writ_lake_`.
pub(crate) fn render(gauges: &[Metric], counters: &[Metric]) -> String {
    let mut text = String::new();
    let mut line = |metric: &Metric, kind: &str, ending: &str| {
        let Metric { name, help, value } = metric;
        // Writing to a string cannot fail.
        let _written = write!(
            text,
            "# HELP writ_lake_{name} {help}.\n# TYPE writ_lake_{name} {kind}\nwrit_lake_{name}{ending} {value}\n"
        );
    };
    gauges.iter().for_each(|it| line(it, "gauge", ""));
    counters.iter().for_each(|it| line(it, "counter", "_total"));
    text.push_str("# EOF\n");
    text
}
