//! The files in `cosignatures/`: the state of each witness with the latest notes, and one archived note for each hour.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};
use writ_audit::MerkleFrontier;
use writ_audit::witness::{CheckpointNote, Witness, WitnessPolicy, WitnessReply};
use writ_model::Timestamp;
use writ_node::atomic_file::{self, FileAccess};

use crate::delta::log::sorted_file_names;
use crate::delta::table::file_error;
use crate::error::StoreError;

/// The directory inside a lake.
pub const DIRECTORY: &str = "cosignatures";
/// The file with the [`WitnessingState`].
pub(crate) const STATE_FILE: &str = "latest.json";
const NOTE_SUFFIX: &str = ".note";
/// The interval between archived notes, in microseconds. An evidence pack ends at one of them.
const ARCHIVE_INTERVAL_US: u64 = 3_600 * 1_000_000;
/// The number of failed rounds that is recorded for a witness that will not be asked again.
const FAILURES_OF_REMOVED_WITNESS: u64 = 2;

/// What the lake knows about one witness.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WitnessProgress {
    /// The size of the latest tree that it cosigned. During a round, it can be the size that the witness has reported.
    pub size: u64,
    /// The time of its latest cosignature.
    pub cosigned_at: Option<Timestamp>,
    /// The number of rounds in a row that ended without its cosignature.
    pub failures: u64,
    /// The time of the first of those rounds.
    pub failing_since: Option<Timestamp>,
    /// The reason for the last of them, as a phrase that follows the witness's name.
    pub problem: Option<String>,
    /// The frontier of the latest tree that it cosigned, in hexadecimal.
    tree: String,
    /// The frontier of a tree that it may have received. The lake submits that tree until it knows the outcome.
    pending: Option<String>,
    /// The number of times since its last cosignature that it has reported a size whose tree the lake does not know.
    unknown_sizes: u64,
}

fn parse_tree(text: &str) -> Option<MerkleFrontier> {
    MerkleFrontier::from_bytes(&hex::decode(text).ok()?).ok()
}

impl WitnessProgress {
    pub(super) fn known_tree(&self) -> MerkleFrontier {
        parse_tree(&self.tree).unwrap_or_default()
    }

    fn pending_size(&self) -> Option<u64> {
        Some(parse_tree(self.pending.as_ref()?)?.size())
    }

    /// Returns true if the lake should prove that the pending tree extends the one of `size`.
    ///
    /// An unknown size can need every record, and the other witnesses wait meanwhile. A lying witness gets that ever more rarely.
    fn accepts_size(&mut self, size: u64) -> bool {
        if size == 0 || Some(size) == self.pending_size() {
            return true;
        }
        self.unknown_sizes += 1;
        self.unknown_sizes.is_power_of_two()
    }

    /// Makes the pending tree, which has `size` records, the witness's latest, and clears its
    /// failures.
    fn record_cosignature(&mut self, size: u64, cosigned_at: Timestamp) {
        let tree = self.pending.take().unwrap_or_default();
        *self = Self { size, cosigned_at: Some(cosigned_at), tree, ..Self::default() };
    }

    fn record_failure(&mut self, problem: String, now: Timestamp) {
        self.size = self.known_tree().size();
        self.failures += 1;
        self.failing_since.get_or_insert(now);
        self.problem = Some(problem);
    }

    pub(super) fn give_up(&mut self, problem: &str, now: Timestamp) {
        self.record_failure(problem.to_owned(), now);
        self.failures = self.failures.max(FAILURES_OF_REMOVED_WITNESS);
    }
}

/// The state of all witnesses. A verifier trusts only the signatures in its notes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WitnessingState {
    /// The witnesses, by their names in the policy.
    pub witnesses: BTreeMap<String, WitnessProgress>,
    /// The note of each tree that is, or may be, a witness's latest, and the latest note that has a quorum.
    pub notes: Vec<CheckpointNote>,
    /// The size of the latest note that has a quorum.
    pub quorum_size: Option<u64>,
    archived_at: Option<Timestamp>,
}

