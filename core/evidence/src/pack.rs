//! Writes a pack: first the records, then the generated files, and finally the manifest.

use std::collections::BTreeSet;
use std::io::{self, Write};

use flate2::Compression;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};
use writ_audit::merkle::leaf_hash;
use writ_audit::witness::CheckpointNote;
use writ_audit::{
    CheckpointKeys, DecodeError, MerkleFrontier, MerkleHash, Record, SignedCheckpoint, detachable,
};
use writ_model::crypto::Sha256;

use crate::checkpoints::CheckpointRange;
use crate::evidence::Evidence;
use crate::fold::{FoldError, RecordFold};
use crate::merkle::OmittedRecords;
use crate::options::ExportOptions;
use crate::record_line::RecordLine;
use crate::redaction;
use crate::tables::{TABLE_SCHEMAS, TableShape};

/// The only format version that is written and read.
pub const FORMAT_VERSION: u32 = 1;
/// The manifest's file name.
pub const MANIFEST_FILE: &str = "manifest.json";
/// The file with the manifest's hash, in `sha256sum -c` format.
pub const MANIFEST_HASH_FILE: &str = "manifest.sha256";
/// The file with the audit records.
pub const RECORDS_FILE: &str = "records.jsonl.gz";

/// A file listed in the manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ManifestEntry {
    /// The path relative to the pack.
    pub name: String,
    /// The size in bytes.
    pub bytes: u64,
    /// The SHA-256 of the content.
    pub sha256: String,
}

/// The export options, checkpoints and file list of a pack.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The format version.
    pub format: u32,
    /// The export options.
    pub setup: ExportOptions,
    first_checkpoint: Option<String>,
    last_checkpoint: String,
    key: Option<String>,
    /// The last checkpoint as a note with its cosignatures, in hexadecimal. `None` if no witness has cosigned it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cosigned: Option<String>,
    /// Each table's columns, for programs that load the populations.
    tables: serde_json::Value,
    /// All files except the manifest and its hash.
    pub files: Vec<ManifestEntry>,
}

/// An error parsing a manifest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// The JSON is malformed.
    #[error("invalid JSON: {0}")]
    Json(String),
    /// The pack has an unknown format.
    #[error(
        "unsupported pack format; verify the pack with the version of Writ that exported it, or export the period again"
    )]
    Format,
    /// A checkpoint or the key is malformed.
    #[error("invalid checkpoint or key: {0}")]
    Seal(String),
}

impl Manifest {
    fn new(setup: &ExportOptions, seals: &CheckpointRange, files: Vec<ManifestEntry>) -> Self {
        let hex = |signed: &SignedCheckpoint| hex::encode(signed.to_bytes());
        Self {
            format: FORMAT_VERSION,
            setup: setup.clone(),
            first_checkpoint: seals.first.as_ref().map(hex),
            last_checkpoint: hex(&seals.last),
            key: seals.key.as_ref().map(ToString::to_string),
            cosigned: seals.cosigned.as_ref().map(|note| hex::encode(note.to_string())),
            tables: table_schemas_json(),
            files,
        }
    }

    /// Serializes the manifest.
    #[must_use]
    pub fn render(&self) -> String {
        serde_json::to_string_pretty(self).unwrap_or_default() + "\n"
    }

    /// Parses a manifest. Refuses an unknown format before it reads the other fields.
    pub fn parse(text: &str) -> Result<Self, ManifestError> {
        let json = |error: serde_json::Error| ManifestError::Json(error.to_string());
        let fields: serde_json::Value = serde_json::from_str(text).map_err(json)?;

        // Some development builds gave the same number to another format, which lacks this field.
        let has_writ_version = fields.pointer("/setup/writ_version").is_some();
        if fields.get("format") != Some(&FORMAT_VERSION.into()) || !has_writ_version {
            return Err(ManifestError::Format);
        }

        serde_json::from_str(text).map_err(json)
    }

