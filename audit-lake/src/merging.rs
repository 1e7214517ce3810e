//! What is done with files beside the commits, one thing at a time: small ones become larger ones, and old ones go. Reading and writing
//! records again takes a while, and nobody who ships waits for it.

use std::path::Path;

use tokio::task::JoinHandle;

use crate::compaction::next_merge;
use crate::data_files;
use crate::disk::has_free;
use crate::error::StoreError;
use crate::retention::Old;
use crate::table::{Change, DataFile};

/// A merge begins only where the disk has room for so many times what it reads.
const TIMES_ROOM: u64 = 2;

/// The one change of files that may be under way.
#[derive(Debug, Default)]
pub(crate) struct Merging {
    task: Option<JoinHandle<Result<Option<Change>, StoreError>>>,
    /// The lake index after the last record that is being merged.
    end: u64,
    /// Records before this one stay as they are: their merge failed, and would again.
    from: u64,
}

impl Merging {
    /// Whether none is under way.
    pub(crate) fn is_idle(&self) -> bool {
        self.task.is_none()
    }

    /// Lets old records go; only while none is under way.
    pub(crate) fn retire(&mut self, old: Old) {
        self.task = Some(tokio::task::spawn_blocking(move || old.retire()));
    }

    /// Begins the next merge of `files` in the table's `directory`, where one is due and none is under way.
    pub(crate) fn begin(&mut self, directory: &Path, files: &[DataFile]) {
        if self.task.is_some() {
            return;
        }
        let from = files.partition_point(|file| file.first < self.from);
        let Some(run) = files.get(from..).and_then(next_merge) else { return };
        if has_room(directory, run) {
            self.end = run.last().map_or(0, DataFile::end);
            let (directory, run) = (directory.to_owned(), run.to_vec());
            let merge = move || merge(&directory, run).map(Some);
            self.task = Some(tokio::task::spawn_blocking(merge));
        }
    }

    /// Waits until what is under way can be committed; for ever where there is none. `None`: it failed, or there was nothing to do.
    pub(crate) async fn next(&mut self) -> Option<Change> {
        if self.task.is_none() {
            std::future::pending::<()>().await;
        }
        self.finish().await
    }

    /// Waits until nothing is under way, and returns what is to be committed of it.
    pub(crate) async fn finish(&mut self) -> Option<Change> {
        let done = self.task.as_mut()?.await;
        self.task = None;
        let error = match done {
            Ok(Ok(change)) => return change,
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        tracing::error!(%error, "files could not be merged or removed; they stay as they are");
        self.give_up();
        None
    }

    /// What was merged last, and all before it, stays as it is.
    pub(crate) fn give_up(&mut self) {
        self.from = self.end;
    }
}

fn merge(directory: &Path, run: Vec<DataFile>) -> Result<Change, StoreError> {
    Ok(Change::Merge { added: data_files::merge(directory, &run)?, replaced: run })
}

fn has_room(directory: &Path, run: &[DataFile]) -> bool {
    let needed: u64 = run.iter().map(|file| file.size_bytes).sum();
    has_free(directory, needed * TIMES_ROOM)
}
