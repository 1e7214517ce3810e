//! Backups of a control plane: its keys and its event log in one encrypted file.
//!
//! The log is streamed from the running control plane. The keys are read from its local disk, so no
//! key is sent over the network.

use std::fs;
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};

use prost::Message;
use writ_control_core::{ChainLinks, EventReadError};
use writ_model::EventSeq;
use writ_node::atomic_file::{self, FileAccess, PendingFile};
use writ_node::{KeyFiles, NodeError};

use crate::pki::key_files::{KeysError, write_owner_only_file};
use crate::raft::StoreError;

mod file_format;
mod lake_recovery;
mod restore;

pub use crate::marker_files::{declare_restore, record_backup};
pub use file_format::{InvalidRecoveryKey, RecoveryKey, RecoveryKeyName, SealError};
use file_format::{PartOpener, PartSealer, RecoveryPublicKey};
pub use lake_recovery::{LakeEndpoint, UnprovenEvents};
pub(crate) use restore::{ClaimedDataDir, is_unfinished};
pub use restore::{RestoreSummary, restore};

/// The key directory, relative to the data directory.
const KEYS_DIR: &str = "keys";
/// The file in the key directory that holds the public key that backups are encrypted to.
const RECOVERY_PUBLIC_KEY_FILE: &str = "recovery.pub";

/// The files in the key directory that hold no secret, and so are never encrypted.
const PUBLIC_KEY_FILES: &[&str] = &["ca.pem", "in-use.json", RECOVERY_PUBLIC_KEY_FILE];

/// An error from creating or restoring a backup. No partial result is left behind.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The backup file could not be written or read.
    #[error("{path}: {source}")]
    Backup {
        /// The backup file.
        path: PathBuf,
        /// The underlying error.
        source: SealError,
    },
    /// The backup's path already exists.
    #[error("{0} already exists; choose another name for the backup")]
    Exists(PathBuf),
    /// The control plane sent a log with a broken hash chain.
    #[error("the event log is corrupt or was modified: {0}; no backup was written")]
    Log(String),
    /// The control plane stopped before it had sent the whole log.
    #[error("the control plane sent {received_seq} events of {last_seq}; try again")]
    Incomplete {
        /// The last event received.
        received_seq: u64,
        /// The last event in the log.
        last_seq: u64,
    },
    /// The restore would overwrite existing data.
    #[error(
        "{0} is not empty. If a control plane runs there, nothing needs to be restored; otherwise move the directory away, then restore again"
    )]
    NotEmpty(PathBuf),
    /// The data directory has another format, or its format file could not be written.
    #[error(transparent)]
    DataDirectory(#[from] NodeError),
    /// Another restore is writing to the same directory.
    #[error("another `writ cluster restore` is writing to {0}")]
    InUse(PathBuf),
    /// A file in the data directory could not be accessed.
    #[error("{path}: {source}; nothing was restored")]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The events written after the backup could not be recovered from the lake.
    #[error(
        "could not recover the events after the backup from the lake at {address}: {reason}. Nothing was restored. If the keys were rotated after this backup, use a later backup. Otherwise start the lake and try again, or pass --without-lake, which re-enables every principal that was disabled after the backup"
    )]
    Lake {
        /// The lake's address.
        address: String,
        /// The cause of the failure.
        reason: String,
    },
    /// The log was written by a newer version.
    #[error("this version of Writ is too old for this backup: {0}")]
    TooOld(io::Error),
    /// The keys in the backup do not match the keys recorded in its log.
    #[error("{0}: the keys in this backup do not match its event log; use an earlier backup")]
    ForeignKeys(PathBuf),
    /// A key file could not be read or written.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// The log store could not be opened.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// One separately encrypted unit of a backup. Empty fields are unused.
#[derive(Clone, PartialEq, Eq, Message)]
struct BackupPart {
    /// The control plane's key files.
    #[prost(message, repeated, tag = "1")]
    keys: Vec<KeyFile>,
    /// Events in their stored form, in order from the first event of the log.
    #[prost(string, repeated, tag = "2")]
    events: Vec<String>,
    /// The sequence number of the last event. Set only in the final part.
    #[prost(uint64, tag = "3")]
    end: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct KeyFile {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "vec", tag = "2")]
    bytes: Vec<u8>,
}

