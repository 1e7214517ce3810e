//! A lake in a bucket of S3, or of what speaks as S3 does. The bucket decides what the lake has: a commit or a checkpoint is there before anybody
//! hears of it. The lake's directory is a copy to work in, which another machine makes again from the bucket.

mod fetch;
mod layout;
mod mirror;

use std::fmt;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use object_store::aws::{AmazonS3Builder, S3ConditionalPut};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use tokio::runtime::{Builder, Runtime};

pub use fetch::fetch;
pub(crate) use mirror::Mirror;

use crate::error::StoreError;

/// What the address of a bucket begins with.
const SCHEME: &str = "s3://";
/// How often a request is repeated at once. Who waits for a commit hears then that it failed, and comes again.
const RETRIES_MAX: usize = 4;
/// And for how long.
const RETRIED_FOR: Duration = Duration::from_secs(10);
/// The largest object that is read, in bytes. The lake writes none of a tenth of that.
const OBJECT_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// A bucket, or a prefix in one. Its methods wait for the answer.
pub struct Bucket {
    address: String,
    store: Arc<dyn ObjectStore>,
    /// Requests have a thread of their own, so that any other may wait for them.
    thread: Option<Runtime>,
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            thread.shutdown_background();
        }
    }
}

impl Bucket {
    /// The one at `s3://NAME` or `s3://NAME/PREFIX`. Region, endpoint and credentials are those of the `AWS_*` variables, or the machine's role.
    pub fn at(address: &str) -> Result<Self, StoreError> {
        let wrong = |reason: String| StoreError::BucketSetup { address: address.into(), reason };
        let rest = address.strip_prefix(SCHEME).unwrap_or_default();
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if name.is_empty() || name.contains(['@', ':']) {
            return Err(wrong("write it as s3://NAME or s3://NAME/PREFIX".to_owned()));
        }
        let prefix = Path::parse(prefix).map_err(|error| wrong(error.to_string()))?;
        let (max_retries, retry_timeout) = (RETRIES_MAX, RETRIED_FOR);
        let store = AmazonS3Builder::from_env()
            .with_bucket_name(name)
            .with_conditional_put(S3ConditionalPut::ETagMatch)
            .with_retry(RetryConfig { max_retries, retry_timeout, ..RetryConfig::default() })
            .build()
            .map_err(|error| wrong(error.to_string()))?;
        Self::of(address, Arc::new(PrefixStore::new(store, prefix)))
    }

    /// Any store that can write an object only where there is none; `address` is what messages call it.
    pub fn of(address: &str, store: Arc<dyn ObjectStore>) -> Result<Self, StoreError> {
        let address = address.trim_end_matches('/').to_owned();
        let mut thread = Builder::new_multi_thread();
        match thread.worker_threads(1).thread_name("writ-bucket").enable_all().build() {
            Ok(thread) => Ok(Self { address, store, thread: Some(thread) }),
            Err(error) => Err(StoreError::BucketSetup { address, reason: error.to_string() }),
        }
    }

    fn refused(&self, reason: impl Into<String>) -> StoreError {
        StoreError::BucketSetup { address: self.address.clone(), reason: reason.into() }
    }

    /// Waits for a request about `name`.
    fn ask<T, F>(
        &self,
        name: &str,
        request: impl FnOnce(Arc<dyn ObjectStore>, Path) -> F,
    ) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let failed = |reason: &dyn fmt::Display| StoreError::Bucket {
            object: format!("{}/{name}", self.address),
            reason: reason.to_string(),
        };
        let request = request(Arc::clone(&self.store), Path::parse(name).map_err(|e| failed(&e))?);
        let (answer, answered) = mpsc::channel();
        if let Some(thread) = &self.thread {
            // The one who waits stays until it has the answer.
            thread.spawn(async move { drop(answer.send(request.await)) });
        } else {
            drop(answer);
        }
        answered.recv().map_err(|error| failed(&error))?.map_err(|error| failed(&error))
    }

    /// The objects right in `directory`, as `DIRECTORY/NAME`, sorted. No such name leads out of it.
    fn list(&self, directory: &str) -> Result<Vec<String>, StoreError> {
        let list = async |store: Arc<dyn ObjectStore>, path: Path| {
            store.list_with_delimiter(Some(&path)).await
        };
        let objects = self.ask(directory, list)?.objects;
        let named = objects.iter().filter_map(|object| object.location.filename());
        let mut names: Vec<String> = named.map(|name| format!("{directory}/{name}")).collect();
        names.sort();
        Ok(names)
    }

    /// `None`: there is no such object.
    fn get(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        self.ask(name, async |store, path| match store.get(&path).await {
            Ok(object) if object.meta.size > OBJECT_BYTES_MAX => {
                let source = "it is larger than anything that a lake writes".into();
                Err(Error::Generic { store: "lake", source })
            }
            Ok(object) => object.bytes().await.map(Some),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(error),
        })
    }

    /// Whether it was written: with [`PutMode::Create`] it is not where one is there.
    fn put(&self, name: &str, bytes: Bytes, mode: PutMode) -> Result<bool, StoreError> {
        self.ask(name, async |store, path| {
            match store.put_opts(&path, bytes.into(), mode.into()).await {
                Ok(_) => Ok(true),
                Err(Error::AlreadyExists { .. }) => Ok(false),
                Err(error) => Err(error),
            }
        })
    }

    /// Writes an object that never changes; returns whether it has these bytes now. One that is there may be our own, whose answer was lost.
    fn create(&self, name: &str, bytes: &Bytes) -> Result<bool, StoreError> {
        if self.put(name, bytes.clone(), PutMode::Create)? {
            return Ok(true);
        }
        let there = self.get(name)?.ok_or_else(|| StoreError::Bucket {
            object: format!("{}/{name}", self.address),
            reason: "another request is writing it at this moment".to_owned(),
        })?;
        Ok(there == bytes)
    }

    fn delete(&self, name: &str) -> Result<(), StoreError> {
        self.ask(name, async |store, path| match store.delete(&path).await {
            Err(Error::NotFound { .. }) => Ok(()),
            deleted => deleted,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_names_a_bucket_and_no_password() {
        for wrong in ["", "audit", "s3://", "s3:///lake", "gs://audit", "s3://key:secret@audit"] {
            let error = Bucket::at(wrong).expect_err(wrong).to_string();
            assert!(error.contains("write it as s3://NAME"), "{error}");
        }
        Bucket::at("s3://audit/a/../b").expect_err("it leads out of the prefix");
    }
}
