//! The read interface for SQL: the files and checkpoints that are visible when a scan starts,
//! whichever process writes them.

use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;

use writ_audit::{PublicKey, SignedRetirement};

use crate::derived::{self, Derived};
use crate::erasure::Erasure;
use crate::error::StoreError;
use crate::lake::Shared;
use crate::table::DataFile;

/// The state of the lake at one point in time.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    /// The files of records, in lake order.
    pub(crate) files: Arc<Vec<DataFile>>,
    /// The manifest of the derived tables.
    pub(crate) derived: Derived,
}

/// The lake as its readers see it. In the process that writes it this is [`Shared`]; elsewhere it is
/// [`Follower`](crate::follower::Follower).
pub(crate) trait Visible: Debug + Send + Sync {
    /// Returns the visible files in lake order. They always reflect whole commits (L3).
    fn files(&self) -> Result<Arc<Vec<DataFile>>, StoreError>;

    /// The lake's directory.
    fn directory(&self) -> &Path;

    /// Returns the lake's public checkpoint key.
    fn key(&self) -> PublicKey;

    /// Returns the signed proof for the records that retention has deleted, if any.
    fn retired(&self) -> Result<Option<SignedRetirement>, StoreError>;

    /// Returns the erasure orders.
    fn erased(&self) -> Result<Vec<Erasure>, StoreError>;

    /// Returns a snapshot of the current state.
    fn snapshot(&self) -> Result<Snapshot, StoreError> {
        // Read the manifest first, so that the files cover every derived record.
        let (derived, files) = (derived::read(self.directory(), self.key()), self.files()?);
        let derived = derived.of(files.first().map_or(0, |file| file.first));
        Ok(Snapshot { files, derived })
    }
}

impl Visible for Shared {
    fn files(&self) -> Result<Arc<Vec<DataFile>>, StoreError> {
        Ok(Self::files(self))
    }

    fn directory(&self) -> &Path {
        &self.directory
    }

    fn key(&self) -> PublicKey {
        self.key
    }

    fn retired(&self) -> Result<Option<SignedRetirement>, StoreError> {
        Ok(Self::retired(self))
    }

    fn erased(&self) -> Result<Vec<Erasure>, StoreError> {
        Ok(self.erased.clone())
    }
}
