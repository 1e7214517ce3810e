//! Verifies a pack offline: file hashes against the manifest, records against the signed checkpoints, and all other
//! files by re-creating them.

mod diff;
mod gzip;

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read};
use std::sync::mpsc;
use std::thread::{self, ScopedJoinHandle};

use diff::FileComparer;
use gzip::StrictGzipReader;
use writ_audit::CheckpointKeys;
use writ_audit::witness::{CosignedTree, WitnessPolicy};
use writ_model::crypto::Sha256;

use crate::anchor::Anchor;
use crate::checkpoints::CheckpointRange;
use crate::evidence::Evidence;
use crate::fold::RecordFold;
use crate::oscal;
use crate::pack::{
    MANIFEST_FILE, MANIFEST_HASH_FILE, Manifest, ManifestEntry, RECORDS_FILE, manifest_hash,
};
use crate::record_line::{HashedLine, RecordLine};
use crate::report::escape_invisible;

/// Maximum line length in bytes, enough for any Base64-encoded record.
const LINE_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// Maximum size of a file that is read into memory, in bytes.
const IN_MEMORY_FILE_BYTES_MAX: u64 = 256 * 1024 * 1024;
const BLOCK_BYTES: usize = 64 * 1024;
/// Approximate size of the batches that the reader thread sends to the fold, in bytes.
const BATCH_BYTES: usize = 256 * 1024;
/// Maximum number of batches that wait for the fold.
const QUEUED_BATCHES_MAX: usize = 2;

/// Read access to the files of a pack.
pub trait PackFiles: Sync {
    /// Returns all paths, relative to the pack.
    fn names(&self) -> io::Result<Vec<String>>;
    /// Opens a file.
    fn open(&self, name: &str) -> io::Result<Box<dyn Read + '_>>;
}

/// A verification failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerificationFailure {
    /// The affected file.
    pub file: String,
    /// The cause.
    pub reason: String,
}

impl fmt::Display for VerificationFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Both fields may contain untrusted text from the pack.
        write!(f, "{}: {}", escape_invisible(&self.file), escape_invisible(&self.reason))
    }
}

/// Trust material obtained independently of the pack.
#[derive(Debug, Default)]
pub struct TrustRoots<'t> {
    /// The lake's public keys.
    pub keys: Option<&'t CheckpointKeys>,
    /// Anchors that the auditor recorded earlier.
    pub anchors: &'t [Anchor],
    /// The witnesses, a quorum of which must have cosigned the records.
    pub witnesses: Option<&'t WitnessPolicy>,
    /// This program's name and version, as recorded in packs.
    pub version: &'t str,
}

/// The result of verifying a pack.
#[derive(Debug, Default)]
pub struct VerificationReport {
    /// True if the auditor's keys show that the last checkpoint's key has since been retired.
    pub is_key_retired: bool,
    /// The failures. The pack is intact if this is empty.
    pub findings: Vec<VerificationFailure>,
    /// The pack's content, if its records could be read.
    pub evidence: Option<Evidence>,
    /// The trusted witnesses that have cosigned the records, if they are a quorum.
    pub cosigned: Option<CosignedTree>,
}

impl VerificationReport {
    fn add_failure(&mut self, file: &str, what: impl std::fmt::Display) {
        self.findings.push(VerificationFailure { file: file.to_owned(), reason: what.to_string() });
    }
}

/// Verifies an evidence pack, which has audit records, the reports generated from them, and a
/// manifest that lists those files.
///
/// Invalid content is recorded as a failure in the returned report. Only I/O failures are errors.
pub fn verify(files: &dyn PackFiles, trusted: &TrustRoots<'_>) -> io::Result<VerificationReport> {
    let mut report = VerificationReport::default();

    // All other checks depend on the manifest.
    let manifest_text = read_and_check_manifest_text(files, &mut report)?;
    let manifest = match Manifest::parse(&manifest_text) {
        Ok(manifest) => manifest,
        Err(error) => {
            report.add_failure(MANIFEST_FILE, error);
            return Ok(report);
        }
    };
    check_manifest_content(&manifest, &manifest_text, &mut report);
    check_file_hashes(files, &manifest.files, &mut report)?;

    // The records must match the checkpoints, which are signed states of the audit log. Reading the
    // records also rebuilds the evidence from which the exporter generated its reports.
    let checkpoints = match manifest.decode_checkpoints() {
        Ok(checkpoints) => checkpoints,
        Err(error) => {
            report.add_failure(MANIFEST_FILE, error);
            return Ok(report);
        }
    };
    let evidence = fold_and_verify_records(files, &manifest, &checkpoints, trusted, &mut report);
    let Some(evidence) = evidence else { return Ok(report) };

    // Every other file must be one that the records generate, with the same content.
    let generated_names = evidence.file_names();
    for ManifestEntry { name, .. } in &manifest.files {
        if name != RECORDS_FILE && !generated_names.contains(name) {
            let reason = "file is listed in the manifest but does not belong to the pack";
            report.add_failure(name, reason);
        }
    }
    compare_generated_files(files, &evidence, &generated_names, &manifest.files, &mut report)?;
    check_oscal_links(files, &manifest, &mut report)?;

    // A different version is not a failure by itself, but it can explain the other failures.
    let exporter = &manifest.setup.writ_version;
    let verifier = trusted.version;
    if exporter != verifier && !report.findings.is_empty() {
        let hint =
            "Reports differ between versions; verify with the version that exported the pack";
        let reason = format!("the pack was exported by {exporter}, but this is {verifier}. {hint}");
        report.add_failure(MANIFEST_FILE, reason);
    }

    report.evidence = Some(evidence);
    Ok(report)
}

