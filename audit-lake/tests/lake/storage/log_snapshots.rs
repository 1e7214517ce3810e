//! Tests that log snapshots replace old commits without affecting queries or proofs.

use std::path::{Path, PathBuf};

use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use writ_audit_lake::verify::{Finding, VerifyReport, verify};

use crate::support::files::{Files, append, count, list_files, query};
use crate::support::source::Source;

/// Enough commits for more than three snapshots.
const COMMITS: usize = 760;

fn log_dir(files: &Files) -> PathBuf {
    files.lake().join("records/_delta_log")
}

fn verify_lake(files: &Files) -> VerifyReport {
    verify(&files.lake(), &files.public_key()).expect("verified")
}

fn count_files(directory: &Path) -> usize {
    let entries = std::fs::read_dir(directory).expect("a directory").flatten();
    entries.map(|entry| if entry.path().is_dir() { count_files(&entry.path()) } else { 1 }).sum()
}

/// Returns the verifier's findings while `path` temporarily holds `content`.
fn findings_with(files: &Files, path: &Path, content: &[u8]) -> Vec<Finding> {
    let before = std::fs::read(path).expect("a file");
    std::fs::write(path, content).expect("written");
    let findings = verify_lake(files).findings;
    std::fs::write(path, before).expect("restored");
    findings
}

/// Checks that two forged snapshots with valid hashes are detected. One would make the lake delete
/// its key, and the other is ahead of the last commit.
fn assert_detects_forged_snapshots(files: &Files, snapshot: &Path) {
    let newest = std::fs::read_to_string(snapshot).expect("a snapshot");
    let mut content: Value =
        serde_json::from_str(newest.lines().next().expect("a line")).expect("JSON");
    let forged = |content: &Value| {
        format!("{content}\n{}\n", hex::encode(Sha256::digest(content.to_string())))
    };
    assert_eq!(forged(&content), newest, "the control");
    content["replaced_files"] = json!(["../../keys/checkpoint.key"]);
    let findings = findings_with(files, snapshot, forged(&content).as_bytes());
    assert!(matches!(&findings[..], [Finding::SnapshotDamaged { .. }]), "{findings:?}");
    let ahead = files.lake().join("snapshots/00000000000000009000.json");
    std::fs::write(&ahead, &newest).expect("written");
    assert!(matches!(
        &verify_lake(files).findings[..],
        [Finding::SnapshotDamaged { version: 9_000, .. }]
    ));
    std::fs::remove_file(ahead).expect("removed");
}

/// Returns the Delta checkpoint at `path` after `change` has edited its rows.
fn edited_checkpoint(path: &Path, change: impl FnOnce(&mut Vec<Value>)) -> Vec<u8> {
    let reader =
        ParquetRecordBatchReaderBuilder::try_new(std::fs::File::open(path).expect("a file"));
    let reader = reader.expect("Parquet");
    let schema = reader.schema().clone();
    let mut json = arrow::json::ArrayWriter::new(Vec::new());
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
fn assert_detects_checkpoint_edits(files: &Files, checkpoint: &Path) {
    fn first_action<'r>(rows: &'r mut [Value], kind: &str) -> &'r mut Value {
        rows.iter_mut().find_map(|row| row.get_mut(kind)).expect("such a row")
    }
    let findings =
        |change| findings_with(files, checkpoint, &edited_checkpoint(checkpoint, change));
    let changes: [fn(&mut Vec<Value>); 7] = [
        |_| (),
        |rows| rows.push(json!({ "remove": { "path": "records-7-1-replaced.parquet" } })),
        |rows| first_action(rows, "txn")["version"] = json!(99_999),
        |rows| first_action(rows, "protocol")["minReaderVersion"] = json!(99),
        |rows| first_action(rows, "metaData")["partitionColumns"] = json!(["source"]),
        |rows| rows.retain(|row| row.get("txn").is_none()),
        |rows| {
            let path = first_action(rows, "add")["path"].clone();
            rows.push(json!({ "remove": { "path": path } }));
        },
    ];
    let [unchanged, forgeries @ ..] = changes;
    assert_eq!(findings(unchanged), [], "the control");
    for (number, change) in forgeries.into_iter().enumerate() {
        assert!(matches!(&findings(change)[..], [Finding::LogForeign { .. }]), "change {number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_pruned_log_stays_small_reopens_and_still_reveals_tampering() {
    let files = Files::new();
    let mut edge = Source::new("edge-1");
    let mut other = Source::new("edge-2");
    let lake = files.open().await;
    append(&lake, "edge-2", other.statements(1)).await.expect("appended");
    for _ in 0..COMMITS {
        append(&lake, "edge-1", edge.statements(1)).await.expect("appended");
    }
    lake.close().await.expect("closed");
    let report = verify_lake(&files);
    assert!(report.is_intact(), "{report}");
    assert_eq!((report.records, report.sources["edge-2"]), (COMMITS as u64 * 2 + 2, 2));
    let commits = list_files(&log_dir(&files), "json");
    assert!(commits.len() <= 2 * 250 + 10, "{} commits", commits.len());
    assert!(!log_dir(&files).join("00000000000000000000.json").exists());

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
    assert!(count_files(&files.lake()) < 1_500, "{} files", count_files(&files.lake()));

    let snapshots = list_files(&files.lake().join("snapshots"), "json");
    assert_eq!(snapshots.len(), 2);
    for path in &snapshots {
        let mut flipped = std::fs::read(path).expect("a snapshot");
        flipped[300] ^= 1;
        let findings = findings_with(&files, path, &flipped);
        let named = |finding: &Finding| matches!(finding, Finding::SnapshotDamaged { .. });
        assert!(findings.iter().any(named), "{findings:?}");
    }
    assert_detects_forged_snapshots(&files, &snapshots[1]);
    // What other programs would begin with says something else than the commits.
    let copies = list_files(&log_dir(&files), "parquet");
    let older = std::fs::read(&copies[0]).expect("a checkpoint");
    let findings = findings_with(&files, &copies[1], &older);
    assert!(matches!(&findings[..], [Finding::LogForeign { .. }]), "{findings:?}");
    assert_detects_checkpoint_edits(&files, &copies[1]);
    let commit = &list_files(&log_dir(&files), "json")[30];
    let bytes = std::fs::read(commit).expect("a commit");
    std::fs::remove_file(commit).expect("removed");
    let findings = verify_lake(&files).findings;
    assert!(findings.iter().any(|f| matches!(f, Finding::CommitMissing { .. })), "{findings:?}");
    std::fs::write(commit, bytes).expect("restored");
    assert!(verify_lake(&files).is_intact());
}
