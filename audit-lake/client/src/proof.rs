//! Builds and checks the proof that a record is in a signed checkpoint.
//!
//! The lake stores leaves but no inner nodes, so a proof needs every earlier leaf. The roots of whole
//! blocks of leaves are cached, and only the first proof reads them all.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio_postgres::SimpleQueryRow;
use writ_audit::merkle::{self, verify_inclusion};
use writ_audit::{CheckpointKeys, MerkleFrontier, MerkleHash, SignedCheckpoint};
use writ_evidence::merkle::MerkleTree;

use crate::columns::{decode_hash, decode_hex, invalid_column_error, required_column_text};
use crate::{LakeError, LakeReader, Result};

/// The height of a cached subtree, and its number of leaves.
const BLOCK_LEVEL: u32 = 10;
const BLOCK_LEAVES: u64 = 1 << BLOCK_LEVEL;
/// The maximum number of blocks that one query reads.
const BLOCKS_PER_QUERY: u64 = 64;

/// The roots of whole blocks of leaves, by block number. A wrong entry can fail a proof, but cannot
/// forge one.
#[derive(Default)]
pub struct SubtreeCache(Mutex<BTreeMap<u64, MerkleHash>>);

/// A record with the path from its leaf to a checkpoint's root.
#[derive(Debug)]
pub struct RecordProof {
    /// The record's position in the lake.
    pub index: u64,
    /// The record's canonical bytes.
    pub record: Vec<u8>,
    /// The sibling hashes from the leaf to the root.
    pub path: Vec<MerkleHash>,
    /// The first checkpoint that covers the record.
    pub checkpoint: SignedCheckpoint,
    /// The key that the lake says it signs with.
    pub key: CheckpointKeys,
}

impl RecordProof {
    /// Returns the record's leaf hash.
    #[must_use]
    pub fn leaf_hash(&self) -> MerkleHash {
        merkle::leaf_hash(&self.record)
    }

    /// Checks the path and the checkpoint's signature.
    pub fn verify(&self) -> Result<()> {
        let checkpoint = self.checkpoint.verify(&self.key).map_err(|e| LakeError(e.to_string()))?;
        verify_inclusion(
            self.leaf_hash(),
            self.index,
            checkpoint.tree_size,
            &self.path,
            checkpoint.root,
        )
        .map_err(|error| LakeError(error.to_string()))
    }
}

impl LakeReader {
    /// Builds the proof that the record at `index` is in the audit log. The proof is a path in the
    /// log's Merkle tree, from the record to the root in a signed checkpoint.
    ///
    /// Returns `None` if no checkpoint covers the record yet. The caller must still verify the
    /// proof. `cache` holds subtree roots from earlier calls, including cancelled ones.
    pub async fn build_inclusion_proof(
        &self,
        index: u64,
        cache: &SubtreeCache,
    ) -> Result<Option<RecordProof>> {
        // The proof leads to the first checkpoint that covers the record.
        let covering = format!("WHERE tree_size > {index} ORDER BY number");
        let Some((mut checkpoint, key_text)) = self.find_checkpoint(&covering).await? else {
            return Ok(None);
        };
        let Some(key) = key_text.and_then(|text| text.parse().ok()) else {
            return Err(invalid_column_error("public_key"));
        };

        // The signature also covers the last record of each source (its head). The checkpoint was
        // read without the heads, so we add them. `retirement` describes the old records that
        // retention has deleted, if there are any.
        let tree_size = checkpoint.content.tree_size;
        let retirement = self.fetch_retention_proof().await?;
        checkpoint.content.heads = self.fetch_source_heads(tree_size, retirement.as_ref()).await?;

        // Leaves that retention has removed survive only as the roots of their subtrees.
        let removed_leaves = match retirement {
            Some(retirement) => MerkleFrontier::from_bytes(&retirement.frontier)
                .map_err(|_| invalid_column_error("proof"))?,
            None => MerkleFrontier::default(),
        };

        let query = format!("SELECT record FROM records WHERE lake_index = {index}");
        let rows = self.query_rows(&query).await?;
        let row = rows.first().ok_or_else(|| invalid_column_error("record"))?;
        let record_hex = required_column_text(row, "record")?;
        let record = decode_hex(record_hex, "record")?;

        let path = self.compute_inclusion_path(index, tree_size, &removed_leaves, cache).await?;
        let mut proof = RecordProof { index, record, path, checkpoint, key };
        if proof.verify().is_err() {
            // The cached roots are wrong if the lake was restored from a copy, so we discard them
            // and compute the path once more.
            cache.0.lock().clear();
            proof.path =
                self.compute_inclusion_path(index, tree_size, &removed_leaves, cache).await?;
        }

        Ok(Some(proof))
    }

