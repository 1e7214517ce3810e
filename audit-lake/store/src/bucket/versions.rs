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
use writ_audit::keys::PublicKey;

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
        let mut url = self
            .store
            .signed_url(request.method().clone(), &Path::parse(key)?, Duration::from_secs(1))
            .await?;
        url.query_pairs_mut().clear().extend_pairs(query);
        *request.uri_mut() = url.as_str().parse().map_err(request_error)?;
        if method == "HEAD" {
            request
                .headers_mut()
                .insert("x-amz-checksum-mode", "ENABLED".parse().map_err(request_error)?);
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
    pub(super) async fn etag_if_signed(&self, name: &str, key: PublicKey) -> Option<String> {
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
        let root = self.key("");
        let prefix = self.key(&format!("{directory}/"));
        let mut marker = (format!("{prefix}{from}"), None::<String>);
        let end = format!("{prefix}{to}");
        let mut all = Vec::new();

        loop {
            let mut query = vec![("versions", ""), ("prefix", &prefix), ("key-marker", &marker.0)];
            query.extend(marker.1.as_deref().map(|id| ("version-id-marker", id)));
            let body = self
                .send("GET", "", &query)
                .await?
                .into_body()
                .bytes()
                .await
                .map_err(request_error)?;
            let page: VersionPage = quick_xml::de::from_reader(&*body).map_err(request_error)?;

            // MinIO gives a delete marker an empty ETag.
            let markers =
                page.delete_marker.into_iter().map(|it| ObjectVersion { e_tag: None, ..it });
            let wanted = page.version.into_iter().chain(markers).filter(|it| it.key < end);
            all.extend(wanted.map(|it| ObjectVersion {
                key: it.key.strip_prefix(&root).unwrap_or_default().to_owned(),
                ..it
            }));

            match page.next_key_marker.filter(|key| page.is_truncated && *key < end) {
                Some(key) => {
                    marker = (key, page.next_version_id_marker.filter(|it| !it.is_empty()))
                }
                None => return Ok(all),
            }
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

    /// Returns a finding for each commit, checkpoint, snapshot or writer's term that a delete marker or other content hides (L2). The commits vouch for
    /// the data files. Returns `None` if the bucket keeps no versions.
    pub fn find_hidden_objects(&self) -> Result<Option<Vec<Finding>>, StoreError> {
        let mut by_name: BTreeMap<String, Vec<ObjectVersion>> = BTreeMap::new();
        for (directory, from) in self
            .list_superseding_files()?
            .first_needed_names()
            .into_iter()
            .chain([(layout::WRITERS, String::new())])
        {
            // The names are numbers, and a colon follows the digits.
            for version in self.list_versions(directory, from, ":".to_owned())? {
                by_name.entry(version.key.clone()).or_default().push(version);
            }
        }

        if by_name.values().flatten().all(|it| it.version_id == UNVERSIONED_ID) {
            return Ok(None);
        }

        // A running lake deletes a file only after it has uploaded the one that supersedes it.
        let superseding = self.list_superseding_files()?;
        let finding = |(name, versions): (String, Vec<ObjectVersion>)| {
            let latest = versions.iter().find(|it| it.is_latest)?;
            let contents: BTreeSet<&String> =
                versions.iter().filter_map(|it| it.e_tag.as_ref()).collect();
            let by = if latest.e_tag.is_none() { "a delete marker" } else { "a newer version" };
            let is_hidden = contents.len() > usize::from(latest.e_tag.is_some());
            let is_deleted_by_lake = latest.e_tag.is_none() && superseding.supersedes(&name);
            (is_hidden
                && !is_deleted_by_lake
                && (layout::is_history_file(&name) || layout::parse_term_number(&name).is_some()))
            .then(|| Finding::Hidden { name, by, at: latest.last_modified.clone() })
        };

        Ok(Some(by_name.into_iter().filter_map(finding).collect()))
    }

    /// Returns the old versions of the data files that hold any of the sorted lake `indexes`, and of the derived files that were written after
    /// `since_ms`, in milliseconds of Unix time. No such data file starts before index `first`.
    pub fn find_remaining_versions(
        &self,
        first: u64,
        indexes: &[u64],
        since_ms: u64,
    ) -> Result<RemainingVersions, StoreError> {
        let Some(client) = &self.versions else { return Ok(RemainingVersions::default()) };

        let name = crate::records::data_files::name_prefix;
        let holds_index = |(first, count): (u64, u64)| {
            indexes
                .get(indexes.partition_point(|it| *it < first))
                .is_some_and(|it| it - first < count)
        };
        let mut versions = self.list_versions(
            RECORDS_FILE,
            name(first),
            name(indexes.last().map_or(0, |last| last + 1)),
        )?;
        versions.retain(|it| layout::parse_data_file_range(&it.key).is_some_and(holds_index));

        for table in DerivedTable::all() {
            let from = format!("{}-{}", table.name(), ulid::Ulid::from_parts(since_ms, 0));
            versions.extend(self.list_versions(
                &publication::table_directory(table),
                from,
                format!("{}.", table.name()),
            )?);
        }

        let mut remaining = RemainingVersions::default();
        for ObjectVersion { key, version_id, .. } in
            versions.into_iter().filter(|it| !it.is_latest && it.e_tag.is_some())
        {
            remaining.derived += u64::from(layout::parse_data_file_range(&key).is_none());
            let full_key = client.key(&key);
            let client = client.clone();
            let head = self.run_request(&key, async move |_, _| {
                Ok(client
                    .send("HEAD", &full_key, &[("versionId", &version_id)])
                    .await?
                    .into_parts()
                    .0
                    .headers)
            })?;

            let header = |name: &str| head.get(name).and_then(|it| it.to_str().ok());
            let until = header("x-amz-object-lock-retain-until-date").map(str::to_owned);
            remaining.count += 1;
            remaining.locked += u64::from(until.is_some());
            remaining.held += u64::from(header("x-amz-object-lock-legal-hold") == Some("ON"));
            remaining.locked_until = remaining.locked_until.max(until);
        }

        Ok(remaining)
    }
}
