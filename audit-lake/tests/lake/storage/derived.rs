//! Tests of the derived tables, which are built while records are ingested.

use std::time::Duration;

use writ_audit::DecisionKind;
use writ_audit_lake::verify;

use crate::support::files::{Files, append, list_files, query};
use crate::support::source::{Source, intent, outcome};

/// A generous timeout for deriving the tables.
const IN_TIME: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn slow_derived_tables_are_queryable_and_tampering_with_them_is_detected() {
    const MIB: usize = 1024 * 1024;
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let lake = files.open().await;
    for n in 0..9 {
        let statement = |part: usize| {
            let id = format!("st-{n}-{part}");
            let text = format!("SELECT '{}'", "x".repeat(MIB));
            [intent(&id, &text, DecisionKind::Allow), outcome(&id, None)]
        };
        append(&lake, "edge-1", edge.records((0..4).flat_map(statement))).await.expect("appended");
    }
    let directory = files.lake().join("derived");
    let derived = async {
        while !directory.join("tables.json").exists() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(IN_TIME, derived).await.expect("derived");
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    let sql = "SELECT count(*), count(ended_at), count(DISTINCT statement_id) FROM statements";
    assert_eq!(query(&lake, sql).await, ["37|37|37"]);
    assert_eq!(query(&lake, "SELECT count(*) FROM access").await, ["74"]);
    lake.close().await.expect("closed");
    let check = || verify::verify(&files.lake(), &files.public_key()).expect("verified");
    let report = check();
    assert!(report.is_intact(), "{report}");
    let path = list_files(&directory, "parquet").swap_remove(0);
    let mut other = std::fs::read(&path).expect("read");
    let middle = other.len() / 2;
    other[middle] ^= 1;
    std::fs::write(&path, other).expect("written");
    let report = check();
    let name = path.file_name().expect("a name").to_string_lossy();
    assert!(report.to_string().contains(&format!("TAMPERED: derived/{name}")), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_long_texts_are_processed_in_small_batches() {
    const MIB: usize = 1024 * 1024;
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let lake = files.open().await;
    append(&lake, "edge-1", edge.statements(300)).await.expect("appended");
    for n in 0..10 {
        let statement = |part: usize| {
            let id = format!("long-{n}-{part}");
            let text = format!("{n}{part}{}", "x".repeat(MIB));
            [intent(&id, &text, DecisionKind::Allow), outcome(&id, None)]
        };
        append(&lake, "edge-1", edge.records((0..4).flat_map(statement))).await.expect("appended");
    }
    lake.close().await.expect("closed");
    // What it knows of them is in its files.
    let lake = files.open().await;
    let sizes = async |sql: &str| {
        let batches = lake.engine().query(sql).await.expect(sql);
        let rows = batches.iter().map(|batch| batch.num_rows());
        (rows.clone().sum::<usize>(), rows.max().expect("rows"))
    };
    for from in [
        "records WHERE length(statement_text) > 999",
        "statements WHERE length(statement_text) > 999 ORDER BY 1",
        "statements WHERE statement_id LIKE 'long%' GROUP BY 1",
        "statements JOIN generate_series(1, 9999) g (n) ON seq = n WHERE length(statement_text) > 999",
    ] {
        let (all, at_once) = sizes(&format!("SELECT statement_text FROM {from}")).await;
        assert!(all == 40 && at_once <= 8, "{from}: {at_once} of {all}");
    }
    let short = sizes("SELECT statement_id FROM statements ORDER BY 1").await;
    assert_eq!(short, (340, 340), "the control");
}
