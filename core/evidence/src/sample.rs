//! Samples that an auditor draws once a pack is there, by words of their own: nobody could choose what they get, and anybody can draw again.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use sha2::{Digest, Sha256};
use writ_audit::MerkleHash;
use writ_audit::merkle::{leaf, verify_inclusion};

use crate::evidence::Evidence;
use crate::line::Line;
use crate::tables::{Approval, ApprovalUse, Statement};
use crate::tree::Tree;
use crate::verify::{PackFiles, records};

/// What is drawn from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Population {
    /// Every statement of the period.
    Statements,
    /// Those that used an approval.
    Approved,
    /// Those that created, altered, dropped or truncated something, and ran.
    Changes,
}

const CHANGES: [&str; 4] = ["create", "alter", "drop", "truncate"];

impl Population {
    fn has(self, row: &Statement) -> bool {
        let forwarded = &*row.effect == "forwarded";
        match self {
            Self::Statements => true,
            Self::Approved => forwarded && row.approval_id.is_some(),
            Self::Changes => {
                forwarded && row.statement_kinds.split(',').any(|kind| CHANGES.contains(&kind))
            }
        }
    }
}

/// What was asked about an approval, and whether it is so.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Approved {
    /// The approval.
    pub approval: Approval,
    /// Whether it was granted before the statement ran.
    pub before: bool,
    /// Whether nobody approved who asked, or whom they act for.
    pub by_others: bool,
    /// Whether what ran is what was approved; `None`: the pack has no use of it.
    pub same_digest: Option<bool>,
}

/// The working paper for one statement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Paper {
    /// The statement with its outcome.
    pub statement: Statement,
    /// Its approval, where it used one.
    pub approved: Option<Approved>,
    /// The record's leaf.
    pub leaf: String,
    /// The hashes that lead from the leaf to the root of the last checkpoint.
    pub proof: Vec<String>,
    /// Whether they do.
    pub proven: bool,
    /// Whether the leaf is that of what the statement says here; else its text was left out, and what it says is the exporter's word.
    pub says_proven: bool,
}

/// A sample, and from how many it was drawn.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Sample {
    /// The words that drew it.
    pub seed: String,
    /// How many there were to draw from.
    pub population: usize,
    /// What was drawn, in that order.
    pub papers: Vec<Paper>,
}

/// The places of the first `size` leaves by SHA-256 of the seed, a zero byte and the leaf.
#[must_use]
pub fn draw(leaves: &BTreeMap<u64, MerkleHash>, seed: &str, size: usize) -> Vec<u64> {
    let key = |leaf: &MerkleHash| {
        let sha256 = Sha256::new().chain_update(seed).chain_update([0]).chain_update(leaf.0);
        <[u8; 32]>::from(sha256.finalize())
    };
    let mut drawn: Vec<_> = leaves.iter().map(|(index, leaf)| (key(leaf), *index)).collect();
    drawn.sort_unstable();
    drawn.into_iter().take(size).map(|(_, index)| index).collect()
}

/// The leaf of a line's record.
fn leaf_of(line: &Line) -> Option<MerkleHash> {
    match line {
        Line::Whole { record, .. } => Some(leaf(record)),
        Line::Partial { leaf, .. } => Some(*leaf),
        Line::Elsewhere { .. } => None,
    }
}

/// Draws from a pack that was verified: `evidence` is what came of it.
pub fn sample(
    files: &dyn PackFiles,
    evidence: &Evidence,
    population: Population,
    seed: &str,
    size: usize,
) -> Result<Sample, String> {
    let rows = evidence.tables.statements.iter().filter(|row| population.has(row));
    let rows: BTreeMap<u64, &Statement> = rows.map(|row| (row.lake_index, row)).collect();
    let (mut leaves, mut whole) = (BTreeMap::new(), BTreeSet::new());
    records(files, |line| {
        let index = line.index();
        if rows.contains_key(&index) {
            leaves.extend(leaf_of(&line).map(|leaf| (index, leaf)));
            whole.extend(matches!(line, Line::Whole { .. }).then_some(index));
        }
        Ok(())
    })?;
    let drawn = draw(&leaves, seed, size);
    let mut tree = Tree::proving(drawn.iter().copied().collect::<BTreeSet<u64>>());
    records(files, |line| {
        let (level, hash) = match (&line, leaf_of(&line)) {
            (Line::Elsewhere { level, hash, .. }, _) => (*level, *hash),
            (_, leaf) => (0, leaf.ok_or("it has no leaf")?),
        };
        tree.push(level, hash).ok_or_else(|| "it is not in its place".to_owned())
    })?;
    let root = evidence.seals.last.content.root;
    let records = tree.size();
    let proofs: BTreeMap<u64, _> = tree.proofs().into_iter().map(|p| (p.index, p)).collect();
    let paper = |index: u64| {
        let (statement, proof) = (*rows.get(&index)?, proofs.get(&index)?);
        let proven = verify_inclusion(proof.leaf, index, records, &proof.path, root).is_ok();
        Some(Paper {
            statement: statement.clone(),
            approved: approved(evidence, statement),
            leaf: proof.leaf.to_string(),
            proof: proof.path.iter().map(ToString::to_string).collect(),
            proven,
            says_proven: proven && whole.contains(&index),
        })
    };
    let papers = drawn.into_iter().filter_map(paper).collect();
    Ok(Sample { seed: seed.to_owned(), population: rows.len(), papers })
}

fn approved(evidence: &Evidence, statement: &Statement) -> Option<Approved> {
    let id = statement.approval_id.as_ref()?;
    let approval = evidence.tables.approvals.iter().find(|row| row.approval_id == *id)?;
    let four_eyes = evidence.result("four-eyes")?;
    let is_its = |row: &&ApprovalUse| {
        row.approval_id == *id
            && (row.statement_id == statement.statement_id || row.statement_id.is_empty())
    };
    let used = evidence.tables.approval_uses.iter().find(is_its);
    Some(Approved {
        before: approval.granted_at.is_some_and(|granted| granted <= statement.time),
        by_others: approval.granted_at.is_some() && !four_eyes.found.items.contains(&**id),
        same_digest: used.map(|row| row.approved_digest == row.used_digest),
        approval: approval.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anybody_draws_the_same() {
        let leaves = (0..12).map(|n| (n, leaf(format!("record {n}").as_bytes()))).collect();
        assert_eq!(draw(&leaves, "2026-07-02 A. Auditor 7391", 5), [9, 6, 5, 3, 11]);
        assert_ne!(draw(&leaves, "2026-07-02 A. Auditor 7392", 5), [9, 6, 5, 3, 11]);
        assert_eq!(draw(&leaves, "", 99).len(), 12);
    }
}
