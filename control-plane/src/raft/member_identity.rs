//! This node's identity in the cluster.
//!
//! The identity is kept in the log store and in a file beside it. A node that has the file but not
//! the log has lost its Raft votes, and must not rejoin under the same id.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::ids::IdGenerator;
use crate::pki::key_files::write_owner_only_file;
use crate::raft::{OpenError, RaftStore};

/// The file's name in the data directory.
pub(crate) const IDENTITY_FILE: &str = "member.json";

/// Removes the identity file that an unfinished join left behind.
pub(crate) fn remove_identity_file(data_dir: &Path) -> io::Result<()> {
    match std::fs::remove_file(data_dir.join(IDENTITY_FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// The identity of a control plane node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberIdentity {
    /// The node's id.
    pub(crate) id: u64,
    /// The id of the replicated log that the node holds a copy of. A restored log gets a new id,
    /// because the old nodes have later entries and must not modify it.
    pub(crate) log: String,
    /// The id of the node that created the log. The lake stores the control plane's events under
    /// that node's name.
    pub(crate) founder_id: u64,
}

impl MemberIdentity {
    /// Returns true if this node created the log.
    pub(crate) fn is_founding_node(&self) -> bool {
        self.id == self.founder_id
    }

    /// Loads the identity of the node in `data_dir`. If there is no log yet, creates the first node
    /// of a new cluster with id `id`.
    pub(crate) fn load_or_create(
        data_dir: &Path,
        store: &RaftStore,
        id: u64,
        ids: &IdGenerator,
    ) -> Result<Self, OpenError> {
        let path = data_dir.join(IDENTITY_FILE);
        let identity_error = |source: io::Error| OpenError::Identity(path.clone(), source);

        // The identity is kept both in the log store and in a file beside it.
        let stored = store.member_identity().map_err(identity_error)?;
        let has_file = path.exists();
        let identity = match stored {
            Some(text) => serde_json::from_slice(&text).map_err(|e| identity_error(e.into()))?,
            // A node that has the file but not the log has lost its Raft votes, and must not rejoin
            // under the same id.
            None if has_file => return Err(OpenError::Forgetful(data_dir.to_owned())),
            None => {
                let identity = Self { id, log: ids.new_secret("log"), founder_id: id };
                identity.save_to_store(store).map_err(identity_error)?;
                identity
            }
        };

        if !has_file {
            identity.save_to_file(&path)?;
        }
        Ok(identity)
    }

    fn save_to_store(&self, store: &RaftStore) -> io::Result<()> {
        store.save_member_identity(&serde_json::to_vec(self)?)
    }

    fn save_to_file(&self, path: &Path) -> Result<(), OpenError> {
        let text = serde_json::to_vec(self).unwrap_or_default();
        Ok(write_owner_only_file(path, &text)?)
    }

    /// Stores this identity in a new `data_dir`.
    pub(crate) fn save_to_data_dir(
        &self,
        data_dir: &Path,
        store: &RaftStore,
    ) -> Result<(), OpenError> {
        let path = data_dir.join(IDENTITY_FILE);
        self.save_to_store(store).map_err(|source| OpenError::Identity(path.clone(), source))?;
        self.save_to_file(&path)
    }
}
