//! Tests of verifying only part of a lake, such as the records added since the last verification.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use writ_audit_lake::storage::Lake;
use writ_audit_lake::verify::{Finding, VerifyOptions, VerifyReport, verify_with};
use writ_model::Timestamp;

use crate::support::files::{Files, NOW, QUICK, append, parquet_files};
use crate::support::source::Source;

const HOUR_US: i64 = 3_600 * 1_000_000;

/// A lake with four records from each of four hours.
async fn four_hour_lake() -> Files {
    let files = Files::new();
    let hours = Arc::new(AtomicI64::new(0));
    let mut edge = Source::new("edge-1");
    for hour in 0..4 {
        hours.store(hour, Ordering::SeqCst);
        let hours = Arc::clone(&hours);
        let clock = move || Timestamp(NOW.0 + hours.load(Ordering::SeqCst) * HOUR_US);
        let lake = Lake::open(&files.config(QUICK), Arc::new(clock)).await.expect("opened");
        append(&lake, "edge-1", edge.statements(2)).await.expect("appended");
        lake.close().await.expect("closed");
    }
    files
}

#[tokio::test]
async fn verifying_since_a_time_skips_older_files_and_checks_newer_ones() {
    let files = four_hour_lake().await;
    let last_progress = Cell::new((0, 0));
    let check = |hours: Option<i64>| -> VerifyReport {
        let progress = |done, all| last_progress.set((done, all));
        let since = hours.map(|hours| Timestamp(NOW.0 + hours * HOUR_US));
        let extent = VerifyOptions { since, progress: &progress, ..VerifyOptions::default() };
        verify_with(&files.lake(), &files.public_key(), extent).expect("verified")
    };
    for (hours, skipped) in [(None, 0), (Some(-1), 0), (Some(0), 4), (Some(2), 12), (Some(9), 16)] {
        let report = check(hours);
        assert!(report.is_intact(), "{hours:?}: {report}");
        assert_eq!((report.skipped, report.records), (skipped, 16 - skipped), "{hours:?}");
    }
    assert_eq!(last_progress.get(), (16, 16));
    let damage = |file: usize| {
        let path = &parquet_files(&files.lake())[file];
        let mut bytes = std::fs::read(path).expect("a file");
        bytes[200] ^= 1;
        std::fs::write(path, bytes).expect("written");
    };
    damage(0);
    assert!(check(Some(1)).is_intact(), "it was not read");
    assert!(!check(None).is_intact(), "the control");
    damage(2);
    let named = |finding: &Finding| matches!(finding, Finding::FileAltered { first: 8, .. });
    assert!(check(Some(1)).findings.iter().any(named));
}
