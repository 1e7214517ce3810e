//! Offline verification (L2): reads the log, the Parquet files and the checkpoints, trusts nothing but the
//! checkpoint keys, and names whatever is not as the lake left it. Needs no service and changes nothing.

mod claims;
mod derived;
mod finding;
mod heads;
mod seals;
mod walk;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use writ_audit::{PublicKey, SignedCheckpoint};
use writ_model::Timestamp;

#[cfg(test)]
pub(crate) use derived::check as check_derived;
pub use finding::Finding;

use crate::{delta_checkpoints, log, snapshots, table};

/// So often a directory is read whose files go meanwhile.
const READS_MAX: usize = 5;

/// Why nothing could be verified. Tampering is never an error: it is a [`Finding`].
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// A file or directory cannot be read.
    #[error("{path}: {source}; name the directory that holds records/ and checkpoints/")]
    File {
        /// Which.
        path: PathBuf,
        /// Why not.
        source: std::io::Error,
    },
    /// Without keys, anyone could have signed.
    #[error("no checkpoint key was given; get the lake's checkpoint.pub from where you trust it")]
    NoKeys,
}

/// What verification saw.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The lake's id.
    pub lake: String,
    /// Records read.
    pub records: u64,
    /// Files that commits name.
    pub files: u64,
    /// Checkpoints whose signature holds.
    pub checkpoints: u64,
    /// Records that a checkpoint seals; the others are too new.
    pub sealed: u64,
    /// Every source and its last record's number.
    pub sources: BTreeMap<String, u64>,
    /// So many records were not read: a checkpoint seals them, and all that comes after them follows from it.
    pub skipped: u64,
    /// Which records went by the lake's rule, with its signed proof.
    pub retired: Option<String>,
    /// By which of the lake's signed orders texts and values were erased.
    pub erased: Vec<String>,
    /// Gaps that the sources themselves recorded (L1): no tampering, but records that were lost.
    pub gaps: Vec<String>,
    /// Events of the control plane whose content had no room in a record: their length and SHA-256 are there instead.
    pub left_out: Vec<String>,
    /// Files that no commit names, from interrupted writes: no reader sees them.
    pub leftovers: Vec<String>,
    /// Files that are newer than the last commit: a running lake is about to commit them.
    pub uncommitted: Vec<String>,
    /// What is wrong; empty: the lake is intact.
    pub findings: Vec<Finding>,
}

impl Report {
    /// Whether nothing is wrong.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.findings.is_empty()
    }
}

impl fmt::Display for Report {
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
        if self.skipped > 0 {
            writeln!(
                f,
                "not read, as they are older than was asked for: the first {} records",
                self.skipped
            )?;
        }
        if let Some(retired) = &self.retired {
            writeln!(f, "removed by rule, with the lake's proof: {retired}")?;
        }
        for order in &self.erased {
            writeln!(f, "erased, by the lake's signed order: {order}")?;
        }
        for gap in &self.gaps {
            writeln!(f, "gap: {gap}")?;
        }
        for event in &self.left_out {
            writeln!(f, "recorded without its content: {event}")?;
        }
        for name in &self.leftovers {
            writeln!(f, "left over from an interrupted write, read by nobody: {name}")?;
        }
        for name in &self.uncommitted {
            writeln!(f, "not committed yet, so read by nobody: {name}")?;
        }
        for finding in &self.findings {
            writeln!(f, "TAMPERED: {finding}")?;
        }
        let verdict = if self.is_intact() { "intact" } else { "NOT intact" };
        write!(f, "the lake is {verdict}")
    }
}

/// Hears up to which record the lake was verified, and how many there are.
pub type Progress<'a> = &'a dyn Fn(u64, u64);

/// What of a lake is verified, and against what.
#[derive(Clone, Copy)]
pub struct Extent<'a> {
    /// Checkpoints that were kept in another place: only they can show that a lake was rolled back together with its own.
    pub kept: &'a [SignedCheckpoint],
    /// Records that the lake had before this time are not read again: its checkpoint of then seals them. `None`: all are read.
    pub since: Option<Timestamp>,
    /// Who hears how far it is.
    pub progress: Progress<'a>,
}

const QUIET: Progress<'static> = &|_, _| ();

impl Default for Extent<'_> {
    fn default() -> Self {
        Self { kept: &[], since: None, progress: QUIET }
    }
}

/// Verifies the lake in `lake`, the directory that holds `records/` and `checkpoints/`.
pub fn verify(lake: &Path, keys: &[PublicKey]) -> Result<Report, VerifyError> {
    verify_with(lake, keys, Extent::default())
}

