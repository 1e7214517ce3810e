//! What SQL reads: the files and checkpoints that are visible when a scan begins, whoever writes them.

use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;

use writ_audit::{PublicKey, SignedRetirement};

use crate::derived::{self, Derived};
use crate::erasure::Erasure;
use crate::error::StoreError;
use crate::lake::Shared;
use crate::table::DataFile;

/// The lake at one moment.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    /// The files of records, in lake order.
    pub(crate) files: Arc<Vec<DataFile>>,
    /// What was derived of them.
    pub(crate) derived: Derived,
}

/// The lake as its readers see it. In the process that writes it this is [`Shared`]; elsewhere it is
/// [`Follower`](crate::follower::Follower).
pub(crate) trait Visible: Debug + Send + Sync {
    /// The visible files in lake order, all of whole commits (L3).
    fn files(&self) -> Result<Arc<Vec<DataFile>>, StoreError>;

    /// The lake's directory.
    fn directory(&self) -> &Path;

    /// The key by which the lake signs.
    fn key(&self) -> PublicKey;

    /// The proof of the records that went by rule; `None`: all are there.
    fn retired(&self) -> Result<Option<SignedRetirement>, StoreError>;

    /// The orders by which texts were erased.
    fn erased(&self) -> Result<Vec<Erasure>, StoreError>;

    /// All of it as it is now.
    fn snapshot(&self) -> Result<Snapshot, StoreError> {
        // In this order: whatever was derived is among the records.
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
