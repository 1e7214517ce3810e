//! Restores a backup into the data directory of a control plane, completely or not at all.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{BufReader, ErrorKind};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

use writ_control_core::{
    ActorName, ChainLinks, Command, ControlState, Submission, chain_events, decide, fleet,
};
use writ_model::{Epoch, EventSeq, Timestamp};
use writ_node::KeyFiles;
use writ_node::directory::{self, DirectoryKind, FORMAT_FILE};
use writ_node::secrets::key_files::DATA_KEY_FILE;
use writ_node::{atomic_file, ensure_private_directory};

use super::file_format::PartOpener;
use super::lake_recovery::{LogEnd, recover_events};
use super::{
    BackupError, BackupPart, KEYS_DIR, KeyFile, LakeEndpoint, PUBLIC_KEY_FILES, RecoveryKey,
    SealError, UnprovenEvents,
};
use crate::pki::key_files::write_key_file;
use crate::pki::keys::ControlPlaneKeys;
use crate::ports::ControlPlanePorts;
use crate::raft::member_identity::MemberIdentity;
use crate::raft::peer_connector::PeerConnector;
use crate::raft::{Durability, EventStateMachine, RaftStore, member_identity};

/// The log directory, relative to the data directory.
const LOG_DIR: &str = "raft";
/// A marker file that exists while a data directory is incomplete. A control plane refuses to start
/// there.
const RESTORE_MARKER_FILE: &str = "restoring";
/// The only entry of an empty file system.
const LOST_AND_FOUND: &str = "lost+found";

/// The summary of a completed restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreSummary {
    /// The cluster's name.
    pub cluster: String,
    /// The last restored event.
    pub last: EventSeq,
    /// The time of that event.
    pub at: Timestamp,
    /// The epoch after that event.
    pub epoch: Epoch,
    /// The number of events that were written after the backup and recovered from the lake.
    pub recovered_events: u64,
    /// Further events in the lake that could not be proven and were not restored.
    pub unproven: Option<UnprovenEvents>,
}

/// Returns true if a restore into `data_dir` started and did not finish.
pub(crate) fn is_unfinished(data_dir: &Path) -> bool {
    data_dir.join(RESTORE_MARKER_FILE).exists()
}

fn io_error_at(path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    let path = path.to_owned();
    move |source| BackupError::File { path, source }
}

