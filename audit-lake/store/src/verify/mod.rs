//! Offline verification (L2). It reads the log, the Parquet files and the checkpoints, trusts only
//! the checkpoint keys, and reports every alteration. It needs no service and changes nothing.

mod checkpoint_chain;
mod derived;
mod finding;
mod log_heads;
mod parquet_metadata;
mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

pub use derived::check as check_derived;
pub use finding::Finding;
use writ_audit::checkpoint::SignedCheckpoint;
use writ_audit::keys::CheckpointKeys;
use writ_audit::merkle::MerkleHash;
use writ_model::time::Timestamp;

use crate::delta::format::{self, TableFormatError};
use crate::delta::{delta_checkpoints, log, snapshots, table};

/// The maximum number of attempts to read a directory whose files are being removed concurrently.
const READ_ATTEMPTS_MAX: usize = 5;

/// An error that prevents verification. Tampering is never an error: it is a [`Finding`].
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// A file or directory cannot be read.
    #[error("{path}: {source}; name the directory that holds records/ and checkpoints/")]
    File {
        /// Its path.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The table has a format that this build cannot read.
    #[error("{0}; verify it with the build that wrote it. If this build wrote it, it was altered")]
    Format(#[from] TableFormatError),
}

/// The result of a verification.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VerifyReport {
    /// The lake's id.
    pub lake: String,
    /// Records read.
    pub records: u64,
    /// Data files in the log.
    pub files: u64,
    /// Checkpoints with a valid signature.
    pub checkpoints: u64,
    /// Records that a checkpoint seals; the others are too new.
    pub sealed: u64,
    /// Every source and its last record's number.
    pub sources: BTreeMap<String, u64>,
    /// The number of older records that were not read. A checkpoint seals them, and later records
    /// are verified from it.
    pub skipped: u64,
    /// The number of records that retention deleted.
    pub removed: u64,
    /// The records that retention deleted with a valid proof.
    pub retired: Option<String>,
    /// The valid erasure orders.
    pub erased: Vec<String>,
    /// Gaps that the sources themselves recorded (L1). These are lost records, not tampering.
    pub gaps: Vec<String>,
    /// Files of interrupted writes that no commit refers to. No reader sees them.
    pub leftovers: Vec<String>,
    /// Files that are newer than the last commit: a running lake is about to commit them.
    pub uncommitted: Vec<String>,
    /// The roots at the requested tree sizes, from the checkpoints that were compared with the records.
    pub roots: BTreeMap<u64, MerkleHash>,
    /// The problems found. Empty if the lake is intact.
    pub findings: Vec<Finding>,
}

impl VerifyReport {
    /// Returns true if no problems were found.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.findings.is_empty()
    }
}

impl fmt::Display for VerifyReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "lake {}: {} records in {} files from {} sources; {} checkpoints, {} records sealed",
            self.lake,
            self.records,
            self.files,
            self.sources.len(),
            self.checkpoints,
            self.sealed
        )?;

        // These lines explain which records were not verified in full.
        if self.skipped > 0 {
            writeln!(
                f,
                "not read, because they are older than requested: the first {} records",
                self.skipped
            )?;
        }
        if let Some(retired) = &self.retired {
            writeln!(f, "removed by retention, with a valid proof: {retired}")?;
        }
        for order in &self.erased {
            writeln!(f, "erased, by the lake's signed order: {order}")?;
        }

        // Gaps and ignored files are not evidence of tampering.
        for gap in &self.gaps {
            writeln!(f, "gap: {gap}")?;
        }
        for name in &self.leftovers {
            writeln!(f, "ignored, left over from an interrupted write: {name}")?;
        }
        for name in &self.uncommitted {
            writeln!(f, "ignored, not committed yet: {name}")?;
        }

        for finding in &self.findings {
            writeln!(f, "TAMPERED: {finding}")?;
        }
        Ok(())
    }
}

/// A callback that receives the number of records verified so far, and the total.
pub type ProgressCallback<'a> = &'a dyn Fn(u64, u64);

/// Options for a verification.
#[derive(Clone, Copy)]
pub struct VerifyOptions<'a> {
    /// Checkpoints that were stored elsewhere. Only these can reveal that the lake was rolled back
    /// together with its own checkpoints.
    pub external: &'a [SignedCheckpoint],
    /// The tree sizes whose roots the report is to have.
    pub tree_sizes: &'a [u64],
    /// Skips records received before this time, which the checkpoint of that time seals. `None`
    /// reads all records.
    pub since: Option<Timestamp>,
    /// The progress callback.
    pub progress: ProgressCallback<'a>,
}

