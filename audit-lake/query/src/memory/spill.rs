//! Spill files for queries that exceed their memory.
//!
//! They share a disk with commits. The kernel would buffer gigabytes and flush them at once,
//! stalling a commit behind them. Spill writers therefore sync as they write.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use datafusion::error::Result;
use datafusion::execution::disk_manager::{DiskManager, DiskManagerMode};
use datafusion::execution::spill_file::{SpillFile, SpillWriter, TempFileFactory};
use futures::stream::{BoxStream, Stream, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use writ_lake_pg_dialect::error::DISK_NEARLY_FULL_MESSAGE;
use writ_lake_store::disk_space::{RESERVE_BYTES, has_free_bytes};
use writ_lake_store::ingest::run_blocking;
use writ_lake_store::records::write_throttle::DIRTY_BYTES_MAX;

use crate::memory::file_remover::FileRemover;

/// The limit on the spill files of all queries together, in bytes. Ingest may need the same disk.
pub(crate) const SPILL_BYTES_MAX: u64 = 4 * 1024 * 1024 * 1024;
/// The longest that a thread waits for the lock before it hands its other tasks to another thread.
const INLINE_LOCK_WAIT_MAX: Duration = Duration::from_millis(1);

/// The spill file factory of one process.
#[derive(Debug, Clone)]
pub struct SpillManager {
    /// Creates the files, and accounts for them until they are deleted.
    disk: Arc<DiskManager>,
    /// Locked during disk I/O, so that a process has only one write in flight, however many threads
    /// spill.
    dirty: Arc<Mutex<UnsyncedFiles>>,
    remover: Arc<FileRemover>,
}

/// The number of unsynced bytes in each file, oldest first.
#[derive(Debug, Default)]
struct UnsyncedFiles {
    files: VecDeque<(Arc<Path>, usize)>,
    bytes: usize,
}

impl UnsyncedFiles {
    fn index_of_file(&self, path: &Arc<Path>) -> Option<usize> {
        self.files.iter().rposition(|(it, _)| Arc::ptr_eq(it, path))
    }

    fn is_within_unsynced_limit(&self, bytes: usize) -> bool {
        self.bytes + bytes <= DIRTY_BYTES_MAX
    }

    /// Syncs the oldest files until `bytes` more may be written, and charges them to `path`.
    fn sync_oldest_and_reserve_bytes(&mut self, path: &Arc<Path>, bytes: usize) -> io::Result<()> {
        while !self.is_within_unsynced_limit(bytes)
            && let Some((oldest, its)) = self.files.pop_front()
        {
            self.bytes -= its;
            File::open(oldest)?.sync_data()?;
        }
        match self.index_of_file(path) {
            Some(at) => self.files[at].1 += bytes,
            None => self.files.push_back((Arc::clone(path), bytes)),
        }
        self.bytes += bytes;
        Ok(())
    }

    fn untrack_file(&mut self, path: &Arc<Path>) {
        let gone = self.index_of_file(path).and_then(|at| self.files.remove(at));
        self.bytes -= gone.map_or(0, |(_, its)| its);
    }
}

impl SpillManager {
    /// Spills under `directory`, or under the temporary directory if it is `None`.
    pub fn new(directory: Option<PathBuf>) -> Result<Self> {
        let mode = directory.map(|it| DiskManagerMode::Directories(vec![it])).unwrap_or_default();
        let disk = DiskManager::builder().with_mode(mode);
        let disk = disk.with_max_temp_directory_size(SPILL_BYTES_MAX).build()?;
        Ok(Self {
            disk: Arc::new(disk),
            dirty: Arc::default(),
            remover: Arc::new(FileRemover::start()?),
        })
    }

    /// Limits this process to three quarters of the space that `of_others` leaves, and returns the
    /// bytes that it uses.
    pub fn update_disk_limit_and_get_usage(&self, of_others: u64) -> u64 {
        let room = SPILL_BYTES_MAX.saturating_sub(of_others) / 4 * 3;
        let _has_a_disk = self.disk.set_max_temp_directory_size(room);
        self.disk.used_disk_space()
    }

    /// Runs `write`, which adds `bytes` to a spill file, while holding the lock on the list of
    /// unsynced files. Fails if the disk is nearly full.
    ///
    /// This is called from async code. If the write may have to wait for the lock, a sync or the
    /// deletion of old files, it runs in `run_blocking`, which moves this thread's other tasks
    /// elsewhere.
    fn write_under_lock<T>(
        &self,
        path: &Path,
        bytes: usize,
        write: impl FnOnce(&mut UnsyncedFiles) -> io::Result<T>,
    ) -> io::Result<T> {
        // A write must stay within the spill limit, and must leave the disk's reserve free.
        let is_disk_nearly_full = || !has_free_bytes(path, RESERVE_BYTES + bytes as u64);
        let lacks_space = || {
            let spill_bytes = self.disk.used_disk_space() + bytes as u64;
            spill_bytes > self.disk.max_temp_directory_size() || is_disk_nearly_full()
        };

        // Write on this thread if there is no need to wait for the lock, a sync or a deletion.
        if let Some(mut unsynced) = self.dirty.try_lock_for(INLINE_LOCK_WAIT_MAX)
            && unsynced.is_within_unsynced_limit(bytes)
            && !lacks_space()
        {
            return write(&mut unsynced);
        }

        run_blocking(|| {
            let mut unsynced = self.dirty.lock();
            // Old spill files are deleted in the background, which may free the space that we need.
            // The remover takes the same lock, so we release it while we wait.
            while self.remover.has_pending_removals() && lacks_space() {
                MutexGuard::unlocked(&mut unsynced, || {
                    self.remover.wait_for_removals_while(lacks_space)
                });
            }

            if is_disk_nearly_full() {
                Err(io::Error::other(DISK_NEARLY_FULL_MESSAGE))
            } else {
                write(&mut unsynced)
            }
        })
    }
}

impl TempFileFactory for SpillManager {
    fn create_temp_file(&self, description: &str) -> Result<Arc<dyn SpillFile>> {
        let file = self.disk.create_tmp_file(description)?;
        let path = file.path().ok_or_else(|| io::Error::other("a spill file without a path"))?;
        let kept = SpillFileGuard {
            path: path.into(),
            file: Some(Arc::clone(&file)),
            spill: self.clone(),
        };
        Ok(Arc::new(GuardedSpillFile { file, guard: Arc::new(kept) }))
    }
}

/// Hands the last reference to a spill file to the remover. The final close of a deleted file
/// blocks on the disk, so a query must never perform it.
struct SpillFileGuard {
    path: Arc<Path>,
    /// `None` once the remover owns it.
    file: Option<Arc<dyn SpillFile>>,
    spill: SpillManager,
}

impl Drop for SpillFileGuard {
    fn drop(&mut self) {
        let path = Arc::clone(&self.path);
        let dirty = Arc::clone(&self.spill.dirty);
        let last = self.file.take();
        self.spill.remover.queue_removal(move || {
            // Small, short-lived files are never synced.
            dirty.lock().untrack_file(&path);
            drop(last);
        });
    }
}

/// A spill file, or a writer or reader of one. `file` must be dropped before `kept`.
struct GuardedSpillFile<T> {
    file: T,
    guard: Arc<SpillFileGuard>,
}

impl SpillFile for GuardedSpillFile<Arc<dyn SpillFile>> {
    fn size(&self) -> Option<u64> {
        self.file.size()
    }

    fn read_stream(&self) -> Result<BoxStream<'static, Result<Bytes>>> {
        Ok(Box::pin(GuardedSpillFile {
            file: self.file.read_stream()?,
            guard: Arc::clone(&self.guard),
        }))
    }

    fn open_writer(&self) -> Result<Box<dyn SpillWriter>> {
        Ok(Box::new(GuardedSpillFile {
            file: self.file.open_writer()?,
            guard: Arc::clone(&self.guard),
        }))
    }
}

