//! Tests that a temporarily wrong clock deletes no record and invalidates no proof.

use std::time::Duration;

use writ_audit_lake::CommitIntervals;

use crate::storage::retention::{Clocks, DAY_US, check, open, open_with, until};
use crate::support::files::{Files, append, count};
use crate::support::source::Source;

/// Intervals with which the lake writes a checkpoint only when it is closed.
const UNSEALED: CommitIntervals =
    CommitIntervals { commit: Duration::from_millis(1), checkpoint: Duration::from_secs(3_600) };
/// A period longer than the retention period, in days.
const YEARS: i64 = 3 * 365;

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_is_ahead_takes_no_record() {
    let (files, clocks) = (Files::new(), Clocks::default());
    let lake = open(&files, &clocks, None).await;
    let mut edge = Source::new("edge-1");
    append(&lake, "edge-1", edge.statements(4)).await.expect("appended");
    clocks.on(2);
    edge.later_us = 2 * DAY_US;
    until("derived", async || lake.status().underived_records == 0).await;
    clocks.set(YEARS);
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    lake.close().await.expect("closed");
    // Also where the machine begins with such a clock, and nobody says what time it is.
    open(&files, &clocks, None).await.close().await.expect("closed");
    clocks.set(2);
    let lake = open(&files, &clocks, None).await;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    assert_eq!(count(&lake).await, "12");
    let report = check(&files);
    assert!(report.is_intact() && report.retired.is_none(), "{report}");
    // The control: these years have passed.
    clocks.on(YEARS);
    edge.later_us = YEARS * DAY_US;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    until("gone", async || count(&lake).await.parse::<u64>().expect("a number") <= 6).await;
    lake.close().await.expect("closed");
    assert!(check(&files).is_intact());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_was_set_is_no_tampering() {
    let (files, clocks) = (Files::new(), Clocks::default());
    clocks.set(YEARS);
    let (lake, mut edge) = (open(&files, &clocks, None).await, Source::new("edge-1"));
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    lake.close().await.expect("sealed");
    clocks.set(0);
    let lake = open_with(&files, &clocks, None, UNSEALED).await;
    // Ahead, and as machines begin that have no clock of their own.
    for days in [0, YEARS, 0, -10_000, 0] {
        clocks.set(days);
        append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
        let report = check(&files);
        assert!(report.is_intact(), "{days}: {report}");
    }
    clocks.set(YEARS);
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    lake.abort().await;
    clocks.set(0);
    open(&files, &clocks, None).await.close().await.expect("sealed");
    let report = check(&files);
    assert!(report.is_intact(), "{report}");
    assert_eq!(report.records, report.sealed);
}
