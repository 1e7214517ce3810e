//! Keeps a lake's directory and its bucket in sync.
//!
//! Commits and checkpoints go to the bucket first, with a conditional write that fails if their
//! number is taken. If two lakes share a bucket, one of them therefore learns that it is
//! superseded, and the history never forks (L1, L3). Files that are only optimizations are uploaded
//! later. A [promotion](super::writers) supersedes the former writer too.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use object_store::PutMode;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use writ_audit::checkpoint::SignedCheckpoint;
use writ_audit::keys::SigningKey;

use super::layout::{
    self, CHECKPOINTS, DELTA_LOG_DIRECTORY, RECORDS_FILE, SNAPSHOTS, SupersedingFiles,
};
use super::{Bucket, SignedObject, WriterTerm, follow};
use crate::checkpoints::{self, checkpoint_bundles};
use crate::delta::log;
use crate::delta::log::DeltaLog;
use crate::delta::table::{DataFile, file_error};
use crate::error::StoreError;
use crate::lake_state::LakeState;

/// The interval between background syncs of the files that are not uploaded immediately.
const SYNC_INTERVAL: Duration = Duration::from_secs(20);
/// The interval at which an idle lake checks that it is still the writer.
const TERM_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The number of downloaded files between progress messages at startup.
const PROGRESS_INTERVAL_FILES: usize = 100;

/// Synchronizes a lake's directory with its bucket.
#[derive(Debug)]
pub struct BucketMirror {
    bucket: Arc<Bucket>,
    lake: PathBuf,
    key: Arc<SigningKey>,
    /// The objects that are known to be in the bucket.
    remote_objects: Mutex<BTreeSet<String>>,
    /// The bucket's contents of the mutable files. Locked during a sync.
    mutable_files: Mutex<BTreeMap<String, Bytes>>,
    /// True once the bucket has accepted a commit from this process. After that, no lake that
    /// started earlier can commit its files.
    has_committed: AtomicBool,
    /// The version of the last commit that this process has read or tried to write.
    version: AtomicU64,
    /// The file that the last commit adds. While that commit is in doubt, the table may need the
    /// file even though it is not visible locally.
    last_added_file: Mutex<Option<String>>,
    superseded: CancellationToken,
    /// This lake's term as the writer. `None` for a standby.
    term: Option<WriterTerm>,
    /// Set when the term has ended: the promoted lake, or `None` if the bucket has lost the term.
    successor: OnceLock<Option<String>>,
    /// True if the last check of the term succeeded.
    is_term_confirmed: AtomicBool,
    /// True if the bucket had commits that the directory lacked.
    was_behind: bool,
}

impl BucketMirror {
    /// Creates the mirror that keeps the directory `lake` and `bucket` in sync, and downloads every
    /// file that the directory lacks, except data files.
    ///
    /// The bucket must have been [claimed](super::claim) with `key`. `term` is this lake's period
    /// as the bucket's writer. A standby passes `None`, and its mirror never writes to the bucket.
    pub fn attach(
        bucket: Arc<Bucket>,
        lake: PathBuf,
        key: Arc<SigningKey>,
        term: Option<WriterTerm>,
    ) -> Result<Self, StoreError> {
        let local_names = layout::list_local_metadata(&lake)?;
        let mut remote_names = BTreeSet::new();

        // Checkpoints refer to commits, and commits refer to data files. Another lake may be
        // writing, so we list them in that order, to see everything that a listed file refers to.
        for directory in layout::METADATA_DIRECTORIES.into_iter().chain([RECORDS_FILE]) {
            remote_names.extend(bucket.list(directory)?);
        }

        // The directory is behind if the bucket has a commit that the directory lacks.
        let was_behind = remote_names
            .difference(&local_names)
            .any(|name| layout::parse_commit_version(name).is_some());
        let mirror = Self {
            bucket,
            lake,
            key,
            remote_objects: Mutex::new(remote_names.clone()),
            mutable_files: Mutex::default(),
            has_committed: AtomicBool::new(false),
            version: AtomicU64::new(0),
            last_added_file: Mutex::default(),
            superseded: CancellationToken::new(),
            term,
            successor: OnceLock::new(),
            is_term_confirmed: AtomicBool::new(true),
            was_behind,
        };

        mirror.check_history_not_diverged(&local_names, &remote_names)?;

        // Metadata is checked by its signature, so no hash accompanies the names.
        let mut missing_metadata = Vec::new();
        for name in remote_names.difference(&local_names) {
            let is_data_file = layout::direct_child_name(RECORDS_FILE, name).is_some();
            if !is_data_file {
                missing_metadata.push((name.as_str(), None));
            }
        }
        mirror.download(missing_metadata)?;
        follow::remove_superseded_files(&mirror.lake, &local_names, &remote_names)?;

        Ok(mirror)
    }

