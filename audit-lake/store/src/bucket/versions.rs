//! Reads the object versions of a versioned bucket. Object Lock protects versions, but it does not stop anybody from hiding one
//! behind a delete marker or a newer version.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use object_store::aws::{AmazonS3, AwsAuthorizer};
use object_store::client::{HttpClient, HttpRequest, HttpRequestBody, HttpResponse};
use object_store::path::Path;
use object_store::signer::Signer;
use serde::Deserialize;
use writ_audit::keys::CheckpointKeys;

use super::layout::{self, CHECKPOINTS, RECORDS_FILE, SNAPSHOTS, SupersedingFiles};
use super::{Bucket, publication};
use crate::derived::DerivedTable;
use crate::error::StoreError;
use crate::verify::Finding;

/// The version ID of an object in a bucket without versioning.
const UNVERSIONED_ID: &str = "null";

/// The S3 requests for versions, which `object_store` lacks.
#[derive(Clone)]
pub(super) struct VersionClient {
    pub(super) store: AmazonS3,
    pub(super) http: HttpClient,
    pub(super) region: String,
    /// The lake's prefix in the bucket.
    pub(super) prefix: Path,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct VersionPage {
    #[serde(default)]
    version: Vec<ObjectVersion>,
    #[serde(default)]
    delete_marker: Vec<ObjectVersion>,
    is_truncated: bool,
    next_key_marker: Option<String>,
    next_version_id_marker: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ObjectVersion {
    key: String,
    version_id: String,
    is_latest: bool,
    last_modified: String,
    /// `None` for a delete marker.
    e_tag: Option<String>,
}

/// The old object versions that still hold erased text.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemainingVersions {
    /// The number of versions.
    pub count: u64,
    /// The number of them that are derived files. These are counted by their age, so some may not hold the text.
    pub derived: u64,
    /// The number of them that have a retention period.
    pub locked: u64,
    /// The end of the longest retention period, in RFC 3339 format.
    pub locked_until: Option<String>,
    /// The number of them under a legal hold of the bucket.
    pub held: u64,
}

pub(super) fn request_error(
    reason: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> object_store::Error {
    object_store::Error::Generic { store: "S3", source: reason.into() }
}

impl VersionClient {
    /// Sends a request without a body. `method` is `GET` or `HEAD`.
    async fn send(
        &self,
        method: &str,
        key: &str,
        query: &[(&str, &str)],
    ) -> object_store::Result<HttpResponse> {
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = method.parse().map_err(request_error)?;

        // Only the store knows the URL of a key, and it reveals it only with a signature.
        // The query replaces that signature, so its lifetime does not matter.
        let path = Path::parse(key)?;
        let lifetime = Duration::from_secs(1);
        let mut url = self.store.signed_url(request.method().clone(), &path, lifetime).await?;
        url.query_pairs_mut().clear().extend_pairs(query);
        *request.uri_mut() = url.as_str().parse().map_err(request_error)?;

        // The store returns an object's checksum only on request.
        if method == "HEAD" {
            let enabled = "ENABLED".parse().map_err(request_error)?;
            request.headers_mut().insert("x-amz-checksum-mode", enabled);
        }

        let credential = self.store.credentials().get_credential().await?;
        AwsAuthorizer::new(&credential, "s3", &self.region).authorize(&mut request, None);

        let response = self.http.execute(request).await.map_err(request_error)?;
        match response.status().as_u16() {
            200 => Ok(response),
            403 => Err(request_error(super::diagnostics::VERSIONS_DENIED)),
            status => Err(request_error(format!("the store answered with HTTP status {status}"))),
        }
    }

    /// Returns an object's ETag, if the SHA-256 that the store has computed for it matches a signature by `key`.
    pub(super) async fn etag_if_signed(&self, name: &str, key: &CheckpointKeys) -> Option<String> {
        let response = self.send("HEAD", &self.key(name), &[]).await.ok()?;
        let header = |name: &str| response.headers().get(name)?.to_str().ok();
        let sha256 =
            BASE64_STANDARD.decode(header("x-amz-checksum-sha256")?).ok()?.try_into().ok()?;
        let etag = header("etag")?.to_owned();
        super::object::is_valid_signature(name, &sha256, header("x-amz-meta-signature")?, key)
            .then_some(etag)
    }

    fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.prefix).trim_start_matches('/').to_owned()
    }

