//! The Merkle tree over a lake's records, in lake order.
//!
//! As in RFC 6962, leaves and nodes are hashed with different prefixes, and a tree of n leaves
//! splits at the largest power of two below n.

use std::fmt;

use crate::chain::sha256;
use crate::detachable::hashed_part;

const LEAF_PREFIX: &[u8] = &[0];
const NODE_PREFIX: &[u8] = &[1];

/// The maximum number of hashes in a proof or frontier: one for each bit of the tree size.
pub const PROOF_HASHES_MAX: usize = 64;

/// The hash of a leaf, a node or a whole tree.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct MerkleHash(pub [u8; 32]);

impl fmt::Debug for MerkleHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Hash({self})")
    }
}

impl fmt::Display for MerkleHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// The reason that a proof is invalid or cannot be built.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MerkleError {
    /// The requested position is outside the tree.
    #[error("the tree has {size} records; there is no proof for {requested}")]
    OutOfRange {
        /// The tree's size.
        size: u64,
        /// The requested index or size.
        requested: u64,
    },
    /// The proof has the wrong number of hashes.
    #[error("the proof has the wrong number of hashes for these tree sizes")]
    Length,
    /// The proof yields a different root.
    #[error("the proof yields a different root; the record or the proof was altered")]
    Root,
    /// A stored frontier is malformed.
    #[error("the stored tree state is damaged; rebuild it from the records")]
    Frontier,
}

/// Returns the leaf hash of a record's canonical bytes. The detachable section does not affect it.
#[must_use]
pub fn leaf_hash(bytes: &[u8]) -> MerkleHash {
    MerkleHash(sha256(&[LEAF_PREFIX, hashed_part(bytes)]))
}

/// Returns the hash of the parent of two sibling subtrees.
#[must_use]
pub fn node_hash(left: MerkleHash, right: MerkleHash) -> MerkleHash {
    MerkleHash(sha256(&[NODE_PREFIX, &left.0, &right.0]))
}

/// The root of a tree without leaves.
#[must_use]
pub fn empty_root() -> MerkleHash {
    MerkleHash(sha256(&[]))
}

/// The largest power of two below `size`; `size` must be at least 2.
pub(crate) fn left_subtree_size(size: u64) -> u64 {
    1 << (63 - size.saturating_sub(1).max(1).leading_zeros())
}

/// The root over `leaves`.
#[must_use]
pub fn root(leaves: &[MerkleHash]) -> MerkleHash {
    let mut frontier = MerkleFrontier::default();
    leaves.iter().for_each(|leaf| frontier.push(*leaf));
    frontier.root()
}

fn split_leaves(leaves: &[MerkleHash]) -> (&[MerkleHash], &[MerkleHash]) {
    let middle = usize::try_from(left_subtree_size(leaves.len() as u64)).unwrap_or(usize::MAX);
    leaves.split_at_checked(middle).unwrap_or((leaves, &[]))
}

/// Returns the inclusion proof for leaf `index`: the sibling hashes on its path to the root.
pub fn inclusion_proof(leaves: &[MerkleHash], index: u64) -> Result<Vec<MerkleHash>, MerkleError> {
    let size = leaves.len() as u64;
    if index >= size {
        return Err(MerkleError::OutOfRange { size, requested: index });
    }

    // Descend from the root to the leaf. At each level, record the half that lacks the leaf.
    let mut subtree = leaves;
    let mut index_in_subtree = index;
    let mut proof = Vec::new();
    while subtree.len() > 1 {
        let (left, right) = split_leaves(subtree);
        let left_size = left.len() as u64;
        if index_in_subtree < left_size {
            proof.push(root(right));
            subtree = left;
        } else {
            proof.push(root(left));
            subtree = right;
            index_in_subtree -= left_size;
        }
    }

    // A proof lists its hashes from the leaf upward.
    proof.reverse();
    Ok(proof)
}

/// Verifies that `leaf` is at position `index` in the tree with this `size` and `root`.
pub fn verify_inclusion(
    leaf: MerkleHash,
    index: u64,
    size: u64,
    proof: &[MerkleHash],
    root: MerkleHash,
) -> Result<(), MerkleError> {
    if index >= size {
        return Err(MerkleError::OutOfRange { size, requested: index });
    }

    // Climb from the leaf to the root. `node` and `last_node` are positions in the current level.
    let mut node = index;
    let mut last_node = size - 1;
    let mut hash = leaf;
    let mut siblings = proof.iter().copied();
    while last_node > 0 {
        // A left child at the end of its level has no sibling, and moves up unchanged.
        let is_right_child = node & 1 == 1;
        if is_right_child {
            let left_sibling = siblings.next().ok_or(MerkleError::Length)?;
            hash = node_hash(left_sibling, hash);
        } else if node < last_node {
            let right_sibling = siblings.next().ok_or(MerkleError::Length)?;
            hash = node_hash(hash, right_sibling);
        }
        node /= 2;
        last_node /= 2;
    }

    // The proof must have no unused hashes.
    if siblings.next().is_some() {
        return Err(MerkleError::Length);
    }
    if hash == root { Ok(()) } else { Err(MerkleError::Root) }
}

