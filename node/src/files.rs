//! Reads, writes and removes the small files of a node.

use std::fs;
use std::path::Path;

use super::NodeError;
use crate::atomic_file::{self, FileAccess};

/// Reads a file. Returns `None` if it does not exist.
pub fn read(path: &Path) -> Result<Option<Vec<u8>>, NodeError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(NodeError::File { path: path.to_owned(), source }),
    }
}

/// Replaces a file atomically. Only its owner can read it.
pub fn write(path: &Path, bytes: &[u8]) -> Result<(), NodeError> {
    fs::create_dir_all(atomic_file::directory_of(path))
        .and_then(|()| atomic_file::write(path, bytes, FileAccess::Private))
        .map_err(|source| NodeError::File { path: path.to_owned(), source })
}

/// Removes a file if it exists.
pub fn remove(path: &Path) -> Result<(), NodeError> {
    match fs::remove_file(path) {
        Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
            Err(NodeError::File { path: path.to_owned(), source })
        }
        _ => Ok(()),
    }
}