    /// Lists the versions of the objects in `directory` from the name `from` up to, but without, `to`. Keys are relative to the lake.
    async fn list(
        &self,
        directory: &str,
        from: &str,
        to: &str,
    ) -> object_store::Result<Vec<ObjectVersion>> {
        let lake_prefix = self.key("");
        let prefix = self.key(&format!("{directory}/"));
        let end_key = format!("{prefix}{to}");

        // The store answers in pages. The two markers say where the next page starts.
        let mut key_marker = format!("{prefix}{from}");
        let mut version_marker: Option<String> = None;

        let mut versions = Vec::new();
        loop {
            let mut query =
                vec![("versions", ""), ("prefix", &prefix), ("key-marker", &key_marker)];
            if let Some(id) = version_marker.as_deref() {
                query.push(("version-id-marker", id));
            }

            let bucket_root = "";
            let response = self.send("GET", bucket_root, &query).await?;
            let body = response.into_body().bytes().await.map_err(request_error)?;
            let page: VersionPage = quick_xml::de::from_reader(&*body).map_err(request_error)?;

            // A missing ETag identifies a delete marker, but MinIO gives it an empty one.
            let delete_markers = page
                .delete_marker
                .into_iter()
                .map(|marker| ObjectVersion { e_tag: None, ..marker });
            for version in page.version.into_iter().chain(delete_markers) {
                if version.key < end_key {
                    let key = version.key.strip_prefix(&lake_prefix).unwrap_or_default().to_owned();
                    versions.push(ObjectVersion { key, ..version });
                }
            }

            // Continue only if another page exists and starts within the range.
            key_marker = match page.next_key_marker {
                Some(next_key) if page.is_truncated && next_key < end_key => next_key,
                _ => return Ok(versions),
            };
            version_marker = page.next_version_id_marker.filter(|id| !id.is_empty());
        }
    }
}

impl Bucket {
    fn list_versions(
        &self,
        directory: &str,
        from: String,
        to: String,
    ) -> Result<Vec<ObjectVersion>, StoreError> {
        let Some(client) = self.versions.clone() else { return Ok(Vec::new()) };
        let owned = directory.to_owned();
        self.run_request(directory, async move |_, _| client.list(&owned, &from, &to).await)
    }

    fn list_superseding_files(&self) -> Result<SupersedingFiles, StoreError> {
        Ok(SupersedingFiles::from_names(
            &[self.list(CHECKPOINTS)?, self.list(SNAPSHOTS)?].concat().into_iter().collect(),
        ))
    }

    /// Looks for tampering that only the bucket's version history shows (L2). Returns `None` if the
    /// bucket keeps no versions.
    ///
    /// Object Lock protects a version, but write access suffices to hide it behind a delete marker
    /// or a newer version. This returns a finding for each commit, checkpoint, snapshot or writer's
    /// term that is so hidden. Data files need no check, because the commits hold their hashes.
    pub fn find_hidden_objects(&self) -> Result<Option<Vec<Finding>>, StoreError> {
        // The lake itself deletes old files that a snapshot or a bundle of checkpoints supersedes.
        // Each directory is therefore checked only from its first name that is still needed.
        let first_needed_names = self.list_superseding_files()?.first_needed_names();
        let all_terms = (layout::WRITERS, String::new());

        // Collect the versions of every object that is still needed.
        let mut by_name: BTreeMap<String, Vec<ObjectVersion>> = BTreeMap::new();
        for (directory, from) in first_needed_names.into_iter().chain([all_terms]) {
            // The names are numbers, and a colon sorts after every digit.
            let versions = self.list_versions(directory, from, ":".to_owned())?;
            for version in versions {
                by_name.entry(version.key.clone()).or_default().push(version);
            }
        }

        let is_unversioned =
            by_name.values().flatten().all(|version| version.version_id == UNVERSIONED_ID);
        if is_unversioned {
            return Ok(None);
        }

        // A running lake may have deleted more files since then. It uploads the superseding file
        // first, so a second listing accounts for those deletions.
        let superseding = self.list_superseding_files()?;
        let mut findings = Vec::new();
        for (name, versions) in by_name {
            let Some(latest) = versions.iter().find(|version| version.is_latest) else { continue };
            let is_deleted = latest.e_tag.is_none();
            let distinct_etags: BTreeSet<&String> =
                versions.iter().filter_map(|version| version.e_tag.as_ref()).collect();

            // A delete marker hides any content. A newer version hides only different content.
            let is_hidden =
                if is_deleted { !distinct_etags.is_empty() } else { distinct_etags.len() > 1 };
            let is_deleted_by_lake = is_deleted && superseding.supersedes(&name);
            let is_protected =
                layout::is_history_file(&name) || layout::parse_term_number(&name).is_some();
            if is_hidden && is_protected && !is_deleted_by_lake {
                let by = if is_deleted { "a delete marker" } else { "a newer version" };
                findings.push(Finding::Hidden { name, by, at: latest.last_modified.clone() });
            }
        }

        Ok(Some(findings))
    }