    /// Decodes the checkpoints and the key.
    pub fn decode_checkpoints(&self) -> Result<CheckpointRange, ManifestError> {
        let seal = |error: &dyn ToString| ManifestError::Seal(error.to_string());
        let read = |text: &String| {
            let bytes = hex::decode(text).map_err(|error| seal(&error))?;
            SignedCheckpoint::decode(&bytes).map_err(|error| seal(&error))
        };
        let key = |text: &String| text.parse::<CheckpointKeys>().map_err(|error| seal(&error));
        let note = |text: &String| {
            let bytes = hex::decode(text).map_err(|error| seal(&error))?;
            String::from_utf8_lossy(&bytes).parse::<CheckpointNote>().map_err(|error| seal(&error))
        };
        Ok(CheckpointRange {
            cosigned: self.cosigned.as_ref().map(note).transpose()?,
            first: self.first_checkpoint.as_ref().map(read).transpose()?,
            last: read(&self.last_checkpoint)?,
            key: self.key.as_ref().map(key).transpose()?,
        })
    }

    /// Returns true if the manifest has the tables and columns of this format.
    pub(crate) fn has_expected_tables(&self) -> bool {
        self.tables == table_schemas_json()
    }
}

fn table_schemas_json() -> serde_json::Value {
    let table = |TableShape { name, columns }: &TableShape| {
        ((*name).to_owned(), serde_json::json!(columns))
    };
    serde_json::Value::Object(TABLE_SCHEMAS.iter().map(table).collect())
}

/// Returns the content of `manifest.sha256`.
#[must_use]
pub fn manifest_hash(manifest: &str) -> String {
    format!("{}  {MANIFEST_FILE}\n", hex::encode(Sha256::digest(manifest)))
}

/// An error writing a pack.
#[derive(Debug, thiserror::Error)]
pub enum PackError {
    /// A file could not be written.
    #[error("cannot write the pack: {0}")]
    Io(#[from] io::Error),
    /// The lake returned a malformed record.
    #[error("cannot decode record {0}: {1}")]
    Record(u64, DecodeError),
    /// The lake returned an inconsistent sequence of records.
    #[error("the lake returned inconsistent records: {0}")]
    Broken(#[from] FoldError),
}

/// A writer that counts and hashes its output.
struct HashingWriter {
    out: Box<dyn Write>,
    sha256: Sha256,
    bytes: u64,
}

impl Write for HashingWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.sha256.update(bytes.get(..written).unwrap_or_default());
        self.bytes += written as u64;
        Ok(written)
    }
    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl HashingWriter {
    fn new(out: Box<dyn Write>) -> Self {
        Self { out, sha256: Sha256::new(), bytes: 0 }
    }

    fn finish(mut self, name: &str) -> io::Result<ManifestEntry> {
        self.flush()?;
        let sha256 = hex::encode(self.sha256.finalize());
        Ok(ManifestEntry { name: name.to_owned(), bytes: self.bytes, sha256 })
    }
}

/// A record as returned by the lake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRecord {
    /// The record's index in the lake.
    pub index: u64,
    /// The record's leaf hash.
    pub leaf: MerkleHash,
    /// The canonical bytes, possibly redacted by the lake, or `None` to omit the record.
    pub bytes: Option<Vec<u8>>,
}

/// Creates a file in the pack, including its parent directory.
pub type FileFactory<'c> = Box<dyn FnMut(&str) -> io::Result<Box<dyn Write>> + 'c>;

/// Writes a pack from the lake's records, up to the last checkpoint.
pub struct PackWriter<'p> {
    options: &'p ExportOptions,
    checkpoints: &'p CheckpointRange,
    create_file: FileFactory<'p>,
    records: GzEncoder<HashingWriter>,
    omitted: OmittedRecords,
    fold: RecordFold<'p>,
}

impl<'p> PackWriter<'p> {
    /// Starts a pack. A verifier will be able to compute the Merkle root at each size in `borders`.
    pub fn new(
        options: &'p ExportOptions,
        checkpoints: &'p CheckpointRange,
        mut borders: BTreeSet<u64>,
        mut create: FileFactory<'p>,
    ) -> Result<Self, PackError> {
        let fold = RecordFold::new(options, checkpoints, BTreeSet::new());
        borders.insert(checkpoints.start_index());
        let records =
            GzEncoder::new(HashingWriter::new(create(RECORDS_FILE)?), Compression::fast());
        Ok(Self {
            options,
            checkpoints,
            create_file: create,
            records,
            omitted: OmittedRecords::new(borders),
            fold,
        })
    }

