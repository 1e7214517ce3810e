//! Runs compaction and retention in the background, one task at a time. Rewriting records is slow,
//! and ingest does not wait for it.

use std::path::Path;

use tokio::task::JoinHandle;

use crate::delta::table::{DataFile, TableChange};
use crate::disk_space::has_free_bytes;
use crate::error::StoreError;
use crate::records::compaction::next_files_to_merge;
use crate::records::data_files;
use crate::retention::RetentionJob;

/// The free disk space that a merge needs, as a multiple of its input size.
const MERGE_FREE_SPACE_FACTOR: u64 = 2;

/// The running compaction or retention task, if any.
#[derive(Debug, Default)]
pub(crate) struct RewriteTask {
    task: Option<JoinHandle<Result<Option<TableChange>, StoreError>>>,
    /// The lake index after the last record that is being merged.
    end: u64,
    /// Files before this lake index are not merged: their merge failed, and would fail again.
    mergeable_from: u64,
}

impl RewriteTask {
    /// Returns true if no task is running.
    pub(crate) fn is_idle(&self) -> bool {
        self.task.is_none()
    }

    /// Starts deleting expired records. No other task may be running.
    pub(crate) fn start_retention(&mut self, old: RetentionJob) {
        self.task = Some(tokio::task::spawn_blocking(move || old.prepare_deletion()));
    }

    /// Starts the next merge of `files` in the table's `directory`, if one is due and no task is
    /// running.
    pub(crate) fn start_merge_if_due(&mut self, directory: &Path, files: &[DataFile]) {
        if self.task.is_some() {
            return;
        }
        let from = files.partition_point(|file| file.first < self.mergeable_from);
        let Some(run) = files.get(from..).and_then(next_files_to_merge) else { return };
        if has_disk_space(directory, run) {
            self.end = run.last().map_or(0, DataFile::end_index);
            let directory = directory.to_owned();
            let run = run.to_vec();
            let merge = move || merge_files(&directory, run).map(Some);
            self.task = Some(tokio::task::spawn_blocking(merge));
        }
    }

    /// Waits for the running task, or forever if there is none. Returns the change to commit, or
    /// `None` if the task failed or had nothing to do.
    pub(crate) async fn wait_for_table_change(&mut self) -> Option<TableChange> {
        if self.task.is_none() {
            std::future::pending::<()>().await;
        }
        self.wait_if_running().await
    }

    /// Waits for the running task, if any, and returns the change to commit.
    pub(crate) async fn wait_if_running(&mut self) -> Option<TableChange> {
        let done = self.task.as_mut()?.await;
        self.task = None;
        let error = match done {
            Ok(Ok(change)) => return change,
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        tracing::error!(%error, "files could not be merged or removed; they stay as they are");
        self.skip_failed_merge();
        None
    }

    /// Excludes the files of the last merge, and all earlier files, from future merges.
    pub(crate) fn skip_failed_merge(&mut self) {
        self.mergeable_from = self.end;
    }
}

fn merge_files(directory: &Path, run: Vec<DataFile>) -> Result<TableChange, StoreError> {
    Ok(TableChange::Merge { added: data_files::merge(directory, &run)?, replaced: run })
}

fn has_disk_space(directory: &Path, run: &[DataFile]) -> bool {
    let needed: u64 = run.iter().map(|file| file.size_bytes).sum();
    has_free_bytes(directory, needed * MERGE_FREE_SPACE_FACTOR)
}
