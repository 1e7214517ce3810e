//! The derived tables as they are stored in a bucket, and the code that reads them back.
//!
//! | Object | Content |
//! |---|---|
//! | `derived/TABLE/FILE` | A file of the table. |
//! | `derived/versions/N.json` | A [`Publication`]: the manifest of all tables. |
//! | `derived/TABLE/_delta_log/` | For other engines, a Delta commit and a checkpoint of each version. They follow from the publications. |

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use writ_audit::keys::CheckpointKeys;

use super::{Bucket, layout};
use crate::delta::table::file_error;
use crate::delta::{actions, log};
use crate::derived::{
    self, DerivedFile, DerivedManifest, DerivedTable, MANIFEST_FILE, SignedDerivedManifest,
};
use crate::error::StoreError;

pub(super) const VERSIONS_DIRECTORY: &str = "derived/versions";

/// One version of all derived tables.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Publication {
    /// Its number, which is also the version of each Delta table.
    pub(super) version: u64,
    /// Its time, in milliseconds of Unix time.
    pub(super) at_ms: i64,
    /// The Delta `metaData` action of each table.
    pub(super) metadata: BTreeMap<DerivedTable, Value>,
    pub(super) manifest: SignedDerivedManifest,
}

pub(super) fn table_directory(table: DerivedTable) -> String {
    format!("{}/{}", derived::DIRECTORY, table.name())
}

pub(super) fn log_directory(table: DerivedTable) -> String {
    format!("{}/{}", table_directory(table), log::DIRECTORY)
}

pub(super) fn version_object_name(version: u64) -> String {
    format!("{VERSIONS_DIRECTORY}/{}", log::commit_name(version))
}

/// Returns the object of a derived file, or `None` if no derived file has such a name.
pub(super) fn file_object_name(file: &str) -> Option<String> {
    DerivedTable::from_file_name(file).map(|table| format!("{}/{file}", table_directory(table)))
}

/// Returns the objects of all files in `manifest`.
pub(super) fn file_object_names(manifest: &DerivedManifest) -> BTreeSet<String> {
    manifest.all_files().filter_map(|file| file_object_name(&file.path)).collect()
}

impl Publication {
    /// Returns the files of a Delta table by name. Empty files are left out.
    fn table_files(&self, table: DerivedTable) -> BTreeMap<&str, &DerivedFile> {
        let files = self.manifest.derived.table_files_newest_first(table, 0);
        files.into_iter().filter(|it| it.rows > 0).map(|it| (it.path.as_str(), it)).collect()
    }

    fn add_action(&self, file: &DerivedFile) -> Value {
        json!({ "add": {
            "path": file.path,
            "partitionValues": {},
            "size": file.size_bytes,
            "modificationTime": self.at_ms,
            "dataChange": true,
            "stats": json!({ "numRecords": file.rows }).to_string(),
            "tags": { actions::SHA256_TAG: file.sha256 },
        } })
    }

    fn definition_actions(&self, table: DerivedTable) -> [Value; 2] {
        [
            json!({ "protocol": actions::protocol_action() }),
            json!({ "metaData": self.metadata.get(&table) }),
        ]
    }

    /// Returns the actions of this version's Delta checkpoint.
    pub(super) fn checkpoint_actions(&self, table: DerivedTable) -> Vec<Value> {
        self.definition_actions(table)
            .into_iter()
            .chain(self.table_files(table).into_values().map(|it| self.add_action(it)))
            .collect()
    }

    /// Returns the Delta commit that leads from `previous` to this version.
    pub(super) fn commit_text(&self, table: DerivedTable, previous: Option<&Self>) -> String {
        let now = self.table_files(table);
        let before = previous.map(|it| it.table_files(table)).unwrap_or_default();
        let records = self.manifest.derived.derived_end_index();
        let mut all = vec![
            json!({ "commitInfo": { "timestamp": self.at_ms, "operation": "WRITE", "userMetadata": format!("records before {records}") } }),
        ];
        if previous.and_then(|it| it.metadata.get(&table)) != self.metadata.get(&table) {
            all.extend(self.definition_actions(table));
        }
        let removed = before.keys().filter(|name| !now.contains_key(*name));
        all.extend(removed.map(|name| json!({ "remove": { "path": name, "deletionTimestamp": self.at_ms, "dataChange": true } })));
        all.extend(
            now.values()
                .filter(|it| !before.contains_key(it.path.as_str()))
                .map(|it| self.add_action(it)),
        );
        all.iter().map(|action| format!("{action}\n")).collect()
    }