    /// Adds the subtree roots of records that retention removed.
    pub fn add_retired_subtree_roots(&mut self, gone: &MerkleFrontier) -> Result<(), PackError> {
        let mut lines = gone.subtrees().map(|(index, level, hash)| RecordLine::Elsewhere {
            index,
            level,
            hash,
        });
        lines.try_for_each(|line| self.write_and_fold_line(line))
    }

    /// Adds the next audit record to the evidence pack, without the content that must not be
    /// exported.
    ///
    /// A verifier needs each record's leaf hash to rebuild the log's Merkle tree. If the exported
    /// bytes still have that hash, they are written as a `Whole` line. Otherwise they are written
    /// as a `Partial` line, which states the hash.
    pub fn push(&mut self, stored: StoredRecord) -> Result<(), PackError> {
        let StoredRecord { index, leaf, bytes } = stored;
        let Some(bytes) = bytes else {
            // Consecutive omitted records are collected, and written later as subtree roots.
            self.omitted.push(index, leaf);
            return Ok(());
        };

        let record = Record::decode(&bytes).map_err(|error| PackError::Record(index, error))?;
        let line = match redaction::redact_record(&record, self.options.with_text) {
            Some(redacted) => match detachable::strip_detachable_section(&bytes) {
                // The leaf hash does not cover a detachable section, which holds the text. The
                // record is therefore still verifiable without that section.
                Some(stripped) if leaf_hash(stripped) == leaf => {
                    RecordLine::Whole { index, record: stripped.to_vec() }
                }
                _ => {
                    let redacted_bytes = redacted.to_bytes(writ_audit::NO_SALT);
                    RecordLine::Partial { index, leaf, record: redacted_bytes }
                }
            },
            // Nothing must be removed, and the stored bytes are the original ones.
            None if leaf_hash(&bytes) == leaf => RecordLine::Whole { index, record: bytes },
            // The audit store has already redacted this record, so its hash differs.
            None => RecordLine::Partial { index, leaf, record: bytes },
        };

        self.flush_omitted_records()?;
        self.write_and_fold_line(line)
    }

    fn flush_omitted_records(&mut self) -> Result<(), PackError> {
        let lines: Vec<RecordLine> = self.omitted.drain_lines().collect();
        lines.into_iter().try_for_each(|line| self.write_and_fold_line(line))
    }

    fn write_and_fold_line(&mut self, line: RecordLine) -> Result<(), PackError> {
        line.write(&mut self.records)?;
        Ok(self.fold.push(line)?)
    }

    /// Writes the generated files and the manifest. Returns the evidence that the pack contains.
    pub fn finish(mut self) -> Result<Evidence, PackError> {
        // Complete the records file, which is the first entry of the manifest.
        self.flush_omitted_records()?;
        let Self { options, checkpoints, mut create_file, records, fold, .. } = self;
        let records_file = records.finish()?;
        let mut entries = vec![records_file.finish(RECORDS_FILE)?];

        // Generate the other files from the records. A file can refer to those written before it.
        let evidence = Evidence::new(options.clone(), checkpoints.clone(), fold.finish());
        for name in evidence.file_names() {
            let mut file = HashingWriter::new(create_file(&name)?);
            if name.ends_with(".gz") {
                let mut encoder = GzEncoder::new(file, Compression::fast());
                evidence.write_file(&name, &entries, &mut encoder)?;
                file = encoder.finish()?;
            } else {
                evidence.write_file(&name, &entries, &mut file)?;
            }
            entries.push(file.finish(&name)?);
        }

        // The manifest is written last, so an interrupted export is not a valid pack.
        let manifest = Manifest::new(options, checkpoints, entries).render();
        let hash = manifest_hash(&manifest);
        for (name, text) in [(MANIFEST_HASH_FILE, &hash), (MANIFEST_FILE, &manifest)] {
            let mut file = create_file(name)?;
            file.write_all(text.as_bytes())?;
            file.flush()?;
        }

        Ok(evidence)
    }
}