    /// Returns the Merkle path from leaf `index` to the root of the tree of `size` leaves.
    ///
    /// `removed` holds the subtree roots of the first leaves, which retention has deleted. Reading
    /// all other leaves is slow, so `cache` keeps the root of each complete block of `BLOCK_LEAVES`
    /// leaves.
    async fn compute_inclusion_path(
        &self,
        index: u64,
        size: u64,
        removed: &MerkleFrontier,
        cache: &SubtreeCache,
    ) -> Result<Vec<MerkleHash>> {
        // We rebuild the tree from left to right, and it collects the path as it grows. `push`
        // appends a whole subtree by its root, and fails if the subtree cannot start at that
        // position.
        let mut tree = MerkleTree::with_proofs_for([index].into());
        let misaligned = || invalid_column_error("proof");
        for (_, level, root) in removed.subtrees() {
            tree.push(level, root).ok_or_else(misaligned)?;
        }

        // A root can stand in for a block only if the block is complete and the path does not enter
        // it.
        let cached_root = |block: u64| {
            let holds_leaf = block == index / BLOCK_LEAVES;
            let is_complete = (block + 1) * BLOCK_LEAVES <= size;
            if is_complete && !holds_leaf { cache.0.lock().get(&block).copied() } else { None }
        };

        while tree.size() < size {
            let start = tree.size();
            if start.is_multiple_of(BLOCK_LEAVES)
                && let Some(root) = cached_root(start / BLOCK_LEAVES)
            {
                tree.push(BLOCK_LEVEL, root).ok_or_else(misaligned)?;
            } else {
                // No cached root is usable here, so we read the leaves themselves.
                let end = Self::end_of_leaf_fetch(start, |block| cached_root(block).is_some());
                let leaves = self.fetch_leaf_hashes(start, size.min(end)).await?;
                Self::append_and_cache_leaves(&mut tree, &leaves, cache)?;
            }
        }

        let proof = tree.into_proofs().pop().ok_or_else(misaligned)?;
        Ok(proof.path)
    }

    /// Returns the leaf at which a fetch from `start` ends, at most the next cached block.
    fn end_of_leaf_fetch(start: u64, is_cached: impl Fn(u64) -> bool) -> u64 {
        // A fetch that starts inside a block ends with that block, so that the next one is aligned.
        let blocks_max = if start.is_multiple_of(BLOCK_LEAVES) { BLOCKS_PER_QUERY } else { 1 };
        let first_block = start / BLOCK_LEAVES;
        let block_limit = first_block + blocks_max;

        let next_cached = (first_block + 1..block_limit).find(|block| is_cached(*block));
        next_cached.unwrap_or(block_limit) * BLOCK_LEAVES
    }

    /// Appends `leaves` to `tree`, and caches the root of each complete block for later proofs.
    fn append_and_cache_leaves(
        tree: &mut MerkleTree,
        leaves: &[MerkleHash],
        cache: &SubtreeCache,
    ) -> Result<()> {
        const LEAF_LEVEL: u32 = 0;

        let first_block = tree.size() / BLOCK_LEAVES;
        let blocks = leaves.chunks(BLOCK_LEAVES as usize);
        for (block, block_leaves) in (first_block..).zip(blocks) {
            if block_leaves.len() as u64 == BLOCK_LEAVES {
                cache.0.lock().insert(block, merkle::root(block_leaves));
            }
            for leaf in block_leaves {
                tree.push(LEAF_LEVEL, *leaf).ok_or_else(|| invalid_column_error("proof"))?;
            }
        }
        Ok(())
    }

    async fn fetch_leaf_hashes(&self, from: u64, to: u64) -> Result<Vec<MerkleHash>> {
        let mut leaves = Vec::new();
        let take = |row: &SimpleQueryRow| {
            leaves.push(MerkleHash(decode_hash(required_column_text(row, "leaf")?, "leaf")?));
            Ok::<_, LakeError>(())
        };
        let query = format!(
            "SELECT leaf FROM records WHERE lake_index >= {from} AND lake_index < {to} ORDER BY lake_index"
        );
        self.for_each_row(&query, take).await?;
        match leaves.len() as u64 == to - from {
            true => Ok(leaves),
            false => Err(LakeError(format!(
                "the lake lacks records between {from} and {to}; run `writ audit verify`"
            ))),
        }
    }
}