const IGNORE_PROGRESS: ProgressCallback<'static> = &|_, _| ();

impl Default for VerifyOptions<'_> {
    fn default() -> Self {
        Self { external: &[], tree_sizes: &[], since: None, progress: IGNORE_PROGRESS }
    }
}

/// Verifies the checkpoints, the log, the records and the derived tables of the lake in the
/// directory `lake`. Tampering is not an error; it is listed in the report's findings.
pub fn verify_lake(
    lake: &Path,
    keys: &CheckpointKeys,
    VerifyOptions { external, tree_sizes, since, progress }: VerifyOptions<'_>,
    derive: crate::derived::Deriver,
) -> Result<VerifyReport, VerifyError> {
    format::check_directory(lake)?;
    let table = lake.join(table::DIRECTORY);

    // The signed checkpoints, the derived tables' manifest and the control planes' log heads all
    // refer to commits. A running lake may commit while we read, so we read the commit log last. It
    // then has every commit that the others refer to.
    let mut checkpoints = retry_if_files_vanish(|| checkpoint_chain::read(lake, keys))?;
    let manifest =
        crate::derived::read_verified_manifest(lake, keys).map_err(|error| error.to_string());
    let heads = retry_if_files_vanish(|| log_heads::read(lake))?;
    let mut log = replay_log_and_check_snapshots(&table)?;

    // The log may in turn name newer checkpoints, so we load those too. Then we check the
    // checkpoints, and the signed proofs for data that retention or an erasure removed.
    checkpoints.load_rest_and_check_links(lake, log.checkpoint, keys, external)?;
    let mut report = start_report(&mut log, &mut checkpoints);
    checkpoints.check_against_log(log.checkpoint, &report.lake, &mut report.findings);
    check_retention_proof(&log, keys, &mut report);
    check_erasure_orders(&mut log, keys, &mut report);

    // Verify the records. With `since`, those that a checkpoint had sealed by then may be skipped.
    // `first_read` is the lake index at which the verification actually began.
    let from = since.map_or(0, |since| checkpoints.records_sealed_at(since));
    let first_read =
        records::verify_files(&table, &log, &checkpoints, heads, from, progress, &mut report);
    add_sealed_roots(&checkpoints, tree_sizes, &mut report);
    report.removed = log.first_retained_position().frontier.size();
    report.skipped = first_read - report.removed;

    // Check the remaining files: the derived tables, and those that the log does not list.
    derived::check(lake, manifest, keys, &log, first_read, derive, &mut report.findings);
    report.leftovers.extend(unreferenced_files(&table, &log)?);
    separate_uncommitted_files(&table, log.version, &mut report);
    Ok(report)
}

/// Replays the table's log, and adds a finding for each snapshot that disagrees with it.
fn replay_log_and_check_snapshots(table: &Path) -> Result<log::DeltaLog, VerifyError> {
    // The snapshots are listed first, because a running lake may commit meanwhile.
    let snapshot_versions = snapshots::list_versions(table).unwrap_or_default();
    let mut log = retry_if_files_vanish(|| {
        log::replay(table, |state| check_log_snapshots(table, state))
            .map_err(|log::FileError { path, source }| VerifyError::File { path, source })
    })?;

    for version in snapshot_versions {
        if version > log.version {
            let reason =
                "the log has no such commit, but a lake would start from this snapshot".to_owned();
            log.findings.push(Finding::SnapshotDamaged { version, reason });
        }
    }
    Ok(log)
}

/// Creates the report, and moves the findings of `log` and `checkpoints` into it.
fn start_report(
    log: &mut log::DeltaLog,
    checkpoints: &mut checkpoint_chain::TrustedCheckpoints,
) -> VerifyReport {
    let mut report = VerifyReport {
        lake: std::mem::take(&mut log.lake),
        leftovers: std::mem::take(&mut log.leftovers),
        findings: std::mem::take(&mut log.findings),
        files: log.files.len() as u64,
        checkpoints: checkpoints.count(),
        ..VerifyReport::default()
    };
    report.findings.append(&mut checkpoints.findings);
    report
}