    /// Returns true if the bucket had commits that the directory lacked.
    pub fn was_directory_behind(&self) -> bool {
        self.was_behind
    }

    pub(super) fn remote_names(&self) -> BTreeSet<String> {
        self.remote_objects.lock().clone()
    }

    /// Returns true if the bucket has the directory's latest checkpoint. Their logs have no commit in common once the directory is far behind.
    fn has_latest_local_checkpoint(&self, there: &BTreeSet<String>) -> Result<bool, StoreError> {
        let Some(latest) = checkpoint_bundles::read_latest(&self.lake)? else { return Ok(false) };
        let holds_it = |name: &&String| {
            let numbers = layout::direct_child_name(CHECKPOINTS, name)
                .and_then(checkpoint_bundles::parse_checkpoint_range);
            numbers.is_some_and(|it| it.contains(&latest.content.number))
        };
        let Some(name) = there.iter().rfind(holds_it) else { return Ok(false) };
        let Some(object) = self.bucket.get(name)? else { return Ok(false) };
        // The reader needs a file of this name, which must not join the directory's checkpoints yet.
        let scratch = self.lake.join("scratch");
        layout::store_download(&self.lake, &format!("scratch/{name}"), &object.bytes)?;
        let found = checkpoint_bundles::open_file(&scratch.join(name))
            .is_ok_and(|mut all| all.any(|it| it.is_ok_and(|it| it == latest)));
        std::fs::remove_dir_all(&scratch).map_err(file_error(&scratch))?;
        Ok(found)
    }

    /// Checks that one history extends the other. Comparing the last common commit suffices,
    /// because each commit holds the hash of the previous one.
    fn check_history_not_diverged(
        &self,
        local_names: &BTreeSet<String>,
        remote_names: &BTreeSet<String>,
    ) -> Result<(), StoreError> {
        // A history without commits cannot conflict with another.
        let is_commit = |name: &&String| layout::parse_commit_version(name).is_some();
        let Some(last_local) = local_names.iter().rfind(is_commit) else { return Ok(()) };
        let Some(first_remote) = remote_names.iter().find(is_commit) else { return Ok(()) };

        let last_common = local_names.intersection(remote_names).filter(is_commit).last();
        let reason = if let Some(name) = last_common {
            let remote_bytes = self.bucket.get(name)?.map(|object| object.bytes);
            let local_bytes = self.read_lake_file(name)?;
            if remote_bytes == local_bytes {
                return Ok(());
            }
            format!("its {name} differs from the one in {}", self.lake.display())
        } else {
            // The bucket removes old commits, so a directory that is far behind shares none with
            // it. The directory's latest checkpoint then shows whether the history is the same.
            let is_directory_behind = last_local < first_remote;
            if is_directory_behind && self.has_latest_local_checkpoint(remote_names)? {
                return Ok(());
            }
            format!("it has no commit in common with {}", self.lake.display())
        };

        Err(self.bucket.setup_error(format!(
        "{reason}; to use the bucket's data, move that directory away; to use the directory's data, configure an empty bucket"
    )))
    }

