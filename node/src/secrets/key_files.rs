//! Reads and writes the files that hold a node's keys (ADR 36).
//!
//! With a [wrapping key](super::wrapping), these files are encrypted with the node's *data key*. The
//! data key is on the disk only in wrapped form, and stays in memory after the start.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs};

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use parking_lot::Mutex;
use writ_model::Secret;

use crate::atomic_file::{self, FileAccess, PendingFile};

/// The file in a data directory that holds the wrapped data key.
pub const DATA_KEY_FILE: &str = "data-key.json";
/// The start of an encrypted file. The nonce and the AES-256-GCM ciphertext follow.
const ENCRYPTED_PREFIX: &[u8] = b"writ encrypted file 1\n";

/// The files in a data directory that hold a secret, apart from the control plane's rotated keys.
const SECRET_FILES: &[&str] = &[
    "identity.pb",
    // It has the disclosure key and the password verifiers.
    "last-known-good.pb",
    "mask.key",
    "keys/checkpoint.key",
    "keys/ca.key",
    "keys/token.seed",
    "keys/config.seed",
    "keys/encryption.seed",
];

pub(super) type DataKey = Secret<[u8; 32]>;

/// Access to the key files of one data directory.
#[derive(Clone)]
pub struct KeyFiles(Option<Arc<Encryption>>);

struct Encryption {
    key: RandomizedNonceKey,
    /// The path and the contents of a new data key's file. It is written with the first key file, because
    /// a join and a restore need an empty directory.
    unsaved_data_key: Mutex<Option<(PathBuf, Vec<u8>)>>,
}

impl fmt::Debug for KeyFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "KeyFiles(encrypted)" } else { "KeyFiles(plain)" })
    }
}

impl KeyFiles {
    /// The access of a node without a wrapping key.
    pub const PLAIN: Self = Self(None);

    pub(super) fn encrypted(
        data_key: &DataKey,
        unsaved_data_key: Option<(PathBuf, Vec<u8>)>,
    ) -> io::Result<Self> {
        let key = RandomizedNonceKey::new(&AES_256_GCM, data_key.expose());
        let key = key.map_err(io::Error::other)?;
        let unsaved_data_key = Mutex::new(unsaved_data_key);
        Ok(Self(Some(Arc::new(Encryption { key, unsaved_data_key }))))
    }

    /// Returns the contents of a file, and decrypts them if they are encrypted.
    pub fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut bytes = fs::read(path)?;
        let Some(encrypted) = bytes.strip_prefix(ENCRYPTED_PREFIX) else { return Ok(bytes) };
        let Some(encryption) = &self.0 else {
            return Err(io::Error::other(
                "the file is encrypted, but this process has no `wrapping_key`; set that option, and restart the service",
            ));
        };

        let undecryptable = || {
            io::Error::other(format!(
                "the file is damaged, or was not encrypted with the key in this node's {DATA_KEY_FILE}; restore both from the same copy"
            ))
        };
        let nonce = encrypted.first_chunk::<NONCE_LEN>().ok_or_else(undecryptable)?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let mut ciphertext = bytes.split_off(ENCRYPTED_PREFIX.len() + NONCE_LEN);
        let opened = encryption.key.open_in_place(nonce, Aad::empty(), &mut ciphertext);
        Ok(opened.map_err(|_| undecryptable())?.to_vec())
    }

    /// Like [`Self::read`], but returns `None` if the file does not exist.
    pub fn read_if_exists(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        match self.read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            result => result.map(Some),
        }
    }

    /// Replaces or creates a file, atomically and durably. Only its owner can read it.
    pub fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.prepare(path, bytes)?.persist_replacing(path)
    }

    /// Like [`Self::write`], but fails with `AlreadyExists` if the file exists.
    pub fn create(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.prepare(path, bytes)?.persist_if_absent(path)
    }

    fn prepare(&self, path: &Path, bytes: &[u8]) -> io::Result<PendingFile> {
        let directory = atomic_file::directory_of(path);
        fs::create_dir_all(directory)?;

        let Some(encryption) = &self.0 else {
            return PendingFile::with_contents(directory, bytes, FileAccess::Private);
        };
        // The data key must be durable before any file that needs it.
        encryption.save_data_key()?;

        let mut ciphertext = bytes.to_vec();
        let nonce = encryption.key.seal_in_place_append_tag(Aad::empty(), &mut ciphertext);
        let nonce = nonce.map_err(io::Error::other)?;
        let contents = [ENCRYPTED_PREFIX, nonce.as_ref(), &ciphertext].concat();
        PendingFile::with_contents(directory, &contents, FileAccess::Private)
    }

    /// Encrypts the secrets in `data_dir` that are still plain. After a crash, the next call does the rest.
    pub(super) fn encrypt_existing(&self, data_dir: &Path) -> io::Result<()> {
        let (encrypted, plain) = list_secret_files(data_dir)?;
        // A lost data key must not be replaced with a new one, which would then block its restore.
        if let Some(path) = encrypted.first() {
            self.read(path).map_err(|error| name_file(path, &error))?;
        }

        for path in plain {
            let rewritten = fs::read(&path).and_then(|bytes| self.write(&path, &bytes));
            rewritten.map_err(|error| name_file(&path, &error))?;
            tracing::info!(file = %path.display(), "encrypted a key file");
        }
        Ok(())
    }
}

