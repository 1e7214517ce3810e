//! The files for what does not fit into a query's memory. They lie on the disk that commits wait for. Left to itself the kernel gathers
//! gigabytes of them and writes those at once, and a commit stands behind all of it: so whoever spills waits for the disk as they go.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use datafusion::error::Result;
use datafusion::execution::disk_manager::{DiskManager, DiskManagerMode};
use datafusion::execution::spill_file::{SpillFile, SpillWriter, TempFileFactory};
use futures::stream::BoxStream;
use parking_lot::Mutex;

use crate::dirty::DIRTY_BYTES_MAX;
use crate::ingest::blocking;

/// The most that all queries together spill, in bytes: what is taken in may need the same disk.
pub(crate) const SPILL_BYTES_MAX: u64 = 4 * 1024 * 1024 * 1024;
/// A thread keeps its other tasks while it waits no longer than this.
const QUICK: Duration = Duration::from_millis(1);

/// Where the queries of one process spill.
#[derive(Debug, Clone)]
pub(crate) struct Spill {
    /// Makes, counts and removes the files.
    disk: Arc<DiskManager>,
    /// Held while the disk is waited for: a process has one request there, however many of its threads spill.
    dirty: Arc<Mutex<Dirty>>,
}

/// How many bytes of which files may not be on the disk yet, the oldest first.
#[derive(Debug, Default)]
struct Dirty {
    files: VecDeque<(Arc<Path>, usize)>,
    bytes: usize,
}

impl Dirty {
    fn place(&self, path: &Arc<Path>) -> Option<usize> {
        self.files.iter().rposition(|(it, _)| Arc::ptr_eq(it, path))
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.bytes + bytes <= DIRTY_BYTES_MAX
    }

    /// Returns when so many bytes more may be written to this file.
    fn make_room(&mut self, path: &Arc<Path>, bytes: usize) -> io::Result<()> {
        while !self.has_room(bytes)
            && let Some((oldest, its)) = self.files.pop_front()
        {
            self.bytes -= its;
            match File::open(oldest) {
                // Its writer has outlived it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                file => file?.sync_data()?,
            }
        }
        match self.place(path) {
            Some(at) => self.files[at].1 += bytes,
            None => self.files.push_back((Arc::clone(path), bytes)),
        }
        self.bytes += bytes;
        Ok(())
    }

    fn forget(&mut self, path: &Arc<Path>) {
        let gone = self.place(path).and_then(|at| self.files.remove(at));
        self.bytes -= gone.map_or(0, |(_, its)| its);
    }
}

/// Does `work` when no other thread is at the disk. Where that may take a while, the other tasks of this thread go on elsewhere.
fn in_turn<T>(
    dirty: &Mutex<Dirty>,
    is_quick: impl FnOnce(&Dirty) -> bool,
    work: impl FnOnce(&mut Dirty) -> T,
) -> T {
    match dirty.try_lock_for(QUICK).filter(|dirty| is_quick(dirty)) {
        Some(mut dirty) => work(&mut dirty),
        None => blocking(|| work(&mut dirty.lock())),
    }
}

impl Spill {
    /// Below `directory`; `None`: below that for temporary files.
    pub(crate) fn new(directory: Option<PathBuf>) -> Result<Self> {
        let mode = directory.map(|it| DiskManagerMode::Directories(vec![it])).unwrap_or_default();
        let disk = DiskManager::builder().with_mode(mode);
        let disk = disk.with_max_temp_directory_size(SPILL_BYTES_MAX).build()?;
        Ok(Self { disk: Arc::new(disk), dirty: Arc::default() })
    }

    /// Returns how many bytes it has. From now on it may have three quarters of the room beside `of_others`.
    pub(crate) fn beside(&self, of_others: u64) -> u64 {
        let room = SPILL_BYTES_MAX.saturating_sub(of_others) / 4 * 3;
        let _has_a_disk = self.disk.set_max_temp_directory_size(room);
        self.disk.used_disk_space()
    }
}

impl TempFileFactory for Spill {
    fn create_temp_file(&self, description: &str) -> Result<Arc<dyn SpillFile>> {
        let file = self.disk.create_tmp_file(description)?;
        let path = file.path().ok_or_else(|| io::Error::other("a spill file without a path"))?;
        Ok(Arc::new(Spilled {
            path: path.into(),
            file: Some(file),
            dirty: Arc::clone(&self.dirty),
        }))
    }
}