/// Verifies so much of the lake in `lake`.
pub fn verify_with(
    lake: &Path,
    keys: &[PublicKey],
    Extent { kept, since, progress }: Extent<'_>,
) -> Result<Report, VerifyError> {
    if keys.is_empty() {
        return Err(VerifyError::NoKeys);
    }
    let table = lake.join(table::DIRECTORY);
    // Checkpoints first: a running lake may commit meanwhile, but it never seals what is not committed.
    let mut seals = while_running(|| seals::read(lake, keys))?;
    let said = crate::derived::said(lake, keys);
    let heads = while_running(|| heads::read(lake))?;
    let snapshots = snapshots::versions(&table).unwrap_or_default();
    let mut log = while_running(|| {
        let log = log::read(&table, |log| check_copies(&table, log));
        log.map_err(|(path, source)| VerifyError::File { path, source })
    })?;
    for version in snapshots.into_iter().filter(|version| *version > log.version) {
        let reason = "the log has no such commit, and a lake would begin with it".to_owned();
        log.findings.push(Finding::SnapshotDamaged { version, reason });
    }
    seals.complete((lake, log.checkpoint), keys, kept)?;
    let mut report = Report {
        lake: std::mem::take(&mut log.lake),
        leftovers: std::mem::take(&mut log.leftovers),
        findings: std::mem::take(&mut log.findings),
        files: log.files.len() as u64,
        checkpoints: seals.count(),
        ..Report::default()
    };
    report.findings.append(&mut seals.findings);
    seals.check_known(log.checkpoint, &report.lake, &mut report.findings);
    check_retired(&log, keys, &mut report);
    check_erased(&mut log, keys, &mut report);
    let from = since.map_or(0, |since| seals.records_at(since));
    let begun = walk::walk(&table, &log, (&seals, heads), (from, progress), &mut report);
    report.skipped = begun - log.begin().frontier.size();
    derived::check(lake, (said, keys), (&log, begun), &mut report.findings);
    report.leftovers.extend(unlisted(&table, &log)?);
    // A lake writes one commit after the other, so what it is writing is newer than the last one.
    let committed =
        written_at(&table, &format!("{}/{}", log::DIRECTORY, log::commit_name(log.version)));
    let is_new = |name: &String| written_at(&table, name).is_none_or(|at| Some(at) >= committed);
    (report.uncommitted, report.leftovers) = report.leftovers.into_iter().partition(is_new);
    Ok(report)
}

/// What went must have gone by the lake's own rule: only its key makes the proof.
fn check_retired(log: &log::Log, keys: &[PublicKey], report: &mut Report) {
    let Some(signed) = &log.retired else { return };
    let records = log.begin().frontier.size();
    match signed.verify(keys) {
        Ok(retirement) if retirement.lake == report.lake => {
            let last = records.saturating_sub(1);
            let on = time::OffsetDateTime::from_unix_timestamp(retirement.at.0 / 1_000_000);
            let on = on.map(|at| format!("on {}, ", at.date())).unwrap_or_default();
            report.retired = Some(format!("records 0 to {last}, {on}as {}", retirement.rule));
        }
        Ok(_) => {
            let reason = "its proof is of another lake".to_owned();
            report.findings.push(Finding::Removed { records, reason });
        }
        Err(error) => {
            let reason = error.to_string();
            report.findings.push(Finding::Removed { records, reason });
        }
    }
}

/// The same for texts. An order that is not the lake's stands for nothing: each record that lacks its text by it is named.
fn check_erased(log: &mut log::Log, keys: &[PublicKey], report: &mut Report) {
    for erasure in std::mem::take(&mut log.erased) {
        let order = erasure.order.to_string();
        if erasure.is_by(keys) && erasure.order.lake == report.lake {
            report.erased.push(order);
            log.erased.push(erasure);
        } else {
            report.findings.push(Finding::Erased { order });
        }
    }
}

/// Reads again where files went meanwhile: a running lake puts what is old elsewhere.
fn while_running<T>(read: impl Fn() -> Result<T, VerifyError>) -> Result<T, VerifyError> {
    for _ in 1..READS_MAX {
        match read() {
            Err(VerifyError::File { source, .. }) if source.kind() == ErrorKind::NotFound => {}
            done => return done,
        }
    }
    read()
}

/// What stands for the commits up to here must say what they say: readers begin with it.
fn check_copies(table: &Path, log: &mut log::Log) {
    if let Err(name) = delta_checkpoints::check(table, log) {
        log.findings.push(Finding::LogForeign { name });
    }
    if let Err(reason) = snapshots::check(table, log) {
        log.findings.push(Finding::SnapshotDamaged { version: log.version, reason });
    }
}

/// When a file was last written; `None`: it is gone.
fn written_at(table: &Path, name: &str) -> Option<SystemTime> {
    std::fs::metadata(table.join(name)).and_then(|file| file.modified()).ok()
}

fn names(directory: &Path) -> Result<Vec<String>, VerifyError> {
    log::names(directory).map_err(|source| VerifyError::File { path: directory.to_owned(), source })
}

/// What no commit names, and what a merge replaced and left for its readers.
fn unlisted(table: &Path, log: &log::Log) -> Result<Vec<String>, VerifyError> {
    let listed: BTreeSet<&str> = log
        .files
        .values()
        .map(|listed| listed.file.path.as_str())
        .chain(log.merged.iter().map(String::as_str))
        .collect();
    let mut names = names(table)?;
    names.retain(|name| name != log::DIRECTORY && !listed.contains(name.as_str()));
    Ok(names)
}
