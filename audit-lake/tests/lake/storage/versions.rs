//! Tests of tables that have another format version, other columns, forged receive times, or other
//! programs' files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::array::{ArrayRef, TimestampMicrosecondArray};
use object_store::ObjectStoreExt;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use writ_audit::{CheckpointKeys, SigningKey};
use writ_audit_lake::storage::Lake;
use writ_audit_lake::verify;
use writ_audit_lake::verify::{Finding, VerifyReport};
use writ_lake_store::records::columns;

use crate::storage::bucket::Place;
use crate::storage::retention::{Clocks, DAY_US, open, verify_lake as retired, wait_until};
use crate::storage::tamper::{forge_log, lake, read_batch, replace_column, write_batch};
use crate::support::files::{Files, NOW, QUICK, append, clock, count, parquet_files};
use crate::support::source::Source;

/// The file that shows a table's format version.
struct ForeignTable {
    name: &'static str,
    text: String,
    /// A part of the message with which the lake refuses it.
    refusal: &'static str,
}

fn foreign_tables() -> [ForeignTable; 3] {
    let metadata = |properties: Value| json!({ "id": "lake-1", "configuration": properties });
    let commit = |properties| format!("{}\n", json!({ "metaData": metadata(properties) }));
    let first_commit = "records/_delta_log/00000000000000000000.json";
    let snapshot = json!({ "version": 250, "table": metadata(json!({})) }).to_string();

    [
        ForeignTable { name: first_commit, text: commit(json!({})), refusal: "an older build" },
        ForeignTable {
            name: "snapshots/00000000000000000250.json",
            text: format!("{snapshot}\n{}\n", hex::encode(Sha256::digest(&snapshot))),
            refusal: "an older build",
        },
        ForeignTable {
            name: first_commit,
            text: commit(json!({ "writ.format_version": "2" })),
            refusal: "format version 2",
        },
    ]
}

/// Returns everything below `directory`, with the contents of the files.
fn read_tree(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut tree = BTreeMap::new();
    for entry in std::fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            tree.extend(read_tree(&path));
        }
        let contents = std::fs::read(&path).unwrap_or_default();
        tree.insert(path, contents);
    }
    tree
}

fn verify_lake(files: &Files, keys: &CheckpointKeys) -> VerifyReport {
    verify::verify(&files.lake(), keys).expect("verified")
}

#[tokio::test]
async fn directory_with_a_table_of_another_format_is_refused_and_left_untouched() {
    let key = SigningKey::from_seed(&[9; 32]).expect("a seed").public_keys().clone();
    for ForeignTable { name, text, refusal } in foreign_tables() {
        let files = Files::new();
        let path = files.lake().join(name);
        std::fs::create_dir_all(path.parent().expect("a directory")).expect("made");
        std::fs::write(path, text).expect("written");
        let before = read_tree(files.dir.path());

        let error = Lake::open(&files.config(QUICK), clock()).await.expect_err(name).to_string();
        assert!(error.contains(refusal) && error.contains("a new data directory"), "{error}");
        let error = verify::verify(&files.lake(), &key).expect_err(name).to_string();
        assert!(error.contains(refusal), "{error}");

        assert_eq!(read_tree(files.dir.path()), before);
    }
}

#[tokio::test]
async fn bucket_with_a_table_of_another_format_is_refused_and_left_untouched() {
    for ForeignTable { name, text, refusal } in foreign_tables() {
        let place = Place::default();
        let name = object_store::path::Path::from(name);
        place.0.put(&name, text.into()).await.expect("written");

        let error = place.open_error(&Files::new()).await;
        assert!(error.starts_with("s3://audit: ") && error.contains(refusal), "{error}");

        assert_eq!(place.object_names("").await, [name]);
    }
}

#[tokio::test]
async fn file_that_lacks_a_column_is_reported() {
    let files = lake().await;
    let path = parquet_files(&files.lake()).pop().expect("a file");
    let mut batch = read_batch(&path);
    let column = batch.schema().index_of(columns::RECEIVED_COLUMN).expect("a column");
    batch.remove_column(column);
    write_batch(&path, &batch);
    forge_log(&files, |_, _| ());

    let findings = verify_lake(&files, &files.public_key()).findings;
    let named = |finding: &Finding| matches!(finding, Finding::FileAltered { first: 6, .. });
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
        verify_lake(&files, &files.public_key()).findings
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
    let report = verify_lake(&files, &files.public_key());
    let named = report.findings.iter().map(|finding| match finding {
        Finding::LogForeign { name } => name.as_str(),
        other => panic!("{other}"),
    });
    assert_eq!((named.collect::<Vec<_>>(), report.records), (foreign.to_vec(), 12));
}
