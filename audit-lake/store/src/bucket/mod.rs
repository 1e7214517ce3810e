//! Stores a lake in an S3-compatible bucket.
//!
//! The bucket is the source of truth: a commit or checkpoint is stored there before it is
//! acknowledged. The lake's directory is a working copy that another machine can rebuild from the
//! bucket.

mod claim;
mod diagnostics;
pub mod fetch;
mod follow;
mod layout;
mod mirror;
mod object;
mod publication;
mod publisher;
mod reader;
mod versions;
mod writers;

use std::borrow::Cow;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{fmt, io};

pub use claim::claim;
use diagnostics::{NO_SUCH_BUCKET_CODE, check_endpoint, explain_error};
pub use fetch::fetch;
pub use follow::copy_from_bucket;
pub(crate) use layout::METADATA_DIRECTORIES;
pub use mirror::BucketMirror;
use object::SignedObject;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, S3ConditionalPut};
use object_store::client::{HttpConnector, ReqwestConnector};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{
    Attribute, ClientOptions, Error, ObjectStore, ObjectStoreExt, PutMode, PutOptions, RetryConfig,
};
pub use publication::replace_local_tables;
pub use publisher::TablePublisher;
pub use reader::BucketReader;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::{Builder, Runtime};
pub use versions::RemainingVersions;
use versions::VersionClient;
use writ_audit::keys::{CheckpointKeys, SigningKey};
use writ_audit::witness::CheckpointNote;
pub use writers::WriterTerm;

use crate::error::StoreError;

/// The URL scheme of a bucket address.
const SCHEME: &str = "s3://";
/// The maximum number of immediate retries of a request. After that the commit fails, and its
/// caller retries.
const RETRIES_MAX: usize = 4;
/// The time limit for those retries.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// The size of the largest object that is read, in bytes. The lake's own objects are less than a
/// tenth of this.
const OBJECT_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// The attribute that holds an object's signature: `x-amz-meta-signature`.
const SIGNATURE_ATTRIBUTE: Attribute = Attribute::Metadata(Cow::Borrowed("signature"));

/// A bucket, or a prefix in one. Its methods block.
pub struct Bucket {
    address: String,
    store: Arc<dyn ObjectStore>,
    /// `None` for a store other than S3.
    versions: Option<VersionClient>,
    /// A dedicated runtime for requests, so that any other thread can block on them.
    runtime: Option<Runtime>,
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        if let Some(thread) = self.runtime.take() {
            thread.shutdown_background();
        }
    }
}

impl Bucket {
    /// Opens `s3://NAME` or `s3://NAME/PREFIX`. The region, endpoint and credentials come from the
    /// `AWS_*` variables or the machine's role.
    pub fn open(address: &str) -> Result<Self, StoreError> {
        let setup_error =
            |reason: String| StoreError::BucketSetup { address: address.into(), reason };

        // An address without the scheme yields an empty name, which is rejected.
        let location = address.strip_prefix(SCHEME).unwrap_or_default();
        let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
        if name.is_empty() || address.contains('@') {
            // The part before `@` may be a password.
            let address = address.rsplit('@').next().unwrap_or_default().to_owned();
            let reason =
                "write it as s3://NAME or s3://NAME/PREFIX, without credentials".to_owned();
            return Err(StoreError::BucketSetup { address, reason });
        }
        let prefix = Path::parse(prefix).map_err(|error| setup_error(error.to_string()))?;

        let builder = AmazonS3Builder::from_env();
        check_endpoint(&builder).map_err(|reason| setup_error(reason.to_owned()))?;
        let region = builder
            .get_config_value(&AmazonS3ConfigKey::Region)
            .unwrap_or_else(|| "us-east-1".to_owned());

        // Object versions need a separate HTTP client. It may permit plain HTTP, because the check
        // above has rejected an endpoint without TLS, unless that is allowed.
        let http_options = ClientOptions::new().with_allow_http(true);
        let http = ReqwestConnector::default()
            .connect(&http_options)
            .map_err(|error| setup_error(error.to_string()))?;

        let retry = RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: RETRY_TIMEOUT,
            ..RetryConfig::default()
        };
        let store = builder
            .with_bucket_name(name)
            // Amazon S3 requires a checksum under Object Lock.
            .with_checksum_algorithm(object_store::aws::Checksum::SHA256)
            .with_conditional_put(S3ConditionalPut::ETagMatch)
            .with_retry(retry)
            .build()
            .map_err(|error| setup_error(error.to_string()))?;

