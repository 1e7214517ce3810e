//! The read interface for SQL: the files and checkpoints that are visible when a scan starts,
//! whichever process writes them.

use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;

use writ_audit::erasure::SignedErasure;
use writ_audit::keys::CheckpointKeys;
use writ_audit::retirement::SignedRetirement;

use crate::delta::table::DataFile;
use crate::derived::{self, DerivedManifest};
use crate::error::StoreError;
use crate::lake_state::LakeState;

/// The state of the lake at one point in time.
#[derive(Debug, Default)]
pub struct LakeSnapshot {
    /// The files of records, in lake order.
    pub files: Arc<Vec<DataFile>>,
    /// The manifest of the derived tables.
    pub derived: DerivedManifest,
}

/// The lake as its readers see it. In the process that writes it this is [`LakeState`]; elsewhere it is
/// [`LogFollower`](crate::delta::log_follower::LogFollower).
pub trait LakeView: Debug + Send + Sync {
    /// Returns the visible files in lake order. They always reflect whole commits (L3).
    fn files(&self) -> Result<Arc<Vec<DataFile>>, StoreError>;

    /// The lake's directory.
    fn directory(&self) -> &Path;

    /// Returns the lake's public checkpoint key.
    fn key(&self) -> &CheckpointKeys;

    /// Returns the signed proof for the records that retention has deleted, if any.
    fn retirement_proof(&self) -> Result<Option<SignedRetirement>, StoreError>;

    /// Returns the erasure orders.
    fn erasure_orders(&self) -> Result<Vec<SignedErasure>, StoreError>;

    /// Returns a snapshot of the current state.
    fn snapshot(&self) -> Result<LakeSnapshot, StoreError> {
        // Read the manifest first, so that the files cover every derived record.
        let derived = derived::manifest_or_empty(self.directory(), self.key());
        let files = self.files()?;
        let derived = derived.reset_if_begins_after(files.first().map_or(0, |file| file.first));
        Ok(LakeSnapshot { files, derived })
    }
}

impl LakeView for LakeState {
    fn files(&self) -> Result<Arc<Vec<DataFile>>, StoreError> {
        Ok(Self::files(self))
    }

    fn directory(&self) -> &Path {
        &self.directory
    }

    fn key(&self) -> &CheckpointKeys {
        &self.key
    }

    fn retirement_proof(&self) -> Result<Option<SignedRetirement>, StoreError> {
        Ok(Self::retirement(self))
    }

    fn erasure_orders(&self) -> Result<Vec<SignedErasure>, StoreError> {
        Ok(self.erasures.clone())
    }
}
