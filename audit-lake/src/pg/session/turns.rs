//! How much one person may have going at once, however many sessions they open.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use datafusion::error::Result;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use writ_model::sqlstate::TOO_LARGE;

use crate::dialect::fault::fault;

/// How many statements of one person run at once; more wait for these.
const STATEMENTS_PER_PERSON_MAX: usize = 8;
/// What their sessions may keep together, in bytes: prepared statements, cursors and savepoints.
const KEPT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// How long their long rows may be together that wait for a client, in bytes; more wait in the runner.
const SENT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Some of a person's bytes, until it is dropped.
pub(super) type Kept = OwnedSemaphorePermit;

/// Of all who have a session.
#[derive(Debug, Default)]
pub(super) struct People(Mutex<HashMap<String, Weak<Turns>>>);

/// Of one of them.
#[derive(Debug)]
pub(super) struct Turns {
    person: String,
    statements: Semaphore,
    kept: Arc<Semaphore>,
    sent: Arc<Semaphore>,
}

impl People {
    pub(super) fn of(&self, person: &str) -> Arc<Turns> {
        let mut all = self.0.lock();
        all.retain(|_, turns| turns.strong_count() > 0);
        all.get(person).and_then(Weak::upgrade).unwrap_or_else(|| {
            let turns = Arc::new(Turns {
                person: person.to_owned(),
                statements: Semaphore::new(STATEMENTS_PER_PERSON_MAX),
                kept: Arc::new(Semaphore::new(KEPT_BYTES_MAX)),
                sent: Arc::new(Semaphore::new(SENT_BYTES_MAX)),
            });
            all.insert(person.to_owned(), Arc::downgrade(&turns));
            turns
        })
    }
}

impl Turns {
    pub(super) fn person(&self) -> &str {
        &self.person
    }

    /// Waits until they may run one more statement.
    pub(super) async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        // It is never closed.
        self.statements.acquire().await.ok()
    }

    /// Counts what a session keeps from one message to the next: the process is everybody's.
    pub(super) fn keep(&self, bytes: usize) -> Result<Kept> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        Arc::clone(&self.kept).try_acquire_many_owned(bytes).map_err(|_| {
            let most = KEPT_BYTES_MAX / (1024 * 1024);
            let text = format!("your sessions may keep {most} MiB of prepared statements, cursors and savepoints together; close some");
            fault(TOO_LARGE, text)
        })
    }

    /// Waits until a row of so many bytes may be on its way.
    pub(super) async fn send(&self, bytes: usize) -> Option<Kept> {
        Arc::clone(&self.sent).acquire_many_owned(bytes.min(SENT_BYTES_MAX) as u32).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn statements_of_one_person_wait_for_each_other() {
        let people = People::default();
        let (one, two) = (people.of("user:erin"), people.of("user:erin"));
        let mut running = Vec::new();
        for _ in 0..STATEMENTS_PER_PERSON_MAX {
            running.push(one.turn().await.expect("a turn"));
        }
        let mut next = std::pin::pin!(two.turn());
        assert!(futures::poll!(&mut next).is_pending());
        assert!(people.of("user:lee").turn().await.is_some(), "others do not wait");
        running.pop();
        assert!(next.await.is_some());
    }

    #[tokio::test]
    async fn bytes_are_counted_for_all_sessions_of_a_person() {
        let people = People::default();
        let (one, two, other) =
            (people.of("user:erin"), people.of("user:erin"), people.of("user:lee"));
        let all = (one.keep(KEPT_BYTES_MAX).expect("her part"), one.send(usize::MAX).await);
        let mut row = std::pin::pin!(two.send(1));
        assert!(two.keep(1).is_err() && futures::poll!(&mut row).is_pending());
        assert!(other.keep(1).is_ok() && other.send(1).await.is_some());
        drop(all);
        assert!(two.keep(1).is_ok() && row.await.is_some());
    }
}
