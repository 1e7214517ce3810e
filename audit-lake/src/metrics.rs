//! The lake's metrics and health endpoints.

use std::fmt::Write;
use std::sync::Arc;

use axum::Router;
use axum::http::{StatusCode, header};
use axum::routing::get;
use writ_lake_pg_server::PortUsage;
use writ_lake_store::lake_state::{LakeState, LakeStatus};

/// The format of the metrics.
const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Returns the routes. `not_ready` returns the reason why the lake cannot serve readers yet, if
/// any.
pub(crate) fn router(
    lake: Arc<LakeState>,
    sql: Arc<PortUsage>,
    not_ready: impl Fn() -> Option<&'static str> + Clone + Send + Sync + 'static,
) -> Router {
    let counted = Arc::clone(&lake);
    let metrics = move || {
        let text = render(&counted.status(), &sql);
        async move { ([(header::CONTENT_TYPE, CONTENT_TYPE)], text) }
    };
    let ready = move || {
        let reason =
            not_ready().or_else(|| lake.has_last_commit_failed().then_some(COMMIT_FAILURE_MESSAGE));
        let answer = match reason {
            None => (StatusCode::OK, "ok\n".to_owned()),
            Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
        };
        async move { answer }
    };
    Router::new()
        .route("/metrics", get(metrics))
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
}

const COMMIT_FAILURE_MESSAGE: &str =
    "records cannot be committed; see the lake's log for the cause";

fn render(status: &LakeStatus, sql: &PortUsage) -> String {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_is_rendered_in_prometheus_format() {
        let status = LakeStatus {
            records: 7,
            files: 2,
            pending_records: 0,
            unsealed_records: 3,
            underived_records: 1,
            checkpoint: 4,
            failed_commits: 5,
            duplicates: 6,
            written_records: 7,
            sources: vec![("edge-1".to_owned(), 7)],
        };
        let text = render(&status, &PortUsage::default());
        for line in [
            "# TYPE writ_lake_records gauge",
            "writ_lake_records 7",
            "writ_lake_sources 1",
            "writ_lake_underived_records 1",
            "# TYPE writ_lake_failed_commits counter",
            "writ_lake_failed_commits_total 5",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}: {text}");
        }
        assert!(text.ends_with("# EOF\n") && !text.contains("edge-1"), "{text}");
    }
}
