//! Publishes the derived tables in the bucket, for workers, standby lakes and other engines.
//!
//! Order: files → publication → Delta logs → deletions. Each run first completes the previous one, so it can be interrupted anywhere.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use object_store::PutMode;
use parking_lot::Mutex;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::{Value, json};
use writ_audit::keys::SigningKey;
use writ_model::Timestamp;

use super::publication::{self, Publication, VERSIONS_DIRECTORY};
use super::{Bucket, BucketMirror, SignedObject, layout};
use crate::delta::table::file_error;
use crate::delta::{actions, delta_checkpoints, log};
use crate::derived::{self, DerivedManifest, DerivedTable, SignedDerivedManifest};
use crate::error::StoreError;

/// The longest that a change waits to be published. Each version lists every file, so a busy lake must not publish each step.
const PUBLICATION_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// The pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The number of versions whose publications and Delta logs are kept.
const VERSIONS_KEPT: u64 = 10;

/// Uploads a lake's derived tables.
#[derive(Debug)]
pub struct TablePublisher {
    bucket: Arc<Bucket>,
    mirror: Arc<BucketMirror>,
    /// The lake's directory.
    lake: PathBuf,
    key: Arc<SigningKey>,
    /// The time for which a replaced file stays in the bucket, for running queries.
    replaced_file_ttl: Duration,
    state: Mutex<PublisherState>,
}

#[derive(Debug, Default)]
struct PublisherState {
    /// The bucket's derived files, each with the time since which nothing refers to it. `None` until they are listed.
    files: Option<BTreeMap<String, Option<Instant>>>,
    /// The newest publication, if its Delta logs are known to be complete.
    latest: Option<Publication>,
    published_at: Option<Instant>,
    failed_at: Option<Instant>,
}

impl TablePublisher {
    /// Creates the publisher of the lake in `lake`. It writes only while `mirror` confirms that the lake is the writer.
    pub fn new(
        bucket: Arc<Bucket>,
        mirror: Arc<BucketMirror>,
        lake: PathBuf,
        key: Arc<SigningKey>,
        replaced_file_ttl: Duration,
    ) -> Self {
        Self { bucket, mirror, lake, key, replaced_file_ttl, state: Mutex::default() }
    }

    /// Uploads the files of a manifest that queries will use next. If that fails, the lake runs them without workers.
    pub(crate) fn upload_ahead_of_queries(&self, manifest: &DerivedManifest) {
        self.attempt(|state| self.upload_files(state, manifest));
    }

    /// Publishes `manifest` unless the last version is younger than `interval`, and deletes the files that are no longer needed.
    pub(crate) fn publish_if_due(
        &self,
        manifest: &DerivedManifest,
        interval: Duration,
        now: Timestamp,
    ) {
        self.attempt(|state| {
            if state
                .published_at
                .is_none_or(|at| at.elapsed() >= interval.min(PUBLICATION_INTERVAL_MAX))
            {
                self.publish(state, manifest, now, false)?;
            }
            self.delete_unused_files(state, manifest, self.replaced_file_ttl)
        });
    }

    /// Publishes the tables as they are on disk, even if they cover fewer records than before, and deletes all other files at once.
    pub fn publish_after_erasure(&self, now: Timestamp) -> Result<(), StoreError> {
        let state = &mut *self.state.lock();
        let manifest = derived::manifest_or_empty(&self.lake, self.key.public_keys());
        self.publish(state, &manifest, now, true)?;
        self.delete_unused_files(state, &manifest, Duration::ZERO)
    }

    fn attempt(&self, work: impl FnOnce(&mut PublisherState) -> Result<(), StoreError>) {
        let state = &mut *self.state.lock();
        if state.failed_at.is_none_or(|at| at.elapsed() >= RETRY_DELAY)
            && let Err(error) = work(state)
        {
            tracing::warn!(%error, "could not publish the derived tables in the bucket; will retry");
            state.failed_at = Some(Instant::now());
        }
    }