impl WitnessingState {
    /// Reads the state of the lake in `lake`. A missing or damaged file counts as empty, because the witnesses know their sizes.
    #[must_use]
    pub fn read(lake: &Path) -> Self {
        let bytes = std::fs::read(lake.join(DIRECTORY).join(STATE_FILE)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    pub(super) fn write(&self, lake: &Path) -> Result<(), StoreError> {
        write_file(
            lake,
            STATE_FILE,
            &(serde_json::to_string_pretty(self).unwrap_or_default() + "\n"),
        )
    }

    /// Makes `tree` the next one of each witness that has no pending tree.
    pub(super) fn start_round(&mut self, tree: &MerkleFrontier, note: CheckpointNote) {
        for witness in self.witnesses.values_mut() {
            witness.pending.get_or_insert_with(|| hex::encode(tree.to_bytes()));
        }
        // A restored lake can reach the size of a stored note with other records.
        self.notes.retain(|it| it.size != note.size || it.root == note.root);
        if self.notes.iter().all(|it| it.size != note.size) {
            self.notes.push(note);
        }
    }

    pub(super) fn pending_note(
        &self,
        witness: &Witness,
    ) -> Option<(&WitnessProgress, &CheckpointNote)> {
        let progress = self.witnesses.get(&witness.name)?;
        Some((progress, self.notes.iter().find(|it| Some(it.size) == progress.pending_size())?))
    }

    /// Records a witness's reply to the request to cosign a checkpoint. Returns true if the request
    /// should be repeated at once, which happens only with `may_repeat`.
    ///
    /// A witness is an external service that cosigns a checkpoint (a note) if a proof shows that
    /// its Merkle tree extends the last one that the witness saw. The note is pending until the
    /// witness has answered for it. `records` is the number of records that the lake has sealed.
    pub(super) fn apply_reply(
        &mut self,
        witness: &Witness,
        reply: WitnessReply,
        records: u64,
        now: Timestamp,
        may_repeat: bool,
    ) -> bool {
        let Some(progress) = self.witnesses.get_mut(&witness.name) else { return false };
        let pending_size = progress.pending_size();
        let pending_note = self.notes.iter_mut().find(|note| Some(note.size) == pending_size);
        let Some(note) = pending_note else {
            progress.pending = None;
            return false;
        };

        // A success or a repeated request returns. Every other reply yields a problem to record.
        let description = reply.describe_failure();
        let problem = match reply {
            // The cosignature counts only if it verifies with the witness's key.
            WitnessReply::Cosigned(lines) => match note.add_cosignature(&witness.key, &lines) {
                Some(cosigned_at) => {
                    progress.record_cosignature(note.size, cosigned_at);
                    return false;
                }
                None => description,
            },
            // The witness already has a larger tree, so it cannot cosign this one. If that tree is
            // larger than the lake's own, the lake may have lost records.
            WitnessReply::OtherSize(size) if size > note.size => {
                progress.pending = None;
                if size > records { describe_witness_ahead(size, records) } else { description }
            }
            // Our proof started from the wrong tree. We note the size that the witness reports, and
            // ask again with a proof from there.
            WitnessReply::OtherSize(size) => {
                if may_repeat && progress.accepts_size(size) {
                    progress.size = size;
                    return true;
                }
                description
            }
            // The witness has refused the tree.
            WitnessReply::Inconsistent | WitnessReply::UnknownLake => {
                progress.pending = None;
                description
            }
            // The witness may have accepted the tree anyway, so it stays pending.
            WitnessReply::Failed(_) => description,
        };

        tracing::warn!(
            witness = witness.name,
            problem,
            "a witness did not cosign the checkpoint; ingestion continues"
        );
        progress.record_failure(problem, now);
        false
    }

    /// Completes a round of asking the witnesses to cosign a checkpoint, and stores the state.
    ///
    /// A note is a checkpoint with its cosignatures, and has a quorum once enough witnesses have
    /// signed it. The latest such note is archived at intervals, and notes that are no longer
    /// needed are dropped.
    pub(super) fn finish_round(
        &mut self,
        policy: &WitnessPolicy,
        lake: &Path,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let latest_with_quorum =
            self.notes.iter().filter(|note| policy.has_quorum(note)).max_by_key(|note| note.size);
        self.quorum_size = latest_with_quorum.map(|note| note.size);

        // The distance is absolute, so that a clock that was set back does not stop the archiving.
        let is_archive_due = self
            .archived_at
            .is_none_or(|archived_at| archived_at.0.abs_diff(now.0) >= ARCHIVE_INTERVAL_US);
        if is_archive_due && let Some(note) = latest_with_quorum {
            // The time makes the name unique, and the bucket's copy is immutable.
            let name = format!("{:020}-{}{NOTE_SUFFIX}", note.size, now.0);
            write_file(lake, &name, &note.to_string())?;
            self.archived_at = Some(now);
        }

        // Keep the notes of each witness's latest and pending tree, and the latest with a quorum.
        let mut needed_sizes: BTreeSet<u64> = BTreeSet::new();
        for progress in self.witnesses.values() {
            needed_sizes.insert(progress.size);
            needed_sizes.extend(progress.pending_size());
        }
        needed_sizes.extend(self.quorum_size);
        self.notes.retain(|note| needed_sizes.contains(&note.size));

        self.write(lake)
    }
}

/// Describes a witness that has seen a tree of `size` records, although the lake has fewer.
fn describe_witness_ahead(size: u64, records: u64) -> String {
    format!(
        "has seen {size} records, but the lake has {records}: it was rolled back or restored, or the witness is faulty"
    )
}

fn write_file(lake: &Path, name: &str, text: &str) -> Result<(), StoreError> {
    let directory = lake.join(DIRECTORY);
    std::fs::create_dir_all(&directory)
        .and_then(|()| {
            atomic_file::write(&directory.join(name), text.as_bytes(), FileAccess::Shared)
        })
        .map_err(file_error(&directory))
}

fn list_files(lake: &Path) -> Result<Vec<String>, StoreError> {
    let directory = lake.join(DIRECTORY);
    match sorted_file_names(&directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        names => names.map_err(file_error(&directory)),
    }
}

fn read_file(lake: &Path, name: &str) -> Result<Vec<u8>, StoreError> {
    let path = lake.join(DIRECTORY).join(name);
    std::fs::read(&path).map_err(file_error(&path))
}

fn parse_note(bytes: &[u8]) -> Option<CheckpointNote> {
    std::str::from_utf8(bytes).ok()?.parse().ok()
}

/// Returns the archived notes of the lake in `lake`, oldest first. Skips damaged ones.
pub fn read_archived_notes(lake: &Path) -> Result<Vec<CheckpointNote>, StoreError> {
    let names = list_files(lake)?.into_iter().filter(|it| it.ends_with(NOTE_SUFFIX));
    names.filter_map(|name| read_file(lake, &name).map(|it| parse_note(&it)).transpose()).collect()
}

/// Returns the notes that a verifier needs from the lake in `lake`.
pub fn read_latest_notes(lake: &Path) -> Result<Vec<CheckpointNote>, StoreError> {
    latest_notes_from(&list_files(lake)?, |name| read_file(lake, name))
}

/// Returns the notes in the state and the last archived note, given the sorted `names` of the files. Skips damaged ones.
pub(crate) fn latest_notes_from(
    names: &[String],
    read: impl Fn(&str) -> Result<Vec<u8>, StoreError>,
) -> Result<Vec<CheckpointNote>, StoreError> {
    let mut notes = Vec::new();
    if let Some(name) = names.iter().rfind(|it| it.ends_with(NOTE_SUFFIX)) {
        notes.extend(parse_note(&read(name)?));
    }
    if let Some(name) = names.iter().find(|it| it.ends_with(STATE_FILE)) {
        notes.extend(
            serde_json::from_slice::<WitnessingState>(&read(name)?).unwrap_or_default().notes,
        );
    }
    Ok(notes)
}

#[cfg(test)]
mod tests {
    use writ_audit::witness::VerifierKey;
    use writ_audit::{MerkleHash, SigningKey};

    use super::*;

    /// Runs a round in a lake of `records`, in which the witness gives `reply`. Returns true if the lake then tries another proof.
    fn run_round(state: &mut WitnessingState, records: u64, reply: WitnessReply) -> bool {
        let key = SigningKey::from_seed(&[1; 32]).expect("a seed");
        let origin = VerifierKey::for_lake("lake", key.public_key()).expect("an origin");
        let witness = Witness { name: "w".into(), key: origin.clone(), submission_url: None };
        let mut tree = MerkleFrontier::default();
        (0..records).for_each(|_| tree.push(MerkleHash([0; 32])));
        state.witnesses.entry(witness.name.clone()).or_default();
        state.start_round(&tree, CheckpointNote::sign(&origin, &tree, &key));
        state.apply_reply(&witness, reply.clone(), records, Timestamp(1), true)
            && !state.apply_reply(&witness, reply, records, Timestamp(1), false)
    }

    #[test]
    fn a_tree_is_submitted_again_until_its_outcome_is_known() {
        let mut state = WitnessingState::default();
        for (records, reply, pending) in [
            (5, WitnessReply::Failed("timed out".into()), Some(5)),
            (6, WitnessReply::Cosigned("forged".into()), Some(5)),
            (7, WitnessReply::UnknownLake, None),
            (8, WitnessReply::OtherSize(9), None),
        ] {
            assert!(!run_round(&mut state, records, reply));
            assert_eq!(
                (state.witnesses["w"].pending_size(), state.witnesses["w"].failures),
                (pending, records - 4)
            );
        }
    }

    #[test]
    fn a_witness_that_keeps_reporting_other_sizes_causes_few_proofs() {
        let mut state = WitnessingState::default();
        let proofs = (1..=1_000)
            .filter(|round| run_round(&mut state, 9, WitnessReply::OtherSize(1 + round % 7)))
            .count();
        assert_eq!((proofs, state.witnesses["w"].size), (10, 0));
        assert!(
            run_round(&mut state, 9, WitnessReply::OtherSize(9)),
            "the reply to the pending tree was lost"
        );
    }
}
