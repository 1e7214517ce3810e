//! Checks a pack's records against the signed checkpoints that enclose its period.

use std::collections::BTreeMap;

use writ_audit::witness::{CheckpointNote, CosignedTree, WitnessPolicy, WitnessTestimony};
use writ_audit::{CheckpointKeys, MerkleHash, SignatureError, SignedCheckpoint, SourceHead};

use crate::fold::StreamCount;
use crate::moment::{HOUR_US, Moment};
use crate::tables::PeriodSettings;

/// Minimum time between the first checkpoint and the period, in microseconds. It allows for clock skew.
pub const CLOCK_SKEW_MARGIN_US: i64 = HOUR_US;

/// The signed checkpoints that enclose the period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointRange {
    /// The last checkpoint before the period, or `None` if the lake started later.
    pub first: Option<SignedCheckpoint>,
    /// The checkpoint that covers all records in the pack.
    pub last: SignedCheckpoint,
    /// The public key that the lake reported.
    pub key: Option<CheckpointKeys>,
    /// The last checkpoint with the cosignatures of the lake's witnesses, if it has any.
    pub cosigned: Option<CheckpointNote>,
}

/// A mismatch between the records and the signed checkpoints.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IntegrityError {
    /// The records have a different Merkle root.
    #[error(
        "the first {records} records are not those that checkpoint {checkpoint} signs: a record was changed, removed or inserted"
    )]
    Root {
        /// The checkpoint number.
        checkpoint: u64,
        /// The number of records that the checkpoint covers.
        records: u64,
    },
    /// The number of records differs.
    #[error("the pack has {found} records, but checkpoint {checkpoint} signs {signed}")]
    Size {
        /// The checkpoint number.
        checkpoint: u64,
        /// The number of records that the checkpoint covers.
        signed: u64,
        /// The number of records present.
        found: u64,
    },
    /// A checkpoint's signature is invalid.
    #[error("checkpoint {checkpoint} has an invalid signature: {error}")]
    Signature {
        /// The checkpoint number.
        checkpoint: u64,
        /// The cause.
        error: SignatureError,
    },
    /// The number of records from one source differs.
    #[error(
        "`{source_name}` wrote {signed} records according to the checkpoints, but the pack has {found}"
    )]
    Stream {
        /// The source's name.
        source_name: String,
        /// The number of records according to the checkpoints.
        signed: u64,
        /// The number of records present.
        found: u64,
    },
    /// The first checkpoint is too late to enclose the period.
    #[error(
        "the first checkpoint ({}) is too late for a period that starts {}: records may have been withheld",
        .checkpoint.short(), .begins.short()
    )]
    Begin {
        /// The checkpoint's time.
        checkpoint: Moment,
        /// The start of the period.
        begins: Moment,
    },
    /// The last checkpoint is too early to enclose the period.
    #[error(
        "the last checkpoint ({}) precedes the end of the period ({}): records may be missing",
        .checkpoint.short(), .ends.short()
    )]
    End {
        /// The checkpoint's time.
        checkpoint: Moment,
        /// The end of the period, exclusive.
        ends: Moment,
    },
    /// The checkpoints belong to different lakes.
    #[error("the checkpoints belong to different lakes, `{0}` and `{1}`")]
    Lakes(String, String),
}

impl CheckpointRange {
    /// Returns the index from which every record is in the pack.
    #[must_use]
    pub fn start_index(&self) -> u64 {
        self.first.as_ref().map_or(0, |first| first.content.tree_size)
    }

    /// Returns the index after the last record.
    #[must_use]
    pub fn end_index(&self) -> u64 {
        self.last.content.tree_size
    }

    /// Verifies the audit records of an evidence export (a "pack"), and returns every mismatch.
    ///
    /// A checkpoint is a signed statement of the size and Merkle root of the audit log. `self` has
    /// the checkpoints before and after the exported `period`. `roots` has the roots computed from
    /// the records, by tree size, and `streams` has the record counts by source.
    pub(crate) fn integrity_errors(
        &self,
        roots: &BTreeMap<u64, MerkleHash>,
        record_count: u64,
        streams: &BTreeMap<String, StreamCount>,
        period: &PeriodSettings,
    ) -> Vec<IntegrityError> {
        let mut errors = Vec::new();

        // The pack must end with the last record that the last checkpoint signs.
        let signed_count = self.end_index();
        if record_count != signed_count {
            let checkpoint = self.last.content.number;
            errors.push(IntegrityError::Size {
                checkpoint,
                signed: signed_count,
                found: record_count,
            });
        }
        errors.extend(self.check_range_covers_period(period));

        // Each checkpoint must sign the root that the records produce, unless it covers none.
        for SignedCheckpoint { content, .. } in self.first.iter().chain([&self.last]) {
            let checkpoint = content.number;
            let records = content.tree_size;
            if records > 0 && roots.get(&records) != Some(&content.root) {
                errors.push(IntegrityError::Root { checkpoint, records });
            }
        }

        // Both checkpoints must come from the same lake, and be signed with the key it reported.
        if let Some(key) = &self.key {
            errors.extend(self.check_signatures(key));
        }
        let last_lake = &self.last.content.lake;
        if let Some(first) = &self.first
            && first.content.lake != *last_lake
        {
            errors.push(IntegrityError::Lakes(first.content.lake.clone(), last_lake.clone()));
        }

        errors.extend(self.check_stream_counts(streams));
        errors
    }