impl Encryption {
    fn save_data_key(&self) -> io::Result<()> {
        let mut unsaved = self.unsaved_data_key.lock();
        let Some((path, contents)) = unsaved.as_ref() else { return Ok(()) };

        // Another process may have created a data key meanwhile, and files may already depend on it.
        PendingFile::with_contents(atomic_file::directory_of(path), contents, FileAccess::Private)
            .and_then(|file| file.persist_if_absent(path))
            .map_err(|error| name_file(path, &error))?;
        *unsaved = None;
        Ok(())
    }
}

fn name_file(path: &Path, error: &io::Error) -> io::Error {
    io::Error::other(format!("{}: {error}", path.display()))
}

/// Returns the files in `data_dir` that hold a secret: the encrypted ones, and the plain ones.
fn list_secret_files(data_dir: &Path) -> io::Result<(Vec<PathBuf>, Vec<PathBuf>)> {
    let mut paths: Vec<PathBuf> = SECRET_FILES.iter().map(|name| data_dir.join(name)).collect();
    for entry in fs::read_dir(data_dir.join("keys")).into_iter().flatten() {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("token-") {
            paths.push(entry.path());
        }
    }

    let mut encrypted = Vec::new();
    let mut plain = Vec::new();
    for path in paths {
        match fs::read(&path) {
            Ok(bytes) if bytes.starts_with(ENCRYPTED_PREFIX) => encrypted.push(path),
            Ok(_) => plain.push(path),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(name_file(&path, &error)),
        }
    }
    Ok((encrypted, plain))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_new_data_key(directory: &Path, byte: u8) -> KeyFiles {
        let unsaved = (directory.join(DATA_KEY_FILE), vec![byte]);
        KeyFiles::encrypted(&Secret::new([byte; 32]), Some(unsaved)).expect("a key")
    }

    #[test]
    fn only_the_same_data_key_reads_an_encrypted_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let directory = directory.path();
        let seed = directory.join("keys/token-1.json");
        let has_secret = || fs::read(&seed).expect("a file").windows(6).any(|it| it == b"secret");
        KeyFiles::PLAIN.write(&seed, b"secret").expect("written");
        assert!(has_secret(), "the control");

        let files = with_new_data_key(directory, 1);
        files.encrypt_existing(directory).expect("encrypted");
        assert!(!has_secret());
        assert_eq!(files.read(&seed).expect("decrypted"), b"secret");
        assert!(KeyFiles::PLAIN.read(&seed).is_err());

        // Another data key reads nothing, and does not replace the first one.
        let other = with_new_data_key(directory, 2);
        assert!(other.encrypt_existing(directory).is_err());
        assert!(other.write(&seed, b"other").is_err());
        assert_eq!(fs::read(directory.join(DATA_KEY_FILE)).expect("a file"), [1]);
        assert_eq!(files.read(&seed).expect("decrypted"), b"secret");
    }
}
