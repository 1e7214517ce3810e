//! A lake in a bucket of S3, or of what speaks as S3 does. The bucket decides what the lake has: a commit or a checkpoint is there before anybody
//! hears of it. The lake's directory is a copy to work in, which another machine makes again from the bucket.

mod claim;
mod fetch;
mod layout;
mod mirror;
mod object;
mod settings;

use std::borrow::Cow;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{fmt, io};

use object_store::aws::{AmazonS3Builder, S3ConditionalPut};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{
    Attribute, Error, ObjectStore, ObjectStoreExt, PutMode, PutOptions, RetryConfig,
};
use tokio::runtime::{Builder, Runtime};

pub(crate) use claim::claim;
pub use fetch::fetch;
pub(crate) use mirror::Mirror;
use object::Object;
use settings::{NO_BUCKET, check_endpoint, explain};

use crate::error::StoreError;

/// What the address of a bucket begins with.
const SCHEME: &str = "s3://";
/// How often a request is repeated at once. Who waits for a commit hears then that it failed, and comes again.
const RETRIES_MAX: usize = 4;
/// And for how long.
const RETRIED_FOR: Duration = Duration::from_secs(10);
/// The largest object that is read, in bytes. The lake writes none of a tenth of that.
const OBJECT_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// Where an object's signature is: `x-amz-meta-signature`.
const SIGNATURE: Attribute = Attribute::Metadata(Cow::Borrowed("signature"));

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
        if name.is_empty() || address.contains('@') {
            // What comes before the sign may be a password.
            let address = address.rsplit('@').next().unwrap_or_default().to_owned();
            let reason =
                "write it as s3://NAME or s3://NAME/PREFIX, without credentials".to_owned();
            return Err(StoreError::BucketSetup { address, reason });
        }
        let prefix = Path::parse(prefix).map_err(|error| wrong(error.to_string()))?;
        let (max_retries, retry_timeout) = (RETRIES_MAX, RETRIED_FOR);
        let builder = AmazonS3Builder::from_env();
        check_endpoint(&builder).map_err(|reason| wrong(reason.to_owned()))?;
        let store = builder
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
        let failed = |error: &dyn std::error::Error| StoreError::Bucket {
            object: format!("{}/{name}", self.address),
            reason: explain(error),
        };
        let request = request(Arc::clone(&self.store), Path::parse(name).map_err(|e| failed(&e))?);
        let (answer, answered) = mpsc::channel();
        if let Some(thread) = &self.thread {
            // The one who waits stays until it has the answer.
            thread.spawn(async move { drop(answer.send(request.await)) });
        } else {
            drop(answer);
        }
        let no_request = io::Error::other(
            "no request can be made of the AWS_* variables: look for stray characters",
        );
        answered.recv().map_err(|_| failed(&no_request))?.map_err(|error| failed(&error))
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
    fn get(&self, name: &str) -> Result<Option<Object>, StoreError> {
        self.ask(name, async |store, path| match store.get(&path).await {
            Ok(object) if object.meta.size > OBJECT_BYTES_MAX => {
                let source = "it is larger than anything that a lake writes".into();
                Err(Error::Generic { store: "lake", source })
            }
            Ok(object) => {
                let signature = object.attributes.get(&SIGNATURE).map(|said| said.to_string());
                let signature = signature.unwrap_or_default();
                object.bytes().await.map(|bytes| Some(Object { bytes, signature }))
            }
            Err(error @ Error::NotFound { .. }) if !error.to_string().contains(NO_BUCKET) => {
                Ok(None)
            }
            Err(error) => Err(error),
        })
    }

    /// Whether it was written: with [`PutMode::Create`] it is not where one is there.
    fn put(&self, name: &str, object: &Object, mode: PutMode) -> Result<bool, StoreError> {
        let Object { bytes, signature } = object.clone();
        let attributes = [(SIGNATURE, signature)].into_iter().collect();
        let options = PutOptions { mode, attributes, ..PutOptions::default() };
        self.ask(name, async |store, path| {
            match store.put_opts(&path, bytes.into(), options).await {
                Ok(_) => Ok(true),
                Err(Error::AlreadyExists { .. }) => Ok(false),
                Err(error) => Err(error),
            }
        })
    }

    /// Writes an object that never changes; returns whether it is this one now. One that is there may be our own, whose answer was lost.
    fn create(&self, name: &str, object: &Object) -> Result<bool, StoreError> {
        if self.put(name, object, PutMode::Create)? {
            return Ok(true);
        }
        let there = self.get(name)?.ok_or_else(|| StoreError::Bucket {
            object: format!("{}/{name}", self.address),
            reason: "another request is writing it at this moment; that is tried again".to_owned(),
        })?;
        Ok(there == *object)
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
        for wrong in ["", "audit", "s3://", "s3:///lake", "gs://audit", "s3://key:secret/x@audit"] {
            let error = Bucket::at(wrong).expect_err(wrong).to_string();
            assert!(
                error.contains("write it as s3://NAME") && !error.contains("secret"),
                "{error}"
            );
        }
        Bucket::at("s3://audit/a/../b").expect_err("it leads out of the prefix");
    }
}