    /// Downloads the files that the directory `lake` lacks, and returns the names of those that are missing or altered.
    fn download_files(&self, bucket: &Bucket, lake: &Path) -> Result<Vec<&str>, StoreError> {
        let mut unusable = Vec::new();
        for file in self.manifest.derived.all_files() {
            let object = file_object_name(&file.path);
            let local = format!("{}/{}", derived::DIRECTORY, file.path);
            if object.is_some() && lake.join(&local).exists() {
                continue;
            }
            match object.map(|it| bucket.get(&it)).transpose()?.flatten() {
                Some(object) if log::sha256_hex(&object.bytes) == file.sha256 => {
                    layout::store_download(lake, &local, &object.bytes)?
                }
                _ => unusable.push(file.path.as_str()),
            }
        }
        Ok(unusable)
    }

    fn store_manifest(&self, lake: &Path) -> Result<(), StoreError> {
        let text = serde_json::to_vec(&self.manifest)
            .map_err(|error| StoreError::State(error.to_string()))?;
        layout::store_download(lake, &format!("{}/{MANIFEST_FILE}", derived::DIRECTORY), &text)
    }
}

impl Bucket {
    /// Returns the publication `version`, if it exists and `key` has signed it.
    pub(super) fn read_publication(
        &self,
        version: u64,
        key: &CheckpointKeys,
    ) -> Result<Option<Publication>, StoreError> {
        self.get_signed_json(&version_object_name(version), key)
    }

    /// Returns the newest publication that `key` has signed.
    pub(super) fn read_latest_publication(
        &self,
        key: &CheckpointKeys,
    ) -> Result<Option<Publication>, StoreError> {
        let names = self.list(VERSIONS_DIRECTORY)?;
        let versions = names.iter().rev().filter_map(|name| {
            log::version_from_name(layout::direct_child_name(VERSIONS_DIRECTORY, name)?)
        });
        versions
            .filter_map(|version| self.read_publication(version, key).transpose())
            .next()
            .transpose()
    }
}

/// Replaces the derived tables in the directory `lake` with those last published in the bucket.
/// Derived tables summarize the audit records, and a manifest lists their files.
///
/// Does nothing if the bucket's tables cover more than `records`, the number of records in the
/// directory. If one of their files is unusable, the lake will rebuild all tables from the records.
pub fn replace_local_tables(
    bucket: &Bucket,
    lake: &Path,
    key: &CheckpointKeys,
    records: u64,
) -> Result<(), StoreError> {
    let Some(latest) = bucket.read_latest_publication(key)? else { return Ok(()) };
    let is_ahead_of_directory = latest.manifest.derived.derived_end_index() > records;
    if is_ahead_of_directory {
        return Ok(());
    }

    let directory = lake.join(derived::DIRECTORY);
    let unusable_files = latest.download_files(bucket, lake)?;
    if let Some(file) = unusable_files.first() {
        tracing::warn!(
            file,
            "a derived file in the bucket is missing or altered, so the bucket's derived tables are not used"
        );
        // Without a manifest, the lake rebuilds all derived tables.
        let manifest = directory.join(MANIFEST_FILE);
        if manifest.exists() {
            std::fs::remove_file(&manifest).map_err(file_error(&manifest))?;
        }
    } else {
        latest.store_manifest(lake)?;
    }

    derived::remove_unreferenced_files(&directory, &latest.manifest.derived)
}

/// Downloads the derived tables for the verifier, which compares them with the records.
///
/// Returns the names of the objects in those tables' directories that `key` has not signed. Other
/// query engines could read such objects as part of the tables.
pub(super) fn fetch_tables(
    bucket: &Bucket,
    lake: &Path,
    key: &CheckpointKeys,
) -> Result<Vec<String>, StoreError> {
    // Download the latest published version of the tables. Its manifest has the hashes of its
    // files. The loop repeats only if the download fails and a newer version has appeared.
    let mut next_to_download = bucket.read_latest_publication(key)?;
    let mut published_names = BTreeSet::new();
    while let Some(current) = next_to_download.take() {
        let unusable_files = current.download_files(bucket, lake)?;
        if !unusable_files.is_empty() {
            // A running lake may have replaced the file, so we try its newer version. If there is
            // none, the verifier reports the file.
            let latest = bucket.read_latest_publication(key)?;
            next_to_download = latest.filter(|latest| latest.version > current.version);
        }
        current.store_manifest(lake)?;
        published_names = file_object_names(&current.manifest.derived);
    }

    // Every other object in these directories must have a valid signature.
    let directories =
        DerivedTable::all().flat_map(|table| [table_directory(table), log_directory(table)]);
    let mut unsigned = Vec::new();
    for directory in directories.chain([VERSIONS_DIRECTORY.to_owned()]) {
        let names = bucket.list(&directory)?;
        for name in names {
            if published_names.contains(&name) {
                continue;
            }
            let Some(object) = bucket.get(&name)? else { continue };
            if !object.is_signed_by(&name, key) {
                unsigned.push(name);
            }
        }
    }

    Ok(unsigned)
}
