//! An in-memory bucket with fault injection. `tests/lake/test_bucket.py` tests a real bucket.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use futures::stream::BoxStream;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::*;
use parking_lot::Mutex;

/// A fault to inject into a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The write fails and is not applied.
    Refused,
    /// The write is applied, but the reply is lost.
    AnswerLost,
    /// The write is delivered twice, and the caller gets the second reply.
    Twice,
    /// The write appears to fail, but is applied just before the next write without a fault.
    Late,
    /// The write ignores its precondition and overwrites any existing object.
    Unconditional,
}

#[derive(Debug, Default)]
pub struct Unreliable {
    pub objects: Arc<InMemory>,
    /// The fault, and a substring that selects the paths it applies to.
    fault: Mutex<Option<(&'static str, Fault)>>,
    delayed_puts: Mutex<Vec<(Path, PutPayload, PutOptions)>>,
    /// The number of faults injected.
    pub faults: Mutex<usize>,
}

impl Unreliable {
    pub fn set_fault(&self, fault: Option<(&'static str, Fault)>) {
        *self.fault.lock() = fault;
    }
}

impl fmt::Display for Unreliable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("unreliable")
    }
}

#[async_trait]
impl ObjectStore for Unreliable {
    async fn put_opts(&self, to: &Path, bytes: PutPayload, how: PutOptions) -> Result<PutResult> {
        let fault = self.fault.lock().filter(|(part, _)| to.as_ref().contains(part));
        let put = |how: PutOptions| self.objects.put_opts(to, bytes.clone(), how);
        let Some((_, fault)) = fault else {
            let late = std::mem::take(&mut *self.delayed_puts.lock());
            for (to, bytes, how) in late {
                let _result = self.objects.put_opts(&to, bytes, how).await;
            }
            return put(how).await;
        };
        *self.faults.lock() += 1;
        match fault {
            Fault::Refused => {}
            Fault::AnswerLost => drop(put(how).await),
            Fault::Twice => return put(how.clone()).await.and(put(how).await),
            Fault::Late => self.delayed_puts.lock().push((to.clone(), bytes.clone(), how)),
            Fault::Unconditional => return put(PutOptions::default()).await,
        }
        Err(Error::Generic { store: "unreliable", source: "503 Slow Down".into() })
    }

    async fn put_multipart_opts(
        &self,
        to: &Path,
        how: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.objects.put_multipart_opts(to, how).await
    }

    async fn get_opts(&self, from: &Path, how: GetOptions) -> Result<GetResult> {
        self.objects.get_opts(from, how).await
    }

    fn delete_stream(
        &self,
        names: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.objects.delete_stream(names)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.objects.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.objects.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, how: CopyOptions) -> Result<()> {
        self.objects.copy_opts(from, to, how).await
    }
}
