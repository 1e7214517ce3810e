//! Writes a pack: the records first, then what is made of them, and at last the list of all files with their hashes.

use std::collections::BTreeSet;
use std::io::{self, Write};

use flate2::Compression;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use writ_audit::merkle::leaf;
use writ_audit::{DecodeError, MerkleFrontier, MerkleHash, PublicKey, Record, SignedCheckpoint, detachable};

use crate::evidence::Evidence;
use crate::fold::{Broken, Fold};
use crate::line::Line;
use crate::seals::Seals;
use crate::setup::Setup;
use crate::tables::SHAPES;
use crate::travel;
use crate::tree::Hidden;

/// The form of a pack. Another one is another number.
pub const FORMAT: u32 = 1;
/// The list of all files.
pub const MANIFEST: &str = "manifest.json";
/// Its hash, as `sha256sum -c` reads it.
pub const MANIFEST_HASH: &str = "manifest.sha256";
/// The records.
pub const RECORDS: &str = "records.jsonl.gz";

/// A file of a pack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// Its name, from the pack's directory on.
    pub name: String,
    /// Its length.
    pub bytes: u64,
    /// SHA-256 of its bytes.
    pub sha256: String,
}

/// What a pack is made of beside its records, and what it consists of.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// [`FORMAT`].
    pub format: u32,
    /// What was asked for.
    pub setup: Setup,
    first_checkpoint: Option<String>,
    last_checkpoint: String,
    key: Option<String>,
    /// Columns of each table, for programs that load them.
    tables: serde_json::Value,
    /// All files but this list.
    pub files: Vec<Entry>,
}

/// Why a manifest is none.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// Not the JSON that it should be.
    #[error("it cannot be read: {0}")]
    Json(String),
    /// Of another version.
    #[error("it is of form {0}, and this program reads form {FORMAT}; use the `writ` that made it")]
    Format(u32),
    /// A checkpoint or key that is none.
    #[error("its checkpoints or key cannot be read: {0}")]
    Seal(String),
}

impl Manifest {
    fn new(setup: &Setup, seals: &Seals, files: Vec<Entry>) -> Self {
        let hex = |signed: &SignedCheckpoint| hex::encode(signed.to_bytes());
        Self {
            format: FORMAT,
            setup: setup.clone(),
            first_checkpoint: seals.first.as_ref().map(hex),
            last_checkpoint: hex(&seals.last),
            key: seals.key.map(|key| key.to_string()),
            tables: tables(),
            files,
        }
    }

    /// Its text.
    #[must_use]
    pub fn render(&self) -> String {
        serde_json::to_string_pretty(self).unwrap_or_default() + "\n"
    }

    /// Reads a text.
    pub fn parse(text: &str) -> Result<Self, ManifestError> {
        /// What every form has.
        #[derive(Deserialize)]
        struct Any {
            format: u32,
        }
        let json = |error: serde_json::Error| ManifestError::Json(error.to_string());
        let Any { format } = serde_json::from_str(text).map_err(json)?;
        if format != FORMAT {
            return Err(ManifestError::Format(format));
        }
        serde_json::from_str(text).map_err(json)
    }

    /// What it holds the records against.
    pub fn seals(&self) -> Result<Seals, ManifestError> {
        let seal = |error: &dyn ToString| ManifestError::Seal(error.to_string());
        let read = |text: &String| {
            let bytes = hex::decode(text).map_err(|error| seal(&error))?;
            SignedCheckpoint::decode(&bytes).map_err(|error| seal(&error))
        };
        let key = |text: &String| text.parse::<PublicKey>().map_err(|error| seal(&error));
        Ok(Seals {
            first: self.first_checkpoint.as_ref().map(read).transpose()?,
            last: read(&self.last_checkpoint)?,
            key: self.key.as_ref().map(key).transpose()?,
        })
    }

    /// Whether its tables are those of this form.
    pub(crate) fn knows_tables(&self) -> bool {
        self.tables == tables()
    }
}

fn tables() -> serde_json::Value {
    let columns = |columns: &[(&str, &str)]| {
        columns.iter().map(|(name, kind)| serde_json::json!([name, kind])).collect()
    };
    let table = |shape: &crate::tables::TableShape| {
        (shape.name.to_owned(), serde_json::Value::Array(columns(shape.columns)))
    };
    serde_json::Value::Object(SHAPES.iter().map(table).collect())
}

/// The line that `sha256sum -c` reads.
#[must_use]
pub fn manifest_hash(manifest: &str) -> String {
    format!("{}  {MANIFEST}\n", hex::encode(Sha256::digest(manifest)))
}

