//! Tests that lakes written by earlier versions, or containing other programs' files, can be read,
//! verified and appended to.

use std::path::Path;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, TimestampMicrosecondArray};
use writ_audit::PublicKey;
use writ_audit_lake::verify;
use writ_audit_lake::verify::{Finding, VerifyReport};
use writ_lake_store::checkpoints::keys;
use writ_lake_store::records::columns;

use crate::storage::retention::{Clocks, DAY_US, check as retired, open, until};
use crate::storage::tamper::{lake, read, relog, replace_column, write};
use crate::support::files::{Files, NOW, append, count, parquet_files, query};
use crate::support::source::Source;

/// A lake written by the first version of the audit lake, with merged files and every kind of
/// record.
const FIRST_FORM: &str = "tests/data/first_form";

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("a directory").flatten() {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy(&from, &to);
        } else {
            std::fs::copy(from, to).expect("copied");
        }
    }
}

/// Returns a copy of the old lake and the public key of its checkpoints.
pub fn first_form() -> (Files, PublicKey) {
    let files = Files::new();
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join(FIRST_FORM);
    copy(&from.join("tables"), &files.lake());
    (files, keys::load_public(&from.join("checkpoint.pub")).expect("a key"))
}

fn check(files: &Files, keys: &[PublicKey]) -> VerifyReport {
    verify::verify(&files.lake(), keys).expect("verified")
}

#[tokio::test]
async fn files_are_merged_beside_those_with_other_columns() {
    let ((files, key), mut edge) = (first_form(), Source::new("edge-9"));
    let (old, lake) = (parquet_files(&files.lake()), files.open().await);
    let before = lake.status().files;
    for _ in 0..40 {
        append(&lake, "edge-9", edge.statements(1)).await.expect("appended");
    }
    until("a merge", async || lake.status().files < before + 16).await;
    assert_eq!(count(&lake).await, "109");
    lake.close().await.expect("closed");
    let report = check(&files, &[key, files.public()]);
    assert!(report.is_intact(), "{report}");
    assert!(old.iter().filter(|file| file.exists()).count() as u64 >= before);
}

#[tokio::test]
async fn a_lake_of_the_first_version_is_intact_and_goes_on() {
    let (files, key) = first_form();
    let report = check(&files, &[key]);
    assert!(report.is_intact(), "{report}");
    assert_eq!((report.records, report.sealed, report.gaps.len()), (29, 29, 1));

    let lake = files.open().await;
    let all = "SELECT count(*), count(record), count(received_at) FROM records";
    assert_eq!(query(&lake, all).await, ["29|29|0"]);
    let framed = Source::new("edge-9").statements(1);
    append(&lake, "edge-9", framed).await.expect("appended");
    assert_eq!(query(&lake, all).await, ["31|31|2"]);
    lake.close().await.expect("closed");
    let keys = [key, files.public()];
    let report = check(&files, &keys);
    assert!(report.is_intact(), "{report}");
    assert_eq!((report.records, report.sealed), (31, 31));

    let table = crate::support::delta_reader::read_with_delta_rs(&files.lake());
    assert!(table.columns.iter().any(|name| name == columns::RECEIVED_COLUMN));

    // What an old file may lack, a new one may not.
    let new = parquet_files(&files.lake()).pop().expect("a file");
    let batch = read(&new);
    let is_kept = |at: &usize| batch.schema().field(*at).name() != columns::RECEIVED_COLUMN;
    let kept: Vec<usize> = (0..batch.num_columns()).filter(is_kept).collect();
    let without = batch.project(&kept).expect("without that column");
    assert!(without.column_by_name(columns::RECEIVED_COLUMN).is_none());
    write(&new, &without);
    relog(&files, |_, _| ());
    let findings = check(&files, &keys).findings;
    let named = |finding: &Finding| matches!(finding, Finding::FileAltered { first: 29, .. });
    assert!(findings.iter().any(named), "{findings:?}");
}

