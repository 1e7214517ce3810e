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

/// A metric's name without its prefix, its description and its value.
pub(crate) type Metric = (&'static str, &'static str, u64);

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

/// Returns the metrics of a writer.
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
        ("records", "Committed records", *records),
        ("files", "Data files in the records table", *files),
        ("sources", "Streams that have written records", sources.len() as u64),
        ("pending_records", "Records received but not yet committed", *pending_records),
        ("unsealed_records", "Records not yet covered by a signed checkpoint", *unsealed_records),
        ("underived_records", "Records not yet in the derived tables", *underived_records),
        ("checkpoint", "Number of the last signed checkpoint", *checkpoint),
        ("sql_sessions", "Open SQL sessions", sql.session_count()),
        ("workers", "Workers that have announced themselves", workers as u64),
    ];

    let counters = [
        ("failed_commits", "Commits that failed", *failed_commits),
        ("duplicates", "Records that were shipped again and dropped", *duplicates),
        (
            "written_records",
            "Records written to files, including rewrites by merges",
            *written_records,
        ),
        ("sql_questions", "SQL queries that were recorded", sql.query_count()),
        ("sql_refused", "Refused SQL connections", sql.refused_connection_count()),
    ];

    render(&gauges, &counters)
}

/// Formats metrics whose names start with `writ_lake_`.
pub(crate) fn render(gauges: &[Metric], counters: &[Metric]) -> String {
    let mut text = String::new();
    let mut line = |name: &str, help: &str, kind: &str, ending: &str, value: u64| {
        // Writing to a string cannot fail.
        let _written = write!(
            text,
            "# HELP writ_lake_{name} {help}.\n# TYPE writ_lake_{name} {kind}\nwrit_lake_{name}{ending} {value}\n"
        );
    };
    gauges.iter().for_each(|(name, help, value)| line(name, help, "gauge", "", *value));
    counters.iter().for_each(|(name, help, value)| line(name, help, "counter", "_total", *value));
    text.push_str("# EOF\n");
    text
}