    /// Copies missing data files in both directions, and uploads all other files that the bucket
    /// lacks.
    pub(crate) fn copy_missing_files_both_ways(&self, log: &DeltaLog) -> Result<(), StoreError> {
        self.version.store(log.version, Ordering::SeqCst);
        self.download_data_files(log)?;
        log.files.values().try_for_each(|listed| self.upload_data_file(&listed.file))?;
        // As on disk, keep data files that no commit refers to: they may be the only copy of their
        // records.
        let there = self.remote_names();
        let committed = log.position.frontier.size();
        let is_newer = |name: &&String| {
            layout::parse_data_file_range(name)
                .is_some_and(|(first, n)| first.saturating_add(n) > committed)
                && !self.lake.join(name).exists()
        };
        self.download(there.iter().filter(is_newer).map(|name| (name.as_str(), None)).collect())?;
        self.upload_metadata(&mut self.mutable_files.lock())?;
        tracing::info!(bucket = ?self.bucket, records = committed, "the bucket is up to date");
        Ok(())
    }

    /// Downloads the files of `log` that the directory lacks.
    pub(super) fn download_data_files(&self, log: &DeltaLog) -> Result<(), StoreError> {
        let names: Vec<_> =
            log.files.values().map(|it| (data_file_object_name(&it.file), &it.sha256)).collect();
        let missing = names.iter().filter(|(name, _)| !self.lake.join(name).exists());
        self.download(
            missing.map(|(name, sha256)| (name.as_str(), Some(sha256.as_str()))).collect(),
        )
    }

    /// Downloads `files` from the bucket into the lake's directory, and checks that each is
    /// authentic.
    ///
    /// Each entry is a name and an optional SHA-256. A data file that the table needs comes with
    /// the hash from its commit, and must match it. Any other file must carry the lake's signature.
    pub(super) fn download(&self, files: Vec<(&str, Option<&str>)>) -> Result<(), StoreError> {
        let total = files.len();
        for (done, (name, sha256)) in files.into_iter().enumerate() {
            if total > PROGRESS_INTERVAL_FILES && done.is_multiple_of(PROGRESS_INTERVAL_FILES) {
                tracing::info!(done, all = total, bucket = ?self.bucket, "copying the lake's files");
            }

            // Request only what the bucket has listed, because a commit could name any path.
            let is_listed = self.remote_objects.lock().contains(name);
            let object = if is_listed { self.bucket.get(name)? } else { None };

            // A file is authentic if it has the committed hash or, lacking one, a valid signature.
            let is_authentic = |object: &SignedObject| match sha256 {
                Some(committed) => log::sha256_hex(&object.bytes) == committed,
                None => object.is_signed_by(name, self.key.public_keys()),
            };

            let is_needed_by_table = sha256.is_some();
            match object {
                Some(object) if is_authentic(&object) => {
                    layout::store_download(&self.lake, name, &object.bytes)?
                }
                // Old files may have been removed since the listing.
                None if !is_needed_by_table => {}
                // Somebody else wrote this object. That is harmless unless it poses as a commit,
                // checkpoint or snapshot, which define the lake's contents.
                Some(_) if !is_needed_by_table && !layout::is_history_file(name) => {
                    tracing::warn!(
                        name,
                        "ignoring an object in the bucket that this lake did not write"
                    );
                }
                // A needed file is missing or altered, or a history file is forged.
                _ => {
                    return Err(self.bucket.setup_error(format!(
                        "{name} is missing, or not as the lake wrote and signed it. Find out who else writes there; `writ audit verify {:?}` \
                         shows details. To start the lake, restore that object, or delete it if the lake never wrote it",
                        self.bucket
                    )));
                }
            }
        }

        Ok(())
    }