/// Why a pack could not be written.
#[derive(Debug, thiserror::Error)]
pub enum PackError {
    /// A file could not be written.
    #[error("the pack cannot be written: {0}")]
    Io(#[from] io::Error),
    /// The lake gave a record that cannot be read.
    #[error("record {0} of the lake cannot be read: {1}")]
    Record(u64, DecodeError),
    /// The lake gave its records otherwise than they are.
    #[error("the lake's records cannot be put together: {0}")]
    Broken(#[from] Broken),
}

/// Counts and hashes what is written.
struct Hashed {
    out: Box<dyn Write>,
    sha256: Sha256,
    bytes: u64,
}

impl Write for Hashed {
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

impl Hashed {
    fn new(out: Box<dyn Write>) -> Self {
        Self { out, sha256: Sha256::new(), bytes: 0 }
    }

    fn finish(mut self, name: &str) -> io::Result<Entry> {
        self.flush()?;
        let sha256 = hex::encode(self.sha256.finalize());
        Ok(Entry { name: name.to_owned(), bytes: self.bytes, sha256 })
    }
}

/// A record as the lake gives it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRecord {
    /// Its place.
    pub index: u64,
    /// Its leaf.
    pub leaf: MerkleHash,
    /// Its canonical bytes, or those of what is shown of it; `None`: it is not for the pack.
    pub bytes: Option<Vec<u8>>,
}

/// Makes a file of the pack, with its directory.
pub type Create<'c> = Box<dyn FnMut(&str) -> io::Result<Box<dyn Write>> + 'c>;

/// Takes the lake's records, from the first to that of the last checkpoint.
pub struct PackWriter<'p> {
    setup: &'p Setup,
    seals: &'p Seals,
    create: Create<'p>,
    records: GzEncoder<Hashed>,
    hidden: Hidden,
    fold: Fold<'p>,
}

impl<'p> PackWriter<'p> {
    /// Begins a pack. At each of the `borders` the root can be told later.
    pub fn new(
        setup: &'p Setup,
        seals: &'p Seals,
        mut borders: BTreeSet<u64>,
        mut create: Create<'p>,
    ) -> Result<Self, PackError> {
        let fold = Fold::new(setup, seals, BTreeSet::new());
        borders.insert(seals.begin());
        let records = GzEncoder::new(Hashed::new(create(RECORDS)?), Compression::fast());
        Ok(Self { setup, seals, create, records, hidden: Hidden::new(borders), fold })
    }

    /// Goes on after records that the lake has no more: a rule took them, and left these roots.
    pub fn go_on_after(&mut self, gone: &MerkleFrontier) -> Result<(), PackError> {
        let mut lines =
            gone.subtrees().map(|(index, level, hash)| Line::Elsewhere { index, level, hash });
        lines.try_for_each(|line| self.line(line))
    }

    /// Takes the next record.
    pub fn push(&mut self, stored: StoredRecord) -> Result<(), PackError> {
        let StoredRecord { index, leaf: its, bytes } = stored;
        let Some(bytes) = bytes else {
            self.hidden.push(index, its);
            return Ok(());
        };
        let record = Record::decode(&bytes).map_err(|error| PackError::Record(index, error))?;
        let bare = detachable::bare(&bytes).filter(|bare| leaf(bare) == its);
        let line = match travel::partial(&record, self.setup.with_text) {
            // What is left is proven by itself.
            Some(_) if bare.is_some() => {
                Line::Whole { index, record: bare.unwrap_or_default().to_vec() }
            }
            Some(left) => Line::Partial { index, leaf: its, record: left.to_bytes() },
            None if leaf(&bytes) == its => Line::Whole { index, record: bytes },
            // The lake shows less than it has.
            None => Line::Partial { index, leaf: its, record: bytes },
        };
        self.take_hidden()?;
        self.line(line)
    }

    fn take_hidden(&mut self) -> Result<(), PackError> {
        let lines: Vec<Line> = self.hidden.take().collect();
        lines.into_iter().try_for_each(|line| self.line(line))
    }

    fn line(&mut self, line: Line) -> Result<(), PackError> {
        line.write(&mut self.records)?;
        Ok(self.fold.push(line)?)
    }

    /// Writes all other files.
    pub fn finish(mut self) -> Result<Evidence, PackError> {
        self.take_hidden()?;
        let Self { setup, seals, mut create, records, fold, .. } = self;
        let mut files = vec![records.finish()?.finish(RECORDS)?];
        let evidence = Evidence::new(setup.clone(), seals.clone(), fold.finish());
        for name in evidence.names() {
            let mut file = Hashed::new(create(&name)?);
            if name.ends_with(".gz") {
                let mut packed = GzEncoder::new(file, Compression::fast());
                evidence.write(&name, &files, &mut packed)?;
                file = packed.finish()?;
            } else {
                evidence.write(&name, &files, &mut file)?;
            }
            files.push(file.finish(&name)?);
        }
        let manifest = Manifest::new(setup, seals, files).render();
        // The list comes last: a pack without it is none.
        for (name, text) in [(MANIFEST_HASH, &manifest_hash(&manifest)), (MANIFEST, &manifest)] {
            let mut file = create(name)?;
            file.write_all(text.as_bytes())?;
            file.flush()?;
        }
        Ok(evidence)
    }
}
