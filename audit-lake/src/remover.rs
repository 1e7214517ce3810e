//! Removes files on a thread of its own. A disk may take seconds to free gigabytes, and a statement has less than one to end.

use std::io;
use std::sync::{Arc, mpsc};

use parking_lot::{Condvar, Mutex};

type Removal = Box<dyn FnOnce() + Send>;

/// Works in the order in which it is asked. When it is dropped, all is removed.
#[derive(Debug)]
pub(crate) struct Remover {
    queue: mpsc::Sender<Removal>,
    backlog: Arc<Backlog>,
}

#[derive(Debug, Default)]
struct Backlog {
    files: Mutex<usize>,
    shrunk: Condvar,
}

impl Remover {
    pub(crate) fn start() -> io::Result<Self> {
        let (queue, asked) = mpsc::channel::<Removal>();
        let remover = Self { queue, backlog: Arc::default() };
        let backlog = Arc::clone(&remover.backlog);
        std::thread::Builder::new().name("writ-remover".to_owned()).spawn(move || {
            for remove in asked {
                remove();
                *backlog.files.lock() -= 1;
                backlog.shrunk.notify_all();
            }
        })?;
        Ok(remover)
    }

    /// Returns at once.
    pub(crate) fn later(&self, remove: impl FnOnce() + Send + 'static) {
        let mut files = self.backlog.files.lock();
        *files += usize::from(self.queue.send(Box::new(remove)).is_ok());
    }

    pub(crate) fn is_busy(&self) -> bool {
        *self.backlog.files.lock() > 0
    }

    /// Returns when this no longer holds, or nothing is left to remove.
    pub(crate) fn wait_while(&self, holds: impl Fn() -> bool) {
        let Backlog { files, shrunk } = &*self.backlog;
        shrunk.wait_while(&mut files.lock(), |files| *files > 0 && holds());
    }
}

impl Drop for Remover {
    fn drop(&mut self) {
        self.wait_while(|| true);
    }
}
