//! Tests of the lake's metrics.

use writ_audit_lake::{LakeStatus, render_lake};
use writ_lake_pg_server::PortUsage;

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
    let text = render_lake(&status, &PortUsage::default(), 0);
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
