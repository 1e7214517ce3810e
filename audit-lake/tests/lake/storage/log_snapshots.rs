//! Tests that log snapshots replace old commits without affecting queries or proofs.

use std::path::{Path, PathBuf};

use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use writ_audit_lake::verify::{Finding, VerifyReport, verify};

use crate::support::files::{Files, append, count, files_of, query};
use crate::support::source::Source;

/// Enough commits for more than three snapshots.
const COMMITS: usize = 760;

fn log(files: &Files) -> PathBuf {
    files.lake().join("records/_delta_log")
}

fn check(files: &Files) -> VerifyReport {
    verify(&files.lake(), &[files.public()]).expect("verified")
}

fn total(directory: &Path) -> usize {
    let entries = std::fs::read_dir(directory).expect("a directory").flatten();
    entries.map(|entry| if entry.path().is_dir() { total(&entry.path()) } else { 1 }).sum()
}

/// Returns the verifier's findings while `path` temporarily holds `content`.
fn with(files: &Files, path: &Path, content: &[u8]) -> Vec<Finding> {
    let before = std::fs::read(path).expect("a file");
    std::fs::write(path, content).expect("written");
    let findings = check(files).findings;
    std::fs::write(path, before).expect("restored");
    findings
}

/// Checks that two forged snapshots with valid hashes are detected. One would make the lake delete
/// its key, and the other is ahead of the last commit.
fn forged_snapshots_are_found(files: &Files, snapshot: &Path) {
    let newest = std::fs::read_to_string(snapshot).expect("a snapshot");
    let mut said: Value =
        serde_json::from_str(newest.lines().next().expect("a line")).expect("JSON");
    let forged =
        |said: &Value| format!("{said}\n{}\n", hex::encode(Sha256::digest(said.to_string())));
    assert_eq!(forged(&said), newest, "the control");
    said["merged"] = json!(["../../keys/checkpoint.key"]);
    let findings = with(files, snapshot, forged(&said).as_bytes());
    assert!(matches!(&findings[..], [Finding::SnapshotDamaged { .. }]), "{findings:?}");
    let ahead = files.lake().join("snapshots/00000000000000009000.json");
    std::fs::write(&ahead, &newest).expect("written");
    assert!(matches!(
        &check(files).findings[..],
        [Finding::SnapshotDamaged { version: 9_000, .. }]
    ));
    std::fs::remove_file(ahead).expect("removed");
}

/// Returns the Delta checkpoint at `path` after `change` has edited its rows.
fn rewritten(path: &Path, change: impl FnOnce(&mut Vec<Value>)) -> Vec<u8> {
    let reader =
        ParquetRecordBatchReaderBuilder::try_new(std::fs::File::open(path).expect("a file"));
    let reader = reader.expect("Parquet");
    let (schema, mut json) = (reader.schema().clone(), arrow::json::ArrayWriter::new(Vec::new()));
    for batch in reader.build().expect("a reader") {
        json.write(&batch.expect("a batch")).expect("JSON");
    }
    json.finish().expect("JSON");
    let mut rows: Vec<Value> = serde_json::from_slice(&json.into_inner()).expect("JSON");
    change(&mut rows);
    let mut decoder =
        arrow::json::ReaderBuilder::new(schema.clone()).build_decoder().expect("made");
    decoder.serialize(&rows).expect("rows of this schema");
    let mut writer = ArrowWriter::try_new(Vec::new(), schema, None).expect("a writer");
    writer.write(&decoder.flush().expect("a batch").expect("rows")).expect("written");
    writer.into_inner().expect("written")
}

