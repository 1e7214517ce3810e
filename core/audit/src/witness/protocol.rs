//! The `add-checkpoint` call: its request, its consistency proof and its replies.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::CheckpointNote;
use crate::merkle::{MerkleFrontier, MerkleHash, left_subtree_size};

impl CheckpointNote {
    /// Returns the request to a witness whose latest tree has `old_size` records. `proof` shows that this tree extends it.
    #[must_use]
    pub fn submission(&self, old_size: u64, proof: &[MerkleHash]) -> String {
        let proof: String = proof.iter().map(|it| BASE64.encode(it.0) + "\n").collect();
        format!("old {old_size}\n{proof}\n{}", self.without_cosignatures())
    }
}

/// A witness's reply. It keeps no free text of the witness, because the text would reach alerts and terminals.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WitnessReply {
    /// The unverified signature lines.
    Cosigned(String),
    /// The witness's latest tree has this size, and not the one in the request.
    OtherSize(u64),
    /// The tree does not extend the witness's latest one.
    Inconsistent,
    /// The witness does not know the lake's origin or key.
    UnknownLake,
    /// The request failed for this reason. The witness may still have accepted it.
    Failed(String),
}

impl WitnessReply {
    /// The time limit for a reply.
    pub const TIMEOUT: Duration = Duration::from_secs(10);
    /// The size limit for a reply, in bytes.
    pub const BYTES_MAX: usize = 64 * 1024;

    /// Interprets the status and body of an HTTP response, or the reason why there is none.
    #[must_use]
    pub fn from_response(response: Result<(u16, Vec<u8>), impl std::fmt::Display>) -> Self {
        let (status, body) = match response {
            Ok(response) => response,
            Err(reason) => return Self::Failed(format!("cannot be reached: {reason}")),
        };
        let body = String::from_utf8_lossy(&body);
        match (status, body.trim_end().parse()) {
            (200, _) => Self::Cosigned(body.into_owned()),
            (409, Ok(size)) => Self::OtherSize(size),
            (422, _) => Self::Inconsistent,
            (403 | 404, _) => Self::UnknownLake,
            _ => Self::Failed(format!("answered with HTTP status {status}")),
        }
    }

    /// Describes a reply that has no valid cosignature, as a phrase that follows the witness's name.
    #[must_use]
    pub fn describe_failure(&self) -> String {
        match self {
            Self::Cosigned(_) => "answered without a valid cosignature; check its key in the policy".to_owned(),
            Self::OtherSize(size) => format!("reports a tree of {size} records, and does not cosign it"),
            Self::Inconsistent => "has cosigned another history: the lake was rewritten, or restored from an older copy".to_owned(),
            Self::UnknownLake => "does not know this lake; check its URL, and give its operator the policy's `log` line".to_owned(),
            Self::Failed(reason) => reason.clone(),
        }
    }
}

/// Builds a consistency proof from the old tree's frontier and the newer leaves. Retention may have deleted the older leaves.
#[derive(Debug)]
pub struct ConsistencyProver {
    /// The proof's hashes from the leaves to the root. A hash of newer leaves is `None` until they have all been added.
    proof: Vec<Option<MerkleHash>>,
    /// The sizes of the incomplete subtrees, last first.
    missing: Vec<u64>,
    subtree: MerkleFrontier,
}

impl ConsistencyProver {
    /// Starts an RFC 6962 consistency proof that a Merkle tree of `new_size` leaves extends `old`.
    ///
    /// The old leaves may have been deleted, so `old` has only the roots of its perfect subtrees.
    /// Those supply the proof's hashes on the left. A hash on the right covers new leaves, which
    /// are added later. It is left as `None` in `proof`, and `missing` records how many leaves it
    /// covers.
    #[must_use]
    pub fn new(old: &MerkleFrontier, new_size: u64) -> Self {
        let mut proof = Vec::new();
        let mut missing = Vec::new();

        // Descend from the new root to the old tree's end. `start..end` is the current range of
        // leaves. The path passes each subtree of the old tree, largest first.
        let mut old_subtree_hashes = old.subtrees().map(|(_, _, hash)| hash);
        let old_size = old.size();
        let mut start = 0;
        let mut end = new_size;
        while 0 < old_size && old_size < end {
            let middle = start + left_subtree_size(end - start);
            if old_size <= middle {
                // The right half has only new leaves. Its hash is filled in as they are added.
                proof.push(None);
                missing.push(end - middle);
                end = middle;
            } else {
                // The left half is a subtree of the old tree, so its hash is known.
                proof.push(old_subtree_hashes.next());
                start = middle;
            }
        }

        // The proof also needs the hash of the remaining range, unless that is the whole old tree.
        if start > 0
            && let Some(hash) = old_subtree_hashes.next()
        {
            proof.push(Some(hash));
        }

        // A proof lists its hashes from the bottom upward.
        proof.reverse();
        Self { proof, missing, subtree: MerkleFrontier::default() }
    }

    /// Adds the next leaf after the old tree.
    pub fn push(&mut self, leaf: MerkleHash) {
        self.subtree.push(leaf);
        if self.missing.pop_if(|size| *size == self.subtree.size()).is_some()
            && let Some(hash) = self.proof.iter_mut().find(|it| it.is_none())
        {
            *hash = Some(std::mem::take(&mut self.subtree).root());
        }
    }

    /// Returns the proof, or `None` if it needs more leaves.
    #[must_use]
    pub fn finish(self) -> Option<Vec<MerkleHash>> {
        self.proof.into_iter().collect()
    }
}