        let prefixed_store = PrefixStore::new(store.clone(), prefix.clone());
        let mut bucket = Self::from_store(address, Arc::new(prefixed_store))?;
        bucket.versions = Some(VersionClient { store, http, region, prefix });
        Ok(bucket)
    }

    /// Wraps any object store that supports conditional writes. `address` names it in messages.
    pub fn from_store(address: &str, store: Arc<dyn ObjectStore>) -> Result<Self, StoreError> {
        let address = address.trim_end_matches('/').to_owned();
        let mut thread = Builder::new_multi_thread();
        match thread.worker_threads(1).thread_name("writ-bucket").enable_all().build() {
            Ok(thread) => Ok(Self { address, store, versions: None, runtime: Some(thread) }),
            Err(error) => Err(StoreError::BucketSetup { address, reason: error.to_string() }),
        }
    }

    /// Returns the public key that the bucket's lake has stored, as text.
    fn read_public_key(&self) -> Result<String, StoreError> {
        let key = self
            .get(layout::PUBLIC_KEY_OBJECT)?
            .ok_or_else(|| self.setup_error("there is no lake in it"))?;
        Ok(String::from_utf8_lossy(&key.bytes).into_owned())
    }

    /// Returns the public key that the bucket's lake has stored.
    pub fn read_checkpoint_key(&self) -> Result<CheckpointKeys, StoreError> {
        self.read_public_key()?
            .parse()
            .map_err(|error| self.setup_error(format!("{}: {error}", layout::PUBLIC_KEY_OBJECT)))
    }

    /// Returns the notes that a verifier needs.
    pub fn read_latest_notes(&self) -> Result<Vec<CheckpointNote>, StoreError> {
        let read = |name: &str| Ok(self.get(name)?.map(|it| it.bytes.to_vec()).unwrap_or_default());
        crate::witnessing::latest_notes_from(&self.list(layout::COSIGNATURES)?, read)
    }

    fn setup_error(&self, reason: impl Into<String>) -> StoreError {
        StoreError::BucketSetup { address: self.address.clone(), reason: reason.into() }
    }

    /// Runs a request for the object `name`, and blocks until it completes.
    fn run_request<T, F>(
        &self,
        name: &str,
        request: impl FnOnce(Arc<dyn ObjectStore>, Path) -> F,
    ) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let bucket_error = |error: &dyn std::error::Error| StoreError::Bucket {
            object: format!("{}/{name}", self.address),
            reason: explain_error(error),
        };

        let path = Path::parse(name).map_err(|error| bucket_error(&error))?;
        let response = request(Arc::clone(&self.store), path);

        // The request runs on the bucket's own runtime, so that any thread can block on it.
        let (sender, receiver) = mpsc::channel();
        if let Some(runtime) = &self.runtime {
            // Sending cannot fail, because this thread waits for the result.
            runtime.spawn(async move { drop(sender.send(response.await)) });
        } else {
            drop(sender);
        }

        // The channel closes without a result if the request panics.
        let Ok(result) = receiver.recv() else {
            let error = io::Error::other(
                "cannot build a request from the AWS_* variables: check them for stray characters",
            );
            return Err(bucket_error(&error));
        };
        result.map_err(|error| bucket_error(&error))
    }

    /// Lists the objects directly in `directory`, sorted, as `DIRECTORY/NAME`. No returned name
    /// escapes the directory.
    fn list(&self, directory: &str) -> Result<Vec<String>, StoreError> {
        let list = async |store: Arc<dyn ObjectStore>, path: Path| {
            store.list_with_delimiter(Some(&path)).await
        };
        let objects = self.run_request(directory, list)?.objects;
        let named = objects.iter().filter_map(|object| object.location.filename());
        let mut names: Vec<String> = named.map(|name| format!("{directory}/{name}")).collect();
        names.sort();
        Ok(names)
    }

    /// Downloads an object. Returns `None` if it does not exist.
    fn get(&self, name: &str) -> Result<Option<SignedObject>, StoreError> {
        self.run_request(name, async |store, path| match store.get(&path).await {
            Ok(object) if object.meta.size > OBJECT_BYTES_MAX => {
                let source = "it is larger than anything that a lake writes".into();
                Err(Error::Generic { store: "lake", source })
            }
            Ok(object) => {
                let signature =
                    object.attributes.get(&SIGNATURE_ATTRIBUTE).map(|value| value.to_string());
                let signature = signature.unwrap_or_default();
                object.bytes().await.map(|bytes| Some(SignedObject { bytes, signature }))
            }
            Err(error @ Error::NotFound { .. })
                if !error.to_string().contains(NO_SUCH_BUCKET_CODE) =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        })
    }

    /// Downloads a JSON object. Returns `None` unless it exists, `key` has signed it, and it is a `T`.
    fn get_signed_json<T: DeserializeOwned>(
        &self,
        name: &str,
        key: &CheckpointKeys,
    ) -> Result<Option<T>, StoreError> {
        let signed = self.get(name)?.filter(|object| object.is_signed_by(name, key));
        Ok(signed.and_then(|object| serde_json::from_slice(&object.bytes).ok()))
    }

    /// Creates an immutable, signed JSON object. Returns the same as [`Self::put_immutable`].
    fn put_signed_json(
        &self,
        name: &str,
        value: &impl Serialize,
        key: &SigningKey,
    ) -> Result<bool, StoreError> {
        let text =
            serde_json::to_vec(value).map_err(|error| StoreError::State(error.to_string()))?;
        self.put_immutable(name, &SignedObject::sign(name, text.into(), key), key.public_keys())
    }

    /// Uploads an object. Returns false if `mode` is [`PutMode::Create`] and the object exists.
    fn put(&self, name: &str, object: &SignedObject, mode: PutMode) -> Result<bool, StoreError> {
        let SignedObject { bytes, signature } = object.clone();
        let attributes = [(SIGNATURE_ATTRIBUTE, signature)].into_iter().collect();
        let options = PutOptions { mode, attributes, ..PutOptions::default() };
        self.run_request(name, async |store, path| {
            match store.put_opts(&path, bytes.into(), options).await {
                Ok(_) => Ok(true),
                Err(Error::AlreadyExists { .. }) => Ok(false),
                Err(error) => Err(error),
            }
        })
    }

    /// Creates an immutable object, and returns true if the bucket now holds exactly this object.
    /// An existing one may come from our own earlier request whose response was lost, also before a
    /// rotation of `keys`.
    fn put_immutable(
        &self,
        name: &str,
        object: &SignedObject,
        keys: &CheckpointKeys,
    ) -> Result<bool, StoreError> {
        if self.put(name, object, PutMode::Create)? {
            return Ok(true);
        }
        let there = self.get(name)?.ok_or_else(|| StoreError::Bucket {
            object: format!("{}/{name}", self.address),
            reason: "a concurrent request is writing it; will retry".to_owned(),
        })?;
        Ok(there.bytes == object.bytes && there.is_signed_by(name, keys))
    }

    fn delete(&self, name: &str) -> Result<(), StoreError> {
        self.run_request(name, async |store, path| match store.delete(&path).await {
            Err(Error::NotFound { .. }) => Ok(()),
            deleted => deleted,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_bucket_address_is_rejected_without_echoing_its_password() {
        for wrong in ["", "audit", "s3://", "s3:///lake", "gs://audit", "s3://key:secret/x@audit"] {
            let error = Bucket::open(wrong).expect_err(wrong).to_string();
            assert!(
                error.contains("write it as s3://NAME") && !error.contains("secret"),
                "{error}"
            );
        }
        Bucket::open("s3://audit/a/../b").expect_err("it leads out of the prefix");
    }
}
