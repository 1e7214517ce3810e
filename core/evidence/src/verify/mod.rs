//! Checks a pack without a server: its hashes, its records against the signed checkpoints, and everything else by making it again.

mod compared;
mod packed;

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read};
use std::sync::mpsc;
use std::thread::{self, ScopedJoinHandle};

use sha2::{Digest, Sha256};
use writ_audit::PublicKey;

use crate::anchor::Anchor;
use crate::evidence::Evidence;
use crate::fold::Fold;
use crate::line::{Hashed, Line};
use crate::oscal;
use crate::pack::{Entry, MANIFEST, MANIFEST_HASH, Manifest, RECORDS, manifest_hash};
use crate::report::visible;
use crate::seals::Seals;
use compared::Compared;
use packed::OneMember;

/// The longest line of a pack: a record in Base64 with room to spare, in bytes.
const LINE_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// The largest file that is read in one piece, in bytes.
const WHOLE_BYTES_MAX: u64 = 256 * 1024 * 1024;
const BLOCK_BYTES: usize = 64 * 1024;
/// Records go from who reads them to who folds them in parts of about so many bytes.
const PART_BYTES: usize = 256 * 1024;

/// The files of a pack, wherever they are.
pub trait PackFiles: Sync {
    /// The names of all of them, from the pack's directory on.
    fn names(&self) -> io::Result<Vec<String>>;
    /// Reads one.
    fn open(&self, name: &str) -> io::Result<Box<dyn Read + '_>>;
}

/// Something that is not as it should be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// In which file.
    pub file: String,
    /// What.
    pub what: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Both may quote the pack.
        write!(f, "{}: {}", visible(&self.file), visible(&self.what))
    }
}

/// What a pack is held against beside itself.
#[derive(Debug, Default)]
pub struct Trusted<'t> {
    /// Keys of the lake from another place than the pack.
    pub keys: &'t [PublicKey],
    /// Lines that somebody kept.
    pub anchors: &'t [Anchor],
    /// The version of this program, as a pack names it.
    pub version: &'t str,
}

/// What came of it.
#[derive(Debug)]
pub struct Verdict {
    /// What is wrong; empty: nothing.
    pub findings: Vec<Finding>,
    /// What it says, as far as its records could be read.
    pub evidence: Option<Evidence>,
}

impl Verdict {
    fn add(&mut self, file: &str, what: impl ToString) {
        self.findings.push(Finding { file: file.to_owned(), what: what.to_string() });
    }
}

/// Checks a pack. An error is one of reading it; whatever is wrong with its content is a finding.
pub fn verify(files: &dyn PackFiles, trusted: &Trusted<'_>) -> io::Result<Verdict> {
    let mut verdict = Verdict { findings: Vec::new(), evidence: None };
    let mut text = String::new();
    files.open(MANIFEST)?.take(WHOLE_BYTES_MAX).read_to_string(&mut text)?;
    let mut its_hash = String::new();
    if files.open(MANIFEST_HASH).and_then(|f| f.take(1_024).read_to_string(&mut its_hash)).is_err()
        || its_hash != manifest_hash(&text)
    {
        verdict.add(MANIFEST, format!("it was changed: {MANIFEST_HASH} is of another one"));
    }
    let manifest = match Manifest::parse(&text) {
        Ok(manifest) => manifest,
        Err(error) => {
            verdict.add(MANIFEST, error);
            return Ok(verdict);
        }
    };
    if let Some(fault) = manifest.setup.fault() {
        verdict.add(MANIFEST, fault);
    }
    let listed: BTreeSet<&String> = manifest.files.iter().map(|file| &file.name).collect();
    if manifest.render() != text || !manifest.knows_tables() || listed.len() < manifest.files.len()
    {
        verdict.add(MANIFEST, "it is not written as `writ` writes it");
    }
    hashes(files, &manifest.files, &mut verdict)?;
    let seals = match manifest.seals() {
        Ok(seals) => seals,
        Err(error) => {
            verdict.add(MANIFEST, error);
            return Ok(verdict);
        }
    };
    let Some(evidence) = fold(files, &manifest, &seals, trusted, &mut verdict) else {
        return Ok(verdict);
    };
    let names = evidence.names();
    for Entry { name, .. } in &manifest.files {
        if name != RECORDS && !names.contains(name) {
            verdict
                .add(name, "it does not belong to the pack, although it is in the list of files");
        }
    }
    let compare = |name: &String| compare(files, &evidence, name, &manifest.files);
    // The large tables side by side, with all others.
    let compared: Vec<_> = thread::scope(|scope| {
        let begun: Vec<_> =
            names.iter().map(|name| (name, scope.spawn(move || compare(name)))).collect();
        begun.into_iter().map(|(name, its)| (name, joined(its))).collect()
    });
    for (name, found) in compared {
        match found? {
            Some(found) => found.into_iter().for_each(|what| verdict.add(name, what)),
            None if verdict.findings.iter().any(|finding| finding.file == *name) => {}
            None => verdict.add(name, "it is missing"),
        }
    }
    links(files, &manifest, &mut verdict)?;
    let (theirs, ours) = (&manifest.setup.made_by, trusted.version);
    if theirs != ours && !verdict.findings.is_empty() {
        let why = "Each version has its own words: check it with the one that made it";
        verdict.add(MANIFEST, format!("it says that {theirs} made it, and this is {ours}. {why}"));
    }
    verdict.evidence = Some(evidence);
    Ok(verdict)
}

