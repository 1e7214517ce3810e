//! The checkpoint key file. It is created with mode 0600, and rejected if other users can read it.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use writ_audit::keys::{CheckpointKeys, KEY_BYTES, SigningKey};
use writ_node::atomic_file::{self, FileAccess};
use writ_node::{KeyFiles, random};

use crate::error::StoreError;

const GROUP_OTHER_MODE_BITS: u32 = 0o077;

/// Loads the key at `path`, or generates a random one there. Writes the public keys next to it, in a
/// file that may be given to any verifier.
pub fn load_or_create(path: &Path, files: &KeyFiles) -> Result<SigningKey, StoreError> {
    let key = if path.exists() { load(path, files)? } else { create(path, files)? };
    let public = public_key_path(path);
    let text = format!("{}\n", key.public_keys());
    atomic_file::write(&public, text.as_bytes(), FileAccess::Shared)
        .map_err(file_error(&public))?;
    Ok(key)
}

/// Stores `key` at `path`. A key that is already there must be the same one or an earlier one of the same lake.
pub fn replace(path: &Path, key: &SigningKey, files: &KeyFiles) -> Result<(), StoreError> {
    if path.exists() {
        let stored = load(path, files)?;
        let new_keys = key.public_keys();
        if new_keys != stored.public_keys() && !new_keys.succeeds(stored.public_keys()) {
            let reason =
                "the new key is another lake's, or older than the stored one; nothing was changed";
            return Err(key_error(path, reason.to_owned()));
        }
    }
    files.write(path, key.to_text().expose().as_bytes()).map_err(file_error(path))
}

/// Returns the path of the public key for the key at `path`.
#[must_use]
pub fn public_key_path(path: &Path) -> PathBuf {
    path.with_extension("pub")
}

/// Loads a lake's public keys.
pub fn load_public(path: &Path) -> Result<CheckpointKeys, StoreError> {
    let text = std::fs::read_to_string(path).map_err(file_error(path))?;
    text.parse().map_err(|error: writ_audit::keys::KeyError| key_error(path, error.to_string()))
}

fn file_error(path: &Path) -> impl FnOnce(std::io::Error) -> StoreError + '_ {
    |source| StoreError::File { path: path.to_owned(), source }
}

fn key_error(path: &Path, reason: String) -> StoreError {
    StoreError::Key { path: path.to_owned(), reason }
}

/// Loads the key at `path`.
pub fn load(path: &Path, files: &KeyFiles) -> Result<SigningKey, StoreError> {
    let mode = std::fs::metadata(path).map_err(file_error(path))?.permissions().mode();
    if mode & GROUP_OTHER_MODE_BITS != 0 {
        let reason =
            "other users can read this key; run chmod 600 on it, and replace it if it was exposed";
        return Err(key_error(path, reason.to_owned()));
    }

    let bytes = files.read(path).map_err(file_error(path))?;
    SigningKey::from_text(&String::from_utf8_lossy(&bytes))
        .map_err(|error| key_error(path, error.to_string()))
}

fn create(path: &Path, files: &KeyFiles) -> Result<SigningKey, StoreError> {
    let key = SigningKey::from_seed(&random::bytes::<KEY_BYTES>());
    let key = key.map_err(|error| key_error(path, error.to_string()))?;
    files.create(path, key.to_text().expose().as_bytes()).map_err(file_error(path))?;
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_created_once_and_must_have_mode_0600() {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("checkpoint.key");
        let made = load_or_create(&path, &KeyFiles::PLAIN).expect("made").public_key();
        assert_eq!(load_or_create(&path, &KeyFiles::PLAIN).expect("loaded").public_key(), made);
        assert_eq!(load_public(&public_key_path(&path)).expect("public"), made.into());
        let mode = std::fs::metadata(&path).expect("file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).expect("chmod");
        let refused = load_or_create(&path, &KeyFiles::PLAIN).expect_err("refused").to_string();
        assert!(refused.contains("chmod 600"), "{refused}");
    }
}