    fn remote_files<'s>(
        &self,
        state: &'s mut PublisherState,
    ) -> Result<&'s mut BTreeMap<String, Option<Instant>>, StoreError> {
        if state.files.is_none() {
            let lists =
                DerivedTable::all().map(|it| self.bucket.list(&publication::table_directory(it)));
            let mut names = lists.collect::<Result<Vec<_>, _>>()?.concat();
            // Other programs' objects stay, for `writ audit verify` to report.
            names.retain(|name| {
                name.rsplit('/').next().and_then(publication::file_object_name).as_ref()
                    == Some(name)
            });
            state.files = Some(names.into_iter().map(|name| (name, None)).collect());
        }
        Ok(state.files.get_or_insert_default())
    }

    fn put(&self, name: &str, bytes: Vec<u8>, mode: PutMode) -> Result<bool, StoreError> {
        self.bucket.put(name, &SignedObject::sign(name, bytes.into(), &self.key), mode)
    }

    /// Signs and uploads the files of `manifest` that the bucket lacks.
    fn upload_files(
        &self,
        state: &mut PublisherState,
        manifest: &DerivedManifest,
    ) -> Result<(), StoreError> {
        let remote_files = self.remote_files(state)?;
        for file in manifest.all_files() {
            let Some(name) = publication::file_object_name(&file.path) else { continue };
            if remote_files.contains_key(&name) {
                continue;
            }

            let path = self.lake.join(derived::DIRECTORY).join(&file.path);
            let bytes = std::fs::read(&path).map_err(file_error(&path))?;
            // Signing a tampered file would make it look authentic.
            if log::sha256_hex(&bytes) != file.sha256 {
                return Err(StoreError::State(format!("derived/{} was altered", file.path)));
            }

            self.put(&name, bytes, PutMode::Create)?;
            let unused_since = None;
            remote_files.insert(name, unused_since);
        }
        Ok(())
    }

    /// Publishes the derived tables that `manifest` lists as the next version in the bucket, where
    /// workers and other query engines read them. Does nothing if they equal the latest version.
    ///
    /// While the lake rebuilds its tables, readers should keep the complete ones. A version that
    /// covers fewer records than the latest is therefore published only with `may_shrink`.
    fn publish(
        &self,
        state: &mut PublisherState,
        manifest: &DerivedManifest,
        now: Timestamp,
        may_shrink: bool,
    ) -> Result<(), StoreError> {
        // `state.latest` caches the latest version. It is empty at startup and after a failure, so
        // we read it from the bucket, unless there is nothing to publish anyway.
        let may_publish = may_shrink || manifest.derived_end_index() > 0;
        if state.latest.is_none() && may_publish {
            state.latest = self.read_and_complete_latest_version()?;
        }
        if !Self::needs_new_version(state.latest.as_ref(), manifest, may_shrink) {
            return Ok(());
        }

        // The files go first, so that a publication never refers to a missing file.
        self.upload_files(state, manifest)?;
        // Only the bucket's current writer may publish, and another lake may have taken over.
        self.mirror.confirm_term()?;

        // `take` empties the cache, so that a failure below makes the next call read the bucket.
        let next = self.next_publication(state.latest.take(), manifest, now)?;
        let name = publication::version_object_name(next.version);
        let is_created = self.bucket.put_signed_json(&name, &next, &self.key)?;
        if !is_created {
            return Err(self.bucket.setup_error(format!(
                "{name} exists already; if this repeats, run `writ audit verify`"
            )));
        }

        // Other engines find the new version through the Delta logs.
        self.write_delta_logs(&next)?;
        self.delete_old_versions(next.version)?;

        state.latest = Some(next);
        state.published_at = Some(Instant::now());
        Ok(())
    }

    /// Reads the bucket's latest version and completes its Delta logs, because the run that
    /// published it may have been interrupted.
    fn read_and_complete_latest_version(&self) -> Result<Option<Publication>, StoreError> {
        let latest = self.bucket.read_latest_publication(self.key.public_keys())?;
        if let Some(latest) = &latest {
            self.write_delta_logs(latest)?;
        }
        Ok(latest)
    }

    /// Returns true if `manifest` should replace the `latest` version. Only with `may_shrink` may
    /// it cover fewer records.
    fn needs_new_version(
        latest: Option<&Publication>,
        manifest: &DerivedManifest,
        may_shrink: bool,
    ) -> bool {
        let Some(latest) = latest else { return !manifest.parts.is_empty() };

        // While the lake rebuilds its tables, other engines keep the complete ones.
        let published = &latest.manifest.derived;
        let has_caught_up = manifest.derived_end_index() >= published.derived_end_index();
        published != manifest && (may_shrink || has_caught_up)
    }

    fn next_publication(
        &self,
        previous: Option<Publication>,
        manifest: &DerivedManifest,
        now: Timestamp,
    ) -> Result<Publication, StoreError> {
        let (version, mut metadata) =
            previous.map_or_else(Default::default, |it| (it.version + 1, it.metadata));
        let at_ms = now.0.div_euclid(1_000);

        for (table, file) in manifest.parts.last().into_iter().flat_map(|part| &part.files) {
            let path = self.lake.join(derived::DIRECTORY).join(&file.path);
            let footer = ParquetRecordBatchReaderBuilder::try_new(
                std::fs::File::open(&path).map_err(file_error(&path))?,
            )?;
            let schema = actions::to_delta_struct_type(footer.schema().fields())?;
            metadata.entry(*table).or_insert_with(|| new_table_metadata(*table, at_ms))["schemaString"] =
                schema.to_string().into();
        }

        let manifest = SignedDerivedManifest::new(manifest.clone(), &self.key)
            .map_err(|error| StoreError::State(error.to_string()))?;
        Ok(Publication { version, at_ms, metadata, manifest })
    }

    /// Writes each table's commit and checkpoint for `current`, unless they exist.
    fn write_delta_logs(&self, current: &Publication) -> Result<(), StoreError> {
        self.mirror.confirm_term()?;

        // A commit lists the differences from the previous version.
        let previous = match current.version.checked_sub(1) {
            Some(version) => self.bucket.read_publication(version, self.key.public_keys())?,
            None => None,
        };

        for table in DerivedTable::OF_PARTS {
            let directory = publication::log_directory(table);
            let existing_names = self.bucket.list(&directory)?;

            let actions = current.checkpoint_actions(table);
            let commit_text = current.commit_text(table, previous.as_ref());
            let commit = (log::commit_name(current.version), commit_text.into());
            let checkpoint = delta_checkpoints::encode(current.version, &actions)?;

            for (file, bytes) in [commit, checkpoint] {
                let name = format!("{directory}/{file}");
                // MinIO closes the connection after it has refused an upload, which would fail the next one.
                if !existing_names.contains(&name) {
                    self.put(&name, bytes, PutMode::Create)?;
                }
            }

            // Point readers to the new checkpoint.
            let pointer_name = format!("{directory}/{}", delta_checkpoints::LAST_CHECKPOINT_FILE);
            let pointer = json!({ "version": current.version, "size": actions.len() });
            self.put(&pointer_name, pointer.to_string().into(), PutMode::Overwrite)?;
        }

        Ok(())
    }

    fn delete_old_versions(&self, latest: u64) -> Result<(), StoreError> {
        let Some(last_old) = latest.checked_sub(VERSIONS_KEPT) else { return Ok(()) };
        let is_old = |file: &str| {
            log::version_from_name(file)
                .or_else(|| delta_checkpoints::version_from_name(file))
                .is_some_and(|it| it <= last_old)
        };
        for directory in DerivedTable::OF_PARTS
            .map(publication::log_directory)
            .into_iter()
            .chain([VERSIONS_DIRECTORY.to_owned()])
        {
            let names = self.bucket.list(&directory)?;
            let mut old = names
                .iter()
                .filter(|name| layout::direct_child_name(&directory, name).is_some_and(is_old));
            old.try_for_each(|name| self.bucket.delete(name))?;
        }
        Ok(())
    }

    /// Deletes the derived tables' files in the bucket that have been unused for `ttl`. A file is
    /// in use if the local `manifest` or the latest published version lists it. The delay lets
    /// running queries finish reading it.
    fn delete_unused_files(
        &self,
        state: &mut PublisherState,
        manifest: &DerivedManifest,
        ttl: Duration,
    ) -> Result<(), StoreError> {
        let published = match &state.latest {
            Some(latest) => publication::file_object_names(&latest.manifest.derived),
            // Without a known published version, we normally wait. An erasure, which passes a `ttl`
            // of zero, cannot wait because the files hold the erased text.
            None if ttl.is_zero() => BTreeSet::new(),
            None => return Ok(()),
        };
        let local = publication::file_object_names(manifest);
        let used: BTreeSet<&String> = published.union(&local).collect();

        // A file's `ttl` starts when it is first seen to be unused.
        let remote = self.remote_files(state)?;
        let mut expired = Vec::new();
        for (name, unused_since) in remote.iter_mut() {
            if used.contains(name) {
                *unused_since = None;
                continue;
            }
            let since = unused_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= ttl {
                expired.push(name.clone());
            }
        }

        // Only the current writer may delete from the bucket.
        if !expired.is_empty() {
            self.mirror.confirm_term()?;
        }
        for name in expired {
            self.bucket.delete(&name)?;
            remote.remove(&name);
        }

        Ok(())
    }
}

fn new_table_metadata(table: DerivedTable, at_ms: i64) -> Value {
    json!({
        "id": uuid::Uuid::new_v4().to_string(),
        "name": table.name(),
        "description": "A table that Writ derives from its audit records",
        "format": { "provider": "parquet", "options": {} },
        "partitionColumns": [],
        "createdTime": at_ms,
        "configuration": {},
    })
}