/// Returns the consistency proof that the tree over `leaves` extends the tree over its first
/// `old_size` leaves.
pub fn consistency_proof(
    leaves: &[MerkleHash],
    old_size: u64,
) -> Result<Vec<MerkleHash>, MerkleError> {
    let size = leaves.len() as u64;
    if old_size > size {
        return Err(MerkleError::OutOfRange { size, requested: old_size });
    }
    // Every tree extends the empty tree and itself.
    if old_size == 0 || old_size == size {
        return Ok(Vec::new());
    }

    // Descend toward the last old leaf until the subtree has only old leaves. At each level,
    // record the half that is not entered.
    let mut subtree = leaves;
    let mut old_leaves_in_subtree = old_size;
    let mut proof = Vec::new();
    while old_leaves_in_subtree < subtree.len() as u64 {
        let (left, right) = split_leaves(subtree);
        let left_size = left.len() as u64;
        if old_leaves_in_subtree <= left_size {
            proof.push(root(right));
            subtree = left;
        } else {
            proof.push(root(left));
            subtree = right;
            old_leaves_in_subtree -= left_size;
        }
    }

    // The verifier already has the root of this subtree only if it is the whole old tree.
    let is_whole_old_tree = old_leaves_in_subtree == old_size;
    if !is_whole_old_tree {
        proof.push(root(subtree));
    }

    // A proof lists its hashes from the bottom upward.
    proof.reverse();
    Ok(proof)
}

/// Verifies an RFC 6962 consistency proof: that the Merkle tree with `new_size` leaves and
/// `new_root` extends the tree with `old_size` leaves and `old_root`.
///
/// The proof holds the sibling hashes on the path from the old tree's last leaf to the new root.
/// Both roots are recomputed from them, and must match.
pub fn verify_consistency(
    old_size: u64,
    old_root: MerkleHash,
    new_size: u64,
    new_root: MerkleHash,
    proof: &[MerkleHash],
) -> Result<(), MerkleError> {
    if old_size > new_size {
        return Err(MerkleError::OutOfRange { size: new_size, requested: old_size });
    }

    // Every tree extends the empty tree and itself, so these two cases have an empty proof.
    if old_size == 0 || old_size == new_size {
        if !proof.is_empty() {
            return Err(MerkleError::Length);
        }
        let expected = if old_size == 0 { empty_root() } else { new_root };
        return if old_root == expected { Ok(()) } else { Err(MerkleError::Root) };
    }

    // Climb from the last old leaf to the largest complete subtree that ends with it. `node` and
    // `last_node` are positions in the current level of the new tree.
    let is_right_child = |position: u64| position & 1 == 1;
    let mut node = old_size - 1;
    let mut last_node = new_size - 1;
    while is_right_child(node) {
        node /= 2;
        last_node /= 2;
    }

    // The proof starts with the root of that subtree, unless the subtree is the whole old tree.
    let mut hashes = proof.iter().copied();
    let subtree_root = match node {
        0 => old_root,
        _ => hashes.next().ok_or(MerkleError::Length)?,
    };

    // Recompute both roots. A left sibling is in both trees, and a right one only in the new tree.
    let mut old_hash = subtree_root;
    let mut new_hash = subtree_root;
    while last_node > 0 {
        // A left child at the end of its level has no sibling, and moves up unchanged.
        if is_right_child(node) {
            let left_sibling = hashes.next().ok_or(MerkleError::Length)?;
            old_hash = node_hash(left_sibling, old_hash);
            new_hash = node_hash(left_sibling, new_hash);
        } else if node < last_node {
            let right_sibling = hashes.next().ok_or(MerkleError::Length)?;
            new_hash = node_hash(new_hash, right_sibling);
        }
        node /= 2;
        last_node /= 2;
    }

    // The proof must have no unused hashes.
    if hashes.next().is_some() {
        return Err(MerkleError::Length);
    }
    if old_hash == old_root && new_hash == new_root { Ok(()) } else { Err(MerkleError::Root) }
}

/// An append-only Merkle tree, stored as the roots of its perfect subtrees, largest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MerkleFrontier {
    size: u64,
    subtrees: Vec<MerkleHash>,
}

impl MerkleFrontier {
    /// Returns the number of leaves.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Adds a leaf at the end.
    pub fn push(&mut self, leaf: MerkleHash) {
        let mut hash = leaf;
        // Each trailing one-bit of the size is a perfect subtree as large as the one being carried,
        // so merge them.
        for _ in 0..self.size.trailing_ones() {
            if let Some(left) = self.subtrees.pop() {
                hash = node_hash(left, hash);
            }
        }
        self.subtrees.push(hash);
        self.size = self.size.saturating_add(1);
    }