#[tokio::test]
async fn an_edited_old_file_is_named_like_a_new_one() {
    let (files, key) = first_form();
    let old = &parquet_files(&files.lake())[0];
    let batch: RecordBatch = read(old);
    let first = batch.column_by_name("reason").expect("a column").slice(0, 1);
    let same = arrow::compute::concat(&vec![first.as_ref(); batch.num_rows()]).expect("a column");
    write(old, &replace_column(&batch, "reason", same));
    relog(&files, |_, _| ());
    let findings = check(&files, &[key]).findings;
    let named =
        |finding: &Finding| matches!(finding, Finding::Column { column, .. } if column == "reason");
    assert!(findings.iter().any(named), "{findings:?}");
}

#[tokio::test]
async fn a_time_of_receipt_is_held_against_the_checkpoints() {
    let files = lake().await;
    let path = &parquet_files(&files.lake())[1];
    let batch = read(path);
    let set = |at: Option<i64>| {
        let times: TimestampMicrosecondArray = vec![at; batch.num_rows()].into();
        let times: ArrayRef = Arc::new(times.with_timezone("UTC"));
        write(path, &replace_column(&batch, columns::RECEIVED_COLUMN, times));
        relog(&files, |_, _| ());
        check(&files, &[files.public()]).findings
    };
    assert_eq!(set(Some(NOW.0)), []);
    for at in [Some(NOW.0 - 86_400_000_000), Some(NOW.0 + 86_400_000_000), None] {
        let findings = set(at);
        let named = |finding: &Finding| matches!(finding, Finding::Column { column, .. } if column == "received_at");
        assert!(!findings.is_empty() && findings.iter().all(named), "{at:?}: {findings:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_are_only_said_to_be_old_stay() {
    let (files, clocks, mut edge) = (Files::new(), Clocks::default(), Source::new("edge-1"));
    let lake = open(&files, &clocks, None).await;
    append(&lake, "edge-1", edge.statements(2)).await.expect("appended");
    lake.close().await.expect("closed");
    // Somebody who can write the lake's files says that it had them three years ago.
    let path = &parquet_files(&files.lake())[0];
    let batch = read(path);
    let times: TimestampMicrosecondArray = vec![NOW.0 - 1_000 * DAY_US; batch.num_rows()].into();
    let times: ArrayRef = Arc::new(times.with_timezone("UTC"));
    write(path, &replace_column(&batch, columns::RECEIVED_COLUMN, times));
    relog(&files, |_, _| ());
    clocks.on(2);
    let lake = open(&files, &clocks, None).await;
    assert_eq!(count(&lake).await, "4");
    clocks.on(4);
    until("derived", async || lake.status().underived_records == 0).await;
    clocks.on(5);
    edge.later_us = 5 * DAY_US;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    lake.close().await.expect("closed");
    assert_eq!(retired(&files).retired, None);
    // The control: they are old by now.
    let lake = open(&files, &clocks, None).await;
    clocks.on(500);
    edge.later_us = 500 * DAY_US;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    lake.close().await.expect("closed");
    assert!(retired(&files).retired.is_some());
}

#[tokio::test]
async fn files_of_other_programs_stop_no_start_and_are_named() {
    let files = lake().await;
    let log = files.lake().join("records/_delta_log");
    let foreign = ["00000000000000000002.crc", "_sidecars", "notes.txt"];
    foreign.iter().for_each(|name| std::fs::write(log.join(name), "x").expect("written"));
    let opened = files.open().await;
    append(&opened, "edge-3", Source::new("edge-3").statements(1)).await.expect("appended");
    opened.close().await.expect("closed");
    let report = check(&files, &[files.public()]);
    let named = report.findings.iter().map(|finding| match finding {
        Finding::LogForeign { name } => name.as_str(),
        other => panic!("{other}"),
    });
    assert_eq!((named.collect::<Vec<_>>(), report.records), (foreign.to_vec(), 12));
}
