//! The Delta log on disk. Commits are read and written without a library, so that every byte is
//! accounted for. The writer and the verifier replay the log with the same code.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::Value;
use writ_audit::erasure::SignedErasure;
use writ_audit::retirement::SignedRetirement;
use writ_model::crypto::Sha256;

use crate::delta::actions::{action_timestamp, check_matches_expected};
use crate::delta::table::{DataFile, LakePosition};
use crate::delta::{actions, delta_checkpoints, snapshots};
use crate::verify::Finding;

/// The `commitInfo` field that holds the lake's position.
pub(crate) const POSITION_FIELD: &str = "writ.position";
/// The `commitInfo` field that holds the SHA-256 of the previous commit file.
pub(crate) const PREVIOUS_HASH_FIELD: &str = "writ.previous_hash";
/// The `commitInfo` field that holds the number of the latest checkpoint at commit time.
pub(crate) const CHECKPOINT_FIELD: &str = "writ.checkpoint";
/// The `commitInfo` field that holds the environments for which a source has written its first
/// record.
pub(crate) const ENVIRONMENTS_FIELD: &str = "writ.environments";
/// The `commitInfo` field that holds the signed retention proof for the records that the commit
/// deletes, in hexadecimal.
pub(crate) const RETENTION_PROOF_FIELD: &str = "writ.retention_proof";
/// The `commitInfo` field that holds the signed order under which the commit erases text.
pub(crate) const ERASURE_ORDER_FIELD: &str = "writ.erasure_order";
/// The directory of commits inside the table.
pub(crate) const DIRECTORY: &str = "_delta_log";
/// The actions that the lake itself writes after the first commit.
const KNOWN_ACTION_KINDS: [&str; 4] = ["add", "remove", "commitInfo", "txn"];

/// The maximum number of missing commits that are reported individually.
pub(crate) const MISSING_COMMITS_LISTED_MAX: usize = 100;

/// A data file in the log, with its committed SHA-256.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedFile {
    /// The data file.
    pub file: DataFile,
    /// The file's SHA-256, in hexadecimal.
    pub sha256: String,
}

/// The environments for which each source has written records.
pub type SourceEnvironments = BTreeMap<String, BTreeSet<String>>;

/// The table state that results from replaying the commits.
#[derive(Debug, Clone, Default)]
pub struct DeltaLog {
    /// The table's id, which is also the lake's id.
    pub lake: String,
    /// The table's `metaData` action.
    pub metadata: Value,
    /// The last commit's version.
    pub version: u64,
    /// The SHA-256 of the last commit's file; `None`: there are no commits.
    pub last_commit_hash: Option<String>,
    /// The visible files, by their first record.
    pub files: BTreeMap<u64, CommittedFile>,
    /// Files that were replaced, and are no longer visible.
    pub replaced_files: Vec<String>,
    /// The lake's position after the last commit.
    pub position: LakePosition,
    /// The change in position at the end of each visible file, keyed by record count.
    pub steps: BTreeMap<u64, LakePosition>,
    /// The proof for the records that retention has deleted, if any.
    pub retirement: Option<SignedRetirement>,
    /// The erasure orders. The verifier checks their signatures.
    pub erasures: Vec<SignedErasure>,
    /// The environments of each source.
    pub environments: SourceEnvironments,
    /// The highest checkpoint number in any commit.
    pub checkpoint: u64,
    /// The problems found in the log.
    pub findings: Vec<Finding>,
    /// Files in the log directory that interrupted writes left behind.
    pub leftovers: Vec<String>,
}

/// The name of commit `version`'s file.
pub(crate) fn commit_name(version: u64) -> String {
    format!("{version:020}.json")
}