/// Whether the files are those of the list.
fn hashes(files: &dyn PackFiles, listed: &[Entry], verdict: &mut Verdict) -> io::Result<()> {
    let there: BTreeSet<String> = files.names()?.into_iter().collect();
    for entry in listed {
        if !there.contains(&entry.name) {
            verdict.add(&entry.name, "it is missing");
            continue;
        }
        let (mut file, mut sha256) = (files.open(&entry.name)?, Sha256::new());
        let (mut block, mut bytes) = (vec![0; BLOCK_BYTES], 0);
        loop {
            let count = file.read(&mut block)?;
            if count == 0 {
                break;
            }
            sha256.update(block.get(..count).unwrap_or_default());
            bytes += count as u64;
        }
        if hex::encode(sha256.finalize()) != entry.sha256 || bytes != entry.bytes {
            verdict.add(&entry.name, "its bytes were changed since the list of files was written");
        }
    }
    let own = [MANIFEST, MANIFEST_HASH];
    let is_listed = |name: &&String| {
        own.contains(&name.as_str()) || listed.iter().any(|entry| entry.name == **name)
    };
    for name in there.iter().filter(|name| !is_listed(name)) {
        verdict.add(name, "it does not belong to the pack");
    }
    Ok(())
}

/// Reads a packed file line by line.
pub(crate) fn lines<'f>(files: &'f dyn PackFiles, name: &str) -> io::Result<Lines<'f>> {
    let packed = name.ends_with(".gz");
    let file = files.open(name)?;
    let file: Box<dyn Read + 'f> = if packed { Box::new(OneMember::new(file)) } else { file };
    Ok(Lines { file: BufReader::with_capacity(BLOCK_BYTES, file) })
}

/// The lines of a file, each without its end.
pub(crate) struct Lines<'f> {
    file: BufReader<Box<dyn Read + 'f>>,
}

impl Iterator for Lines<'_> {
    type Item = io::Result<Vec<u8>>;
    fn next(&mut self) -> Option<Self::Item> {
        let mut line = Vec::new();
        match self.file.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
            Err(error) => Some(Err(error)),
            Ok(0) => None,
            Ok(_) if line.pop_if(|last| *last == b'\n').is_some() => Some(Ok(line)),
            Ok(_) => Some(Err(io::Error::other("a line has no end"))),
        }
    }
}

/// Each line of the records.
pub(crate) fn records(
    files: &dyn PackFiles,
    mut take: impl FnMut(Line) -> Result<(), String>,
) -> Result<(), String> {
    for (number, line) in (1_u64..).zip(lines(files, RECORDS).map_err(|e| e.to_string())?) {
        let wrong = |error: &dyn fmt::Display| format!("line {number}: {error}");
        let line = line.map_err(|error| wrong(&error))?;
        let text = std::str::from_utf8(&line).map_err(|error| wrong(&error))?;
        take(Line::parse(text).map_err(|error| wrong(&error))?).map_err(|error| wrong(&error))?;
    }
    Ok(())
}

/// Unpacks and hashes the records on another thread than that which folds them.
fn read_into(files: &dyn PackFiles, fold: &mut Fold<'_>) -> Result<(), String> {
    let (send, parts) = mpsc::sync_channel(2);
    let read = move || {
        let (mut part, mut bytes) = (Vec::new(), 0);
        let read = records(files, |line| {
            bytes += size_of::<Hashed>() + line.record().len();
            part.push(Hashed::from(line));
            if bytes < PART_BYTES {
                return Ok(());
            }
            bytes = 0;
            send.send(std::mem::take(&mut part)).map_err(|error| error.to_string())
        });
        // Who takes no more has found something wrong before, and says that.
        let _taken = send.send(part);
        read
    };
    thread::scope(|scope| {
        let reading = scope.spawn(read);
        for (number, line) in (1_u64..).zip(parts.into_iter().flatten()) {
            fold.push(line).map_err(|error| format!("line {number}: {error}"))?;
        }
        joined(reading)
    })
}

