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

use crate::storage::retention::{Clocks, DAY_US, open, verify_lake as retired, wait_until};
use crate::storage::tamper::{forge_log, lake, read_batch, replace_column, write_batch};
use crate::support::files::{Files, NOW, append, count, parquet_files, query};
use crate::support::source::Source;

/// A lake written by the first version of the audit lake, with merged files and every kind of
/// record.
const FIRST_FORM: &str = "tests/data/first_form";

fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("a directory").flatten() {
        let from = entry.path();
        let to = to.join(entry.file_name());
        if from.is_dir() {
            copy_directory(&from, &to);
        } else {
            std::fs::copy(from, to).expect("copied");
        }
    }
}

/// Returns a copy of the old lake and the public key of its checkpoints.
pub fn first_version_lake() -> (Files, PublicKey) {
    let files = Files::new();
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join(FIRST_FORM);
    copy_directory(&from.join("tables"), &files.lake());
    (files, keys::load_public(&from.join("checkpoint.pub")).expect("a key"))
}

fn verify_lake(files: &Files, keys: &[PublicKey]) -> VerifyReport {
    verify::verify(&files.lake(), keys).expect("verified")
}

#[tokio::test]
async fn new_files_are_merged_while_old_schema_files_are_left_alone() {
    let (files, key) = first_version_lake();
    let mut edge = Source::new("edge-9");
    let old = parquet_files(&files.lake());
    let lake = files.open().await;
    let before = lake.status().files;
    for _ in 0..40 {
        append(&lake, "edge-9", edge.statements(1)).await.expect("appended");
    }
    wait_until("a merge", async || lake.status().files < before + 16).await;
    assert_eq!(count(&lake).await, "109");
    lake.close().await.expect("closed");
    let report = verify_lake(&files, &[key, files.public_key()]);
    assert!(report.is_intact(), "{report}");
    assert!(old.iter().filter(|file| file.exists()).count() as u64 >= before);
}

#[tokio::test]
async fn first_version_lake_verifies_and_accepts_new_records() {
    let (files, key) = first_version_lake();
    let report = verify_lake(&files, &[key]);
    assert!(report.is_intact(), "{report}");
    assert_eq!((report.records, report.sealed, report.gaps.len()), (29, 29, 1));

    let lake = files.open().await;
    let all = "SELECT count(*), count(record), count(received_at) FROM records";
    assert_eq!(query(&lake, all).await, ["29|29|0"]);
    let framed = Source::new("edge-9").statements(1);
    append(&lake, "edge-9", framed).await.expect("appended");
    assert_eq!(query(&lake, all).await, ["31|31|2"]);
    lake.close().await.expect("closed");
    let keys = [key, files.public_key()];
    let report = verify_lake(&files, &keys);
    assert!(report.is_intact(), "{report}");
    assert_eq!((report.records, report.sealed), (31, 31));

    let table = crate::support::delta_reader::read_with_delta_rs(&files.lake());
    assert!(table.columns.iter().any(|name| name == columns::RECEIVED_COLUMN));

    // What an old file may lack, a new one may not.
    let new = parquet_files(&files.lake()).pop().expect("a file");
    let batch = read_batch(&new);
    let is_kept = |at: &usize| batch.schema().field(*at).name() != columns::RECEIVED_COLUMN;
    let kept: Vec<usize> = (0..batch.num_columns()).filter(is_kept).collect();
    let without = batch.project(&kept).expect("without that column");
    assert!(without.column_by_name(columns::RECEIVED_COLUMN).is_none());
    write_batch(&new, &without);
    forge_log(&files, |_, _| ());
    let findings = verify_lake(&files, &keys).findings;
    let named = |finding: &Finding| matches!(finding, Finding::FileAltered { first: 29, .. });
    assert!(findings.iter().any(named), "{findings:?}");
}