/// The SHA-256 in hexadecimal.
pub fn sha256_hex(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// The names in a directory, sorted.
pub fn sorted_file_names(directory: &Path) -> std::io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

pub(crate) fn version_from_name(name: &str) -> Option<u64> {
    let version = name.strip_suffix(".json")?.parse().ok()?;
    (commit_name(version) == name).then_some(version)
}

/// Returns true for a file left by an interrupted write. Readers ignore such names.
pub(crate) fn is_leftover_temp_file(name: &str) -> bool {
    name.contains('#') || name.ends_with(".tmp")
}

/// An I/O error, and the path on which it occurred.
#[derive(Debug)]
pub(crate) struct FileError {
    pub(crate) path: PathBuf,
    pub(crate) source: std::io::Error,
}

/// Loads the current state of the table in `table` from its newest snapshot and the later commits.
pub(crate) fn open(table: &Path) -> Result<DeltaLog, FileError> {
    let newest = snapshots::read_newest(table)
        .map_err(|source| FileError { path: table.to_owned(), source })?;
    let mut log = replay_remaining_commits(table, newest.unwrap_or_default(), |_| ())?;
    log.steps.clear();
    Ok(log)
}

/// Replays the whole retained log of the table in `table`, and calls `check` after each commit.
pub(crate) fn replay(
    table: &Path,
    check: impl FnMut(&mut DeltaLog),
) -> Result<DeltaLog, FileError> {
    let first_commit = table.join(DIRECTORY).join(commit_name(0));
    let mut initial_state = DeltaLog::default();

    // The lake removes old commits. The replay then starts from the oldest readable snapshot.
    if !first_commit.exists() {
        let versions = snapshots::list_versions(table)
            .map_err(|source| FileError { path: table.to_owned(), source })?;
        for version in versions {
            match snapshots::read(table, version) {
                Ok(snapshot) => {
                    // Keep the findings about the older, damaged snapshots.
                    initial_state = DeltaLog { findings: initial_state.findings, ..snapshot };
                    break;
                }
                Err(reason) => {
                    initial_state.findings.push(Finding::SnapshotDamaged { version, reason });
                }
            }
        }
    }

    replay_remaining_commits(table, initial_state, check)
}

/// Applies the commits in `table` that follow the state in `log`, and calls `check` after each.
/// Missing commits and foreign files are recorded as findings in the result.
fn replay_remaining_commits(
    table: &Path,
    mut log: DeltaLog,
    mut check: impl FnMut(&mut DeltaLog),
) -> Result<DeltaLog, FileError> {
    let directory = table.join(DIRECTORY);

    // `log` is either empty, or restored from a snapshot. In the second case, we check that state
    // too, and continue after its last commit.
    let mut next_version = 0;
    if log.last_commit_hash.is_some() {
        next_version = log.version + 1;
        check(&mut log);
    }

    let names = sorted_file_names(&directory)
        .map_err(|source| FileError { path: directory.clone(), source })?;
    let mut checkpoint_names = Vec::new();
    for name in names {
        let Some(version) = version_from_name(&name) else {
            // The file is not a commit.
            if is_leftover_temp_file(&name) {
                log.leftovers.push(format!("{DIRECTORY}/{name}"));
            } else if delta_checkpoints::is_checkpoint_file(&name) {
                checkpoint_names.push(name);
            } else {
                log.findings.push(Finding::LogForeign { name });
            }
            continue;
        };

        // The snapshot already includes the earlier commits.
        if version < next_version {
            continue;
        }

        // Report a gap. The commit after a gap cannot be compared with its predecessor's hash.
        for missing in (next_version..version).take(MISSING_COMMITS_LISTED_MAX) {
            log.findings.push(Finding::CommitMissing { version: missing });
            log.last_commit_hash = None;
        }

        let path = directory.join(&name);
        let bytes = std::fs::read(&path).map_err(|source| FileError { path, source })?;
        log.replay_commit(version, &bytes);
        check(&mut log);
        next_version = version + 1;
    }

    // A Delta checkpoint summarizes the log up to some version, and readers start from the newest.
    // One beyond the last commit cannot be the lake's, and would override the real state.
    for name in checkpoint_names {
        let version = delta_checkpoints::version_from_name(&name);
        if version.is_some_and(|version| version >= next_version) {
            log.findings.push(Finding::LogForeign { name });
        }
    }
    Ok(log)
}

impl DeltaLog {
    /// Applies the next commit, and discards the earlier positions, which only the verifier needs.
    pub(crate) fn apply_commit_without_history(&mut self, version: u64, bytes: &[u8]) {
        self.replay_commit(version, bytes);
        self.steps.clear();
    }

    fn replay_commit(&mut self, version: u64, bytes: &[u8]) {
        let previous = self.last_commit_hash.replace(sha256_hex(bytes));
        self.version = version;
        let taken = actions::parse_commit(bytes).and_then(|actions| match version {
            0 => self.apply_metadata(actions::metadata_in_first_commit(&actions)?),
            _ => self.apply_actions(version, &actions, previous.as_deref()),
        });
        if let Err(reason) = taken {
            self.findings.push(Finding::CommitDamaged { version, reason });
        }
    }

    /// Applies the `metaData` action of the first commit or of a snapshot.
    pub(crate) fn apply_metadata(&mut self, metadata: &Value) -> Result<(), String> {
        let id = metadata.get("id").and_then(Value::as_str).ok_or("it has no table id")?;
        id.clone_into(&mut self.lake);
        actions::check_table_metadata(metadata)?;
        self.metadata = metadata.clone();
        Ok(())
    }

    /// Applies the actions of commit `version`. `previous_hash` is the SHA-256 of the preceding
    /// commit, if it is known. The error describes how the commit is damaged.
    fn apply_actions(
        &mut self,
        version: u64,
        actions: &[Value],
        previous_hash: Option<&str>,
    ) -> Result<(), String> {
        let info = actions
            .iter()
            .find_map(|action| action.get("commitInfo"))
            .ok_or("it has no commitInfo")?;

        // Each commit states the hash of the one before it, which reveals a later change.
        let stated_hash = info
            .get(PREVIOUS_HASH_FIELD)
            .and_then(Value::as_str)
            .ok_or("it lacks the hash of the previous commit")?;
        if previous_hash.is_some_and(|actual_hash| actual_hash != stated_hash) {
            let altered =
                Finding::CommitAltered { version: version.saturating_sub(1), next: version };
            self.findings.push(altered);
        }

        let checkpoint = info.get(CHECKPOINT_FIELD).and_then(Value::as_u64).unwrap_or(0);
        self.checkpoint = self.checkpoint.max(checkpoint);

        actions::check_action_kinds(actions, &KNOWN_ACTION_KINDS)?;
        match info.get(RETENTION_PROOF_FIELD) {
            Some(encoded) => self.apply_retention_commit(parse_retention_proof(encoded)?, actions),
            None => self.apply_single_file_commit(info, actions),
        }
    }

    /// Replays a commit that adds exactly one data file. `info` is the commit's `commitInfo`, and
    /// the error describes how the commit is damaged.
    ///
    /// A commit that removes no file is an append of new records. One that removes files is an
    /// erasure if it carries an erasure order, and otherwise a merge of small files.
    fn apply_single_file_commit(&mut self, info: &Value, actions: &[Value]) -> Result<(), String> {
        let adds: Vec<&Value> = actions.iter().filter_map(|action| action.get("add")).collect();
        let [add] = adds[..] else {
            return Err("it does not add exactly one file".to_owned());
        };
        let added = actions::parse_add_action(add)?;

        let removes: Vec<&Value> =
            actions.iter().filter_map(|action| action.get("remove")).collect();
        let erasure = info
            .get(ERASURE_ORDER_FIELD)
            .map(SignedErasure::deserialize)
            .transpose()
            .map_err(|error| format!("its erasure order: {error}"))?;

        // Other Delta readers trust every field of the `add` action. We build the action that the
        // lake would have written, and compare the two at the end. Only a merge leaves the table's
        // data unchanged.
        let is_append = removes.is_empty();
        let is_data_change = is_append || erasure.is_some();
        let modified_at = action_timestamp(add, "modificationTime");
        let expected_add = actions::build_add_action(&added, modified_at, is_data_change);

        if is_append {
            // An append states the lake's new position: its Merkle tree, and the last record of
            // each source that advanced.
            let position = info
                .get(POSITION_FIELD)
                .and_then(LakePosition::from_json)
                .ok_or("it lacks the lake's position")?;
            actions::check_txn_versions_match_heads(&position, actions)?;
            self.apply_source_environments(info)?;
            self.apply_append(added, position)?;
        } else {
            // An erasure makes one commit for each file, all with the same order. We keep one copy.
            if let Some(erasure) = erasure
                && self.erasures.last() != Some(&erasure)
            {
                self.erasures.push(erasure);
            }
            self.apply_merge_or_erasure(added, &removes, is_data_change)?;
        }

        // Report this last, so that the rest of the commit is still checked.
        check_matches_expected(add, &expected_add["add"])
    }

    /// Applies the environments that a commit records for the first time for a source.
    fn apply_source_environments(&mut self, info: &Value) -> Result<(), String> {
        let Some(new) = info.get(ENVIRONMENTS_FIELD) else { return Ok(()) };
        let new: SourceEnvironments =
            serde_json::from_value(new.clone()).map_err(|error| error.to_string())?;
        for (source, environments) in new {
            self.environments.entry(source).or_default().extend(environments);
        }
        Ok(())
    }

    /// Applies an append. `step` holds the Merkle tree and the heads of the sources that advanced.
    fn apply_append(&mut self, listed: CommittedFile, step: LakePosition) -> Result<(), String> {
        let first = listed.file.first;
        let after = listed.file.end_index();
        let begin = self.first_retained_position().frontier.size();
        let expected = self.files.last_key_value().map_or(begin, |(_, last)| last.file.end_index());
        let size = step.frontier.size();
        self.files.insert(first, listed);
        self.position.advance(&step);
        self.steps.insert(size, step);
        if first != expected {
            return Err(format!("its records begin at {first}, not at {expected}"));
        }
        if size != after {
            return Err(format!("its records end at index {after}, but its position is {size}"));
        }
        Ok(())
    }

    /// Returns the lake's position at its first retained record.
    pub(crate) fn first_retained_position(&self) -> LakePosition {
        let retired = self.retirement.as_ref();
        retired
            .and_then(|signed| LakePosition::from_retention_proof(&signed.content))
            .unwrap_or_default()
    }

    /// Replays a commit in which retention deleted the oldest records. The error describes how the
    /// commit is damaged.
    ///
    /// `signed` is the lake's proof of how many records were deleted. The commit must remove
    /// exactly those records. The proof's signature is checked later, by the verifier.
    fn apply_retention_commit(
        &mut self,
        signed: SignedRetirement,
        actions: &[Value],
    ) -> Result<(), String> {
        let position = LakePosition::from_retention_proof(&signed.content)
            .ok_or("its retention proof is invalid")?;
        let proof_end = position.frontier.size();

        // The commit must remove exactly the files that start before the end of the proof.
        let expired_files: Vec<DataFile> =
            self.files.range(..proof_end).map(|(_, listed)| listed.file.clone()).collect();
        let removes: Vec<&Value> =
            actions.iter().filter_map(|action| action.get("remove")).collect();
        Self::check_removes_in_order(&removes, &expired_files)?;
        let has_extra_removes = removes.len() > expired_files.len();

        // If the last file reaches beyond the proof, one new file holds its remaining records.
        let files_end = expired_files.last().map_or(proof_end, DataFile::end_index);
        let adds: Vec<&Value> = actions.iter().filter_map(|action| action.get("add")).collect();
        let expected_adds = usize::from(files_end > proof_end);
        let covers_proof = !expired_files.is_empty() && files_end >= proof_end;
        if !covers_proof || has_extra_removes || adds.len() != expected_adds {
            return Err("the files that it removes do not match its retention proof".to_owned());
        }

        // Drop the expired files. `self.steps` holds the change in position at the end of each
        // file, by record count, so we keep only the entries after the deleted records.
        for file in expired_files {
            self.files.remove(&file.first);
            self.replaced_files.push(file.path);
        }
        self.steps = self.steps.split_off(&(proof_end + 1));
        self.retirement = Some(signed);

        match adds.first() {
            Some(add) => self.apply_retention_remainder(add, proof_end, files_end),
            None => Ok(()),
        }
    }

    /// Checks that `removes` begins with an action for each of the `expired_files`, in order.
    fn check_removes_in_order(
        removes: &[&Value],
        expired_files: &[DataFile],
    ) -> Result<(), String> {
        // Deleting records is a data change for other readers of the table.
        let is_data_change = true;
        for (index, file) in expired_files.iter().enumerate() {
            let Some(remove) = removes.get(index) else {
                return Err(format!("it does not remove `{}`", file.path));
            };
            let deleted_at = action_timestamp(remove, "deletionTimestamp");
            let expected = actions::build_remove_action(file, deleted_at, is_data_change);
            check_matches_expected(remove, &expected["remove"])?;
        }
        Ok(())
    }

    /// Applies the `add` action of a retention commit. Its file must hold exactly the records from
    /// the end of the proof to the end of the removed files.
    fn apply_retention_remainder(
        &mut self,
        add: &Value,
        proof_end: u64,
        files_end: u64,
    ) -> Result<(), String> {
        let remainder = actions::parse_add_action(add)?;
        let modified_at = action_timestamp(add, "modificationTime");
        let is_data_change = true;
        let expected = actions::build_add_action(&remainder, modified_at, is_data_change);
        let first = remainder.file.first;
        let last = remainder.file.end_index();
        self.files.insert(first, remainder);

        if first != proof_end || last != files_end {
            return Err(format!(
                "records {proof_end} to {files_end} should remain, but its file has {first} to {last}"
            ));
        }
        check_matches_expected(add, &expected["add"])
    }

    /// Applies a merge or an erasure. The new file must cover exactly the records of the removed
    /// files. An erasure is a `data_change` for other readers.
    fn apply_merge_or_erasure(
        &mut self,
        added: CommittedFile,
        removes: &[&Value],
        data_change: bool,
    ) -> Result<(), String> {
        // The removed files must be adjacent and in order, beginning where the new file begins.
        let start = added.file.first;
        let mut end = start;
        for remove in removes {
            let path = remove.get("path").and_then(Value::as_str).unwrap_or("");
            let next_file = self.files.get(&end);
            let Some(old) = next_file.filter(|next| next.file.path == path) else {
                return Err(format!("it removes `{path}`, whose records are not in its new file"));
            };

            let deleted_at = action_timestamp(remove, "deletionTimestamp");
            let expected = actions::build_remove_action(&old.file, deleted_at, data_change);
            check_matches_expected(remove, &expected["remove"])?;
            end = old.file.end_index();
        }

        if end != added.file.end_index() {
            return Err(
                "its file does not have exactly the records of the files that it removes".into()
            );
        }

        // Replace the old files with the new one.
        let old_starts: Vec<u64> = self.files.range(start..end).map(|(first, _)| *first).collect();
        for old_start in old_starts {
            if let Some(old) = self.files.remove(&old_start) {
                self.replaced_files.push(old.file.path);
            }
        }
        self.collapse_merged_positions(start, end);
        self.files.insert(start, added);
        Ok(())
    }

    /// Folds the steps inside a merged file into its last step, the only one that is checked
    /// against the file.
    fn collapse_merged_positions(&mut self, first: u64, end: u64) {
        let inside = self.steps.range(first..end).map(|(at, _)| *at);
        let inside: Vec<u64> = inside.filter(|at| *at > first).collect();
        let mut joined = LakePosition::default();
        for step in inside.into_iter().filter_map(|at| self.steps.remove(&at)) {
            joined.advance(&step);
        }
        if let Some(last) = self.steps.get_mut(&end) {
            joined.advance(last);
            *last = joined;
        }
    }
}

/// Parses a signed retention proof.
pub(crate) fn parse_retention_proof(value: &Value) -> Result<SignedRetirement, String> {
    let bytes =
        hex::decode(value.as_str().unwrap_or_default()).map_err(|error| error.to_string())?;
    SignedRetirement::decode(&bytes).map_err(|error| format!("its proof: {error}"))
}