/// Checks that every kind of row in a Delta checkpoint is compared with the commits.
fn altered_delta_checkpoints_are_found(files: &Files, checkpoint: &Path) {
    fn first<'r>(rows: &'r mut [Value], kind: &str) -> &'r mut Value {
        rows.iter_mut().find_map(|row| row.get_mut(kind)).expect("such a row")
    }
    let findings = |change| with(files, checkpoint, &rewritten(checkpoint, change));
    let changes: [fn(&mut Vec<Value>); 6] = [
        |rows| rows.push(json!({ "remove": { "path": "records-7-1-replaced.parquet" } })),
        |rows| first(rows, "txn")["version"] = json!(99_999),
        |rows| first(rows, "protocol")["minReaderVersion"] = json!(99),
        |rows| first(rows, "metaData")["partitionColumns"] = json!(["source"]),
        |rows| rows.retain(|row| row.get("txn").is_none()),
        |rows| {
            let path = first(rows, "add")["path"].clone();
            rows.push(json!({ "remove": { "path": path } }));
        },
    ];
    let [old_tombstone, forgeries @ ..] = changes;
    assert_eq!(findings(old_tombstone), [], "control: earlier versions wrote such rows");
    for (number, change) in forgeries.into_iter().enumerate() {
        assert!(matches!(&findings(change)[..], [Finding::LogForeign { .. }]), "change {number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_lake_is_small_opens_and_is_proven() {
    let files = Files::new();
    let (mut edge, mut other) = (Source::new("edge-1"), Source::new("edge-2"));
    let lake = files.open().await;
    append(&lake, "edge-2", other.statements(1)).await.expect("appended");
    for _ in 0..COMMITS {
        append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    }
    lake.close().await.expect("closed");
    let report = check(&files);
    assert!(report.is_intact(), "{report}");
    assert_eq!((report.records, report.sources["edge-2"]), (COMMITS as u64 * 2 + 2, 2));
    let commits = files_of(&log(&files), "json");
    assert!(commits.len() <= 2 * 250 + 10, "{} commits", commits.len());
    assert!(!log(&files).join("00000000000000000000.json").exists());

    // Both sources go on where they were, and other programs read all of it.
    let lake = files.open().await;
    append(&lake, "edge-2", other.statements(1)).await.expect("appended");
    assert_eq!(count(&lake).await, (COMMITS * 2 + 4).to_string());
    let sealed =
        query(&lake, "SELECT count(*), min(number), max(tree_size) FROM checkpoints").await;
    let parts: Vec<usize> = sealed[0].split('|').map(|n| n.parse().expect("a number")).collect();
    assert!(parts[0] > 100 && parts[1] == 1 && parts[2] >= COMMITS * 2, "{parts:?}");
    lake.close().await.expect("closed");
    assert_eq!(
        crate::support::delta_reader::read_with_delta_rs(&files.lake()).rows,
        COMMITS * 2 + 4
    );
    assert!(total(&files.lake()) < 1_500, "{} files", total(&files.lake()));

    let snapshots = files_of(&files.lake().join("snapshots"), "json");
    assert_eq!(snapshots.len(), 2);
    for path in &snapshots {
        let mut flipped = std::fs::read(path).expect("a snapshot");
        flipped[300] ^= 1;
        let findings = with(&files, path, &flipped);
        let named = |finding: &Finding| matches!(finding, Finding::SnapshotDamaged { .. });
        assert!(findings.iter().any(named), "{findings:?}");
    }
    forged_snapshots_are_found(&files, &snapshots[1]);
    // What other programs would begin with says something else than the commits.
    let copies = files_of(&log(&files), "parquet");
    let older = std::fs::read(&copies[0]).expect("a checkpoint");
    let findings = with(&files, &copies[1], &older);
    assert!(matches!(&findings[..], [Finding::LogForeign { .. }]), "{findings:?}");
    altered_delta_checkpoints_are_found(&files, &copies[1]);
    let commit = &files_of(&log(&files), "json")[30];
    let bytes = std::fs::read(commit).expect("a commit");
    std::fs::remove_file(commit).expect("removed");
    let findings = check(&files).findings;
    assert!(findings.iter().any(|f| matches!(f, Finding::CommitMissing { .. })), "{findings:?}");
    std::fs::write(commit, bytes).expect("restored");
    assert!(check(&files).is_intact());
}