#[tokio::test]
async fn edited_column_in_an_old_schema_file_is_reported() {
    let (files, key) = first_version_lake();
    let old = &parquet_files(&files.lake())[0];
    let batch: RecordBatch = read_batch(old);
    let first = batch.column_by_name("reason").expect("a column").slice(0, 1);
    let same = arrow::compute::concat(&vec![first.as_ref(); batch.num_rows()]).expect("a column");
    write_batch(old, &replace_column(&batch, "reason", same));
    forge_log(&files, |_, _| ());
    let findings = verify_lake(&files, &[key]).findings;
    let named =
        |finding: &Finding| matches!(finding, Finding::Column { column, .. } if column == "reason");
    assert!(findings.iter().any(named), "{findings:?}");
}

#[tokio::test]
async fn receive_times_are_verified_against_checkpoint_times() {
    let files = lake().await;
    let path = &parquet_files(&files.lake())[1];
    let batch = read_batch(path);
    let set = |at: Option<i64>| {
        let times: TimestampMicrosecondArray = vec![at; batch.num_rows()].into();
        let times: ArrayRef = Arc::new(times.with_timezone("UTC"));
        write_batch(path, &replace_column(&batch, columns::RECEIVED_COLUMN, times));
        forge_log(&files, |_, _| ());
        verify_lake(&files, &[files.public_key()]).findings
    };
    assert_eq!(set(Some(NOW.0)), []);
    for at in [Some(NOW.0 - 86_400_000_000), Some(NOW.0 + 86_400_000_000), None] {
        let findings = set(at);
        let named = |finding: &Finding| matches!(finding, Finding::Column { column, .. } if column == "received_at");
        assert!(!findings.is_empty() && findings.iter().all(named), "{at:?}: {findings:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backdated_receive_times_do_not_make_retention_delete_records() {
    let files = Files::new();
    let clocks = Clocks::default();
    let mut edge = Source::new("edge-1");
    let lake = open(&files, &clocks, None).await;
    append(&lake, "edge-1", edge.statements(2)).await.expect("appended");
    lake.close().await.expect("closed");
    // Somebody who can write the lake's files says that it had them three years ago.
    let path = &parquet_files(&files.lake())[0];
    let batch = read_batch(path);
    let times: TimestampMicrosecondArray = vec![NOW.0 - 1_000 * DAY_US; batch.num_rows()].into();
    let times: ArrayRef = Arc::new(times.with_timezone("UTC"));
    write_batch(path, &replace_column(&batch, columns::RECEIVED_COLUMN, times));
    forge_log(&files, |_, _| ());
    clocks.go_to_day(2);
    let lake = open(&files, &clocks, None).await;
    assert_eq!(count(&lake).await, "4");
    clocks.go_to_day(4);
    wait_until("derived", async || lake.status().underived_records == 0).await;
    clocks.go_to_day(5);
    edge.offset_us = 5 * DAY_US;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    lake.close().await.expect("closed");
    assert_eq!(retired(&files).retired, None);
    // The control: they are old by now.
    let lake = open(&files, &clocks, None).await;
    clocks.go_to_day(500);
    edge.offset_us = 500 * DAY_US;
    append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    lake.close().await.expect("closed");
    assert!(retired(&files).retired.is_some());
}

#[tokio::test]
async fn foreign_log_files_are_reported_but_do_not_block_startup() {
    let files = lake().await;
    let log = files.lake().join("records/_delta_log");
    let foreign = ["00000000000000000002.crc", "_sidecars", "notes.txt"];
    foreign.iter().for_each(|name| std::fs::write(log.join(name), "x").expect("written"));
    let opened = files.open().await;
    append(&opened, "edge-3", Source::new("edge-3").statements(1)).await.expect("appended");
    opened.close().await.expect("closed");
    let report = verify_lake(&files, &[files.public_key()]);
    let named = report.findings.iter().map(|finding| match finding {
        Finding::LogForeign { name } => name.as_str(),
        other => panic!("{other}"),
    });
    assert_eq!((named.collect::<Vec<_>>(), report.records), (foreign.to_vec(), 12));
}
