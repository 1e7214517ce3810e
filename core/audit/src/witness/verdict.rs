//! Compares what witnesses have cosigned with the records that a verifier has read.

use std::collections::{BTreeMap, BTreeSet};

use writ_model::Timestamp;

use super::{CheckpointNote, VerifierKey, Witness, WitnessPolicy, WitnessReply};
use crate::merkle::MerkleHash;

/// A reason why the witnesses do not confirm a lake.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WitnessFinding {
    /// A witness reports a tree for which the lake has no note.
    #[error(
        "witness {witness} has seen {size} records, but the lake has no such checkpoint: the lake was rolled back or rewritten, \
         or the witness is faulty; for an old copy of the lake, use --offline"
    )]
    UnknownTree {
        /// The witness's name.
        witness: String,
        /// The size of its latest tree.
        size: u64,
    },
    /// A witness has another tree of the same size.
    #[error(
        "witness {0} has cosigned another history: the lake was rewritten, or the witness is faulty"
    )]
    OtherHistory(String),
    /// The records do not match a cosigned note.
    #[error(
        "witnesses cosigned the first {0} records, and the lake's records differ from them: it was rewritten or rolled back"
    )]
    OtherRecords(u64),
    /// The stored cosignatures are not a quorum.
    #[error(
        "no quorum of witnesses has cosigned the records: the lake has not reached them yet, or its history was replaced"
    )]
    NoQuorum,
    /// The witnesses that confirmed the latest size are not a quorum.
    #[error(
        "too few witnesses confirmed the lake's latest size, so a rollback cannot be excluded; try again, or use --offline"
    )]
    NotConfirmed,
}

/// The records that a quorum has cosigned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CosignedTree {
    /// The number of records.
    pub size: u64,
    /// The witnesses that have cosigned at least these records, each with the time of its cosignature.
    pub witnesses: Vec<(String, Timestamp)>,
}

/// A lake's notes, and what its witnesses answered when they were asked.
///
/// Ask the witnesses before reading the records. A running lake then has every tree that they report.
#[derive(Debug)]
pub struct WitnessTestimony<'p> {
    policy: &'p WitnessPolicy,
    lake: &'p VerifierKey,
    /// The notes that the lake has signed.
    notes: Vec<CheckpointNote>,
    /// The last reply of each witness that was asked. `None` stands for a valid cosignature.
    replies: BTreeMap<&'p str, Option<WitnessReply>>,
}

impl<'p> WitnessTestimony<'p> {
    /// Starts without notes. `lake` is the lake's entry in `policy`.
    #[must_use]
    pub fn new(policy: &'p WitnessPolicy, lake: &'p VerifierKey) -> Self {
        Self { policy, lake, notes: Vec::new(), replies: BTreeMap::new() }
    }

    /// Adds stored notes. Ignores those that the lake did not sign under its origin.
    pub fn add_notes(&mut self, notes: impl IntoIterator<Item = CheckpointNote>) {
        self.notes.extend(notes.into_iter().filter(|it| it.is_signed_by(self.lake)));
    }

    /// Returns the note to submit to `witness` with its own size as the old size, or `None` if there is nothing to ask.
    ///
    /// Such a request changes nothing. The witness cosigns the note again if it is its latest, and otherwise reports its size.
    #[must_use]
    pub fn next_question(&self, witness: &Witness) -> Option<&CheckpointNote> {
        match self.replies.get(witness.name.as_str()) {
            None => self.notes.iter().max_by_key(|it| it.size),
            Some(Some(WitnessReply::OtherSize(size))) => {
                self.notes.iter().find(|it| it.size == *size)
            }
            Some(_) => None,
        }
    }

    /// Records the reply of `witness` to a question about `note`.
    pub fn add_reply(
        &mut self,
        witness: &'p Witness,
        mut note: CheckpointNote,
        reply: WitnessReply,
    ) {
        let is_cosigned = matches!(&reply, WitnessReply::Cosigned(lines) if note.add_cosignature(&witness.key, lines).is_some());
        self.replies.insert(&witness.name, (!is_cosigned).then_some(reply));
        self.notes.push(note);
    }

    /// Returns true if a witness reported a size that a running lake's newer notes may explain.
    #[must_use]
    pub fn needs_newer_notes(&self) -> bool {
        self.replies.values().any(|it| matches!(it, Some(WitnessReply::OtherSize(1..))))
    }

    /// Returns the tree sizes whose roots [`WitnessTestimony::judge`] needs.
    #[must_use]
    pub fn tree_sizes(&self) -> BTreeSet<u64> {
        self.notes.iter().map(|it| it.size).collect()
    }