/// Returns all keys under `data_dir`, encrypted to `recipient`, for a node that joins the control
/// plane.
pub(crate) fn encrypt_keys(
    data_dir: &Path,
    recipient: &str,
    key_files: &KeyFiles,
) -> Result<Vec<u8>, String> {
    let recipient = RecoveryPublicKey::from_hex(recipient)
        .ok_or("the public key to encrypt the keys to is invalid")?;
    // The new node's backups use the same recovery key.
    let known = load_recovery_public_key(data_dir);
    let mut keys = read_key_files(data_dir, &known.unwrap_or(recipient), key_files)
        .map_err(|e| e.to_string())?;
    keys.retain(|file| file.name != RECOVERY_PUBLIC_KEY_FILE || known.is_some());
    let mut sealed = Vec::new();
    let sealer = PartSealer::new(&mut sealed, &recipient);
    let part = BackupPart { keys, ..BackupPart::default() };
    sealer.and_then(|mut sealer| sealer.write_part(&part)).map_err(|e| e.to_string())?;
    Ok(sealed)
}

/// Decrypts the output of [`encrypt_keys`] with `key`.
pub(crate) fn decrypt_keys(key: &RecoveryKey, sealed: &[u8]) -> Result<Vec<KeyFile>, SealError> {
    let mut opener = PartOpener::new(sealed, key)?;
    let BackupPart { keys, .. } = opener.read_part()?;
    opener.expect_eof()?;
    Ok(keys)
}

/// Reads all key files under `data_dir`, with `recipient` as the public recovery key. They are decrypted,
/// because the node that receives them may have another wrapping key.
fn read_key_files(
    data_dir: &Path,
    recipient: &RecoveryPublicKey,
    key_files: &KeyFiles,
) -> Result<Vec<KeyFile>, KeysError> {
    let dir = data_dir.join(KEYS_DIR);

    let mut files = vec![KeyFile {
        name: RECOVERY_PUBLIC_KEY_FILE.to_owned(),
        bytes: recipient.to_hex().into_bytes(),
    }];

    for entry in fs::read_dir(&dir).map_err(key_file_error(&dir))? {
        let path = entry.map_err(key_file_error(&dir))?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();

        // `recipient` takes the place of the recovery key on disk, and a temporary file is not a
        // complete key.
        if name == RECOVERY_PUBLIC_KEY_FILE || atomic_file::is_temporary(name) {
            continue;
        }

        let bytes = key_files.read(&path).map_err(key_file_error(&path))?;
        files.push(KeyFile { name: name.to_owned(), bytes });
    }

    Ok(files)
}

/// Returns a function that converts an I/O error into an error about the key file at `path`.
fn key_file_error(path: &Path) -> impl FnOnce(std::io::Error) -> KeysError {
    let path = path.to_owned();
    move |source| KeysError::File { path, source }
}

/// Returns the public recovery key that earlier backups were encrypted to, if any.
fn load_recovery_public_key(data_dir: &Path) -> Option<RecoveryPublicKey> {
    RecoveryPublicKey::from_hex(
        &fs::read_to_string(data_dir.join(KEYS_DIR).join(RECOVERY_PUBLIC_KEY_FILE)).ok()?,
    )
}

/// Stores the public half of `key` for future backups. Call this only after the key has been shown
/// to the operator, or nobody could decrypt them.
pub fn store_recovery_public_key(data_dir: &Path, key: &RecoveryKey) -> Result<(), KeysError> {
    write_owner_only_file(
        &data_dir.join(KEYS_DIR).join(RECOVERY_PUBLIC_KEY_FILE),
        key.public_key().to_hex().as_bytes(),
    )
}

