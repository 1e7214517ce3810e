//! Verifies that the checkpoints are complete, signed and linked, and that they match the records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::Path;

use writ_audit::checkpoint::{Checkpoint, SignedCheckpoint};
use writ_audit::keys::CheckpointKeys;
use writ_audit::merkle::MerkleHash;
use writ_model::time::Timestamp;

use super::{Finding, VerifyError, list_file_names};
use crate::checkpoints;
use crate::checkpoints::checkpoint_bundles;
use crate::delta::log::MISSING_COMMITS_LISTED_MAX;
use crate::delta::table::LakePosition;

/// The tolerated clock change between a commit and its checkpoint, in microseconds.
const CLOCK_TOLERANCE_US: i64 = 3_600_000_000;

/// The checkpoints with a valid signature, by number.
#[derive(Default)]
pub(super) struct TrustedCheckpoints {
    trusted: BTreeMap<u64, Checkpoint>,
    /// The checkpoint numbers for each tree size.
    by_size: BTreeMap<u64, Vec<u64>>,
    /// The highest number in the names of the files that were read.
    highest_listed: u64,
    pub(super) findings: Vec<Finding>,
}

/// Reads the checkpoints of `lake`. Call [`TrustedCheckpoints::load_rest_and_check_links`] before using them.
pub(super) fn read(lake: &Path, keys: &CheckpointKeys) -> Result<TrustedCheckpoints, VerifyError> {
    let mut seals = TrustedCheckpoints::default();
    seals.load_files(lake, keys, |_| true)?;
    Ok(seals)
}

impl TrustedCheckpoints {
    /// Adds the checkpoints that a running lake has written since, up to number `known`, and those
    /// `kept` elsewhere. Then checks the links.
    pub(super) fn load_rest_and_check_links(
        &mut self,
        lake: &Path,
        known: u64,
        keys: &CheckpointKeys,
        kept: &[SignedCheckpoint],
    ) -> Result<(), VerifyError> {
        let new = self.highest_listed.saturating_add(1)..=known;
        let is_new = |name: &str| {
            checkpoint_bundles::parse_checkpoint_range(name)
                .is_some_and(|its| new.contains(its.end()))
        };
        self.load_files(lake, keys, is_new)?;
        for signed in kept {
            self.add_external_checkpoint(signed, keys);
        }
        self.check_chain_links();
        for checkpoint in self.trusted.values() {
            self.by_size.entry(checkpoint.tree_size).or_default().push(checkpoint.number);
        }
        Ok(())
    }