/// Checks that the manifest has valid options, and that `text` is its canonical form.
fn check_manifest_content(manifest: &Manifest, text: &str, report: &mut VerificationReport) {
    if let Some(fault) = manifest.setup.first_invalid_option() {
        report.add_failure(MANIFEST_FILE, fault);
    }

    let distinct_names: BTreeSet<&String> = manifest.files.iter().map(|file| &file.name).collect();
    let has_duplicate_name = distinct_names.len() < manifest.files.len();
    if manifest.render() != text || !manifest.has_expected_tables() || has_duplicate_name {
        report.add_failure(MANIFEST_FILE, "file is not in canonical form");
    }
}

/// Reads the manifest, and records a failure if it does not match its hash file.
fn read_and_check_manifest_text(
    files: &dyn PackFiles,
    verdict: &mut VerificationReport,
) -> io::Result<String> {
    let mut text = String::new();
    files.open(MANIFEST_FILE)?.take(IN_MEMORY_FILE_BYTES_MAX).read_to_string(&mut text)?;
    let mut its_hash = String::new();
    if files
        .open(MANIFEST_HASH_FILE)
        .and_then(|f| f.take(1_024).read_to_string(&mut its_hash))
        .is_err()
        || its_hash != manifest_hash(&text)
    {
        verdict.add_failure(
            MANIFEST_FILE,
            format!("file was changed: it does not match {MANIFEST_HASH_FILE}"),
        );
    }
    Ok(text)
}

/// Re-creates the named files in parallel and compares them with the stored ones.
fn compare_generated_files(
    files: &dyn PackFiles,
    evidence: &Evidence,
    names: &[String],
    listed: &[ManifestEntry],
    verdict: &mut VerificationReport,
) -> io::Result<()> {
    let compare = |name: &String| diff_generated_file(files, evidence, name, listed);
    let compared: Vec<_> = thread::scope(|scope| {
        let threads: Vec<_> =
            names.iter().map(|name| (name, scope.spawn(move || compare(name)))).collect();
        threads.into_iter().map(|(name, thread)| (name, join_thread(thread))).collect()
    });

    for (name, found) in compared {
        match found? {
            Some(found) => found.into_iter().for_each(|what| verdict.add_failure(name, what)),
            None if verdict.findings.iter().any(|finding| finding.file == *name) => {}
            None => verdict.add_failure(name, "file is missing"),
        }
    }
    Ok(())
}

/// Checks the files against the manifest's names, sizes and hashes.
fn check_file_hashes(
    files: &dyn PackFiles,
    manifest_entries: &[ManifestEntry],
    report: &mut VerificationReport,
) -> io::Result<()> {
    let present_names: BTreeSet<String> = files.names()?.into_iter().collect();

    // Every file that the manifest lists must be present and unchanged.
    for entry in manifest_entries {
        if !present_names.contains(&entry.name) {
            report.add_failure(&entry.name, "file is missing");
            continue;
        }

        let (size, sha256) = read_size_and_hash(files, &entry.name)?;
        if sha256 != entry.sha256 || size != entry.bytes {
            let reason = "file was changed: its size or hash does not match the manifest";
            report.add_failure(&entry.name, reason);
        }
    }

    // The only files that the manifest does not list are itself and its hash.
    for name in &present_names {
        let is_manifest = name == MANIFEST_FILE || name == MANIFEST_HASH_FILE;
        let is_listed = manifest_entries.iter().any(|entry| entry.name == *name);
        if !is_manifest && !is_listed {
            report.add_failure(name, "file does not belong to the pack");
        }
    }
    Ok(())
}

/// Returns a file's size in bytes, and its SHA-256 in hexadecimal.
fn read_size_and_hash(files: &dyn PackFiles, name: &str) -> io::Result<(u64, String)> {
    let mut file = files.open(name)?;
    let mut sha256 = Sha256::new();
    let mut block = vec![0; BLOCK_BYTES];
    let mut size = 0;
    loop {
        let count = file.read(&mut block)?;
        if count == 0 {
            break;
        }
        sha256.update(block.get(..count).unwrap_or_default());
        size += count as u64;
    }
    Ok((size, hex::encode(sha256.finalize())))
}

