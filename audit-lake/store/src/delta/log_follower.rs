//! A read-only view of the lake for another process. Before each scan it reads any new commits, so
//! every acknowledged record is visible.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use writ_audit::erasure::SignedErasure;
use writ_audit::keys::CheckpointKeys;
use writ_audit::retirement::SignedRetirement;

use crate::delta::log::DeltaLog;
use crate::delta::table::{DataFile, file_error};
use crate::delta::{log, snapshots, table};
use crate::error::StoreError;
use crate::lake_view::LakeView;
use crate::verify::Finding;

/// Reads a lake that another process writes.
#[derive(Debug)]
pub struct LogFollower {
    directory: PathBuf,
    key: CheckpointKeys,
    state: Mutex<FollowerState>,
}

/// The log state that has been read so far.
#[derive(Debug)]
struct FollowerState {
    log: DeltaLog,
    files: Arc<Vec<DataFile>>,
}

impl LogFollower {
    /// Opens the existing lake in `directory`. `key` is its public checkpoint key.
    pub fn open(directory: &Path, key: &CheckpointKeys) -> Result<Self, StoreError> {
        let records = directory.join(table::DIRECTORY);
        let state = Mutex::new(FollowerState::load(&records)?);
        Ok(Self { directory: directory.to_owned(), key: key.clone(), state })
    }

    /// Reads any new commits.
    pub fn catch_up(&self) -> Result<(), StoreError> {
        self.state.lock().catch_up(&self.directory.join(table::DIRECTORY))
    }
}

impl FollowerState {
    fn load(table: &Path) -> Result<Self, StoreError> {
        let log = log::open(table)
            .map_err(|log::FileError { path, source }| StoreError::File { path, source })?;
        let mut seen = Self { log, files: Arc::default() };
        seen.refresh_visible_files()?;
        Ok(seen)
    }

    fn catch_up(&mut self, table: &Path) -> Result<(), StoreError> {
        let before = self.log.version;
        let directory = table.join(log::DIRECTORY);
        while let Some(bytes) =
            read_if_exists(&directory.join(log::commit_name(self.log.version + 1)))?
        {
            self.log.apply_commit_without_history(self.log.version + 1, &bytes);
            self.log.replaced_files.clear();
        }
        if self.log.version > before {
            return self.refresh_visible_files();
        }
        // For a follower that is far behind, the next commit may already have been removed.
        let newest = snapshots::list_versions(table).map_err(file_error(table))?.pop();
        if newest.is_some_and(|newest| newest > before) {
            *self = Self::load(table)?;
        }
        Ok(())
    }

    fn refresh_visible_files(&mut self) -> Result<(), StoreError> {
        self.log.findings.retain(|finding| !matches!(finding, Finding::LogForeign { .. }));
        if let Some(finding) = self.log.findings.first() {
            return Err(StoreError::State(finding.to_string()));
        }
        self.files = Arc::new(self.log.files.values().map(|f| f.file.clone()).collect());
        Ok(())
    }
}

/// Returns a file's bytes, or `None` if it does not exist yet.
fn read_if_exists(path: &Path) -> Result<Option<Vec<u8>>, StoreError> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(StoreError::File { path: path.to_owned(), source }),
    }
}

impl LakeView for LogFollower {
    fn files(&self) -> Result<Arc<Vec<DataFile>>, StoreError> {
        self.catch_up()?;
        Ok(Arc::clone(&self.state.lock().files))
    }

    fn directory(&self) -> &Path {
        &self.directory
    }

    fn key(&self) -> &CheckpointKeys {
        &self.key
    }

    fn retirement_proof(&self) -> Result<Option<SignedRetirement>, StoreError> {
        self.catch_up()?;
        Ok(self.state.lock().log.retirement.clone())
    }

    fn erasure_orders(&self) -> Result<Vec<SignedErasure>, StoreError> {
        Ok(self.state.lock().log.erasures.clone())
    }
}
