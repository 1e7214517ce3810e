//! Signed checkpoint files, `checkpoints/NNNNNNNNNNNNNNNNNNNN.json`. Each holds human-readable
//! fields and the exact signed bytes. Older checkpoints are in [bundles](crate::checkpoints::checkpoint_bundles).

pub mod checkpoint_bundles;
pub mod keys;
pub mod sealing;

use std::path::Path;

use serde::{Deserialize, Serialize};
use writ_audit::chain::ChainHash;
use writ_audit::checkpoint::{SignedCheckpoint, SourceHead};
use writ_node::atomic_file::{self, FileAccess};

use crate::error::StoreError;

/// The directory of checkpoints inside a lake.
pub const DIRECTORY: &str = "checkpoints";

/// The serialized head of one source's hash chain.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SourceHeadJson {
    source: String,
    seq: u64,
    chain: String,
}

impl SourceHeadJson {
    pub(crate) fn from_source_head(head: &SourceHead) -> Self {
        let SourceHead { source, seq, chain } = head;
        Self { source: source.clone(), seq: *seq, chain: chain.to_string() }
    }

    pub(crate) fn into_source_head(self) -> Option<SourceHead> {
        let chain = ChainHash::from_slice(&hex::decode(self.chain).ok()?)?;
        Some(SourceHead { source: self.source, seq: self.seq, chain })
    }
}

/// The contents of a checkpoint file. Only `signed` is authoritative; the other fields must agree
/// with it.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct CheckpointJson {
    lake: String,
    number: u64,
    tree_size: u64,
    root: String,
    at_us: i64,
    heads: Vec<SourceHeadJson>,
    previous: Option<String>,
    hash: String,
    key: String,
    signed: String,
}

/// The name of checkpoint `number`'s file.
#[must_use]
pub fn file_name(number: u64) -> String {
    format!("{number:020}.json")
}

/// Returns the file contents for a checkpoint.
#[must_use]
pub fn render(signed: &SignedCheckpoint) -> String {
    let checkpoint = &signed.content;
    let file = CheckpointJson {
        lake: checkpoint.lake.clone(),
        number: checkpoint.number,
        tree_size: checkpoint.tree_size,
        root: checkpoint.root.to_string(),
        at_us: checkpoint.at.0,
        heads: checkpoint.heads.iter().map(SourceHeadJson::from_source_head).collect(),
        previous: checkpoint.previous.map(|hash| hash.to_string()),
        hash: checkpoint.hash().to_string(),
        key: signed.key.to_string(),
        signed: hex::encode(signed.to_bytes()),
    };
    serde_json::to_string_pretty(&file).unwrap_or_default() + "\n"
}

/// The reason why a checkpoint file is invalid.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointFileError {
    /// The file is not the JSON of a checkpoint.
    #[error("{0}")]
    Json(serde_json::Error),
    /// The signed bytes are not written in hexadecimal.
    #[error("`signed` is not hexadecimal")]
    NotHexadecimal,
    /// The signed bytes are not a checkpoint.
    #[error("{0}")]
    Undecodable(writ_audit::DecodeError),
    /// The readable fields differ from the signed bytes.
    #[error("its readable fields disagree with what is signed; it was edited")]
    Edited,
}

/// Parses a checkpoint file. Fails if its readable fields differ from the signed bytes.
pub fn parse(text: &str) -> Result<SignedCheckpoint, CheckpointFileError> {
    let file: CheckpointJson = serde_json::from_str(text).map_err(CheckpointFileError::Json)?;
    let bytes = hex::decode(&file.signed).map_err(|_| CheckpointFileError::NotHexadecimal)?;
    let signed = SignedCheckpoint::decode(&bytes).map_err(CheckpointFileError::Undecodable)?;
    if render(&signed) == text { Ok(signed) } else { Err(CheckpointFileError::Edited) }
}

/// Writes a checkpoint. The file and its directory entry are durable when this returns.
pub fn write(lake: &Path, signed: &SignedCheckpoint) -> Result<(), StoreError> {
    let path = lake.join(DIRECTORY).join(file_name(signed.content.number));
    atomic_file::write(&path, render(signed).as_bytes(), FileAccess::Shared)
        .map_err(|source| StoreError::File { path, source })
}

/// Reads one checkpoint file.
pub fn read(path: &Path) -> Result<SignedCheckpoint, StoreError> {
    let text = std::fs::read_to_string(path)
        .map_err(|source| StoreError::File { path: path.to_owned(), source })?;
    parse(&text).map_err(|error| StoreError::Checkpoint {
        path: path.to_owned(),
        reason: error.to_string(),
    })
}
