//! An in-memory pack that tests can modify and write to disk.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, Read, Write};
use std::path::Path;
use std::rc::Rc;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use sha2::{Digest, Sha256};
use writ_audit::SignedCheckpoint;
use writ_evidence::pack::{MANIFEST_FILE, MANIFEST_HASH_FILE, Manifest, manifest_hash};
use writ_evidence::verify::{PackFiles, TrustRoots, VerificationReport, verify};
use writ_evidence::{CheckpointRange, Evidence, ExportOptions, PackWriter};
use zip::ZipArchive;

use crate::lake::Lake;
pub(crate) use crate::lake::{VERSION, export_options};

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Pack(pub(crate) BTreeMap<String, Vec<u8>>);

/// Returns the name and the text of each file in a zip archive.
pub(crate) fn unzip(bytes: &[u8]) -> Vec<(String, String)> {
    let mut archive = ZipArchive::new(Cursor::new(bytes)).expect("an archive");
    let mut files = Vec::new();
    for index in 0..archive.len() {
        let file = archive.by_index(index).expect("a file");
        let name = file.name().expect("a name").into_owned();
        files.push((name, io::read_to_string(file).expect("a text")));
    }
    files
}

/// A file that is being written.
struct Written(Rc<RefCell<Pack>>, String);

impl Write for Written {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().0.entry(self.1.clone()).or_default().extend_from_slice(bytes);
        Ok(bytes.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl PackFiles for Pack {
    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.0.keys().cloned().collect())
    }
    fn open(&self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        let bytes = self.0.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(bytes.as_slice()))
    }
}

impl Pack {
    /// Exports a lake between two checkpoints.
    pub(crate) fn export(
        lake: &Lake,
        first: &SignedCheckpoint,
        last: &SignedCheckpoint,
        setup: &ExportOptions,
        borders: BTreeSet<u64>,
    ) -> (Self, Evidence) {
        let seals = CheckpointRange {
            first: Some(first.clone()),
            last: last.clone(),
            key: Some(lake.key.public_key().into()),
            cosigned: None,
        };
        let files = Rc::new(RefCell::new(Self::default()));
        let create = |name: &str| {
            let written = Written(Rc::clone(&files), name.to_owned());
            files.borrow_mut().0.insert(name.to_owned(), Vec::new());
            Ok(Box::new(written) as Box<dyn Write>)
        };
        let mut writer = PackWriter::new(setup, &seals, borders, Box::new(create)).expect("a pack");
        if let Some(gone) = &lake.deleted_frontier {
            writer.add_retired_subtree_roots(gone).expect("it goes on");
        }
        for stored in lake.records.iter().filter(|stored| stored.index < seals.end_index()) {
            let mut stored = stored.clone();
            let record = stored.bytes.as_deref().map(writ_audit::Record::decode);
            let kind = record.map_or("", |record| record.expect("a record").body.kind());
            let rests_on_it = ["control_event", "session_opened", "server_roles"].contains(&kind);
            if stored.index < seals.start_index() && !rests_on_it {
                stored.bytes = None;
            }
            writer.push(stored).expect("taken");
        }
        let evidence = writer.finish().expect("written");
        let pack = files.borrow().clone();
        (pack, evidence)
    }

    pub(crate) fn sample_quarter(with_text: bool) -> (Self, Evidence) {
        let (lake, first, last) = Lake::sample_quarter();
        Self::export(&lake, &first, &last, &export_options(with_text), BTreeSet::new())
    }

    pub(crate) fn verify(&self) -> VerificationReport {
        verify(self, &TrustRoots { version: VERSION, ..TrustRoots::default() }).expect("read")
    }

    pub(crate) fn read_text(&self, name: &str) -> String {
        let bytes = &self.0[name];
        match name.rsplit('.').next() {
            Some("pdf") => return String::from_utf8_lossy(bytes).into_owned(),
            Some("xlsx") => return unzip(bytes).into_iter().map(|(_, text)| text).collect(),
            _ => {}
        }
        let mut text = String::new();
        let read = if name.ends_with(".gz") {
            GzDecoder::new(bytes.as_slice()).read_to_string(&mut text)
        } else {
            bytes.as_slice().read_to_string(&mut text)
        };
        read.expect("a text");
        text
    }

    /// Replaces a file's contents, as an attacker who has only the pack could.
    pub(crate) fn set_file(&mut self, name: &str, text: &str) {
        let bytes = if name.ends_with(".gz") {
            let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
            packed.write_all(text.as_bytes()).expect("packed");
            packed.finish().expect("packed")
        } else {
            text.as_bytes().to_vec()
        };
        self.0.insert(name.to_owned(), bytes);
    }

    /// Removes the lines that match `is_out` from a file, and returns their number.
    pub(crate) fn remove_lines(&mut self, name: &str, is_out: impl Fn(&str) -> bool) -> usize {
        let text = self.read_text(name);
        let left: String = text.split_inclusive('\n').filter(|line| !is_out(line)).collect();
        let count = text.lines().count() - left.lines().count();
        self.set_file(name, &left);
        count
    }

    /// Rebuilds the manifest's file list, so that the file hashes no longer reveal a change.
    pub(crate) fn rehash_manifest(&mut self) {
        let mut manifest = Manifest::parse(&self.read_text(MANIFEST_FILE)).expect("a manifest");
        manifest.files.retain(|entry| self.0.contains_key(&entry.name));
        for entry in &mut manifest.files {
            let bytes = &self.0[&entry.name];
            entry.bytes = bytes.len() as u64;
            entry.sha256 = hex::encode(Sha256::digest(bytes));
        }
        let text = manifest.render();
        self.set_file(MANIFEST_HASH_FILE, &manifest_hash(&text));
        self.set_file(MANIFEST_FILE, &text);
    }

    pub(crate) fn write_to(&self, directory: &Path) {
        for (name, bytes) in &self.0 {
            let path = directory.join(name);
            std::fs::create_dir_all(path.parent().expect("a directory")).expect("made");
            std::fs::write(path, bytes).expect("written");
        }
    }
}