    /// Reads a local file. Returns `None` if it no longer exists.
    fn read_lake_file(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        let path = self.lake.join(name);
        match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            bytes => bytes.map(|bytes| Some(bytes.into())).map_err(file_error(&path)),
        }
    }

    fn upload_data_file(&self, file: &DataFile) -> Result<(), StoreError> {
        let name = data_file_object_name(file);
        if self.remote_objects.lock().contains(&name) {
            return Ok(());
        }
        let path = self.lake.join(&name);
        self.sign_and_upload_new_object(
            name,
            std::fs::read(&path).map_err(file_error(&path))?.into(),
        )
    }

    fn sign_and_upload_new_object(&self, name: String, bytes: Bytes) -> Result<(), StoreError> {
        let object = SignedObject::sign(&name, bytes, &self.key);
        self.fail_if_superseded(
            self.superseded.is_cancelled()
                || !self.bucket.put_immutable(&name, &object, self.key.public_keys())?,
        )?;
        self.remote_objects.lock().insert(name);
        Ok(())
    }

    /// Uploads a commit and the file that it adds. After an error the commit may have taken effect,
    /// or still may, so only the identical commit may be retried.
    pub(crate) fn upload_commit(
        &self,
        version: u64,
        text: &str,
        added: Option<&DataFile>,
    ) -> Result<(), StoreError> {
        *self.last_added_file.lock() = added.map(data_file_object_name);
        added.map_or(Ok(()), |file| self.upload_data_file(file))?;
        self.version.store(version, Ordering::SeqCst);
        self.sign_and_upload_new_object(commit_object_name(version), text.to_owned().into())?;
        self.check_version_not_pruned(version)?;
        self.confirm_term()?;
        self.has_committed.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Uploads a checkpoint, with the same retry rule as for a commit.
    pub(crate) fn upload_checkpoint(&self, signed: &SignedCheckpoint) -> Result<(), StoreError> {
        self.check_no_newer_commit()?;
        let name = format!("{CHECKPOINTS}/{}", checkpoints::file_name(signed.content.number));
        self.sign_and_upload_new_object(name, checkpoints::render(signed).into())
    }

    /// Uploads the local files that the bucket lacks, except data files. Returns the names of the
    /// immutable files that are then in both places.
    ///
    /// Most files never change once written, but a few (the mutable ones) are overwritten.
    /// `uploaded` holds what the bucket has for each of those, and is updated here.
    fn upload_metadata(
        &self,
        uploaded: &mut BTreeMap<String, Bytes>,
    ) -> Result<BTreeSet<String>, StoreError> {
        let first_listing = layout::list_local_metadata(&self.lake)?;
        let (mutable_names, mut immutable_names): (BTreeSet<_>, _) =
            first_listing.into_iter().partition(|name| layout::is_mutable(name));

        // A mutable file refers to immutable ones, which must reach the bucket before it does. The
        // lake keeps writing meanwhile, so we read the mutable files first, then list the immutable
        // ones again and upload them, and upload the mutable ones last.
        let mut mutable_files = Vec::new();
        for name in mutable_names {
            if let Some(bytes) = self.read_lake_file(&name)? {
                mutable_files.push((name, bytes));
            }
        }

        // Upload the immutable files that the bucket lacks.
        let second_listing = layout::list_local_metadata(&self.lake)?;
        immutable_names.extend(second_listing.into_iter().filter(|name| !layout::is_mutable(name)));
        let missing: Vec<String> =
            immutable_names.difference(&self.remote_objects.lock()).cloned().collect();
        for name in missing {
            let Some(bytes) = self.read_lake_file(&name)? else {
                // The file was deleted after it was listed.
                immutable_names.remove(&name);
                continue;
            };
            self.sign_and_upload_new_object(name, bytes)?;
        }

        // Upload the mutable files that have changed since their last upload.
        for (name, bytes) in mutable_files {
            let is_unchanged = uploaded.get(&name) == Some(&bytes);
            if is_unchanged {
                continue;
            }
            let object = SignedObject::sign(&name, bytes.clone(), &self.key);
            self.bucket.put(&name, &object, PutMode::Overwrite)?;
            uploaded.insert(name, bytes);
        }

        Ok(immutable_names)
    }

    /// Asks the bucket whether this lake is still the writer. Fails if it is not, or if the bucket does not answer.
    pub fn confirm_term(&self) -> Result<(), StoreError> {
        let Some(term) = &self.term else { return self.fail_if_superseded(true) };
        let next = self.bucket.read_term(term.number.saturating_add(1), self.key.public_keys());
        self.is_term_confirmed.store(matches!(next, Ok(None)), Ordering::Relaxed);
        self.fail_if_superseded(
            next?.map(|next| self.successor.get_or_init(|| Some(next.lake))).is_some(),
        )
    }

    /// Like [`Self::confirm_term`], but also fails if the bucket no longer has this lake's own term, because it was emptied or set back.
    pub fn confirm_term_and_bucket(&self) -> Result<(), StoreError> {
        self.confirm_term()?;
        let own = self
            .term
            .as_ref()
            .map(|it| self.bucket.read_term(it.number, self.key.public_keys()))
            .transpose()?
            .flatten();
        self.fail_if_superseded(
            (own != self.term).then(|| self.successor.get_or_init(|| None)).is_some(),
        )
    }

    /// Returns true if the bucket confirmed this lake as the writer when it was last asked.
    pub fn is_term_confirmed(&self) -> bool {
        self.is_term_confirmed.load(Ordering::Relaxed)
    }

    /// Confirms the term periodically, until the future is dropped.
    pub async fn confirm_term_periodically(self: Arc<Self>) {
        loop {
            tokio::time::sleep(TERM_CHECK_INTERVAL).await;
            let mirror = Arc::clone(&self);
            // The periodic sync logs the same errors.
            let _noted =
                tokio::task::spawn_blocking(move || mirror.confirm_term_and_bucket()).await;
        }
    }

    /// Fails if another lake has committed a later version. An idle lake would not notice
    /// otherwise.
    fn check_no_newer_commit(&self) -> Result<(), StoreError> {
        self.confirm_term()?;
        let version = self.version.load(Ordering::SeqCst);
        let is_passed = self.bucket.get(&commit_object_name(version + 1))?.is_some()
            || self.has_snapshot_at_or_after(version + 1)?;
        self.fail_if_superseded(is_passed && self.version.load(Ordering::SeqCst) == version)
    }

    /// Fails if another lake is so far ahead that it has already removed its commit `version`,
    /// leaving the name free. A lake does that only after uploading a later snapshot, and this
    /// lake's snapshots are all of earlier commits.
    fn check_version_not_pruned(&self, version: u64) -> Result<(), StoreError> {
        self.fail_if_superseded(self.has_snapshot_at_or_after(version)?)
    }

    /// Returns true if the bucket has a snapshot of version `least` or later.
    fn has_snapshot_at_or_after(&self, least: u64) -> Result<bool, StoreError> {
        let names = self.bucket.list(SNAPSHOTS)?;
        let versions = names.iter().filter_map(|name| layout::direct_child_name(SNAPSHOTS, name));
        Ok(versions.filter_map(log::version_from_name).any(|version| version >= least))
    }

    fn fail_if_superseded(&self, is_superseded: bool) -> Result<(), StoreError> {
        if is_superseded {
            self.superseded.cancel();
        }
        match self.superseded.is_cancelled() {
            true => Err(self.superseded_error()),
            false => Ok(()),
        }
    }

    /// Brings the bucket up to date. An object that is missing locally is deleted only if another
    /// file supersedes it, so losing the disk deletes nothing.
    pub fn sync_bucket(&self, shared: &LakeState) -> Result<(), StoreError> {
        let mut mutable_files = self.mutable_files.lock();
        self.check_no_newer_commit()?;
        let synced_names = self.upload_metadata(&mut mutable_files)?;

        // Until this process has committed, an earlier lake could still commit the bucket's files.
        if !self.has_committed.load(Ordering::Relaxed) {
            return Ok(());
        }

        // Snapshots go first. If one outlived the commits after it, the verifier would miss them.
        let mut obsolete = self.find_obsolete_objects(shared, &synced_names);
        obsolete.sort_by_key(|name| layout::direct_child_name(SNAPSHOTS, name).is_none());
        for name in obsolete {
            self.bucket.delete(&name)?;
            self.remote_objects.lock().remove(&name);
        }
        Ok(())
    }

    /// Returns the objects that may be deleted from the bucket. `synced_names` lists the immutable
    /// files that are both on disk and in the bucket.
    fn find_obsolete_objects(
        &self,
        shared: &LakeState,
        synced_names: &BTreeSet<String>,
    ) -> Vec<String> {
        // Only an object that is certainly missing locally may be deleted.
        let mut obsolete: Vec<String> = self.remote_objects.lock().iter().cloned().collect();
        obsolete.retain(|name| matches!(self.lake.join(name).try_exists(), Ok(false)));

        // The table needs its current data files. It may also need the file of the last commit, if
        // that commit failed here but reached the bucket.
        let committed_records = shared.position().frontier.size();
        let mut needed: BTreeSet<String> = self.last_added_file.lock().iter().cloned().collect();
        needed.extend(shared.files().iter().map(data_file_object_name));

        // An old commit or checkpoint may go once a snapshot or a bundle of checkpoints has
        // replaced it in both places. A data file is recognized by the range of records in its
        // name.
        let superseding = SupersedingFiles::from_names(synced_names);
        obsolete.retain(|name| {
            let Some((first, count)) = layout::parse_data_file_range(name) else {
                return superseding.supersedes(name);
            };
            // A data file with uncommitted records may be their only copy.
            let is_fully_committed = first.saturating_add(count) <= committed_records;
            is_fully_committed && !needed.contains(name)
        });
        obsolete
    }

    /// Syncs the bucket periodically until `stop` is cancelled.
    pub async fn sync_periodically(
        self: Arc<Self>,
        shared: Arc<LakeState>,
        stop: CancellationToken,
    ) {
        while stop.run_until_cancelled(tokio::time::sleep(SYNC_INTERVAL)).await.is_some() {
            let mirror = Arc::clone(&self);
            let shared = Arc::clone(&shared);
            if let Ok(Err(error)) =
                tokio::task::spawn_blocking(move || mirror.sync_bucket(&shared)).await
            {
                tracing::warn!(%error, "could not clean up the bucket; all records are stored; will retry");
            }
        }
    }

    /// Waits until another lake has written what this one was about to write. This lake then writes
    /// nothing more.
    pub async fn wait_superseded(&self) -> StoreError {
        self.superseded.cancelled().await;
        // The promoted lake's first commit may have been noticed before its term.
        let _superseded = crate::ingest::run_blocking(|| self.confirm_term());
        self.superseded_error()
    }

    fn superseded_error(&self) -> StoreError {
        match self.successor.get() {
            Some(Some(writer)) => StoreError::NotTheWriter(writer.clone()),
            Some(None) => self.bucket.setup_error("it no longer names this lake as its writer, so somebody has emptied it or set it back; find out who, and start the lake again to upload what is missing"),
            None => StoreError::Superseded(self.bucket.address.clone()),
        }
    }
}

fn commit_object_name(version: u64) -> String {
    format!("{DELTA_LOG_DIRECTORY}/{}", log::commit_name(version))
}

fn data_file_object_name(file: &DataFile) -> String {
    format!("{RECORDS_FILE}/{}", file.path)
}
