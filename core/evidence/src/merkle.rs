//! Rebuilds the lake's Merkle tree from leaves and from the roots of omitted subtrees.

use std::collections::{BTreeMap, BTreeSet};

use writ_audit::MerkleHash;
use writ_audit::merkle::{empty_root, node_hash};

use crate::record_line::RecordLine;

/// Maximum subtree height, which exceeds the size of any real lake.
const LEVEL_MAX: u32 = 62;

/// A proof that a leaf is in the tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InclusionProof {
    /// The record's index in the lake.
    pub index: u64,
    /// The record's leaf hash.
    pub leaf: MerkleHash,
    /// The sibling hashes from the leaf to the root.
    pub path: Vec<MerkleHash>,
}

/// A perfect subtree.
#[derive(Debug)]
struct Subtree {
    level: u32,
    hash: MerkleHash,
    /// The leaves in this subtree that need a proof.
    proof_leaves: Vec<u64>,
}

/// A Merkle tree built from left to right.
#[derive(Debug, Default)]
pub struct MerkleTree {
    size: u64,
    subtrees: Vec<Subtree>,
    proofs: BTreeMap<u64, InclusionProof>,
    proof_leaves: BTreeSet<u64>,
}

impl MerkleTree {
    /// Creates a tree that collects inclusion proofs for the `chosen` leaves.
    #[must_use]
    pub fn with_proofs_for(chosen: BTreeSet<u64>) -> Self {
        Self { proof_leaves: chosen, ..Self::default() }
    }

    /// Returns the number of leaves.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Appends a subtree of 2^`level` leaves. Returns `None` if it is misaligned.
    pub fn push(&mut self, level: u32, hash: MerkleHash) -> Option<()> {
        let count = 1_u64 << level.min(LEVEL_MAX);
        if level > LEVEL_MAX || !self.size.is_multiple_of(count) {
            return None;
        }
        let mut new = Subtree { level, hash, proof_leaves: Vec::new() };
        if level == 0 && self.proof_leaves.contains(&self.size) {
            let proof = InclusionProof { index: self.size, leaf: hash, path: Vec::new() };
            self.proofs.insert(self.size, proof);
            new.proof_leaves.push(self.size);
        }
        self.size = self.size.checked_add(count)?;
        while let Some(left) = self.subtrees.pop_if(|left| left.level == new.level) {
            new = self.merge_subtrees(left, new);
        }
        self.subtrees.push(new);
        Some(())
    }

    fn merge_subtrees(&mut self, left: Subtree, right: Subtree) -> Subtree {
        for (chosen, beside) in [(&left.proof_leaves, right.hash), (&right.proof_leaves, left.hash)]
        {
            for index in chosen {
                if let Some(proof) = self.proofs.get_mut(index) {
                    proof.path.push(beside);
                }
            }
        }
        Subtree {
            level: left.level + 1,
            hash: node_hash(left.hash, right.hash),
            proof_leaves: [left.proof_leaves, right.proof_leaves].concat(),
        }
    }

    /// Returns the current root.
    pub(crate) fn root(&self) -> MerkleHash {
        let hashes = self.subtrees.iter().rev().map(|subtree| subtree.hash);
        hashes.reduce(|right, left| node_hash(left, right)).unwrap_or_else(empty_root)
    }

    /// Returns the proofs of the chosen leaves.
    #[must_use]
    pub fn into_proofs(mut self) -> Vec<InclusionProof> {
        while let Some(right) = self.subtrees.pop() {
            let Some(left) = self.subtrees.pop() else { break };
            let joined = self.merge_subtrees(left, right);
            self.subtrees.push(joined);
        }
        self.proofs.into_values().collect()
    }
}

/// Combines the leaves of omitted records into as few subtrees as possible.
#[derive(Debug, Default)]
pub(crate) struct OmittedRecords {
    /// Tree sizes that no subtree may span, so that their roots can be computed.
    boundaries: BTreeSet<u64>,
    subtrees: Vec<(u64, u32, MerkleHash)>,
}

impl OmittedRecords {
    pub(crate) fn new(boundaries: BTreeSet<u64>) -> Self {
        Self { boundaries, subtrees: Vec::new() }
    }

    /// Adds the next leaf.
    pub(crate) fn push(&mut self, index: u64, leaf: MerkleHash) {
        let mut first = index;
        let mut level = 0;
        let mut hash = leaf;
        let borders = &self.boundaries;
        let joins = |before: u64, its_level: u32, level: u32| {
            let count = 2_u64 << level;
            let mut within = borders.range(before.saturating_add(1)..before.saturating_add(count));
            its_level == level && before.is_multiple_of(count) && within.next().is_none()
        };
        while let Some((before, _, left)) = self.subtrees.pop_if(|(f, l, _)| joins(*f, *l, level)) {
            first = before;
            level += 1;
            hash = node_hash(left, hash);
        }
        self.subtrees.push((first, level, hash));
    }

    /// Returns the lines for the leaves added since the last call.
    pub(crate) fn drain_lines(&mut self) -> impl Iterator<Item = RecordLine> {
        let subtrees = std::mem::take(&mut self.subtrees);
        subtrees.into_iter().map(|(index, level, hash)| RecordLine::Elsewhere {
            index,
            level,
            hash,
        })
    }
}

#[cfg(test)]
mod tests {
    use writ_audit::merkle::{leaf_hash, root, verify_inclusion};

    use super::*;

    #[test]
    fn replacing_omitted_leaves_with_subtree_hashes_keeps_roots_and_proofs() {
        for (count, border) in [(1, 0), (2, 1), (13, 5), (64, 32), (100, 37)] {
            let leaves: Vec<MerkleHash> =
                (0..count).map(|n: u64| leaf_hash(&n.to_be_bytes())).collect();
            let shown = |index: u64| index % 17 == 3 || index == count - 1;
            let mut hidden = OmittedRecords::new([border].into());
            let mut tree =
                MerkleTree::with_proofs_for((0..count).filter(|index| shown(*index)).collect());
            let mut lines = 0;
            let mut at_border = None;
            let mut push = |tree: &mut MerkleTree, level, hash| {
                tree.push(level, hash).expect("in its place");
                lines += 1;
                if tree.size() == border {
                    at_border = Some(tree.root());
                }
            };
            for (index, leaf) in (0..).zip(&leaves) {
                if !shown(index) {
                    hidden.push(index, *leaf);
                    continue;
                }
                for line in hidden.drain_lines() {
                    let RecordLine::Elsewhere { level, hash, .. } = line else {
                        panic!("{line:?}")
                    };
                    push(&mut tree, level, hash);
                }
                push(&mut tree, 0, *leaf);
            }
            let top = root(&leaves);
            assert_eq!((tree.size(), tree.root()), (count, top));
            if border > 0 {
                let before = usize::try_from(border).expect("small");
                assert_eq!(at_border, Some(root(&leaves[..before])), "{count}: the border");
            }
            assert!(count < 64 || lines < count / 2, "{lines} lines for {count} records");
            for InclusionProof { index, leaf, path } in tree.into_proofs() {
                verify_inclusion(leaf, index, count, &path, top).expect("it holds");
            }
        }
    }

    #[test]
    fn misaligned_or_oversized_subtrees_are_rejected() {
        let mut tree = MerkleTree::default();
        tree.push(0, leaf_hash(b"a")).expect("the first");
        assert_eq!(
            tree.push(1, leaf_hash(b"b")),
            None,
            "two leaves from place 1 on are no subtree"
        );
        assert_eq!(tree.push(64, leaf_hash(b"b")), None);
    }
}