    /// Returns the old versions of the data files that hold any of the sorted lake `indexes`, and
    /// of the derived files that were written after `since_ms`, in milliseconds of Unix time. No
    /// such data file starts before index `first`.
    pub fn find_remaining_versions(
        &self,
        first: u64,
        indexes: &[u64],
        since_ms: u64,
    ) -> Result<RemainingVersions, StoreError> {
        let Some(client) = &self.versions else { return Ok(RemainingVersions::default()) };

        let mut versions = self.list_data_file_versions(first, indexes)?;
        versions.extend(self.list_derived_file_versions(since_ms)?);

        // Keep only old versions. Delete markers have no ETag and no content.
        versions.retain(|version| !version.is_latest && version.e_tag.is_some());

        let mut remaining = RemainingVersions::default();
        for version in versions {
            let is_derived = layout::parse_data_file_range(&version.key).is_none();
            let (locked_until, is_held) = self.read_object_lock(client, version)?;

            remaining.count += 1;
            remaining.derived += u64::from(is_derived);
            remaining.held += u64::from(is_held);
            remaining.locked += u64::from(locked_until.is_some());
            remaining.locked_until = remaining.locked_until.max(locked_until);
        }

        Ok(remaining)
    }

    /// Lists the versions of the data files that hold any of the sorted lake `indexes`. No such
    /// file starts before index `first`.
    fn list_data_file_versions(
        &self,
        first: u64,
        indexes: &[u64],
    ) -> Result<Vec<ObjectVersion>, StoreError> {
        // A data file's name gives its range of indexes, and the names sort by the first index.
        let end = indexes.last().map_or(0, |last| last + 1);
        let name_prefix = crate::records::data_files::name_prefix;
        let mut versions =
            self.list_versions(RECORDS_FILE, name_prefix(first), name_prefix(end))?;

        let holds_index = |(file_start, count): (u64, u64)| {
            let position = indexes.partition_point(|index| *index < file_start);
            indexes.get(position).is_some_and(|index| index - file_start < count)
        };
        versions
            .retain(|version| layout::parse_data_file_range(&version.key).is_some_and(holds_index));
        Ok(versions)
    }

    /// Lists the versions of the derived files that were written after `since_ms`.
    fn list_derived_file_versions(&self, since_ms: u64) -> Result<Vec<ObjectVersion>, StoreError> {
        // A derived file is named `TABLE-ULID`, so the names sort by time and precede `TABLE.`.
        let earliest_id = ulid::Ulid::from_parts(since_ms, 0);
        let mut versions = Vec::new();
        for table in DerivedTable::all() {
            let from = format!("{}-{earliest_id}", table.name());
            let to = format!("{}.", table.name());
            versions.extend(self.list_versions(&publication::table_directory(table), from, to)?);
        }
        Ok(versions)
    }

    /// Returns the date until which Object Lock retains `version`, if any, and whether the version
    /// is under a legal hold.
    fn read_object_lock(
        &self,
        client: &VersionClient,
        version: ObjectVersion,
    ) -> Result<(Option<String>, bool), StoreError> {
        let ObjectVersion { key, version_id, .. } = version;
        let full_key = client.key(&key);
        let client = client.clone();
        let headers = self.run_request(&key, async move |_, _| {
            let response = client.send("HEAD", &full_key, &[("versionId", &version_id)]).await?;
            let (head, _body) = response.into_parts();
            Ok(head.headers)
        })?;

        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let locked_until = header("x-amz-object-lock-retain-until-date").map(str::to_owned);
        let is_held = header("x-amz-object-lock-legal-hold") == Some("ON");
        Ok((locked_until, is_held))
    }
}
