//! A checkpoint as a signed note, and the keys that verify its signatures.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};
use writ_model::Timestamp;

use crate::chain::sha256;
use crate::keys::{PublicKey, SigningKey};
use crate::merkle::{MerkleFrontier, MerkleHash};

/// The start of a signature line.
const SIGNATURE_PREFIX: &str = "\u{2014} ";
const LOG_KEY_TYPE: u8 = 0x01;
const WITNESS_KEY_TYPE: u8 = 0x04;
const KEY_ID_BYTES: usize = 4;
const NAME_BYTES_MAX: usize = 255;

/// The reason that a note, a key or a name is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoteError {
    /// The text is not a checkpoint with signatures.
    #[error("invalid signed checkpoint")]
    Note,
    /// The name of a lake or witness is invalid.
    #[error(
        "a name has 1 to {NAME_BYTES_MAX} ASCII characters, without spaces and `+`, such as writ.example.org/audit"
    )]
    Name,
    /// The text is not a verifier key.
    #[error("invalid verifier key; copy all of it, as NAME+ID+KEY")]
    Key,
    /// The key has another algorithm or purpose.
    #[error("the key has type {found}; only Ed25519 keys of type {expected} are supported here")]
    KeyType {
        /// The key's type.
        found: u8,
        /// The supported type.
        expected: u8,
    },
}

fn check_name(name: &str) -> Result<(), NoteError> {
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|it| it.is_ascii_graphic() && it != b'+');
    is_valid.then_some(()).ok_or(NoteError::Name)
}

/// The name and public key of a lake or a witness. A lake's name is the *origin* of its checkpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifierKey {
    name: String,
    key_type: u8,
    key: PublicKey,
}

impl VerifierKey {
    /// Returns the key under which witnesses know a lake.
    pub fn for_lake(origin: &str, key: PublicKey) -> Result<Self, NoteError> {
        check_name(origin).map(|()| Self { name: origin.to_owned(), key_type: LOG_KEY_TYPE, key })
    }

    pub(super) fn parse_log(text: &str) -> Result<Self, NoteError> {
        Self::parse(text, LOG_KEY_TYPE)
    }

    pub(super) fn parse_witness(text: &str) -> Result<Self, NoteError> {
        Self::parse(text, WITNESS_KEY_TYPE)
    }

    fn parse(text: &str, expected: u8) -> Result<Self, NoteError> {
        let (name, rest) = text.split_once('+').ok_or(NoteError::Key)?;
        check_name(name)?;
        let bytes =
            rest.split_once('+').and_then(|(_, key)| BASE64.decode(key).ok()).unwrap_or_default();
        let (&found, key) = bytes.split_first().ok_or(NoteError::Key)?;
        if found != expected {
            return Err(NoteError::KeyType { found, expected });
        }
        let key = PublicKey(key.try_into().map_err(|_| NoteError::Key)?);
        let parsed = Self { name: name.to_owned(), key_type: found, key };
        // This compares the ID, which is a checksum.
        (parsed.to_string() == text).then_some(parsed).ok_or(NoteError::Key)
    }

    /// Returns the name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the public key.
    #[must_use]
    pub fn public_key(&self) -> PublicKey {
        self.key
    }

    fn id(&self) -> [u8; KEY_ID_BYTES] {
        let [a, b, c, d, ..] =
            sha256(&[self.name.as_bytes(), b"\n", &[self.key_type], &self.key.0]);
        [a, b, c, d]
    }
}

impl fmt::Display for VerifierKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = BASE64.encode([&[self.key_type][..], &self.key.0].concat());
        write!(f, "{}+{}+{key}", self.name, hex::encode(self.id()))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct SignatureLine {
    name: String,
    /// The key's ID, followed by the signature.
    bytes: Vec<u8>,
}

impl SignatureLine {
    fn parse(line: &str) -> Option<Self> {
        let (name, bytes) = line.strip_prefix(SIGNATURE_PREFIX)?.split_once(' ')?;
        Some(Self { name: name.to_owned(), bytes: BASE64.decode(bytes).ok()? })
    }

    /// Returns the signature if the line names `key`.
    fn signature_of(&self, key: &VerifierKey) -> Option<&[u8]> {
        if self.name != key.name {
            return None;
        }
        self.bytes.strip_prefix(&key.id())
    }
}

