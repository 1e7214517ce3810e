//! The checkpoint key file. It is created once with mode 0600, and rejected if other users can read
//! it.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use writ_audit::keys::{KEY_BYTES, PublicKey, SigningKey};
use writ_node::atomic_file::{self, FileAccess, PendingFile};

use crate::error::StoreError;

const GROUP_OTHER_MODE_BITS: u32 = 0o077;

/// Loads the key at `path`, or generates a random one there. Writes the public key next to it, in a
/// file that may be given to any verifier.
pub fn load_or_create(path: &Path) -> Result<SigningKey, StoreError> {
    let key = if path.exists() { load(path)? } else { create(path)? };
    let public = public_key_path(path);
    std::fs::write(&public, format!("{}\n", key.public_key())).map_err(file_error(&public))?;
    Ok(key)
}

/// Returns the path of the public key for the key at `path`.
#[must_use]
pub fn public_key_path(path: &Path) -> PathBuf {
    path.with_extension("pub")
}

/// Loads a public key.
pub fn load_public(path: &Path) -> Result<PublicKey, StoreError> {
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
pub fn load(path: &Path) -> Result<SigningKey, StoreError> {
    let mode = std::fs::metadata(path).map_err(file_error(path))?.permissions().mode();
    if mode & GROUP_OTHER_MODE_BITS != 0 {
        let reason =
            "other users can read this key; run chmod 600 on it, and replace it if it was exposed";
        return Err(key_error(path, reason.to_owned()));
    }
    let text = std::fs::read_to_string(path).map_err(file_error(path))?;
    let seed = hex::decode(text.trim())
        .map_err(|_| key_error(path, "is not a checkpoint key (64 hexadecimal digits)".into()))?;
    SigningKey::from_seed(&seed).map_err(|error| key_error(path, error.to_string()))
}

fn create(path: &Path) -> Result<SigningKey, StoreError> {
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent).map_err(file_error(parent))?;
    }
    let mut seed = [0_u8; KEY_BYTES];
    writ_node::random::fill(&mut seed);
    let text = hex::encode(seed) + "\n";
    PendingFile::with_contents(
        atomic_file::directory_of(path),
        text.as_bytes(),
        FileAccess::Private,
    )
    .and_then(|file| file.persist_if_absent(path))
    .map_err(file_error(path))?;
    SigningKey::from_seed(&seed).map_err(|error| key_error(path, error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_created_once_and_must_have_mode_0600() {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("checkpoint.key");
        let made = load_or_create(&path).expect("made").public_key();
        assert_eq!(load_or_create(&path).expect("loaded").public_key(), made);
        assert_eq!(load_public(&public_key_path(&path)).expect("public"), made);
        let mode = std::fs::metadata(&path).expect("file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).expect("chmod");
        let refused = load_or_create(&path).expect_err("refused").to_string();
        assert!(refused.contains("chmod 600"), "{refused}");
    }
}
