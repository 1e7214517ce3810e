//! Reproducible sampling. The auditor chooses the seed after the export, so the preparer cannot influence the selection.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use writ_audit::MerkleHash;
use writ_audit::merkle::{leaf_hash, verify_inclusion};
use writ_model::crypto::Sha256;

use crate::evidence::Evidence;
use crate::merkle::MerkleTree;
use crate::record_line::RecordLine;
use crate::tables::{ApprovalRow, ApprovalUse, StatementRow};
use crate::verify::{PackFiles, for_each_record};

/// The population that a sample is drawn from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Population {
    /// All statements in the period.
    Statements,
    /// Statements that used an approval.
    Approved,
    /// Executed CREATE, ALTER, DROP and TRUNCATE statements.
    Changes,
}

const DDL_KINDS: [&str; 5] = ["create", "alter", "alter_new", "drop", "truncate"];

impl Population {
    fn contains(self, row: &StatementRow) -> bool {
        let forwarded = &*row.effect == "forwarded";
        match self {
            Self::Statements => true,
            Self::Approved => forwarded && row.approval_id.is_some(),
            Self::Changes => {
                forwarded && row.statement_kinds.split(',').any(|kind| DDL_KINDS.contains(&kind))
            }
        }
    }
}

/// The checks performed on a sampled statement's approval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ApprovalCheck {
    /// The approval.
    pub approval: ApprovalRow,
    /// True if the approval was granted before the statement ran.
    pub is_prior: bool,
    /// True if no approver was the requester or someone the requester acted for.
    pub is_independent: bool,
    /// True if the statement ran as approved. `None` if the pack records no use of the approval.
    pub same_digest: Option<bool>,
}

/// The working paper for one statement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct WorkingPaper {
    /// The statement with its outcome.
    pub statement: StatementRow,
    /// The statement's approval, if it used one.
    pub approved: Option<ApprovalCheck>,
    /// The record's leaf hash.
    pub leaf: String,
    /// The inclusion proof from the leaf to the last checkpoint's root.
    pub proof: Vec<String>,
    /// True if the inclusion proof is valid. It covers the statement's content, because a verified
    /// pack has no redacted statement.
    pub is_proven: bool,
}

/// A sample of statements.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Sample {
    /// The seed that selected the sample.
    pub seed: String,
    /// The population size.
    pub population: usize,
    /// The selected statements, in selection order.
    pub papers: Vec<WorkingPaper>,
}

/// Returns the indexes of the first `size` leaves, ordered by SHA-256 of the seed, a zero byte and the leaf.
#[must_use]
pub fn draw_sample_indexes(
    leaves: &BTreeMap<u64, MerkleHash>,
    seed: &str,
    size: usize,
) -> Vec<u64> {
    let key = |leaf: &MerkleHash| {
        let sha256 = Sha256::new().chain_update(seed).chain_update([0]).chain_update(leaf.0);
        sha256.finalize()
    };
    let mut drawn: Vec<_> = leaves.iter().map(|(index, leaf)| (key(leaf), *index)).collect();
    drawn.sort_unstable();
    drawn.into_iter().take(size).map(|(_, index)| index).collect()
}

/// Returns the leaf hash of a line's record.
fn record_leaf_hash(line: &RecordLine) -> Option<MerkleHash> {
    match line {
        RecordLine::Whole { record, .. } => Some(leaf_hash(record)),
        RecordLine::Partial { leaf, .. } => Some(*leaf),
        RecordLine::Elsewhere { .. } => None,
    }
}

/// A sample cannot be drawn, because the pack's records are unreadable or malformed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SampleError(String);