/// Opens a file for reading by line, decompressing it if needed.
pub(crate) fn open_line_reader<'f>(
    files: &'f dyn PackFiles,
    name: &str,
) -> io::Result<LineReader<'f>> {
    let packed = name.ends_with(".gz");
    let file = files.open(name)?;
    let file: Box<dyn Read + 'f> =
        if packed { Box::new(StrictGzipReader::new(file)) } else { file };
    Ok(LineReader { file: BufReader::with_capacity(BLOCK_BYTES, file) })
}

/// An iterator over a file's lines, without their newlines.
pub(crate) struct LineReader<'f> {
    file: BufReader<Box<dyn Read + 'f>>,
}

impl Iterator for LineReader<'_> {
    type Item = io::Result<Vec<u8>>;
    fn next(&mut self) -> Option<Self::Item> {
        let mut line = Vec::new();
        match self.file.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
            Err(error) => Some(Err(error)),
            Ok(0) => None,
            Ok(_) if line.pop_if(|last| *last == b'\n').is_some() => Some(Ok(line)),
            Ok(_) => Some(Err(io::Error::other("line is too long or has no newline"))),
        }
    }
}

/// Calls `take` with each line of the records file.
pub(crate) fn for_each_record(
    files: &dyn PackFiles,
    mut take: impl FnMut(RecordLine) -> Result<(), String>,
) -> Result<(), String> {
    for (number, line) in
        (1_u64..).zip(open_line_reader(files, RECORDS_FILE).map_err(|e| e.to_string())?)
    {
        let wrong = |error: &dyn fmt::Display| format!("line {number}: {error}");
        let line = line.map_err(|error| wrong(&error))?;
        let text = std::str::from_utf8(&line).map_err(|error| wrong(&error))?;
        take(RecordLine::parse(text).map_err(|error| wrong(&error))?)
            .map_err(|error| wrong(&error))?;
    }
    Ok(())
}

/// Feeds the records to `fold`, decompressing and hashing them on a second thread.
fn feed_records_to_fold(files: &dyn PackFiles, fold: &mut RecordFold<'_>) -> Result<(), String> {
    let (sender, batches) = mpsc::sync_channel(QUEUED_BATCHES_MAX);
    thread::scope(|scope| {
        // The reader owns the sender, so the loop below ends when the reader does.
        let reader = scope.spawn(move || send_record_batches(files, &sender));
        let lines = batches.into_iter().flatten();
        for (number, line) in (1_u64..).zip(lines) {
            fold.push(line).map_err(|error| format!("line {number}: {error}"))?;
        }
        join_thread(reader)
    })
}

/// Reads and hashes the records, and sends them in batches of about `BATCH_BYTES`.
fn send_record_batches(
    files: &dyn PackFiles,
    sender: &mpsc::SyncSender<Vec<HashedLine>>,
) -> Result<(), String> {
    let mut batch = Vec::new();
    let mut batch_bytes = 0;
    let result = for_each_record(files, |line| {
        batch_bytes += size_of::<HashedLine>() + line.record_bytes().len();
        batch.push(HashedLine::from(line));
        if batch_bytes < BATCH_BYTES {
            return Ok(());
        }

        batch_bytes = 0;
        let full_batch = std::mem::take(&mut batch);
        sender.send(full_batch).map_err(|error| error.to_string())
    });

    // If the receiver is gone, it has already reported an error.
    let _taken = sender.send(batch);
    result
}