impl<T: Stream + Unpin> Stream for GuardedSpillFile<T> {
    type Item = T::Item;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T::Item>> {
        self.file.poll_next_unpin(cx)
    }
}

impl Write for GuardedSpillFile<Box<dyn SpillWriter>> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let SpillFileGuard { path, spill, .. } = &*self.guard;
        let bytes = &bytes[..bytes.len().min(DIRTY_BYTES_MAX)];
        spill.write_under_lock(path, bytes.len(), |dirty| {
            dirty.sync_oldest_and_reserve_bytes(path, bytes.len())?;
            self.file.write(bytes)
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl SpillWriter for GuardedSpillFile<Box<dyn SpillWriter>> {
    fn finish(&mut self) -> Result<()> {
        self.file.finish()
    }
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;
    use writ_testkit::dirty_pages::{exceeds_dirty_limit, stays_within_dirty_limit};

    use super::*;
    use crate::memory::memory_pool::QueryMemoryPool;

    fn write_spill_file(disk: &Arc<DiskManager>, bytes: &[u8]) -> Arc<dyn SpillFile> {
        let file = disk.create_tmp_file("a test").expect("a file");
        file.open_writer().expect("a writer").write_all(bytes).expect("written");
        file
    }

    fn query_disk_manager(spill: &SpillManager) -> Arc<DiskManager> {
        let runtime = crate::sql::build_runtime(&QueryMemoryPool::new(1), spill.clone());
        Arc::clone(&runtime.expect("a runtime").disk_manager)
    }

    fn files_below(directory: &Path) -> Vec<PathBuf> {
        let list = |at: &Path| {
            std::fs::read_dir(at).expect("listed").map(|it| it.expect("an entry").path())
        };
        list(directory).flat_map(|at| list(&at)).collect()
    }

    /// Closes the files on this thread. The kernel charges cancelled writes to the thread that
    /// closes a file last.
    fn close_last(directory: &Path, files: Vec<Arc<dyn SpillFile>>) {
        let open: Vec<_> = files_below(directory).iter().flat_map(File::open).collect();
        assert_eq!(open.len(), files.len());
        drop(files);
        assert!(files_below(directory).is_empty());
    }

    #[test]
    fn dropping_a_spill_file_does_not_block_and_it_counts_until_deleted() {
        let directory = tempfile::tempdir().expect("a directory");
        let spill = SpillManager::new(Some(directory.path().into())).expect("a directory");
        let file = write_spill_file(&query_disk_manager(&spill), b"rows");
        let left =
            || (spill.update_disk_limit_and_get_usage(0), files_below(directory.path()).len());
        let at_the_disk = spill.dirty.lock();
        let (ended, has_ended) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            drop(file);
            ended.send(())
        });
        has_ended.recv_timeout(Duration::from_secs(60)).expect("it has not waited");
        assert_eq!(left(), (4, 1));
        drop(at_the_disk);
        spill.remover.wait_for_removals_while(|| true);
        assert_eq!(left(), (0, 0));
    }

    #[test]
    fn spill_write_waits_for_pending_deletions_to_free_space() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build();
        let runtime = runtime.expect("a runtime");
        let spill = SpillManager::new(None).expect("a directory");
        spill.update_disk_limit_and_get_usage(SPILL_BYTES_MAX - 8);
        let disk = query_disk_manager(&spill);
        let first = write_spill_file(&disk, b"rows");
        let next = write_spill_file(&disk, b"");
        let mut next = next.open_writer().expect("a writer");
        assert!(next.write(b"rows").is_err(), "the control: the first still runs");
        let (go_on, slow) = std::sync::mpsc::channel();
        spill.remover.queue_removal(move || slow.recv().expect("told"));
        drop(first);
        let done = runtime.spawn(async move {
            // It runs when this one waits, or has failed.
            tokio::spawn(async move { go_on.send(()) });
            next.write_all(b"rows")
        });
        runtime.block_on(done).expect("no panic").expect("room");
    }

    #[test]
    fn unsynced_spill_bytes_are_bounded_for_any_number_of_files() {
        for files in [1, 7, 100] {
            let bytes = vec![7; 5 * DIRTY_BYTES_MAX / files];
            let all =
                |disk| (0..files).map(|_| write_spill_file(&disk, &bytes)).collect::<Vec<_>>();
            let spill = |at: &Path| SpillManager::new(Some(at.into())).expect("a directory");
            let ours = |at: &Path| query_disk_manager(&spill(at));
            assert!(
                stays_within_dirty_limit(DIRTY_BYTES_MAX, |at| close_last(at, all(ours(at)))),
                "{files} files"
            );
            assert!(
                exceeds_dirty_limit(DIRTY_BYTES_MAX, |at| close_last(at, all(spill(at).disk))),
                "the control: the engine's own"
            );
        }
    }

    #[test]
    fn blocked_spill_write_does_not_stall_other_tasks() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build();
        let runtime = runtime.expect("a runtime");
        let spill = SpillManager::new(None).expect("a directory");
        let disk = query_disk_manager(&spill);
        let (ran, has_run) = std::sync::mpsc::channel();
        let _at_the_disk = spill.dirty.lock();
        runtime.spawn(async move {
            tokio::spawn(async move { ran.send(()) });
            write_spill_file(&disk, b"rows")
        });
        has_run.recv_timeout(Duration::from_secs(60)).expect("the other task has run");
    }

    #[tokio::test]
    async fn spilled_data_round_trips_and_its_space_is_released() {
        let spill = SpillManager::new(None).expect("a directory");
        let bytes: Vec<u8> = (0..251).cycle().take(DIRTY_BYTES_MAX + 5).collect();
        let file = write_spill_file(&query_disk_manager(&spill), &bytes);
        let read: Vec<_> = file.read_stream().expect("a stream").try_collect().await.expect("read");
        assert!(read.concat() == bytes);
        assert_eq!(
            (spill.update_disk_limit_and_get_usage(0), spill.dirty.lock().bytes),
            (bytes.len() as u64, 5)
        );
        drop(file);
        spill.remover.wait_for_removals_while(|| true);
        assert_eq!((spill.update_disk_limit_and_get_usage(0), spill.dirty.lock().bytes), (0, 0));
    }
}