    /// The root over all leaves so far.
    #[must_use]
    pub fn root(&self) -> MerkleHash {
        self.subtrees
            .iter()
            .rev()
            .copied()
            .reduce(|right, left| node_hash(left, right))
            .unwrap_or_else(empty_root)
    }

    /// Returns the index of the first leaf, the height and the root of each perfect subtree, in
    /// order.
    pub fn subtrees(&self) -> impl Iterator<Item = (u64, u32, MerkleHash)> {
        let mut first = 0_u64;
        let levels = (0..u64::BITS).rev().filter(|level| self.size >> level & 1 == 1);
        levels.zip(&self.subtrees).map(move |(level, hash)| {
            let begin = first;
            first = first.saturating_add(1 << level);
            (begin, level, *hash)
        })
    }

    /// Serializes the frontier: the size, then each subtree's root.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = self.size.to_be_bytes().to_vec();
        self.subtrees.iter().for_each(|hash| out.extend_from_slice(&hash.0));
        out
    }

    /// Parses the output of [`MerkleFrontier::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, MerkleError> {
        let (size, hashes) = bytes.split_first_chunk().ok_or(MerkleError::Frontier)?;
        let size = u64::from_be_bytes(*size);
        let (chunks, rest) = hashes.as_chunks::<32>();
        if !rest.is_empty() || chunks.len() != size.count_ones() as usize {
            return Err(MerkleError::Frontier);
        }
        Ok(Self { size, subtrees: chunks.iter().copied().map(MerkleHash).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leaves(count: u64) -> Vec<MerkleHash> {
        (0..count).map(|n| leaf_hash(&n.to_be_bytes())).collect()
    }

    /// Computes the root directly from the recursive definition, as an oracle for the frontier.
    fn root_by_definition(leaves: &[MerkleHash]) -> MerkleHash {
        match leaves {
            [] => empty_root(),
            [one] => *one,
            many => {
                let middle = usize::try_from(left_subtree_size(many.len() as u64)).expect("small");
                node_hash(root_by_definition(&many[..middle]), root_by_definition(&many[middle..]))
            }
        }
    }

    #[test]
    fn frontier_root_matches_the_recursive_definition_after_serialization() {
        for count in 0..70 {
            let leaves = leaves(count);
            let mut frontier = MerkleFrontier::default();
            for leaf in &leaves {
                frontier.push(*leaf);
                frontier = MerkleFrontier::from_bytes(&frontier.to_bytes()).expect("stored");
            }
            assert_eq!(frontier.root(), root_by_definition(&leaves), "{count} leaves");
        }
    }

    #[test]
    fn empty_tree_and_empty_leaf_hashes_match_rfc_6962() {
        // The empty tree and the tree of one empty leaf, as published for RFC 6962 trees.
        assert_eq!(
            empty_root().to_string(),
            "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
        );
        assert_eq!(
            leaf_hash(b"").to_string(),
            "6e340b9cffb37a989ca544e6bb780a2c78901d3fb33738768511a30617afa01d"
        );
    }

    #[test]
    fn inclusion_proof_verifies_only_for_its_leaf_and_index() {
        for count in 1..40 {
            let leaves = leaves(count);
            let top = root(&leaves);
            for index in 0..count {
                let proof = inclusion_proof(&leaves, index).expect("proof");
                let this = leaves[usize::try_from(index).expect("small")];
                verify_inclusion(this, index, count, &proof, top).expect("included");
                assert!(verify_inclusion(leaf_hash(b"other"), index, count, &proof, top).is_err());
                if count > 1 {
                    let other = (index + 1) % count;
                    assert!(verify_inclusion(this, other, count, &proof, top).is_err());
                    assert!(verify_inclusion(this, index, count, &proof[1..], top).is_err());
                }
            }
        }
    }

    #[test]
    fn consistency_proof_verifies_for_each_prefix_and_fails_for_an_edited_one() {
        for count in 1..40 {
            let new = leaves(count);
            for old in 0..=count {
                let prefix = &new[..usize::try_from(old).expect("small")];
                let proof = consistency_proof(&new, old).expect("proof");
                verify_consistency(old, root(prefix), count, root(&new), &proof).expect("prefix");
                if old > 0 {
                    let mut edited = prefix.to_vec();
                    edited[0] = leaf_hash(b"edited");
                    let wrong = verify_consistency(old, root(&edited), count, root(&new), &proof);
                    assert!(wrong.is_err(), "{old} of {count}");
                }
            }
        }
    }

    #[test]
    fn a_damaged_frontier_is_refused() {
        let mut frontier = MerkleFrontier::default();
        leaves(5).into_iter().for_each(|leaf| frontier.push(leaf));
        let bytes = frontier.to_bytes();
        assert_eq!(
            MerkleFrontier::from_bytes(&bytes[..bytes.len() - 1]),
            Err(MerkleError::Frontier)
        );
        assert_eq!(MerkleFrontier::from_bytes(&bytes[..40]), Err(MerkleError::Frontier));
    }
}
