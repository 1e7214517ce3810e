//! Deletes files on a background thread. Freeing gigabytes can take seconds, but a statement must
//! end in less than one.

use std::io;
use std::sync::{Arc, mpsc};

use parking_lot::{Condvar, Mutex};

type RemovalJob = Box<dyn FnOnce() + Send>;

/// A FIFO queue of deletions. Dropping it waits for all of them.
#[derive(Debug)]
pub(crate) struct FileRemover {
    queue: mpsc::Sender<RemovalJob>,
    backlog: Arc<RemovalBacklog>,
}

#[derive(Debug, Default)]
struct RemovalBacklog {
    files: Mutex<usize>,
    shrink_signal: Condvar,
}

impl FileRemover {
    pub(crate) fn start() -> io::Result<Self> {
        let (queue, jobs) = mpsc::channel::<RemovalJob>();
        let remover = Self { queue, backlog: Arc::default() };
        let backlog = Arc::clone(&remover.backlog);
        std::thread::Builder::new().name("writ-remover".to_owned()).spawn(move || {
            for remove in jobs {
                remove();
                *backlog.files.lock() -= 1;
                backlog.shrink_signal.notify_all();
            }
        })?;
        Ok(remover)
    }

    /// Queues a deletion and returns immediately.
    pub(crate) fn queue_removal(&self, remove: impl FnOnce() + Send + 'static) {
        let mut files = self.backlog.files.lock();
        *files += usize::from(self.queue.send(Box::new(remove)).is_ok());
    }

    pub(crate) fn has_pending_removals(&self) -> bool {
        *self.backlog.files.lock() > 0
    }

    /// Blocks while `holds` returns true and deletions are pending.
    pub(crate) fn wait_for_removals_while(&self, holds: impl Fn() -> bool) {
        let RemovalBacklog { files, shrink_signal } = &*self.backlog;
        shrink_signal.wait_while(&mut files.lock(), |files| *files > 0 && holds());
    }
}

impl Drop for FileRemover {
    fn drop(&mut self) {
        self.wait_for_removals_while(|| true);
    }
}