/// A backup that is being written. Dropping it before it is finished removes the partial file.
pub struct BackupWriter {
    path: PathBuf,
    sealer: PartSealer<BufWriter<PendingFile>>,
    recovery_key: Option<RecoveryKey>,
    last: ChainLinks,
}

impl std::fmt::Debug for BackupWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupWriter").field("path", &self.path).finish_non_exhaustive()
    }
}

impl BackupWriter {
    /// Creates an encrypted backup file at `path`, and writes the key files under `data_dir` to it.
    ///
    /// A backup is encrypted to the public half of a recovery key, whose private half is needed to
    /// restore it. The previous backup's key is reused, unless `renewed` is true or there is none.
    pub fn begin(
        path: &Path,
        data_dir: &Path,
        renewed: bool,
        key_files: &KeyFiles,
    ) -> Result<Self, BackupError> {
        // A dangling symlink also counts as existing.
        if path.symlink_metadata().is_ok() {
            return Err(BackupError::Exists(path.to_owned()));
        }

        let failed = |source| BackupError::Backup { path: path.to_owned(), source };

        // Only the public half of an earlier recovery key is stored, so `recovery_key` is set only
        // if the key is new.
        let previous = if renewed { None } else { load_recovery_public_key(data_dir) };
        let (public_key, recovery_key) = match previous {
            Some(public_key) => (public_key, None),
            None => {
                let key = RecoveryKey::generate().map_err(failed)?;
                (key.public_key(), Some(key))
            }
        };

        let keys = read_key_files(data_dir, &public_key, key_files)?;
        let file = PendingFile::create(atomic_file::directory_of(path), FileAccess::Private);
        let file = file.map_err(|error| failed(error.into()))?;
        let sealer = PartSealer::new(BufWriter::new(file), &public_key).map_err(failed)?;

        // The first part of a backup holds the key files.
        let mut backup =
            Self { path: path.to_owned(), sealer, recovery_key, last: ChainLinks::default() };
        backup.write_part(&BackupPart { keys, ..BackupPart::default() })?;
        Ok(backup)
    }

    fn write_error(&self, source: impl Into<SealError>) -> BackupError {
        BackupError::Backup { path: self.path.clone(), source: source.into() }
    }

    fn write_part(&mut self, part: &BackupPart) -> Result<(), BackupError> {
        self.sealer.write_part(part).map_err(|error| self.write_error(error))
    }

    /// Appends the next events, in their stored form.
    pub fn append_events(&mut self, events: Vec<String>) -> Result<(), BackupError> {
        self.last = verify_chain(self.last, &events).map_err(BackupError::Log)?;
        self.write_part(&BackupPart { events, ..BackupPart::default() })
    }

    /// Completes the backup, which must end at event `last`, and makes it durable. Returns the
    /// recovery key if a new one was generated. That key is stored nowhere else.
    pub fn finish(mut self, last: EventSeq) -> Result<Option<RecoveryKey>, BackupError> {
        let received_seq = self.last.seq().0;
        let last_seq = last.0;
        if received_seq != last_seq {
            return Err(BackupError::Incomplete { received_seq, last_seq });
        }
        self.write_part(&BackupPart { end: last_seq, ..BackupPart::default() })?;
        let Self { path, sealer, recovery_key, .. } = self;
        let file = sealer.into_file().into_inner().map_err(io::Error::from);
        match file.and_then(|file| file.persist_replacing(&path)) {
            Ok(()) => Ok(recovery_key),
            Err(error) => Err(BackupError::Backup { path, source: error.into() }),
        }
    }
}

/// Verifies that `events` are intact and follow `last`. Returns the chain position of the final
/// event.
fn verify_chain(last: ChainLinks, events: &[String]) -> Result<ChainLinks, String> {
    events.iter().try_fold(last, |last, text| {
        let links = ChainLinks::parse_and_verify(text.as_bytes()).map_err(|error| match error {
            EventReadError::Newer(newer) => newer.to_string(),
            EventReadError::Damaged(reason) => reason,
        })?;
        links.check_follows(&last).map_err(|error| error.to_string())
    })
}
