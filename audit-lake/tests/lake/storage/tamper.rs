//! Tests that the verifier detects and identifies each kind of tampering, and passes an untouched
//! lake (L2).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray, UInt32Array};
use arrow::compute::take_record_batch;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::Value;
use sha2::{Digest, Sha256};
use writ_audit::{ChainedRecord, DecisionKind, RecordBody, SigningKey};
use writ_audit_lake::storage::Lake;
use writ_audit_lake::verify::{Finding, VerifyOptions, VerifyReport, verify, verify_with};
use writ_lake_store::checkpoints;

use crate::support::files::{Files, clock, filled_lake, list_files, parquet_files};
use crate::support::source::{Source, event, intent, outcome};

/// Returns ten records from two sources in three batches. Each batch becomes a commit and a
/// checkpoint.
fn batches() -> Vec<(&'static str, Vec<ChainedRecord>)> {
    let mut one = Source::new("edge-1");
    let mut two = Source::new("edge-2");
    let first = one.statements(2);
    let second = two.statements(1);
    vec![("edge-1", first), ("edge-2", second), ("edge-1", one.statements(2))]
}

pub async fn lake() -> Files {
    let files = filled_lake(batches()).await;
    let report = verify_lake(&files);
    assert!(report.is_intact(), "the negative control: {report}");
    assert_eq!((report.records, report.files, report.checkpoints, report.sealed), (10, 3, 3, 10));
    assert_eq!(report.sources["edge-1"], 8);
    files
}

pub fn verify_lake(files: &Files) -> VerifyReport {
    verify(&files.lake(), &files.public_key()).expect("verified")
}

fn file_name(path: &Path) -> String {
    path.file_name().expect("name").to_string_lossy().into_owned()
}

pub fn read_batch(path: &Path) -> RecordBatch {
    let file = std::fs::File::open(path).expect("file");
    let reader = ParquetRecordBatchReaderBuilder::try_new(file).expect("parquet").build();
    let batches: Vec<RecordBatch> = reader.expect("reader").map(|b| b.expect("batch")).collect();
    arrow::compute::concat_batches(&batches[0].schema(), &batches).expect("one batch")
}

pub fn write_batch(path: &Path, batch: &RecordBatch) {
    let file = std::fs::File::create(path).expect("file");
    let mut writer = ArrowWriter::try_new(file, batch.schema(), None).expect("writer");
    writer.write(batch).expect("written");
    writer.close().expect("closed");
}

fn pick_rows(batch: &RecordBatch, rows: &[u32]) -> RecordBatch {
    take_record_batch(batch, &UInt32Array::from(rows.to_vec())).expect("taken")
}

pub fn replace_column(batch: &RecordBatch, name: &str, array: ArrayRef) -> RecordBatch {
    let mut columns = batch.columns().to_vec();
    columns[batch.schema().index_of(name).expect("column")] = array;
    RecordBatch::try_new(batch.schema(), columns).expect("batch")
}

/// Rewrites the Delta log to match the files, as a skilled attacker would: file sizes, file hashes
/// and the hash chain of commits. `edit` may also change each action.
pub fn forge_log(files: &Files, edit: impl Fn(u64, &mut Value)) {
    let table = files.lake().join("records");
    let mut previous: Option<String> = None;
    for (version, path) in list_files(&table.join("_delta_log"), "json").iter().enumerate() {
        let text = std::fs::read_to_string(path).expect("commit");
        let mut out = String::new();
        for line in text.lines() {
            let mut action: Value = serde_json::from_str(line).expect("action");
            edit(version as u64, &mut action);
            if let (Some(info), Some(previous)) = (action.get_mut("commitInfo"), &previous) {
                info["writ.previous_hash"] = previous.clone().into();
            }
            // What was merged long ago is gone.
            let path = |add: &Value| table.join(add["path"].as_str().expect("path"));
            if let Some(add) = action.get_mut("add").filter(|add| path(add).exists()) {
                let bytes = std::fs::read(path(add)).expect("file");
                add["size"] = bytes.len().into();
                add["tags"]["writ.sha256"] = hex::encode(Sha256::digest(&bytes)).into();
            }
            out.push_str(&format!("{action}\n"));
        }
        previous = Some(hex::encode(Sha256::digest(&out)));
        std::fs::write(path, out).expect("written");
    }
}