    fn load_files(
        &mut self,
        lake: &Path,
        keys: &CheckpointKeys,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<(), VerifyError> {
        let directory = lake.join(checkpoints::DIRECTORY);
        for name in list_file_names(&directory)? {
            if !name.ends_with(".tmp") && is_wanted(&name) {
                self.highest_listed = self.highest_listed.max(
                    checkpoint_bundles::parse_checkpoint_range(&name).map_or(0, |its| *its.end()),
                );
                self.load_file(&directory.join(&name), name, keys)?;
            }
        }
        Ok(())
    }

    /// Loads the checkpoints in the file `name` at `path`, and trusts those that one of `keys` has
    /// signed. Damage and forgery are recorded as findings, and are not errors.
    fn load_file(
        &mut self,
        path: &Path,
        name: String,
        keys: &CheckpointKeys,
    ) -> Result<(), VerifyError> {
        // The file must hold exactly the checkpoints that its name states, in order.
        let mut expected_numbers = checkpoint_bundles::parse_checkpoint_range(&name);
        let checkpoints = checkpoint_bundles::open_file(path)
            .map_err(|source| VerifyError::File { path: path.to_owned(), source })?;

        for signed in checkpoints {
            let signed = match signed {
                Ok(signed) => signed,
                Err(error) => {
                    let reason = error.to_string();
                    self.findings.push(Finding::CheckpointDamaged { name, reason });
                    return Ok(());
                }
            };

            let number = signed.content.number;
            let expected_number = expected_numbers.as_mut().and_then(Iterator::next);
            if expected_number != Some(number) {
                let reason = format!("it holds checkpoint {number}: it was renamed or copied");
                self.findings.push(Finding::CheckpointDamaged { name, reason });
                return Ok(());
            }

            match signed.verify(keys) {
                Ok(checkpoint) => {
                    self.trusted.insert(number, checkpoint.clone());
                }
                Err(error) => self.findings.push(Finding::CheckpointForged { number, error }),
            }
        }

        // Numbers that are left over show that the file was truncated.
        if let Some(mut missing_numbers) = expected_numbers
            && let Some(number) = missing_numbers.next()
        {
            let reason = format!("checkpoint {number} and all later ones were removed from it");
            self.findings.push(Finding::CheckpointDamaged { name, reason });
        }
        Ok(())
    }

    fn add_external_checkpoint(&mut self, signed: &SignedCheckpoint, keys: &CheckpointKeys) {
        let number = signed.content.number;
        let kept = match signed.verify(keys) {
            Ok(kept) => kept,
            Err(error) => return self.findings.push(Finding::CheckpointForged { number, error }),
        };
        match self.trusted.get(&number) {
            Some(own) if own == kept => {}
            Some(_) => {
                let reason = "the lake's checkpoint differs from the one you kept: \
                              its history was replaced";
                self.report_inconsistent_checkpoint(number, reason);
            }
            // Missing from the lake: report it, and still check the records that it sealed.
            None => {
                self.findings.push(Finding::CheckpointMissing { number });
                self.trusted.insert(number, kept.clone());
            }
        }
    }

    fn report_inconsistent_checkpoint(&mut self, number: u64, reason: &str) {
        let reason = reason.to_owned();
        self.findings.push(Finding::CheckpointMisplaced { number, reason });
    }

    fn check_chain_links(&mut self) {
        let mut before: Option<Checkpoint> = None;
        for (number, checkpoint) in self.trusted.clone() {
            let expected = before.as_ref().map_or(1, |before| before.number + 1);
            self.report_missing_checkpoints(expected, number);
            let size = before.as_ref().map_or(0, |before| before.tree_size);
            if number == expected && checkpoint.previous != before.as_ref().map(Checkpoint::hash) {
                self.report_inconsistent_checkpoint(
                    number,
                    "it does not follow from the one before it",
                );
            }
            if checkpoint.tree_size < size {
                self.report_inconsistent_checkpoint(
                    number,
                    "it seals fewer records than the one before it",
                );
            }
            before = Some(checkpoint);
        }
    }

    /// Reports the checkpoints `from..to` as missing, except those that another finding already
    /// covers.
    fn report_missing_checkpoints(&mut self, from: u64, to: u64) {
        for number in (from..to).take(MISSING_COMMITS_LISTED_MAX) {
            let named = self.findings.iter().any(|finding| match finding {
                Finding::CheckpointForged { number: n, .. }
                | Finding::CheckpointMissing { number: n } => *n == number,
                Finding::CheckpointDamaged { name, .. } => {
                    checkpoint_bundles::parse_checkpoint_range(name)
                        .is_some_and(|numbers| numbers.contains(&number))
                }
                _ => false,
            });
            if !named {
                self.findings.push(Finding::CheckpointMissing { number });
            }
        }
    }

    /// Returns the number of trusted checkpoints.
    pub(super) fn count(&self) -> u64 {
        self.trusted.len() as u64
    }

    /// Reports checkpoints of another lake, and missing ones up to `known`. Commits record the
    /// latest checkpoint's number, which reveals the removal of the last ones.
    pub(super) fn check_against_log(
        &mut self,
        known: u64,
        lake: &str,
        findings: &mut Vec<Finding>,
    ) {
        std::mem::swap(&mut self.findings, findings);
        let last = self.trusted.keys().last().copied().unwrap_or(0);
        self.report_missing_checkpoints(last.saturating_add(1), known.saturating_add(1));
        let foreign = self.trusted.values().filter(|checkpoint| checkpoint.lake != lake);
        for number in foreign.map(|checkpoint| checkpoint.number).collect::<Vec<_>>() {
            self.report_inconsistent_checkpoint(number, "it belongs to another lake");
        }
        std::mem::swap(&mut self.findings, findings);
    }

    /// Compares `position`, which was computed from the records read so far, with each signed
    /// checkpoint for that number of records. Both hold a Merkle root and the last record (the
    /// head) of each source. Differences are added to `findings`.
    ///
    /// `sealed` is the number of records that a checkpoint has confirmed, and advances if a root
    /// matches.
    pub(super) fn check_checkpoints_at_position(
        &self,
        position: &LakePosition,
        sealed: &mut u64,
        findings: &mut Vec<Finding>,
    ) {
        let size = position.frontier.size();
        let Some(numbers) = self.by_size.get(&size) else { return };

        for number in numbers {
            let Some(checkpoint) = self.trusted.get(number) else { continue };
            let number = checkpoint.number;

            // A different root means that a record after the last verified checkpoint has changed.
            if checkpoint.root != position.frontier.root() {
                let last = size.saturating_sub(1);
                findings.push(Finding::Root { number, first: *sealed, last });
                continue;
            }

            // Report each source whose head differs, or is present on only one side.
            let heads = position.source_heads();
            let only_in_checkpoint = checkpoint.heads.iter().filter(|head| !heads.contains(head));
            let only_in_records = heads.iter().filter(|head| !checkpoint.heads.contains(head));
            let differing_sources: BTreeSet<String> =
                only_in_checkpoint.chain(only_in_records).map(|head| head.source.clone()).collect();
            for source_name in differing_sources {
                findings.push(Finding::Head { number, source_name });
            }

            *sealed = size;
        }
    }

    /// Returns true if a checkpoint matches the position `at`.
    pub(super) fn has_checkpoint_for_position(&self, at: &LakePosition) -> bool {
        let numbers = self.by_size.get(&at.frontier.size()).into_iter().flatten();
        let mut sealed = numbers.filter_map(|number| self.trusted.get(number));
        sealed.any(|seal| seal.root == at.frontier.root() && seal.heads == at.source_heads())
    }

    /// Returns the root in the checkpoint of this tree size.
    pub(super) fn root_at(&self, size: u64) -> Option<MerkleHash> {
        Some(self.trusted.get(self.by_size.get(&size)?.first()?)?.root)
    }

    /// Returns the number of records that the checkpoints had sealed at this time.
    pub(super) fn records_sealed_at(&self, at: Timestamp) -> u64 {
        let before = self.trusted.values().take_while(|checkpoint| checkpoint.at <= at);
        before.last().map_or(0, |checkpoint| checkpoint.tree_size)
    }

    /// Returns the plausible receive times of record `index`, from the checkpoints around it,
    /// allowing for clock changes. An unsealed record may have any time.
    pub(super) fn plausible_receive_times(&self, index: u64) -> RangeInclusive<i64> {
        let time = |(_, numbers): (&u64, &Vec<u64>)| {
            let checkpoint = self.trusted.get(numbers.first()?)?;
            Some(checkpoint.at.0)
        };
        let before = self.by_size.range(..=index).next_back().and_then(time);
        let Some(after) = self.by_size.range(index.saturating_add(1)..).next().and_then(time)
        else {
            return i64::MIN..=i64::MAX;
        };
        let first =
            before.map_or(i64::MIN, |before| before.min(after).saturating_sub(CLOCK_TOLERANCE_US));
        first..=before.map_or(after, |before| before.max(after)).saturating_add(CLOCK_TOLERANCE_US)
    }

    /// Checks the table's final record count against the checkpoints.
    pub(super) fn check_final_record_count(&self, found: u64, findings: &mut Vec<Finding>) {
        if self.trusted.is_empty() && found > 0 {
            findings.push(Finding::Unsealed { records: found });
        }
        for checkpoint in self.trusted.values().filter(|checkpoint| checkpoint.tree_size > found) {
            let number = checkpoint.number;
            let sealed = checkpoint.tree_size;
            findings.push(Finding::RolledBack { number, sealed, found });
        }
    }
}