/// Draws up to `size` statements from `population`, each with a proof that it is in the audit log.
///
/// `evidence` must be the result of verifying the same pack.
pub fn draw_sample(
    files: &dyn PackFiles,
    evidence: &Evidence,
    population: Population,
    seed: &str,
    size: usize,
) -> Result<Sample, SampleError> {
    // Index the population by the position of each statement's record in the audit log.
    let mut statements = BTreeMap::new();
    for statement in &evidence.tables.statements {
        if population.contains(statement) {
            statements.insert(statement.lake_index, statement);
        }
    }

    // The seed and the leaf hashes determine the selection, so anyone can repeat it.
    let leaves = read_leaf_hashes(files, &statements)?;
    let drawn_indexes = draw_sample_indexes(&leaves, seed, size);

    // A second pass over the records collects an inclusion proof for each selected one.
    let tree = build_tree_with_proofs(files, &drawn_indexes)?;
    let tree_size = tree.size();
    let proofs: BTreeMap<u64, _> =
        tree.into_proofs().into_iter().map(|proof| (proof.index, proof)).collect();

    // The auditor gets one working paper for each drawn statement. The statement is proven if its
    // Merkle proof leads to the root that the last checkpoint signs.
    let root = evidence.checkpoints.last.content.root;
    let mut working_papers = Vec::new();
    for index in drawn_indexes {
        let Some(&statement) = statements.get(&index) else { continue };
        let Some(proof) = proofs.get(&index) else { continue };
        let is_proven = verify_inclusion(proof.leaf, index, tree_size, &proof.path, root).is_ok();
        working_papers.push(WorkingPaper {
            statement: statement.clone(),
            approved: check_statement_approval(evidence, statement),
            leaf: proof.leaf.to_string(),
            proof: proof.path.iter().map(ToString::to_string).collect(),
            is_proven,
        });
    }

    Ok(Sample { seed: seed.to_owned(), population: statements.len(), papers: working_papers })
}

/// Returns the leaf hash of each statement's record. Both maps are keyed by lake index.
fn read_leaf_hashes(
    files: &dyn PackFiles,
    statements: &BTreeMap<u64, &StatementRow>,
) -> Result<BTreeMap<u64, MerkleHash>, SampleError> {
    let mut leaves = BTreeMap::new();
    for_each_record(files, |line| {
        let index = line.first_record_index();
        if statements.contains_key(&index)
            && let Some(leaf) = record_leaf_hash(&line)
        {
            leaves.insert(index, leaf);
        }
        Ok(())
    })
    .map_err(SampleError)?;
    Ok(leaves)
}

/// Rebuilds the Merkle tree of the pack, with inclusion proofs for the records at `indexes`.
fn build_tree_with_proofs(
    files: &dyn PackFiles,
    indexes: &[u64],
) -> Result<MerkleTree, SampleError> {
    let mut tree = MerkleTree::with_proofs_for(indexes.iter().copied().collect::<BTreeSet<u64>>());
    for_each_record(files, |line| {
        let (level, hash) = match &line {
            RecordLine::Elsewhere { level, hash, .. } => (*level, *hash),
            _ => {
                let leaf = record_leaf_hash(&line).ok_or("line has no leaf hash")?;
                (0, leaf)
            }
        };
        tree.push(level, hash).ok_or_else(|| "subtree is misaligned".to_owned())
    })
    .map_err(SampleError)?;
    Ok(tree)
}

fn check_statement_approval(
    evidence: &Evidence,
    statement: &StatementRow,
) -> Option<ApprovalCheck> {
    let id = statement.approval_id.as_ref()?;
    let approval = evidence.tables.approvals.iter().find(|row| row.approval_id == *id)?;
    let four_eyes = evidence.result("four-eyes")?;
    let is_its = |row: &&ApprovalUse| {
        row.approval_id == *id
            && (row.statement_id == statement.statement_id || row.statement_id.is_empty())
    };
    let used = evidence.tables.approval_uses.iter().find(is_its);
    Some(ApprovalCheck {
        is_prior: approval.granted_at.is_some_and(|granted| granted <= statement.time),
        is_independent: approval.granted_at.is_some() && !four_eyes.findings.items.contains(&**id),
        same_digest: used.map(|row| row.approved_digest == row.used_digest),
        approval: approval.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sampling_is_deterministic_for_a_seed() {
        let leaves = (0..12).map(|n| (n, leaf_hash(format!("record {n}").as_bytes()))).collect();
        assert_eq!(draw_sample_indexes(&leaves, "2026-07-02 A. Auditor 7391", 5), [9, 6, 5, 3, 11]);
        assert_ne!(draw_sample_indexes(&leaves, "2026-07-02 A. Auditor 7392", 5), [9, 6, 5, 3, 11]);
        assert_eq!(draw_sample_indexes(&leaves, "", 99).len(), 12);
    }
}
