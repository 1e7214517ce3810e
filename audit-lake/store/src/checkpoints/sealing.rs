//! Creates checkpoints. Each is signed once, and is durable before it is published (L2).

use std::sync::Arc;

use writ_audit::checkpoint::{Checkpoint, SignedCheckpoint};
use writ_audit::keys::SigningKey;
use writ_audit::merkle::MerkleFrontier;
use writ_model::time::Timestamp;

use crate::bucket::BucketMirror;
use crate::checkpoints;
use crate::delta::table::LakePosition;
use crate::error::StoreError;
use crate::lake_state::LakeState;

/// Signs and writes the checkpoints of one lake.
pub struct CheckpointWriter {
    pub(crate) lake: String,
    pub(crate) key: Arc<SigningKey>,
    mirror: Option<Arc<BucketMirror>>,
    /// A checkpoint whose write failed. It may exist anyway, so its number is never reused.
    in_doubt: Option<(SignedCheckpoint, MerkleFrontier)>,
}

impl CheckpointWriter {
    /// Creates a writer that signs the checkpoints of `lake` with `key`, with an optional mirror.
    pub fn new(lake: String, key: Arc<SigningKey>, mirror: Option<Arc<BucketMirror>>) -> Self {
        Self { lake, key, mirror, in_doubt: None }
    }

    /// Signs and stores a checkpoint for all records up to the position `committed`, unless the
    /// latest checkpoint already covers them. `at` is the time at which the last of them was
    /// received.
    ///
    /// A checkpoint states the number of records and their Merkle root, so that any later change to
    /// them can be detected. The records must already be committed.
    pub(crate) fn seal(
        &mut self,
        shared: &LakeState,
        committed: &LakePosition,
        at: Timestamp,
    ) -> Result<(), StoreError> {
        // A checkpoint whose write failed may exist anyway, so it must be completed first.
        self.write_pending_checkpoint(shared)?;

        let latest = shared.latest_checkpoint();
        let previous = latest.as_ref();
        let sealed_size = previous.map_or(0, |previous| previous.tree_size);
        let size = committed.frontier.size();
        if sealed_size == size {
            return Ok(());
        }

        let checkpoint = Checkpoint {
            lake: self.lake.clone(),
            number: previous.map_or(1, |previous| previous.number + 1),
            tree_size: size,
            root: committed.frontier.root(),
            heads: committed.source_heads(),
            at,
            previous: previous.map(Checkpoint::hash),
        };

        // The checkpoint stays in doubt until its write succeeds.
        let signed = checkpoint.sign(&self.key);
        self.in_doubt = Some((signed, committed.frontier.clone()));
        self.write_pending_checkpoint(shared)
    }

    fn write_pending_checkpoint(&mut self, shared: &LakeState) -> Result<(), StoreError> {
        let Some((signed, tree)) = &self.in_doubt else { return Ok(()) };
        self.mirror.as_ref().map_or(Ok(()), |mirror| mirror.upload_checkpoint(signed))?;
        checkpoints::write(&shared.directory, signed)?;
        shared.set_checkpoint(signed.content.clone(), tree.clone());
        self.in_doubt = None;
        Ok(())
    }
}