struct Spilled {
    /// `None`: it is being dropped.
    file: Option<Arc<dyn SpillFile>>,
    path: Arc<Path>,
    dirty: Arc<Mutex<Dirty>>,
}

impl Spilled {
    fn file(&self) -> io::Result<&dyn SpillFile> {
        self.file.as_deref().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl SpillFile for Spilled {
    fn size(&self) -> Option<u64> {
        self.file().ok()?.size()
    }

    fn read_stream(&self) -> Result<BoxStream<'static, Result<Bytes>>> {
        self.file()?.read_stream()
    }

    fn open_writer(&self) -> Result<Box<dyn SpillWriter>> {
        let (path, dirty) = (Arc::clone(&self.path), Arc::clone(&self.dirty));
        Ok(Box::new(Writer { file: self.file()?.open_writer()?, path, dirty }))
    }
}

impl Drop for Spilled {
    /// What is small and soon gone never gets to the disk. To remove what is large is work for the disk, too.
    fn drop(&mut self) {
        let is_small = self.size().is_some_and(|bytes| bytes <= DIRTY_BYTES_MAX as u64);
        let remove = |dirty: &mut Dirty| {
            dirty.forget(&self.path);
            self.file = None;
        };
        in_turn(&self.dirty, |_| is_small, remove);
    }
}

struct Writer {
    file: Box<dyn SpillWriter>,
    path: Arc<Path>,
    dirty: Arc<Mutex<Dirty>>,
}

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(DIRTY_BYTES_MAX)];
        let write = |dirty: &mut Dirty| {
            dirty.make_room(&self.path, bytes.len())?;
            self.file.write(bytes)
        };
        in_turn(&self.dirty, |dirty| dirty.has_room(bytes.len()), write)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl SpillWriter for Writer {
    fn finish(&mut self) -> Result<()> {
        self.file.finish()
    }
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;

    use super::*;
    use crate::dirty::tests::{MUCH_BYTES, is_bounded, piles_up};
    use crate::shares::Shares;

    fn written(disk: &Arc<DiskManager>, bytes: &[u8]) -> Arc<dyn SpillFile> {
        let file = disk.create_tmp_file("a test").expect("a file");
        file.open_writer().expect("a writer").write_all(bytes).expect("written");
        file
    }

    fn of_queries(directory: &Path, spill: &Spill) -> Arc<DiskManager> {
        let runtime = crate::sql::runtime(directory, &Shares::new(1), spill.clone());
        Arc::clone(&runtime.expect("a runtime").disk_manager)
    }

    #[test]
    fn little_waits_for_the_disk_however_it_is_spread_over_files() {
        for files in [1, 7, 100] {
            let bytes = vec![7; MUCH_BYTES / files];
            let all = |disk| (0..files).map(|_| written(&disk, &bytes)).collect::<Vec<_>>();
            let spill = |at: &Path| Spill::new(Some(at.into())).expect("a directory");
            assert!(is_bounded(|at| drop(all(of_queries(at, &spill(at))))), "{files} files");
            assert!(piles_up(|at| drop(all(spill(at).disk))), "the control: the engine's own");
        }
    }

    #[test]
    fn other_tasks_go_on_while_one_waits_for_the_disk() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build();
        let (runtime, spill) =
            (runtime.expect("a runtime"), Spill::new(None).expect("a directory"));
        let (disk, (ran, has_run)) =
            (of_queries(Path::new(""), &spill), std::sync::mpsc::channel());
        let _at_the_disk = spill.dirty.lock();
        runtime.spawn(async move {
            tokio::spawn(async move { ran.send(()) });
            written(&disk, b"rows")
        });
        has_run.recv_timeout(Duration::from_secs(60)).expect("the other task has run");
    }

    #[tokio::test]
    async fn what_was_spilled_is_read_back_and_leaves_nothing() {
        let spill = Spill::new(None).expect("a directory");
        let bytes: Vec<u8> = (0..251).cycle().take(DIRTY_BYTES_MAX + 5).collect();
        let file = written(&of_queries(Path::new(""), &spill), &bytes);
        let read: Vec<_> = file.read_stream().expect("a stream").try_collect().await.expect("read");
        assert!(read.concat() == bytes);
        assert_eq!((spill.beside(0), spill.dirty.lock().bytes), (bytes.len() as u64, 5));
        drop(file);
        assert_eq!((spill.beside(0), spill.dirty.lock().bytes), (0, 0));
    }
}