/// What the records say; `None`: they cannot be read to their end.
fn fold(
    files: &dyn PackFiles,
    manifest: &Manifest,
    seals: &Seals,
    trusted: &Trusted<'_>,
    verdict: &mut Verdict,
) -> Option<Evidence> {
    let anchored = trusted.anchors.iter().map(|anchor| anchor.records).collect();
    let mut fold = Fold::new(&manifest.setup, seals, anchored);
    if let Err(error) = read_into(files, &mut fold) {
        verdict.add(RECORDS, error);
        return None;
    }
    let evidence = Evidence::new(manifest.setup.clone(), seals.clone(), fold.finish());
    evidence.doubts.iter().for_each(|doubt| verdict.add(RECORDS, doubt));
    if !trusted.keys.is_empty() {
        seals.signatures(trusted.keys).iter().for_each(|doubt| verdict.add(MANIFEST, doubt));
    }
    for anchor in trusted.anchors {
        if let Some(what) = outgrown(&evidence, anchor) {
            verdict.add(RECORDS, what);
        }
    }
    Some(evidence)
}

/// Why the records did not grow out of what was kept; `None`: they did.
fn outgrown(evidence: &Evidence, anchor: &Anchor) -> Option<String> {
    let Anchor { lake, checkpoint, records, root, key: _ } = anchor;
    let last = &evidence.seals.last.content;
    let said = format!("your anchor (checkpoint {checkpoint}, {records} records)");
    if *lake != last.lake {
        return Some(format!("{said} is of lake `{lake}`, and this is `{}`", last.lake));
    }
    if *records > last.tree_size {
        let why = "it is later than this pack, or the lake was rolled back";
        return Some(format!("{said} has more records than the {} here: {why}", last.tree_size));
    }
    match evidence.roots.get(records) {
        _ if *records == 0 => None,
        Some(found) if found == root => None,
        Some(_) => {
            Some(format!("the lake did not grow out of {said}: its history was written again"))
        }
        None => Some(format!(
            "this pack cannot be held against {said}, which is before its period; have it exported again with --anchor"
        )),
    }
}

/// In what a file is not as the records give it; `None`: it is not there.
fn compare(
    files: &dyn PackFiles,
    evidence: &Evidence,
    name: &str,
    listed: &[Entry],
) -> io::Result<Option<Vec<String>>> {
    let Ok(stored) = files.open(name) else { return Ok(None) };
    if name.ends_with(".pdf") || name.ends_with(".xlsx") {
        let (mut expected, mut bytes) = (Vec::new(), Vec::new());
        evidence.write(name, listed, &mut expected)?;
        stored.take(WHOLE_BYTES_MAX).read_to_end(&mut bytes)?;
        let other =
            (bytes != expected).then(|| "it is not the report that the records give".to_owned());
        return Ok(Some(other.into_iter().collect()));
    }
    let mut compared = Compared::new(lines(files, name)?);
    evidence.write(name, listed, &mut compared)?;
    Ok(Some(compared.finish()))
}

fn joined<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// What validators of OSCAL overlook, whoever wrote the documents.
fn links(files: &dyn PackFiles, manifest: &Manifest, verdict: &mut Verdict) -> io::Result<()> {
    let mut documents = Vec::new();
    for name in oscal::names(manifest.setup.framework) {
        let Ok(file) = files.open(name) else { continue };
        let mut text = Vec::new();
        file.take(WHOLE_BYTES_MAX).read_to_end(&mut text)?;
        match serde_json::from_slice::<serde_json::Value>(&text) {
            Ok(document) => documents.push((name, document)),
            Err(error) => verdict.add(name, format!("it cannot be read: {error}")),
        }
    }
    let listed = manifest.files.iter().map(|file| (file.name.as_str(), file.sha256.as_str()));
    let all = documents.iter().map(|(_, document)| document);
    let mut links = oscal::links::Links::new(manifest.setup.framework, listed, all);
    for (name, document) in &documents {
        links.check(document).into_iter().for_each(|what| verdict.add(name, what));
    }
    Ok(())
}