    /// Checks that the checkpoints enclose the period.
    fn check_range_covers_period(&self, period: &PeriodSettings) -> Vec<IntegrityError> {
        let begins = period.period_start;
        let ends = period.period_end;
        let first = self.first.as_ref().map(|first| Moment::from(first.content.at));
        let late = first.filter(|at| at.plus_micros(CLOCK_SKEW_MARGIN_US) > begins);
        let late = late.map(|checkpoint| IntegrityError::Begin { checkpoint, begins });
        let last = Moment::from(self.last.content.at);
        let early = (last < ends).then_some(IntegrityError::End { checkpoint: last, ends });
        late.into_iter().chain(early).collect()
    }

    /// Returns an error for each checkpoint that none of `keys` signed.
    #[must_use]
    pub fn check_signatures(&self, keys: &CheckpointKeys) -> Vec<IntegrityError> {
        let all = self.first.iter().chain([&self.last]);
        let wrong = |signed: &SignedCheckpoint| {
            let checkpoint = signed.content.number;
            signed.verify(keys).err().map(|error| IntegrityError::Signature { checkpoint, error })
        };
        all.filter_map(wrong).collect()
    }

    /// Returns the witnesses that cosigned the last checkpoint, or the reason why they are no quorum of `policy`.
    pub(crate) fn check_cosignatures(
        &self,
        policy: &WitnessPolicy,
    ) -> Result<CosignedTree, String> {
        let note = self
            .cosigned
            .clone()
            .ok_or("the pack has no cosignatures; it needs a lake with witnesses")?;

        // The pack could list any key, so the policy must have each one that has signed a checkpoint.
        let unlisted = "your witness policy has no `log` line with the pack's key";
        let keys = self.key.as_ref().ok_or(unlisted)?;
        for checkpoint in self.first.iter().chain([&self.last]) {
            let signer = keys.find(&checkpoint.key).ok_or(unlisted)?;
            policy.lake_with_key(signer).map_err(|_| unlisted)?;
        }

        let no_quorum = "no quorum of your witnesses has cosigned the pack's last checkpoint";
        let mut origins = keys.all().filter_map(|key| policy.lake_with_key(key).ok());
        let lake = origins.find(|origin| note.is_signed_by(origin)).ok_or(no_quorum)?;
        let mut testimony = WitnessTestimony::new(policy, lake);
        testimony.add_notes([note]);
        let (tree, _) = testimony.judge(&[(self.end_index(), self.last.content.root)].into(), 0);
        Ok(tree.ok_or(no_quorum)?)
    }

    /// Checks that the pack has exactly the records that each source wrote between the two
    /// checkpoints. `counts` describes the records in the pack, by source.
    fn check_stream_counts(&self, counts: &BTreeMap<String, StreamCount>) -> Vec<IntegrityError> {
        // A checkpoint has a head for each source, with the sequence number of its last record.
        let first_heads: &[SourceHead] = match &self.first {
            Some(first) => &first.content.heads,
            None => &[],
        };
        let last_heads = &self.last.content.heads;

        let mut errors = Vec::new();
        for head in last_heads {
            let first_head = first_heads.iter().find(|first_head| first_head.source == head.source);
            let seq_before = first_head.map_or(0, |first_head| first_head.seq);
            let signed = head.seq.saturating_sub(seq_before);

            // The records must be consecutive and end at the head, unless there are none.
            let count = counts.get(&head.source).copied().unwrap_or_default();
            let reaches_head = count.is_contiguous && count.last_seq == head.seq;
            let is_complete = count.records == signed && (signed == 0 || reaches_head);
            if !is_complete {
                let source_name = head.source.clone();
                errors.push(IntegrityError::Stream { source_name, signed, found: count.records });
            }
        }

        // The pack must have no records from a source that the last checkpoint does not list.
        for (source, count) in counts {
            let is_signed = last_heads.iter().any(|head| head.source == *source);
            if !is_signed {
                errors.push(IntegrityError::Stream {
                    source_name: source.clone(),
                    signed: 0,
                    found: count.records,
                });
            }
        }

        errors
    }
}