fn commit_files(files: &Files) -> Vec<PathBuf> {
    list_files(&files.lake().join("records/_delta_log"), "json")
}

fn checkpoint_files(files: &Files) -> Vec<PathBuf> {
    list_files(&files.lake().join("checkpoints"), "json")
}

#[tokio::test]
async fn rewriting_the_log_unchanged_passes_verification() {
    // The control for every test below that rewrites the log: what it finds is not the rewriting.
    let files = lake().await;
    forge_log(&files, |_, _| ());
    assert!(verify_lake(&files).is_intact());
}

#[tokio::test]
async fn flipped_byte_anywhere_in_a_data_file_is_reported() {
    let files = lake().await;
    for path in parquet_files(&files.lake()) {
        let bytes = std::fs::read(&path).expect("file");
        for at in (0..bytes.len()).step_by(997).chain([bytes.len() - 1]) {
            let mut flipped = bytes.clone();
            flipped[at] ^= 0x10;
            std::fs::write(&path, &flipped).expect("written");
            let findings = verify_lake(&files).findings;
            let named = |finding: &Finding| matches!(finding, Finding::FileAltered { path: found, .. } if *found == file_name(&path));
            assert!(findings.iter().any(named), "byte {at}: {findings:?}");
        }
        std::fs::write(&path, bytes).expect("restored");
    }
    assert!(verify_lake(&files).is_intact());
}

#[tokio::test]
async fn removed_file_is_reported_and_the_rest_is_still_verified() {
    let files = lake().await;
    let paths = parquet_files(&files.lake());
    std::fs::remove_file(&paths[1]).expect("removed");
    let missing = Finding::FileMissing { path: file_name(&paths[1]), first: 4, last: 5 };
    assert_eq!(verify_lake(&files).findings, std::slice::from_ref(&missing));
    let mut last = std::fs::read(&paths[2]).expect("file");
    last[100] ^= 1;
    std::fs::write(&paths[2], last).expect("written");
    let findings = verify_lake(&files).findings;
    assert_eq!(findings[0], missing);
    assert!(matches!(&findings[1], Finding::FileAltered { first: 6, last: 9, .. }), "{findings:?}");
}

#[tokio::test]
async fn removed_record_is_reported() {
    let files = lake().await;
    let path = &parquet_files(&files.lake())[0];
    write_batch(path, &pick_rows(&read_batch(path), &[0, 2, 3]));
    forge_log(&files, |_, _| ());
    let findings = verify_lake(&files).findings;
    let named = |finding: &Finding| match finding {
        Finding::Record { index: 1, source_name, seq: 3, reason, .. } => {
            source_name == "edge-1" && reason.contains("records 2 to 2 were removed")
        }
        _ => false,
    };
    assert!(findings.iter().any(named), "{findings:?}");
}

#[tokio::test]
async fn reordered_records_are_reported() {
    let files = lake().await;
    let path = &parquet_files(&files.lake())[0];
    write_batch(path, &pick_rows(&read_batch(path), &[0, 2, 1, 3]));
    forge_log(&files, |_, _| ());
    let findings = verify_lake(&files).findings;
    let named = |finding: &Finding| matches!(finding, Finding::Record { index: 1, seq: 3, .. });
    assert!(findings.iter().any(named), "{findings:?}");
}

#[tokio::test]
async fn inserted_record_is_reported() {
    let files = lake().await;
    let path = &parquet_files(&files.lake())[0];
    write_batch(path, &pick_rows(&read_batch(path), &[0, 1, 1, 2, 3]));
    forge_log(&files, |_, _| ());
    let findings = verify_lake(&files).findings;
    let named = |finding: &Finding| match finding {
        Finding::Record { index: 2, seq: 2, reason, .. } => reason.contains("inserted"),
        _ => false,
    };
    assert!(findings.iter().any(named), "{findings:?}");
}