/// Rebuilds the evidence from the audit records of a pack, and checks it against the keys,
/// witnesses and anchors that the auditor trusts. A checkpoint is a signed state of the log.
///
/// Failures are added to `report`. Returns `None` if the records are unreadable.
fn fold_and_verify_records(
    files: &dyn PackFiles,
    manifest: &Manifest,
    checkpoints: &CheckpointRange,
    trusted: &TrustRoots<'_>,
    report: &mut VerificationReport,
) -> Option<Evidence> {
    // An anchor is a state of the log that the auditor recorded earlier. To compare it below, the
    // pass over the records must keep the Merkle root that the log had at that size.
    let anchor_sizes = trusted.anchors.iter().map(|anchor| anchor.records).collect();
    let mut fold = RecordFold::new(&manifest.setup, checkpoints, anchor_sizes);
    if let Err(error) = feed_records_to_fold(files, &mut fold) {
        report.add_failure(RECORDS_FILE, error);
        return None;
    }

    // The records must match the checkpoints.
    let evidence = Evidence::new(manifest.setup.clone(), checkpoints.clone(), fold.finish());
    for error in &evidence.integrity_errors {
        report.add_failure(RECORDS_FILE, error);
    }

    // If the auditor supplied keys, one of them must have signed each checkpoint.
    if let Some(keys) = trusted.keys {
        // The thief of a retired key could invent a short lake with any dates.
        let retired = keys.retired.iter().find(|it| it.key.id() == checkpoints.last.key);
        report.is_key_retired = retired.is_some();
        if retired.is_some_and(|it| it.at.0 < manifest.setup.settings.period_end.micros()) {
            report.add_failure(
                MANIFEST_FILE,
                "the pack's key was retired before the end of its period",
            );
        }

        let signature_errors = checkpoints.check_signatures(keys);
        for error in &signature_errors {
            report.add_failure(MANIFEST_FILE, error);
        }
    }

    // If the auditor named witnesses, a quorum of them must have cosigned the records.
    match trusted.witnesses {
        Some(policy) => match checkpoints.check_cosignatures(policy) {
            Ok(cosigned) => report.cosigned = Some(cosigned),
            Err(reason) => report.add_failure(MANIFEST_FILE, reason),
        },
        None => report.cosigned = None,
    }

    // The log must extend each anchor.
    for anchor in trusted.anchors {
        if let Some(mismatch) = describe_anchor_mismatch(&evidence, anchor) {
            report.add_failure(RECORDS_FILE, mismatch);
        }
    }

    Some(evidence)
}

/// Returns an error message if the pack's records do not extend `anchor`, which is a state of the
/// log that the auditor recorded earlier.
fn describe_anchor_mismatch(evidence: &Evidence, anchor: &Anchor) -> Option<String> {
    let Anchor { lake, checkpoint, records: record_count, root: anchor_root, key: _ } = anchor;
    let label = format!("your anchor (checkpoint {checkpoint}, {record_count} records)");
    let pack_lake = &evidence.checkpoints.last.content.lake;
    let pack_size = evidence.checkpoints.last.content.tree_size;

    if lake != pack_lake {
        return Some(format!("{label} is for lake `{lake}`, but the pack is from `{pack_lake}`"));
    }
    if *record_count > pack_size {
        let cause = "either the anchor is newer than the pack, or the log was rolled back";
        return Some(format!("{label} covers more records than the pack's {pack_size}: {cause}"));
    }

    // Every log extends the empty log.
    if *record_count == 0 {
        return None;
    }

    // At the anchor's size, the pack's Merkle tree must have had the anchor's root.
    match evidence.roots.get(record_count) {
        Some(pack_root) if pack_root == anchor_root => None,
        Some(_) => Some(format!("the log does not extend {label}: its history was rewritten")),
        None => Some(format!(
            "cannot verify {label}, which predates the period; ask for a new export with --anchor"
        )),
    }
}

/// Returns the differences between a stored file and its re-creation, or `None` if the file is missing.
fn diff_generated_file(
    files: &dyn PackFiles,
    evidence: &Evidence,
    name: &str,
    listed: &[ManifestEntry],
) -> io::Result<Option<Vec<String>>> {
    let Ok(stored) = files.open(name) else { return Ok(None) };
    if name.ends_with(".pdf") || name.ends_with(".xlsx") {
        let mut expected = Vec::new();
        let mut bytes = Vec::new();
        evidence.write_file(name, listed, &mut expected)?;
        stored.take(IN_MEMORY_FILE_BYTES_MAX).read_to_end(&mut bytes)?;
        let other = (bytes != expected).then(|| "report does not match the records".to_owned());
        return Ok(Some(other.into_iter().collect()));
    }
    let mut compared = FileComparer::new(open_line_reader(files, name)?);
    evidence.write_file(name, listed, &mut compared)?;
    Ok(Some(compared.finish()))
}

fn join_thread<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Checks the references in the OSCAL documents.
fn check_oscal_links(
    files: &dyn PackFiles,
    manifest: &Manifest,
    verdict: &mut VerificationReport,
) -> io::Result<()> {
    let mut documents = Vec::new();
    for name in oscal::file_names(manifest.setup.framework) {
        let Ok(file) = files.open(name) else { continue };
        let mut text = Vec::new();
        file.take(IN_MEMORY_FILE_BYTES_MAX).read_to_end(&mut text)?;
        match serde_json::from_slice::<serde_json::Value>(&text) {
            Ok(document) => documents.push((name, document)),
            Err(error) => verdict.add_failure(name, format!("invalid JSON: {error}")),
        }
    }

    let listed = manifest.files.iter().map(|file| (file.name.as_str(), file.sha256.as_str()));
    let all = documents.iter().map(|(_, document)| document);
    let mut links = oscal::links::LinkChecker::new(manifest.setup.framework, listed, all);
    for (name, document) in &documents {
        links.check_document(document).into_iter().for_each(|what| verdict.add_failure(name, what));
    }
    Ok(())
}
