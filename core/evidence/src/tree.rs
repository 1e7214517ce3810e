//! The lake's Merkle tree, put together from leaves and from the roots of subtrees whose records are not here.

use std::collections::{BTreeMap, BTreeSet};

use writ_audit::MerkleHash;
use writ_audit::merkle::{empty_root, node};

use crate::line::Line;

/// The highest subtree: its records would not fit any lake.
const LEVEL_MAX: u32 = 62;

/// That a leaf is in the tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proof {
    /// Its place.
    pub index: u64,
    /// The leaf.
    pub leaf: MerkleHash,
    /// The hashes beside the way from the leaf to the root.
    pub path: Vec<MerkleHash>,
}

/// A whole subtree.
#[derive(Debug)]
struct Subtree {
    level: u32,
    hash: MerkleHash,
    /// The chosen leaves in it.
    chosen: Vec<u64>,
}

/// The tree up to now.
#[derive(Debug, Default)]
pub(crate) struct Tree {
    size: u64,
    subtrees: Vec<Subtree>,
    proofs: BTreeMap<u64, Proof>,
    chosen: BTreeSet<u64>,
}

impl Tree {
    /// A tree that proves these leaves.
    pub(crate) fn proving(chosen: BTreeSet<u64>) -> Self {
        Self { chosen, ..Self::default() }
    }

    /// How many leaves it has.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Adds the subtree over the next 2^`level` leaves. `None`: no subtree of that size begins here.
    pub(crate) fn push(&mut self, level: u32, hash: MerkleHash) -> Option<()> {
        let count = 1_u64 << level.min(LEVEL_MAX);
        if level > LEVEL_MAX || !self.size.is_multiple_of(count) {
            return None;
        }
        let mut new = Subtree { level, hash, chosen: Vec::new() };
        if level == 0 && self.chosen.contains(&self.size) {
            let proof = Proof { index: self.size, leaf: hash, path: Vec::new() };
            self.proofs.insert(self.size, proof);
            new.chosen.push(self.size);
        }
        self.size = self.size.checked_add(count)?;
        while let Some(left) = self.subtrees.pop_if(|left| left.level == new.level) {
            new = self.join(left, new);
        }
        self.subtrees.push(new);
        Some(())
    }

    fn join(&mut self, left: Subtree, right: Subtree) -> Subtree {
        for (chosen, beside) in [(&left.chosen, right.hash), (&right.chosen, left.hash)] {
            for index in chosen {
                if let Some(proof) = self.proofs.get_mut(index) {
                    proof.path.push(beside);
                }
            }
        }
        Subtree {
            level: left.level + 1,
            hash: node(left.hash, right.hash),
            chosen: [left.chosen, right.chosen].concat(),
        }
    }

    /// The root over all leaves so far.
    pub(crate) fn root(&self) -> MerkleHash {
        let hashes = self.subtrees.iter().rev().map(|subtree| subtree.hash);
        hashes.reduce(|right, left| node(left, right)).unwrap_or_else(empty_root)
    }

    /// The proofs of the chosen leaves.
    pub(crate) fn proofs(mut self) -> Vec<Proof> {
        while let Some(right) = self.subtrees.pop() {
            let Some(left) = self.subtrees.pop() else { break };
            let joined = self.join(left, right);
            self.subtrees.push(joined);
        }
        self.proofs.into_values().collect()
    }
}

/// Leaves of records that are not shown, in as few subtrees as there can be.
#[derive(Debug, Default)]
pub(crate) struct Hidden {
    /// No subtree goes over these: the root at each can be told.
    borders: BTreeSet<u64>,
    subtrees: Vec<(u64, u32, MerkleHash)>,
}

impl Hidden {
    pub(crate) fn new(borders: BTreeSet<u64>) -> Self {
        Self { borders, subtrees: Vec::new() }
    }

    /// Adds the next leaf.
    pub(crate) fn push(&mut self, index: u64, leaf: MerkleHash) {
        let (mut first, mut level, mut hash) = (index, 0, leaf);
        let borders = &self.borders;
        let joins = |before: u64, its_level: u32, level: u32| {
            let count = 2_u64 << level;
            let mut within = borders.range(before.saturating_add(1)..before.saturating_add(count));
            its_level == level && before.is_multiple_of(count) && within.next().is_none()
        };
        while let Some((before, _, left)) = self.subtrees.pop_if(|(f, l, _)| joins(*f, *l, level)) {
            (first, level, hash) = (before, level + 1, node(left, hash));
        }
        self.subtrees.push((first, level, hash));
    }

    /// The lines for what was added since the last time.
    pub(crate) fn take(&mut self) -> impl Iterator<Item = Line> {
        let subtrees = std::mem::take(&mut self.subtrees);
        subtrees.into_iter().map(|(index, level, hash)| Line::Elsewhere { index, level, hash })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use writ_audit::merkle::{leaf, root, verify_inclusion};

    #[test]
    fn what_is_hidden_changes_no_root_and_no_proof() {
        for (count, border) in [(1, 0), (2, 1), (13, 5), (64, 32), (100, 37)] {
            let leaves: Vec<MerkleHash> = (0..count).map(|n: u64| leaf(&n.to_be_bytes())).collect();
            let shown = |index: u64| index % 17 == 3 || index == count - 1;
            let mut hidden = Hidden::new([border].into());
            let mut tree = Tree::proving((0..count).filter(|index| shown(*index)).collect());
            let (mut lines, mut at_border) = (0, None);
            let mut push = |tree: &mut Tree, level, hash| {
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
                for line in hidden.take() {
                    let Line::Elsewhere { level, hash, .. } = line else { panic!("{line:?}") };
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
            for Proof { index, leaf, path } in tree.proofs() {
                verify_inclusion(leaf, index, count, &path, top).expect("it holds");
            }
        }
    }

    #[test]
    fn a_subtree_begins_where_it_can() {
        let mut tree = Tree::default();
        tree.push(0, leaf(b"a")).expect("the first");
        assert_eq!(tree.push(1, leaf(b"b")), None, "two leaves from place 1 on are no subtree");
        assert_eq!(tree.push(64, leaf(b"b")), None);
    }
}