#[tokio::test]
async fn edited_column_is_reported() {
    let files = lake().await;
    let path = &parquet_files(&files.lake())[2];
    let batch = read_batch(path);
    let index = batch.schema().index_of("statement_text").expect("column");
    let texts = batch.column(index).as_any().downcast_ref::<StringArray>().expect("text");
    let edited: StringArray = texts.iter().map(|text| text.map(|_| "SELECT 'nothing'")).collect();
    write_batch(path, &replace_column(&batch, "statement_text", Arc::new(edited)));
    forge_log(&files, |_, _| ());
    let findings = verify_lake(&files).findings;
    let expected = Finding::Column {
        path: file_name(path),
        index: 6,
        source_name: "edge-1".into(),
        seq: 5,
        column: "statement_text".into(),
    };
    assert_eq!(findings.len(), 2, "{findings:?}");
    assert_eq!(findings[0], expected);
}

#[tokio::test]
async fn edited_record_is_reported() {
    let files = lake().await;
    let path = &parquet_files(&files.lake())[1];
    let mut other = Source::new("edge-2");
    let forged = other.records([
        intent("edge-2-0-0", "SELECT 'nothing'", DecisionKind::Allow),
        outcome("edge-2-0-0", None),
    ]);
    let batch = read_batch(path);
    let bytes = arrow::array::BinaryArray::from_iter_values(forged.iter().map(|f| &f.bytes));
    write_batch(path, &replace_column(&batch, "record", Arc::new(bytes)));
    forge_log(&files, |_, _| ());
    let findings = verify_lake(&files).findings;
    let named = |finding: &Finding| match finding {
        Finding::Record { index: 4, source_name, seq: 1, reason, .. } => {
            source_name == "edge-2" && reason.contains("it was edited")
        }
        _ => false,
    };
    assert!(findings.iter().any(named), "{findings:?}");
}

