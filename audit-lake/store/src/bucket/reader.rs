//! Gives a worker the lake's files from the bucket, and only as the lake signed them.
//!
//! A query reads parts of a file, and a signature covers all of it. The reader therefore checks the signature once, against the checksum
//! that the store has computed, and then requires the same ETag for each part. From a store without checksums it downloads the file once.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use parking_lot::Mutex;
use writ_audit::keys::CheckpointKeys;

use super::layout::{self, RECORDS_FILE};
use super::versions::request_error;
use super::{Bucket, OBJECT_BYTES_MAX, SIGNATURE_ATTRIBUTE, SignedObject, publication};

/// The number of verified files that are remembered.
const VERIFIED_FILES_MAX: usize = 200_000;

/// A read-only object store with the data files and the derived files, by their names on the lake's disk.
#[derive(Debug)]
pub struct BucketReader {
    bucket: Arc<Bucket>,
    key: OnceLock<CheckpointKeys>,
    /// The ETag of each verified object.
    verified: Mutex<HashMap<String, String>>,
    read_bytes: AtomicU64,
}

impl BucketReader {
    /// Creates a reader that reads nothing until it [has a key](Self::trust_key).
    pub fn new(bucket: Arc<Bucket>) -> Self {
        Self {
            bucket,
            key: OnceLock::new(),
            verified: Mutex::default(),
            read_bytes: AtomicU64::new(0),
        }
    }

    /// Sets the lake's public checkpoint key, unless it is set.
    pub fn trust_key(&self, key: &CheckpointKeys) {
        self.key.get_or_init(|| key.clone());
    }

    /// Returns the number of bytes that were requested from the bucket.
    pub fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Ordering::Relaxed)
    }

    /// Checks that the lake has signed the object `name`, and returns the object's ETag.
    async fn verify_and_get_etag(&self, name: &str) -> Result<String> {
        let Some(key) = self.key.get() else {
            return Err(request_error("no lake has accepted this worker yet"));
        };

        // If the store's own checksum matches the signature, no download is needed.
        if let Some(client) = &self.bucket.versions
            && let Some(etag) = client.etag_if_signed(name, key).await
        {
            return Ok(etag);
        }

        let unsigned_error = || {
            request_error(format!(
                "{name} in the bucket is not as the lake signed it; run `writ audit verify`"
            ))
        };

        // Otherwise download the whole object, and check the signature against its bytes.
        let path = Path::parse(name)?;
        let response = self.bucket.store.get(&path).await?;
        if response.meta.size > OBJECT_BYTES_MAX {
            return Err(unsigned_error());
        }
        let etag = response.meta.e_tag.clone().ok_or_else(unsigned_error)?;

        let attribute = response.attributes.get(&SIGNATURE_ATTRIBUTE);
        let signature = attribute.map(|value| value.to_string()).unwrap_or_default();
        self.read_bytes.fetch_add(response.meta.size, Ordering::Relaxed);
        let bytes = response.bytes().await?;

        let object = SignedObject { bytes, signature };
        if !object.is_signed_by(name, key) {
            return Err(unsigned_error());
        }
        Ok(etag)
    }
}

impl fmt::Display for BucketReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.bucket.address)
    }
}

fn refused<T>() -> Result<T> {
    Err(request_error("a worker only reads the lake's tables"))
}

#[async_trait]
impl ObjectStore for BucketReader {
    /// Reads part of a data file or derived file from the bucket, provided that the lake has signed
    /// it.
    async fn get_opts(&self, file: &Path, options: GetOptions) -> Result<GetResult> {
        // Only data files and derived files may be read. Find the object that holds `file`.
        let data_file_name = format!("{RECORDS_FILE}/{file}");
        let name = if layout::parse_data_file_range(&data_file_name).is_some() {
            data_file_name
        } else if let Some(derived_name) = publication::file_object_name(file.as_ref()) {
            derived_name
        } else {
            return refused();
        };

        // A signature covers the whole object, but queries read only parts. So we check the
        // signature once, remember the object's ETag, and require that ETag on every read.
        let cached_etag = self.verified.lock().get(&name).cloned();
        let etag = match cached_etag {
            Some(etag) => etag,
            None => self.verify_and_get_etag(&name).await?,
        };

        let path = Path::parse(&name)?;
        let options = GetOptions { if_match: Some(etag.clone()), ..options };
        let result = self.bucket.store.get_opts(&path, options).await;

        // The cache is emptied when it is full.
        let mut verified = self.verified.lock();
        if verified.len() >= VERIFIED_FILES_MAX {
            verified.clear();
        }

        // A failed read may mean that the object has changed. We forget its ETag now, and store it
        // again below only if the read succeeded.
        verified.remove(&name);
        let part = result?;

        // A store may ignore `if_match`, so the ETag is compared here too.
        if part.meta.e_tag.as_ref() != Some(&etag) {
            return Err(request_error(format!("{name} in the bucket has changed")));
        }

        verified.insert(name, etag);
        self.read_bytes.fetch_add(part.range.end - part.range.start, Ordering::Relaxed);
        Ok(part)
    }

    async fn put_opts(&self, _: &Path, _: PutPayload, _: PutOptions) -> Result<PutResult> {
        refused()
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        refused()
    }

    fn delete_stream(
        &self,
        _: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        stream::iter([refused()]).boxed()
    }

    fn list(&self, _: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        stream::iter([refused()]).boxed()
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        refused()
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        refused()
    }
}
