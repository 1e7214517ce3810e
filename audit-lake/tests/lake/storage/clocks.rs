//! Tests that a temporarily wrong clock deletes no record and invalidates no proof.

use std::time::Duration;

use writ_audit_lake::CommitIntervals;

use crate::storage::retention::{Clocks, DAY_US, open, open_with, verify_lake, wait_until};
use crate::support::files::{Files, append, count};
use crate::support::source::Source;

/// Intervals with which the lake writes a checkpoint only when it is closed.
const UNSEALED: CommitIntervals =
    CommitIntervals { commit: Duration::from_millis(1), checkpoint: Duration::from_secs(3_600) };
/// A period longer than the retention period, in days.
const YEARS: i64 = 3 * 365;

#[tokio::test(flavor = "multi_thread")]
async fn slow_clock_set_years_ahead_does_not_expire_records() {
    let files = Files::new();
    let clocks = Clocks::default();
    let lake = open(&files, &clocks, None).await;
    let mut edge = Source::new("edge-1");
    append(&lake, "edge-1", edge.statements(4)).await.expect("appended");
    clocks.go_to_day(2);
    edge.offset_us = 2 * DAY_US;
    wait_until("derived", async || lake.status().underived_records == 0).await;
    clocks.set_wall_day(YEARS);
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    lake.close().await.expect("closed");
    // Also where the machine begins with such a clock, and nobody says what time it is.
    open(&files, &clocks, None).await.close().await.expect("closed");
    clocks.set_wall_day(2);
    let lake = open(&files, &clocks, None).await;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    assert_eq!(count(&lake).await, "12");
    let report = verify_lake(&files);
    assert!(report.is_intact() && report.retired.is_none(), "{report}");
    // The control: these years have passed.
    clocks.go_to_day(YEARS);
    edge.offset_us = YEARS * DAY_US;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    wait_until("gone", async || count(&lake).await.parse::<u64>().expect("a number") <= 6).await;
    lake.close().await.expect("closed");
    assert!(verify_lake(&files).is_intact());
}

#[tokio::test(flavor = "multi_thread")]
async fn clock_jumps_are_not_reported_as_tampering() {
    let files = Files::new();
    let clocks = Clocks::default();
    clocks.set_wall_day(YEARS);
    let lake = open(&files, &clocks, None).await;
    let mut edge = Source::new("edge-1");
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    lake.close().await.expect("sealed");
    clocks.set_wall_day(0);
    let lake = open_with(&files, &clocks, None, UNSEALED).await;
    // Ahead, and as machines begin that have no clock of their own.
    for days in [0, YEARS, 0, -10_000, 0] {
        clocks.set_wall_day(days);
        append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
        let report = verify_lake(&files);
        assert!(report.is_intact(), "{days}: {report}");
    }
    clocks.set_wall_day(YEARS);
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    lake.abort().await;
    clocks.set_wall_day(0);
    open(&files, &clocks, None).await.close().await.expect("sealed");
    let report = verify_lake(&files);
    assert!(report.is_intact(), "{report}");
    assert_eq!(report.records, report.sealed);
}