/// Simulates the strongest attacker without the key: rebuilds the whole lake from edited records
/// and keeps the genuine checkpoints.
async fn verify_rebuilt_lake(
    edit: impl Fn(&mut Vec<(&'static str, Vec<ChainedRecord>)>),
) -> VerifyReport {
    let files = lake().await;
    let mut batches = batches();
    edit(&mut batches);
    let forged = filled_lake(batches).await;
    let id = |files: &Files| {
        let first = std::fs::read_to_string(&commit_files(files)[0]).expect("commit");
        let metadata = first.lines().find_map(|line| {
            let action: Value = serde_json::from_str(line).expect("action");
            Some(action.get("metaData")?["id"].as_str()?.to_owned())
        });
        metadata.expect("id")
    };
    let real = id(&files);
    forge_log(&forged, |_, action| {
        if let Some(metadata) = action.get_mut("metaData") {
            metadata["id"] = real.clone().into();
        }
    });
    std::fs::remove_dir_all(files.lake().join("records")).expect("removed");
    std::fs::rename(forged.lake().join("records"), files.lake().join("records")).expect("moved");
    verify_lake(&files)
}

#[tokio::test]
async fn lake_rebuilt_from_edited_records_fails_the_signed_root_check() {
    let control = verify_rebuilt_lake(|_| ()).await;
    assert!(control.is_intact(), "{control}");
    let report = verify_rebuilt_lake(|batches| {
        let mut edge = Source::new("edge-2");
        batches[1].1 = edge.statements(1);
        batches[1].1[1] = {
            let mut edge = Source::new("edge-2");
            let intent: RecordBody = intent("edge-2-0-0", "SELECT 0", DecisionKind::Allow);
            edge.records([intent, outcome("edge-2-0-0", Some("57014"))])[1].clone()
        };
    })
    .await;
    let expected = [
        Finding::Root { number: 2, first: 4, last: 5 },
        Finding::Root { number: 3, first: 4, last: 9 },
    ];
    assert_eq!(report.findings, expected);
}

#[tokio::test]
async fn truncated_table_is_reported_as_a_rollback() {
    let report = verify_rebuilt_lake(|batches| {
        batches.pop();
    })
    .await;
    assert_eq!(report.findings, [Finding::RolledBack { number: 3, sealed: 10, found: 6 }]);
}

#[tokio::test]
async fn removed_last_commit_is_reported_as_a_rollback_and_blocks_startup() {
    let files = lake().await;
    std::fs::remove_file(commit_files(&files).last().expect("commit")).expect("removed");
    assert_eq!(
        verify_lake(&files).findings,
        [Finding::RolledBack { number: 3, sealed: 10, found: 6 }]
    );
    let refused = Lake::open(&files.config(crate::support::files::QUICK), clock())
        .await
        .expect_err("rolled back");
    assert!(refused.to_string().contains("rolled back"), "{refused}");
}

#[tokio::test]
async fn removed_and_edited_commits_are_reported() {
    let files = lake().await;
    let path = &commit_files(&files)[2];
    let text = std::fs::read_to_string(path).expect("commit");
    std::fs::write(path, text.replace("\"timestamp\":", "\"timestamp\": ")).expect("written");
    assert_eq!(verify_lake(&files).findings, [Finding::CommitAltered { version: 2, next: 3 }]);
    std::fs::remove_file(path).expect("removed");
    let findings = verify_lake(&files).findings;
    assert_eq!(findings[0], Finding::CommitMissing { version: 2 });
    std::fs::write(path, "{}{").expect("written");
    let findings = verify_lake(&files).findings;
    assert!(matches!(findings[0], Finding::CommitDamaged { version: 2, .. }), "{findings:?}");
    let foreign = files.lake().join("records/_delta_log/00000000000000000003.checkpoint.parquet");
    std::fs::write(foreign, "x").expect("written");
    let named = |finding: &Finding| matches!(finding, Finding::LogForeign { .. });
    assert!(verify_lake(&files).findings.iter().any(named));
}

#[tokio::test]
async fn damaged_forged_and_removed_checkpoints_are_reported() {
    let files = lake().await;
    let paths = checkpoint_files(&files);
    let text = std::fs::read_to_string(&paths[1]).expect("checkpoint");
    std::fs::write(&paths[1], text.replace("\"tree_size\": 6", "\"tree_size\": 5"))
        .expect("written");
    let findings = verify_lake(&files).findings;
    assert!(
        matches!(&findings[..], [Finding::CheckpointDamaged { name: n, .. }] if *n == file_name(&paths[1])),
        "{findings:?}"
    );

    let real = checkpoints::parse(&text).expect("checkpoint");
    let other = SigningKey::from_seed(&[9; 32]).expect("seed");
    let forged = checkpoints::render(&real.content.clone().sign(&other));
    std::fs::write(&paths[1], forged).expect("written");
    let findings = verify_lake(&files).findings;
    assert!(matches!(findings[..], [Finding::CheckpointForged { number: 2, .. }]), "{findings:?}");

    std::fs::remove_file(&paths[1]).expect("removed");
    assert_eq!(verify_lake(&files).findings, [Finding::CheckpointMissing { number: 2 }]);
    std::fs::write(&paths[1], &text).expect("restored");
    assert!(verify_lake(&files).is_intact());
    for path in &paths {
        std::fs::remove_file(path).expect("removed");
    }
    let findings = verify_lake(&files).findings;
    assert!(findings.contains(&Finding::Unsealed { records: 10 }), "{findings:?}");
    assert!(findings.contains(&Finding::CheckpointMissing { number: 2 }), "{findings:?}");
}

#[tokio::test]
async fn external_checkpoint_reveals_a_rollback_of_table_and_checkpoints() {
    let files = lake().await;
    let paths = checkpoint_files(&files);
    let kept = checkpoints::read(&paths[2]).expect("checkpoint");
    std::fs::remove_file(&paths[2]).expect("removed");
    std::fs::remove_file(&commit_files(&files)[3]).expect("removed");
    assert!(verify_lake(&files).is_intact(), "nothing in the lake itself can show this");
    let keys = files.public_key();
    let report = verify_with(
        &files.lake(),
        &keys,
        VerifyOptions { external: &[kept], ..VerifyOptions::default() },
    )
    .expect("verified");
    let expected = [
        Finding::CheckpointMissing { number: 3 },
        Finding::RolledBack { number: 3, sealed: 10, found: 6 },
    ];
    assert_eq!(report.findings, expected);
}

#[tokio::test]
async fn tampering_inside_a_merged_file_is_reported() {
    let mut edge = Source::new("edge-1");
    let files = filled_lake((0..16).map(|_| ("edge-1", edge.statements(1))).collect()).await;
    let paths = parquet_files(&files.lake());
    let merged = paths.iter().find(|path| file_name(path).contains("-32-")).expect("a merged file");
    let report = verify_lake(&files);
    assert!(report.is_intact(), "the negative control: {report}");
    assert_eq!((report.files, report.checkpoints, report.sealed), (1, 16, 32));
    let rows: Vec<u32> = (0..32).filter(|row| *row != 9).collect();
    write_batch(merged, &pick_rows(&read_batch(merged), &rows));
    forge_log(&files, |_, _| ());
    let findings = verify_lake(&files).findings;
    let named = |finding: &Finding| match finding {
        Finding::Record { index: 9, seq: 11, reason, .. } => reason.contains("records 10 to 10"),
        _ => false,
    };
    assert!(findings.iter().any(named), "{findings:?}");
    // A merge that does not put back what it takes away is refused as a commit.
    let files = filled_lake(batches()).await;
    forge_log(&files, |version, action| {
        if version == 3 && action.get("txn").is_some() {
            let path = file_name(&parquet_files(&files.lake())[0]);
            *action = serde_json::json!({ "remove": { "path": path, "dataChange": true } });
        }
    });
    let findings = verify_lake(&files).findings;
    let damaged = |finding: &Finding| matches!(finding, Finding::CommitDamaged { version: 3, .. });
    assert!(findings.iter().any(damaged), "{findings:?}");
}

#[tokio::test]
async fn verification_fails_with_a_wrong_key() {
    let files = lake().await;
    let other = SigningKey::from_seed(&[9; 32]).expect("seed").public_keys().clone();
    let report = verify(&files.lake(), &other).expect("verified");
    assert!(!report.is_intact());
}

#[tokio::test]
async fn records_diverged_event_becomes_a_finding() {
    let payload =
        r#"{"type":"records_diverged","name":"edge-1","reason":"record 7 is another one"}"#;
    let events = [event(1, "policies_applied", "{}"), event(2, "records_diverged", payload)];
    let mut all = batches();
    all.push(("control-plane:1", Source::new("control-plane:1").records(events)));
    let findings = verify_lake(&filled_lake(all).await).findings;
    let expected = Finding::Diverged {
        source_name: "edge-1".into(),
        event: 2,
        reason: "record 7 is another one".into(),
    };
    assert_eq!(findings, [expected]);
}

/// A restored control plane recovers only the events that its signed log head covers.
#[tokio::test]
async fn log_head_that_does_not_match_the_events_is_reported() {
    const OWN: &str = "control-plane:1";
    let events = (1..=3).map(|n| event(n, "policies_applied", "{}"));
    let files = filled_lake(vec![(OWN, Source::new(OWN).records(events))]).await;
    let RecordBody::ControlEvent(third) = event(3, "policies_applied", "{}") else {
        panic!("an event")
    };
    let directory = files.lake().join("heads");
    std::fs::create_dir(&directory).expect("made");
    let found = |event: u64, hash: &[u8]| {
        let source = OWN.to_owned();
        let hash = hash.to_vec();
        let head = writ_proto::v1::LogHead { source, event, hash, signature: vec![1; 64] };
        let bytes = prost::Message::encode_to_vec(&head);
        std::fs::write(directory.join(OWN), bytes).expect("written");
        verify_lake(&files).findings
    };
    assert_eq!(found(3, &third.hash), [], "the negative control");
    for (event, hash) in [(3, [9; 32]), (2, [9; 32]), (4, third.hash)] {
        let findings = found(event, &hash);
        assert!(matches!(&findings[..], [Finding::LogHead { .. }]), "{event}: {findings:?}");
    }
    std::fs::write(directory.join(OWN), b"\xff").expect("written");
    assert!(matches!(&verify_lake(&files).findings[..], [Finding::LogHead { .. }]));
}
