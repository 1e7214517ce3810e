//! Prepares a machine to join an existing control plane. It receives the keys encrypted to a key
//! pair of its own, and receives the log once it runs.

use std::path::{Path, PathBuf};

use writ_proto::v1;

use crate::backup;
use crate::backup::{BackupError, ClaimedDataDir, RecoveryKey, SealError, decrypt_keys};
use crate::raft::member_identity::MemberIdentity;
use crate::raft::{Durability, RaftStore, member_identity};
use crate::start_error::StartError;

/// An error from joining a control plane.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The data directory or the key files could not be written.
    #[error(transparent)]
    Data(#[from] BackupError),
    /// The received keys could not be decrypted.
    #[error("could not decrypt the control plane's keys: {0}; ask for another join token")]
    Keys(#[from] SealError),
    /// The node's identity could not be stored with its log.
    #[error(transparent)]
    Log(#[from] StartError),
}

/// A join that is in progress. The data directory is claimed first, so that the cluster never adds
/// a node that cannot store the log.
pub struct PendingJoin {
    key: RecoveryKey,
    data_dir: PathBuf,
    target: ClaimedDataDir,
    key_files: writ_node::KeyFiles,
}

impl std::fmt::Debug for PendingJoin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PendingJoin").field("data_dir", &self.data_dir).finish_non_exhaustive()
    }
}

impl PendingJoin {
    /// Claims `data_dir`, which must be empty, and generates the key pair that receives the keys.
    /// Dropping the result before the join finishes leaves the directory empty.
    pub fn new(data_dir: &Path, key_files: &writ_node::KeyFiles) -> Result<Self, JoinError> {
        let target = ClaimedDataDir::claim(data_dir)?;
        Ok(Self {
            key: RecoveryKey::generate()?,
            data_dir: data_dir.to_owned(),
            target,
            key_files: key_files.clone(),
        })
    }

    /// Builds the join request. `address` is the `host:port` at which the other nodes reach this
    /// one.
    #[must_use]
    pub fn build_request(&self, join_token: &str, address: String) -> v1::JoinClusterRequest {
        let join_token = writ_node::token_secret(join_token).to_owned();
        v1::JoinClusterRequest { join_token, address, recipient: self.key.public_key().to_hex() }
    }

    /// Writes the keys and the node's identity into the data directory. Returns the node's id.
    pub fn save_keys_and_identity(self, reply: &v1::JoinClusterReply) -> Result<u64, JoinError> {
        let Self { key, data_dir, target, key_files } = self;
        let v1::JoinClusterReply { id, log, founder_id, keys } = reply;
        target.write_keys(&decrypt_keys(&key, keys)?, &key_files)?;
        let store = RaftStore::open(&data_dir.join(ClaimedDataDir::LOG_DIR), Durability::Synced);
        let store = store.map_err(BackupError::Store)?;
        let own = MemberIdentity { id: *id, log: log.clone(), founder_id: *founder_id };
        own.save_to_data_dir(&data_dir, &store).map_err(StartError::from)?;
        drop(store);
        target.finish()?;
        Ok(*id)
    }
}

/// Returns true if `data_dir` holds a node that has created or joined a cluster, or a restored backup.
#[must_use]
pub fn has_cluster_data(data_dir: &Path) -> bool {
    let has_data = [member_identity::IDENTITY_FILE, ClaimedDataDir::LOG_DIR]
        .iter()
        .any(|name| data_dir.join(name).exists());
    has_data && !backup::is_unfinished(data_dir)
}
