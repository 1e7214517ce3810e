//! The signed checkpoints that a pack stands between, and whether its records are those that they sign.

use std::collections::BTreeMap;

use writ_audit::{MerkleHash, PublicKey, SignatureError, SignedCheckpoint, SourceHead};

use crate::fold::StreamCount;
use crate::moment::{HOUR_US, Moment};
use crate::tables::Settings;

/// The first checkpoint is so long before the period: records of its first moments may have come by a clock that was behind. In microseconds.
pub const BEFORE_US: i64 = HOUR_US;

/// What a pack is held against.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seals {
    /// The last checkpoint before the period; `None`: the lake began later.
    pub first: Option<SignedCheckpoint>,
    /// The checkpoint over all records of the pack.
    pub last: SignedCheckpoint,
    /// The key that the lake signs with, as it says.
    pub key: Option<PublicKey>,
}

/// Why a pack is not to be believed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Doubt {
    /// The records lead to another root.
    #[error(
        "the first {records} records are not those that the lake's checkpoint {checkpoint} signs: something was changed, left out or put in"
    )]
    Root {
        /// Which checkpoint.
        checkpoint: u64,
        /// How many records it is over.
        records: u64,
    },
    /// There are fewer or more records.
    #[error("there are {found} records, and the lake's checkpoint {checkpoint} signs {signed}")]
    Size {
        /// Which checkpoint.
        checkpoint: u64,
        /// How many it is over.
        signed: u64,
        /// How many there are.
        found: u64,
    },
    /// The signature is not by the lake's key.
    #[error("checkpoint {checkpoint} is not the lake's: {error}")]
    Signature {
        /// Which checkpoint.
        checkpoint: u64,
        /// What is wrong.
        error: SignatureError,
    },
    /// A source wrote more or fewer records than there are.
    #[error(
        "`{source_name}` wrote {signed} records in this time by the checkpoint, and {found} are here"
    )]
    Stream {
        /// Whose records.
        source_name: String,
        /// How many the checkpoints say.
        signed: u64,
        /// How many there are.
        found: u64,
    },
    /// Records of the period may be before the first that are shown.
    #[error(
        "its first checkpoint is of {}, too late for a period that begins {}: records of the time between may be hidden",
        .checkpoint.short(), .begins.short()
    )]
    Begin {
        /// When the lake had the last record of the first checkpoint.
        checkpoint: Moment,
        /// When the period begins.
        begins: Moment,
    },
    /// Records of the period may be after the last.
    #[error(
        "its last checkpoint is of {}, before the period ends on {}: records of the time between may be missing",
        .checkpoint.short(), .ends.short()
    )]
    End {
        /// When the lake had the last record.
        checkpoint: Moment,
        /// When the period ends.
        ends: Moment,
    },
    /// The two checkpoints are of two lakes.
    #[error("its checkpoints are of two lakes, `{0}` and `{1}`")]
    Lakes(String, String),
}

impl Seals {
    /// The place of the first record that the pack shows all records from.
    #[must_use]
    pub fn begin(&self) -> u64 {
        self.first.as_ref().map_or(0, |first| first.content.tree_size)
    }

    /// The place after the last record.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.last.content.tree_size
    }

    /// What speaks against the records with these roots and streams.
    pub(crate) fn doubts(
        &self,
        roots: &BTreeMap<u64, MerkleHash>,
        found: u64,
        streams: &BTreeMap<String, StreamCount>,
        period: &Settings,
    ) -> Vec<Doubt> {
        let mut doubts = self.period(period);
        for SignedCheckpoint { content, .. } in self.first.iter().chain([&self.last]) {
            let (checkpoint, records) = (content.number, content.tree_size);
            if records > 0 && roots.get(&records) != Some(&content.root) {
                doubts.push(Doubt::Root { checkpoint, records });
            }
        }
        if found != self.end() {
            let (checkpoint, signed) = (self.last.content.number, self.end());
            doubts.insert(0, Doubt::Size { checkpoint, signed, found });
        }
        doubts.extend(self.key.into_iter().flat_map(|key| self.signatures(&[key])));
        if let Some(first) = &self.first
            && first.content.lake != self.last.content.lake
        {
            let lakes = (first.content.lake.clone(), self.last.content.lake.clone());
            doubts.push(Doubt::Lakes(lakes.0, lakes.1));
        }
        doubts.extend(self.streams(streams));
        doubts
    }

    /// Whether the checkpoints are around the period.
    fn period(&self, period: &Settings) -> Vec<Doubt> {
        let (begins, ends) = (period.period_start, period.period_end);
        let first = self.first.as_ref().map(|first| Moment::from(first.content.at));
        let late = first.filter(|at| at.plus(BEFORE_US) > begins);
        let late = late.map(|checkpoint| Doubt::Begin { checkpoint, begins });
        let last = Moment::from(self.last.content.at);
        let early = (last < ends).then_some(Doubt::End { checkpoint: last, ends });
        late.into_iter().chain(early).collect()
    }

    /// The checkpoints that none of these keys signed.
    #[must_use]
    pub fn signatures(&self, keys: &[PublicKey]) -> Vec<Doubt> {
        let all = self.first.iter().chain([&self.last]);
        let wrong = |signed: &SignedCheckpoint| {
            let checkpoint = signed.content.number;
            signed.verify(keys).err().map(|error| Doubt::Signature { checkpoint, error })
        };
        all.filter_map(wrong).collect()
    }

    fn streams(&self, found: &BTreeMap<String, StreamCount>) -> Vec<Doubt> {
        let before = |source: &str| {
            let heads = self.first.iter().flat_map(|first| &first.content.heads);
            heads.filter(|head| head.source == source).map(|head| head.seq).next().unwrap_or(0)
        };
        let differs = |head: &SourceHead| {
            let signed = head.seq.saturating_sub(before(&head.source));
            let count = found.get(&head.source).copied().unwrap_or_default();
            let is_whole = count.records == signed
                && (signed == 0 || (count.goes_on && count.last_seq == head.seq));
            let source_name = head.source.clone();
            (!is_whole).then_some(Doubt::Stream { source_name, signed, found: count.records })
        };
        let heads = &self.last.content.heads;
        let unsigned =
            found.iter().filter(|(source, _)| !heads.iter().any(|h| h.source == **source));
        let unsigned = unsigned.map(|(source, count)| Doubt::Stream {
            source_name: source.clone(),
            signed: 0,
            found: count.records,
        });
        heads.iter().filter_map(differs).chain(unsigned).collect()
    }
}