fn remove_path(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Returns true if an entry of this name may be in a data directory that counts as empty.
fn holds_no_data(name: &str) -> bool {
    [RESTORE_MARKER_FILE, FORMAT_FILE, DATA_KEY_FILE, LOST_AND_FOUND].contains(&name)
        || atomic_file::is_temporary(name)
}

/// A data directory that is being written. Dropping it before it is finished empties it again.
pub(crate) struct ClaimedDataDir {
    dir: PathBuf,
    /// The marker file. It is locked, because two concurrent restores would mix their backups.
    marker: File,
}

impl ClaimedDataDir {
    /// The log directory, relative to the data directory.
    pub(crate) const LOG_DIR: &str = LOG_DIR;

    /// Takes exclusive use of `dir` as the target of a restore. The directory must be empty, or
    /// hold the remains of an unfinished restore, which are discarded.
    pub(crate) fn claim(dir: &Path) -> Result<Self, BackupError> {
        directory::check_format(dir, DirectoryKind::Server)?;
        ensure_private_directory(dir).map_err(io_error_at(dir))?;

        let has_unfinished_restore = is_unfinished(dir);
        if !has_unfinished_restore && !has_no_data(dir).map_err(io_error_at(dir))? {
            return Err(BackupError::NotEmpty(dir.to_owned()));
        }

        // The marker file shows that a restore is unfinished, and its lock excludes a concurrent
        // restore.
        let path = dir.join(RESTORE_MARKER_FILE);
        let marker = OpenOptions::new().write(true).create_new(!has_unfinished_restore).open(&path);
        let marker = marker.map_err(io_error_at(&path))?;
        match marker.try_lock() {
            // Another restore may have finished between the check above and the lock. It removes
            // its marker before it unlocks, so the claim holds only if the marker still exists.
            Ok(()) if is_unfinished(dir) => {}
            Ok(()) | Err(TryLockError::WouldBlock) => {
                return Err(BackupError::InUse(dir.to_owned()));
            }
            Err(TryLockError::Error(error)) => return Err(io_error_at(&path)(error)),
        }

        let target = Self { dir: dir.to_owned(), marker };
        if has_unfinished_restore {
            // Discard the files of a restore that was killed.
            target.remove_restored_files().map_err(io_error_at(dir))?;
        }
        directory::ensure_format(dir, DirectoryKind::Server)?;
        target.sync().map_err(io_error_at(dir))?;
        Ok(target)
    }

    fn remove_restored_files(&self) -> io::Result<()> {
        member_identity::remove_identity_file(&self.dir)?;
        remove_path(&self.dir.join(LOG_DIR))?;
        remove_path(&self.dir.join(KEYS_DIR))
    }

    /// Makes the directory's entries durable.
    fn sync(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }

    pub(crate) fn write_keys(&self, keys: &[KeyFile], files: &KeyFiles) -> Result<(), BackupError> {
        let dir = self.dir.join(KEYS_DIR);
        ensure_private_directory(&dir).map_err(io_error_at(&dir))?;
        for KeyFile { name, bytes } in keys {
            let files =
                if PUBLIC_KEY_FILES.contains(&name.as_str()) { &KeyFiles::PLAIN } else { files };
            let mut parts = Path::new(name).components();
            let (Some(Component::Normal(name)), None) = (parts.next(), parts.next()) else {
                let source = io::Error::new(ErrorKind::InvalidData, "invalid key file name");
                return Err(BackupError::File { path: dir.join(name), source });
            };
            write_key_file(&dir.join(name), bytes, files)?;
        }
        Ok(())
    }

    /// Removes the marker, so that a control plane may start in the directory.
    pub(crate) fn finish(self) -> Result<(), BackupError> {
        let path = self.dir.join(RESTORE_MARKER_FILE);
        self.sync().and_then(|()| fs::remove_file(&path)).map_err(io_error_at(&path))?;
        self.sync().map_err(io_error_at(&self.dir))
    }
}

impl Drop for ClaimedDataDir {
    fn drop(&mut self) {
        // Remove the marker last, so that leftover files are not mistaken for a complete directory.
        if is_unfinished(&self.dir) && self.remove_restored_files().is_ok() {
            let _ = fs::remove_file(self.dir.join(FORMAT_FILE));
            let _ = fs::remove_file(self.dir.join(RESTORE_MARKER_FILE));
        }
        let _ = self.marker.unlock();
    }
}

/// Replays the log as startup would, so that errors surface during the restore.
fn replay_log(store: &Arc<RaftStore>, log: &Path) -> Result<Arc<ControlState>, BackupError> {
    let machine =
        EventStateMachine::open(Arc::clone(store)).map_err(|error| match error.kind() {
            ErrorKind::Unsupported => BackupError::TooOld(error),
            _ => io_error_at(log)(error),
        })?;
    let state = Arc::clone(&machine.watch_state().borrow());
    Ok(state)
}

/// Revokes the access in `state` that may have been revoked after the backup, because the later
/// events are unknown.
fn revoke_stale_access(store: &RaftStore, state: &ControlState, now: Timestamp) -> io::Result<()> {
    let submission = Submission {
        actor: ActorName::System,
        at: now.max(state.log.clock.at),
        command: Command::Fleet(fleet::FleetCommand::GoOnFromCopy),
    };
    let events = decide(state, &submission, &|_| Ok(())).map_err(io::Error::other)?;
    let events = chain_events(state, &submission, events).map_err(io::Error::other)?;
    let stored: Vec<String> = events.iter().map(|event| event.stored_json().to_owned()).collect();
    store.append_stored_events(store.chain_links(state.last)?.unwrap_or_default(), &stored)?;
    store.sync()
}

/// Restores the backup at `path` into `data_dir`, which must be empty. `key` decrypts the backup.
/// On error, `data_dir` is left as it was.
///
/// The lake (the audit store) has a copy of the log. If `lake` is given, the events that were
/// logged after the backup are recovered from it.
pub async fn restore(
    path: &Path,
    key: &RecoveryKey,
    data_dir: &Path,
    lake: Option<&LakeEndpoint>,
    ports: &ControlPlanePorts,
) -> Result<RestoreSummary, BackupError> {
    // The first part of the backup holds the key files, and the other parts hold the events.
    let backup_error = |source: SealError| BackupError::Backup { path: path.to_owned(), source };
    let file = File::open(path).map_err(|error| backup_error(error.into()))?;
    let mut backup = PartOpener::new(BufReader::new(file), key).map_err(backup_error)?;
    let BackupPart { keys: key_files, .. } = backup.read_part().map_err(backup_error)?;

    // If an error drops `target` before `finish`, it empties the directory again.
    let target = ClaimedDataDir::claim(data_dir)?;
    target.write_keys(&key_files, &ports.key_files)?;

    let log_dir = data_dir.join(LOG_DIR);
    let store = Arc::new(RaftStore::open(&log_dir, Durability::Synced)?);
    let last_in_backup = copy_events(backup, path, &store, &log_dir)?;
    let mut state = replay_log(&store, &log_dir)?;

    // The backup has no time of its own, and is at least as new as its last event.
    let last_event_micros = state.log.clock.at.0.try_into().unwrap_or_default();
    let made_at = UNIX_EPOCH + Duration::from_micros(last_event_micros);

    // The keys and the log must belong to the same cluster.
    let now = (ports.clock)();
    let keys = Arc::new(ControlPlaneKeys::load_or_generate(
        &data_dir.join(KEYS_DIR),
        now,
        &ports.random,
        &ports.key_files,
    )?);
    if !keys.has_token_key_in_log(&state) {
        return Err(BackupError::ForeignKeys(path.to_owned()));
    }

    // Recover the events that were written after the backup. `unproven` is the range of those that
    // had to be left out, because no signature covers them.
    let mut unproven = None;
    if let Some(lake) = lake {
        let end = LogEnd { links: last_in_backup, epoch: state.epoch };
        let connector = lake_connector(lake, &keys, ports);
        let failed = |reason| BackupError::Lake { address: lake.address.clone(), reason };
        unproven = recover_events(&store, end, &connector, lake).await.map_err(failed)?;
        store.sync().map_err(io_error_at(&log_dir))?;
        state = replay_log(&store, &log_dir)?;
    }

    // This fails if the keys were rotated after the backup.
    keys.apply_rotations(&state)?;

    // If later events are unknown, access that the state grants may since have been revoked.
    if lake.is_none() || unproven.is_some() {
        revoke_stale_access(&store, &state, now).map_err(io_error_at(&log_dir))?;
    }

    drop(store);
    target.finish()?;

    // The restore is complete, so failures to write these two marker files are ignored. The first
    // records the backup's time. The second tells the control plane that its log may be out of
    // date, so that it accepts a newer configuration from a node.
    let _ = crate::marker_files::record_backup_at(data_dir, made_at);
    let _ = crate::marker_files::declare_restore(data_dir);

    Ok(RestoreSummary {
        cluster: state.cluster.clone(),
        last: state.last,
        at: state.log.clock.at,
        epoch: state.epoch,
        recovered_events: state.last.0 - last_in_backup.seq().0,
        unproven,
    })
}

/// Copies the events in the remaining parts of `backup` to `store`, and returns the end of the log.
/// `path` and `log_dir` are their locations, for error messages.
fn copy_events(
    mut backup: PartOpener<BufReader<File>>,
    path: &Path,
    store: &RaftStore,
    log_dir: &Path,
) -> Result<ChainLinks, BackupError> {
    let refused = |source: SealError| BackupError::Backup { path: path.to_owned(), source };

    // Only the final part has an `end`, which is the sequence number of the last event.
    let mut last = ChainLinks::default();
    let declared_end = loop {
        let BackupPart { events, end, .. } = backup.read_part().map_err(refused)?;
        last = store.append_stored_events(last, &events).map_err(io_error_at(log_dir))?;
        if end > 0 {
            break end;
        }
    };

    backup.expect_eof().map_err(refused)?;
    if declared_end != last.seq().0 {
        return Err(refused(SealError::Altered));
    }
    store.sync().map_err(io_error_at(log_dir))?;
    Ok(last)
}

/// Returns a connector that authenticates to `lake` as the restored control plane.
fn lake_connector(
    lake: &LakeEndpoint,
    keys: &Arc<ControlPlaneKeys>,
    ports: &ControlPlanePorts,
) -> PeerConnector {
    let identity =
        MemberIdentity { id: lake.node_id, log: String::new(), founder_id: lake.node_id };
    PeerConnector { keys: Arc::clone(keys), clock: ports.clock.clone(), identity }
}

/// Returns true if no entry of `dir` holds data.
fn has_no_data(dir: &Path) -> io::Result<bool> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        names.push(entry?.file_name());
    }
    Ok(names.iter().all(|name| holds_no_data(&name.to_string_lossy())))
}