/// Adds the Merkle root at each of `tree_sizes` that is sealed and has a checkpoint.
fn add_sealed_roots(
    checkpoints: &checkpoint_chain::TrustedCheckpoints,
    tree_sizes: &[u64],
    report: &mut VerifyReport,
) {
    for &size in tree_sizes {
        if size <= report.sealed
            && let Some(root) = checkpoints.root_at(size)
        {
            report.roots.insert(size, root);
        }
    }
}

/// Moves the leftovers that a running lake may still commit to the report's `uncommitted` list.
fn separate_uncommitted_files(table: &Path, last_version: u64, report: &mut VerifyReport) {
    // Commits are sequential, so a file that is being written is newer than the last commit.
    let last_commit = format!("{}/{}", log::DIRECTORY, log::commit_name(last_version));
    let committed_at = modified_time(table, &last_commit);
    let is_new = |name: &String| {
        modified_time(table, name).is_none_or(|modified_at| Some(modified_at) >= committed_at)
    };

    let leftovers = std::mem::take(&mut report.leftovers);
    (report.uncommitted, report.leftovers) = leftovers.into_iter().partition(is_new);
}

/// Checks that deleted records have a retention proof signed by this lake.
fn check_retention_proof(log: &log::DeltaLog, keys: &CheckpointKeys, report: &mut VerifyReport) {
    let Some(signed) = &log.retirement else { return };
    let records = log.first_retained_position().frontier.size();
    match signed.verify(keys) {
        Ok(retirement) if retirement.lake == report.lake => {
            let last = records.saturating_sub(1);
            let on = time::OffsetDateTime::from_unix_timestamp(retirement.at.0 / 1_000_000);
            let on = on.map(|at| format!("on {}, ", at.date())).unwrap_or_default();
            report.retired = Some(format!("records 0 to {last}, {on}as {}", retirement.rule));
        }
        Ok(_) => {
            let reason = "its proof belongs to another lake".to_owned();
            report.findings.push(Finding::Removed { records, reason });
        }
        Err(error) => {
            let reason = error.to_string();
            report.findings.push(Finding::Removed { records, reason });
        }
    }
}

/// Checks the signatures of the erasure orders. An invalid order is dropped, so every record that
/// it erased is reported.
fn check_erasure_orders(log: &mut log::DeltaLog, keys: &CheckpointKeys, report: &mut VerifyReport) {
    for erasure in std::mem::take(&mut log.erasures) {
        let order = erasure.order.to_string();
        if erasure.is_signed_by(keys) && erasure.order.lake == report.lake {
            report.erased.push(order);
            log.erasures.push(erasure);
        } else {
            report.findings.push(Finding::Erased { order });
        }
    }
}

/// Retries `read` if files disappear, because a running lake bundles and removes old files.
fn retry_if_files_vanish<T>(read: impl Fn() -> Result<T, VerifyError>) -> Result<T, VerifyError> {
    for _ in 1..READ_ATTEMPTS_MAX {
        match read() {
            Err(VerifyError::File { source, .. }) if source.kind() == ErrorKind::NotFound => {}
            done => return done,
        }
    }
    read()
}

/// Checks that the snapshot and Delta checkpoint of this commit agree with the log, because readers
/// start from them.
fn check_log_snapshots(table: &Path, log: &mut log::DeltaLog) {
    if let Err(name) = delta_checkpoints::check_against_log(table, log) {
        log.findings.push(Finding::LogForeign { name });
    }
    if let Err(reason) = snapshots::check_against_log(table, log) {
        log.findings.push(Finding::SnapshotDamaged { version: log.version, reason });
    }
}

/// Returns a file's modification time, or `None` if it is gone.
fn modified_time(table: &Path, name: &str) -> Option<SystemTime> {
    std::fs::metadata(table.join(name)).and_then(|file| file.modified()).ok()
}

fn list_file_names(directory: &Path) -> Result<Vec<String>, VerifyError> {
    log::sorted_file_names(directory)
        .map_err(|source| VerifyError::File { path: directory.to_owned(), source })
}

/// Returns the files that are neither in the log nor replaced by a merge.
fn unreferenced_files(table: &Path, log: &log::DeltaLog) -> Result<Vec<String>, VerifyError> {
    let listed: BTreeSet<&str> = log
        .files
        .values()
        .map(|listed| listed.file.path.as_str())
        .chain(log.replaced_files.iter().map(String::as_str))
        .collect();
    let mut names = list_file_names(table)?;
    names.retain(|name| name != log::DIRECTORY && !listed.contains(name.as_str()));
    Ok(names)
}
