//! A lake in a temporary directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::util::display::array_value_to_string;
use tempfile::TempDir;
use writ_audit::{ChainedRecord, CheckpointKeys};
use writ_audit_lake::storage::{Lake, StorageConfig};
use writ_audit_lake::{CommitIntervals, IngestError, IngestPort};
use writ_model::Timestamp;
use writ_node::Clock;

pub const NOW: Timestamp = Timestamp(1_700_000_100_000_000);

pub fn clock() -> Clock {
    Arc::new(|| NOW)
}

/// Intervals with which the lake commits and checkpoints at once, so that tests need not sleep.
pub const QUICK: CommitIntervals =
    CommitIntervals { commit: Duration::from_millis(1), checkpoint: Duration::from_millis(1) };

/// A lake's directory, which outlives the lake.
pub struct Files {
    pub dir: TempDir,
}

impl Files {
    pub fn new() -> Self {
        Self { dir: tempfile::tempdir().expect("dir") }
    }

    pub fn lake(&self) -> PathBuf {
        self.dir.path().join("tables")
    }

    pub fn key_path(&self) -> PathBuf {
        self.dir.path().join("keys/checkpoint.key")
    }

    pub fn public_key(&self) -> CheckpointKeys {
        let path = writ_lake_store::checkpoints::keys::public_key_path(&self.key_path());
        writ_lake_store::checkpoints::keys::load_public(&path).expect("public key")
    }

    pub fn config(&self, intervals: CommitIntervals) -> StorageConfig {
        StorageConfig { intervals, ..StorageConfig::new(self.lake(), self.key_path()) }
    }

    pub async fn open(&self) -> Lake {
        self.open_with(QUICK).await
    }

    pub async fn open_with(&self, cadence: CommitIntervals) -> Lake {
        Lake::open(&self.config(cadence), clock()).await.expect("opened")
    }
}

pub async fn append(
    lake: &Lake,
    source: &str,
    framed: Vec<ChainedRecord>,
) -> Result<u64, IngestError> {
    lake.ingest().append(source, framed).await
}

/// Returns a closed lake with these records. Each batch has its own commit and checkpoint.
pub async fn filled_lake(batches: Vec<(&str, Vec<ChainedRecord>)>) -> Files {
    let files = Files::new();
    for (source, framed) in batches {
        let lake = files.open().await;
        append(&lake, source, framed).await.expect("appended");
        lake.close().await.expect("closed");
    }
    files
}

/// Formats the rows as text, with columns separated by `|`.
pub fn format_rows(batches: &[RecordBatch]) -> Vec<String> {
    let row = |batch: &RecordBatch, row| {
        let cells: Vec<String> = batch
            .columns()
            .iter()
            .map(|column| array_value_to_string(column, row).expect("text"))
            .collect();
        cells.join("|")
    };
    let all = batches.iter().flat_map(|batch| (0..batch.num_rows()).map(move |n| row(batch, n)));
    all.collect()
}

pub async fn query(lake: &Lake, sql: &str) -> Vec<String> {
    format_rows(&lake.engine().query(sql).await.unwrap_or_else(|error| panic!("{sql}: {error}")))
}

pub async fn count(lake: &Lake) -> String {
    query(lake, "SELECT count(*) FROM records").await.concat()
}

/// The data files of a lake, in lake order.
pub fn parquet_files(lake: &Path) -> Vec<PathBuf> {
    list_files(&lake.join("records"), "parquet")
}

pub fn list_files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).expect("directory");
    let mut paths: Vec<PathBuf> = entries
        .map(|entry| entry.expect("entry").path())
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .collect();
    paths.sort();
    paths
}