    /// Describes each witness that was asked and did not confirm a tree.
    #[must_use]
    pub fn unconfirmed(&self) -> Vec<String> {
        let failed = self.replies.iter().filter_map(|(name, reply)| Some((name, reply.as_ref()?)));
        failed.map(|(name, reply)| format!("witness {name} {}", reply.describe_failure())).collect()
    }

    /// Checks the audit records against what the witnesses have signed.
    ///
    /// A witness is an outside party that cosigns "notes", each stating the size and root of the
    /// records' Merkle tree, so that records cannot be rewritten unnoticed. `roots` has the roots
    /// computed from the records, by tree size. The first `removed` records have been deleted, so
    /// smaller trees cannot be checked.
    ///
    /// Returns the largest matching tree that a quorum of witnesses has cosigned, if any, and the
    /// problems that were found.
    #[must_use]
    pub fn judge(
        &self,
        roots: &BTreeMap<u64, MerkleHash>,
        removed: u64,
    ) -> (Option<CosignedTree>, Vec<WitnessFinding>) {
        // Every cosigned note that can still be checked must match the records.
        let (matching, conflicting): (Vec<_>, Vec<_>) = self
            .notes
            .iter()
            .filter(|note| note.size >= removed && self.is_cosigned(note))
            .partition(|note| roots.get(&note.size) == Some(&note.root));

        let mut findings = Vec::new();
        if let Some(size) = conflicting.iter().map(|note| note.size).min() {
            findings.push(WitnessFinding::OtherRecords(size));
        }
        findings.extend(self.findings_from_replies());

        // A missing quorum is reported only if there is no more specific finding.
        let Some(size) = self.largest_size_with_quorum(&matching) else {
            if findings.is_empty() {
                findings.push(WitnessFinding::NoQuorum);
            }
            return (None, findings);
        };

        // Stored notes cannot show that newer records were removed together with their notes. So if
        // the witnesses were asked, a quorum must also have confirmed the current tree. In
        // `replies`, a value of `None` stands for a valid cosignature.
        let has_confirmed =
            |witness: &Witness| self.replies.get(witness.name.as_str()) == Some(&None);
        let is_confirmed = self.replies.is_empty() || self.policy.is_quorum(has_confirmed);
        if findings.is_empty() && !is_confirmed {
            findings.push(WitnessFinding::NotConfirmed);
        }

        // List the witnesses that vouch for that tree, each with the time of its signature.
        let mut witnesses = Vec::new();
        for witness in self.policy.witnesses() {
            if let Some(signed_at) = Self::first_cosigned_at(&matching, witness, size) {
                witnesses.push((witness.name.clone(), signed_at));
            }
        }
        (Some(CosignedTree { size, witnesses }), findings)
    }

    /// Returns true if any witness of the policy has cosigned `note`.
    fn is_cosigned(&self, note: &CheckpointNote) -> bool {
        self.policy.witnesses().iter().any(|witness| note.cosigned_at(&witness.key).is_some())
    }

    /// Returns a finding for each witness that reported a tree which the lake does not have.
    fn findings_from_replies(&self) -> Vec<WitnessFinding> {
        let mut findings = Vec::new();
        for (name, reply) in &self.replies {
            let Some(reply) = reply else { continue };
            let witness = (*name).to_owned();
            match reply {
                WitnessReply::OtherSize(size @ 1..) => {
                    findings.push(WitnessFinding::UnknownTree { witness, size: *size });
                }
                WitnessReply::Inconsistent => findings.push(WitnessFinding::OtherHistory(witness)),
                WitnessReply::OtherSize(0)
                | WitnessReply::Cosigned(_)
                | WitnessReply::UnknownLake
                | WitnessReply::Failed(_) => {}
            }
        }
        findings
    }

    /// Returns the largest size among `notes` that the cosignatures of a quorum cover.
    fn largest_size_with_quorum(&self, notes: &[&CheckpointNote]) -> Option<u64> {
        let has_quorum = |size: &u64| {
            self.policy
                .is_quorum(|witness| Self::first_cosigned_at(notes, witness, *size).is_some())
        };
        notes.iter().map(|note| note.size).filter(has_quorum).max()
    }

    /// Returns when `witness` first cosigned one of `notes` with at least `size` records. A
    /// cosignature of a larger tree also covers the smaller ones.
    fn first_cosigned_at(
        notes: &[&CheckpointNote],
        witness: &Witness,
        size: u64,
    ) -> Option<Timestamp> {
        let covering_notes = notes.iter().filter(|note| note.size >= size);
        covering_notes.filter_map(|note| note.cosigned_at(&witness.key)).min()
    }
}