/// The size and root of a lake's tree, with the signatures of the lake and of witnesses. Parsing verifies none of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct CheckpointNote {
    /// The name under which witnesses know the lake.
    pub origin: String,
    /// The number of records.
    pub size: u64,
    /// The Merkle root of those records.
    pub root: MerkleHash,
    signatures: Vec<SignatureLine>,
}

impl CheckpointNote {
    /// Signs `tree` with `key`, the private key of `lake`.
    #[must_use]
    pub fn sign(lake: &VerifierKey, tree: &MerkleFrontier, key: &SigningKey) -> Self {
        let mut note = Self {
            origin: lake.name.clone(),
            size: tree.size(),
            root: tree.root(),
            signatures: Vec::new(),
        };
        // The key's other messages start with a line that has spaces, which an origin cannot have.
        let bytes = [&lake.id()[..], &key.sign(note.body().as_bytes())].concat();
        note.signatures.push(SignatureLine { name: lake.name.clone(), bytes });
        note
    }

    /// Returns the signed text.
    #[must_use]
    pub fn body(&self) -> String {
        format!("{}\n{}\n{}\n", self.origin, self.size, BASE64.encode(self.root.0))
    }

    /// Returns true if the note has the origin and a signature of `lake`.
    #[must_use]
    pub fn is_signed_by(&self, lake: &VerifierKey) -> bool {
        let mut signatures = self.signatures.iter().filter_map(|it| it.signature_of(lake));
        self.origin == lake.name
            && signatures.any(|it| lake.key.is_valid_signature(self.body().as_bytes(), it))
    }

    /// Returns the time of a valid cosignature of `witness`, by that witness's clock.
    #[must_use]
    pub fn cosigned_at(&self, witness: &VerifierKey) -> Option<Timestamp> {
        self.signatures.iter().find_map(|it| self.verify_cosignature(it, witness))
    }

    fn verify_cosignature(&self, line: &SignatureLine, witness: &VerifierKey) -> Option<Timestamp> {
        let (seconds, signature) = line.signature_of(witness)?.split_first_chunk()?;
        let seconds = u64::from_be_bytes(*seconds);
        let message = format!("cosignature/v1\ntime {seconds}\n{}", self.body());
        let at = Timestamp(i64::try_from(seconds).ok()?.checked_mul(1_000_000)?);
        witness.key.is_valid_signature(message.as_bytes(), signature).then_some(at)
    }

    /// Stores the cosignature of `witness` that is among the signature `lines`, in place of an earlier one. Returns its time, or
    /// `None` if no line is valid.
    pub fn add_cosignature(&mut self, witness: &VerifierKey, lines: &str) -> Option<Timestamp> {
        let mut lines = lines.lines().filter_map(SignatureLine::parse);
        let (at, line) =
            lines.find_map(|line| Some((self.verify_cosignature(&line, witness)?, line)))?;
        self.signatures.retain(|it| it.signature_of(witness).is_none());
        self.signatures.push(line);
        Some(at)
    }

    /// Returns the note with only the lake's own signature.
    pub(super) fn without_cosignatures(&self) -> Self {
        let mut note = self.clone();
        note.signatures.retain(|it| it.name == self.origin);
        note
    }
}

impl fmt::Display for CheckpointNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.body())?;
        self.signatures.iter().try_for_each(|it| {
            writeln!(f, "{SIGNATURE_PREFIX}{} {}", it.name, BASE64.encode(&it.bytes))
        })
    }
}

impl FromStr for CheckpointNote {
    type Err = NoteError;

    fn from_str(text: &str) -> Result<Self, NoteError> {
        let mut lines = text.lines();
        let mut parse = || {
            Some(Self {
                origin: lines.next().filter(|it| check_name(it).is_ok())?.to_owned(),
                size: lines.next()?.parse().ok()?,
                root: MerkleHash(BASE64.decode(lines.next()?).ok()?.try_into().ok()?),
                signatures: lines
                    .by_ref()
                    .skip(1)
                    .map(SignatureLine::parse)
                    .collect::<Option<_>>()?,
            })
        };
        parse().filter(|note| note.to_string() == text).ok_or(NoteError::Note)
    }
}

impl TryFrom<String> for CheckpointNote {
    type Error = NoteError;

    fn try_from(text: String) -> Result<Self, NoteError> {
        text.parse()
    }
}

impl From<CheckpointNote> for String {
    fn from(note: CheckpointNote) -> Self {
        note.to_string()
    }
}
