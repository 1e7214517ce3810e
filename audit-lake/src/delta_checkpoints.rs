//! Checkpoints of the table's log as Delta has them: all files of the table in one place, for programs that read the table without
//! the lake. The lake itself goes by its snapshots.

use std::path::{Path, PathBuf};

use deltalake::checkpoints::create_checkpoint_from_table_url_and_cleanup;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::Value;

use crate::actions;
use crate::error::StoreError;
use crate::log::{self, Log};
use crate::table::{file_error, sync};

/// So many threads wait for files while one is made.
const THREADS_MAX: usize = 16;
/// What comes after the version in a checkpoint's name.
const ENDING: &str = ".checkpoint.parquet";
/// Says which checkpoint is the newest.
pub(crate) const NEWEST: &str = "_last_checkpoint";

fn path(table: &Path, version: u64) -> PathBuf {
    table.join(log::DIRECTORY).join(format!("{version:020}{ENDING}"))
}

/// After which commit a checkpoint was made, by its name.
pub(crate) fn version_of(name: &str) -> Option<u64> {
    name.strip_suffix(ENDING)?.parse().ok()
}

/// Whether a file of the table's log is a checkpoint or says which is the newest. What it says is another question.
pub(crate) fn is_one(name: &str) -> bool {
    name == NEWEST || version_of(name).is_some()
}

/// Makes the checkpoint of the table as it was after commit `version`.
pub(crate) fn create(table: &Path, version: u64) -> Result<(), StoreError> {
    let url = url::Url::from_directory_path(table)
        .map_err(|()| StoreError::Location(table.display().to_string()))?;
    // The library reads all commits at once, a thread for each, and threads that stay keep their memory: these end with it.
    let mut threads = tokio::runtime::Builder::new_multi_thread();
    let threads = threads.worker_threads(1).max_blocking_threads(THREADS_MAX).enable_all().build();
    // The lake removes old commits itself, when its own snapshots stand for them too.
    let create = create_checkpoint_from_table_url_and_cleanup(url, version, Some(false), None);
    threads.map_err(file_error(table))?.block_on(create)?;
    sync(&path(table, version))?;
    sync(&table.join(log::DIRECTORY).join(NEWEST))?;
    sync(&table.join(log::DIRECTORY))
}

/// Whether there is one for this commit.
pub(crate) fn exists(table: &Path, version: u64) -> bool {
    path(table, version).exists()
}

/// Removes what the log has from before `version`: its checkpoint stands for that.
pub(crate) fn remove_before(table: &Path, version: u64) -> std::io::Result<()> {
    let directory = table.join(log::DIRECTORY);
    // In their order, so that what is left by an interruption has no hole.
    for name in log::names(&directory)? {
        if log::version_of(&name).or_else(|| version_of(&name)).is_some_and(|old| old < version) {
            std::fs::remove_file(directory.join(name))?;
        }
    }
    Ok(())
}

/// Whether the checkpoint after `log`'s last commit, where there is one, says what the commits say. An error: its name.
pub(crate) fn check(table: &Path, log: &Log) -> Result<(), String> {
    let path = path(table, log.version);
    if !path.exists() || says(&path, log).is_some_and(|says| says) {
        return Ok(());
    }
    Err(format!("{:020}{ENDING}", log.version))
}

/// `None`: it cannot be read.
fn says(path: &Path, log: &Log) -> Option<bool> {
    let file = std::fs::File::open(path).ok()?;
    let rows = ParquetRecordBatchReaderBuilder::try_new(file).ok()?.build().ok()?;
    let mut json = arrow::json::LineDelimitedWriter::new(Vec::new());
    for batch in rows {
        json.write(&batch.ok()?).ok()?;
    }
    json.finish().ok()?;
    let (mut files, mut is_table) = (0, false);
    for line in json.into_inner().split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        let action: Value = serde_json::from_slice(line).ok()?;
        if let Some(add) = action.get("add") {
            files += 1;
            let listed = actions::data_file(add, log.schema).ok()?;
            let known = log.files.get(&listed.file.first)?;
            let written = actions::add(known, actions::moment(add, "modificationTime"), false);
            let differs = |field: &str| {
                let none = |value: &Value| value.is_null() || *value == serde_json::json!({});
                let (found, written) = (&add[field], &written["add"][field]);
                found != written && !(none(found) && none(written)) && field != "dataChange"
            };
            if add.as_object()?.keys().any(|field| differs(field)) {
                return Some(false);
            }
        } else if let Some(metadata) = action.get("metaData") {
            is_table = actions::version_of(metadata).ok()? == log.schema;
        }
    }
    Some(is_table && files == log.files.len())
}
