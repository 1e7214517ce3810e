//! Concurrency and memory quotas. Each person has one quota across all their sessions, and all
//! people share a global one.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use datafusion::error::Result;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use writ_lake_pg_dialect::error::pg_error;
use writ_model::sqlstate::TOO_LARGE;

/// The maximum number of concurrent statements per person. Further statements wait.
const STATEMENTS_PER_PERSON_MAX: usize = 8;
/// The total memory for all sessions' prepared statements, cursors and savepoints, in bytes. One
/// person may use half of what the others leave free.
const RETAINED_BYTES_MAX: usize = 128 * MIB;
/// The memory that a person may use regardless of others, in bytes. It is enough to run a query.
const RETAINED_BYTES_PER_PERSON_MIN: usize = MIB / 2;
/// The memory for long client messages that are being processed, in bytes, as (per person, total).
/// Further messages wait.
const INBOUND_BYTES_MAX: (usize, usize) = (32 * MIB, 128 * MIB);
/// The memory for long rows that are waiting for a client, in bytes, as (per person, total).
const OUTBOUND_BYTES_MAX: (usize, usize) = (64 * MIB, 256 * MIB);
const MIB: usize = 1024 * 1024;

/// A reservation against a person's memory quota, released on drop.
#[derive(Debug)]
pub(super) struct RetainedMemory(Arc<PersonQuota>, usize);

impl Drop for RetainedMemory {
    fn drop(&mut self) {
        let mut all = self.0.registry.retained_bytes.lock();
        *all -= self.1;
        self.0.retained_bytes.fetch_sub(self.1, Ordering::Relaxed);
    }
}

/// A memory reservation for a long message, released on drop.
pub(super) type TransitPermit = [OwnedSemaphorePermit; 2];

/// A person's share of a global memory budget for messages in transit.
#[derive(Debug)]
pub(super) struct TransitBudget {
    personal: Arc<Semaphore>,
    shared: Arc<Semaphore>,
    bytes_max: usize,
}

impl TransitBudget {
    fn new(all: &Arc<Semaphore>, bytes_max: usize) -> Self {
        Self { personal: Arc::new(Semaphore::new(bytes_max)), shared: Arc::clone(all), bytes_max }
    }

    /// Waits until `bytes` can be reserved.
    pub(super) async fn reserve(&self, bytes: usize) -> Option<TransitPermit> {
        let of = |room| {
            Arc::<Semaphore>::clone(room).acquire_many_owned(bytes.min(self.bytes_max) as u32)
        };
        Some([of(&self.personal).await.ok()?, of(&self.shared).await.ok()?])
    }
}

/// The global quotas, and the quota of each person who has a session.
#[derive(Debug)]
pub(super) struct QuotaRegistry {
    by_person: Mutex<HashMap<String, Weak<PersonQuota>>>,
    /// The total retained bytes. This lock is also held while a person's own count changes.
    retained_bytes: Mutex<usize>,
    received: Arc<Semaphore>,
    sent: Arc<Semaphore>,
}

/// The quotas of one person.
#[derive(Debug)]
pub(super) struct PersonQuota {
    registry: Arc<QuotaRegistry>,
    person: String,
    statements: Semaphore,
    retained_bytes: AtomicUsize,
    /// The budget for received messages. `sent` is separate, because a holder of this one may wait
    /// for that one.
    pub(super) received: TransitBudget,
    pub(super) sent: TransitBudget,
}

impl Default for QuotaRegistry {
    fn default() -> Self {
        let [received, sent] =
            [INBOUND_BYTES_MAX.1, OUTBOUND_BYTES_MAX.1].map(Semaphore::new).map(Arc::new);
        Self { by_person: Default::default(), retained_bytes: Default::default(), received, sent }
    }
}

impl QuotaRegistry {
    pub(super) fn quota_for(self: &Arc<Self>, person: &str) -> Arc<PersonQuota> {
        let mut each = self.by_person.lock();
        each.retain(|_, turns| turns.strong_count() > 0);
        each.get(person).and_then(Weak::upgrade).unwrap_or_else(|| {
            let turns = Arc::new(PersonQuota {
                registry: Arc::clone(self),
                person: person.to_owned(),
                statements: Semaphore::new(STATEMENTS_PER_PERSON_MAX),
                retained_bytes: AtomicUsize::default(),
                received: TransitBudget::new(&self.received, INBOUND_BYTES_MAX.0),
                sent: TransitBudget::new(&self.sent, OUTBOUND_BYTES_MAX.0),
            });
            each.insert(person.to_owned(), Arc::downgrade(&turns));
            turns
        })
    }
}

impl PersonQuota {
    pub(super) fn person(&self) -> &str {
        &self.person
    }

    /// Waits until the person may run another statement.
    pub(super) async fn acquire_statement_slot(&self) -> Option<SemaphorePermit<'_>> {
        // The semaphore is never closed.
        self.statements.acquire().await.ok()
    }

    /// Reserves memory for state that a session keeps between messages, because all users share the
    /// process. Fails if the quota is exceeded.
    pub(super) fn reserve_session_state_memory(
        self: &Arc<Self>,
        bytes: usize,
    ) -> Result<RetainedMemory> {
        let mut all = self.registry.retained_bytes.lock();
        let theirs = self.retained_bytes.load(Ordering::Relaxed);
        let most = (RETAINED_BYTES_MAX.saturating_sub(*all - theirs) / 2)
            .max(RETAINED_BYTES_PER_PERSON_MIN);
        if bytes > most.saturating_sub(theirs) {
            let text = format!(
                "your sessions may keep {:.1} MiB of prepared statements, cursors and savepoints in total (half of the memory that other users leave free); close some",
                most as f64 / MIB as f64
            );
            return Err(pg_error(TOO_LARGE, text));
        }
        *all += bytes;
        self.retained_bytes.store(theirs + bytes, Ordering::Relaxed);
        Ok(RetainedMemory(Arc::clone(self), bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn statement_over_the_per_person_limit_waits_for_a_slot() {
        let people = Arc::new(QuotaRegistry::default());
        let one = people.quota_for("user:erin");
        let two = people.quota_for("user:erin");
        let mut running = Vec::new();
        for _ in 0..STATEMENTS_PER_PERSON_MAX {
            running.push(one.acquire_statement_slot().await.expect("a turn"));
        }
        let mut next = std::pin::pin!(two.acquire_statement_slot());
        assert!(futures::poll!(&mut next).is_pending());
        assert!(
            people.quota_for("user:lee").acquire_statement_slot().await.is_some(),
            "others do not wait"
        );
        running.pop();
        assert!(next.await.is_some());
    }

    #[tokio::test]
    async fn memory_quota_is_shared_by_all_sessions_of_a_person() {
        let people = Arc::new(QuotaRegistry::default());
        let one = people.quota_for("user:erin");
        let two = people.quota_for("user:erin");
        let other = people.quota_for("user:lee");
        let all = (
            one.reserve_session_state_memory(RETAINED_BYTES_MAX / 2).expect("her part"),
            one.sent.reserve(usize::MAX).await,
        );
        let mut row = std::pin::pin!(two.sent.reserve(1));
        assert!(
            two.reserve_session_state_memory(1).is_err() && futures::poll!(&mut row).is_pending()
        );
        assert!(
            other.reserve_session_state_memory(1).is_ok() && other.sent.reserve(1).await.is_some()
        );
        drop(all);
        assert!(two.reserve_session_state_memory(1).is_ok() && row.await.is_some());
    }

    #[tokio::test]
    async fn total_quota_is_bounded_but_everyone_keeps_a_minimum() {
        let people = Arc::new(QuotaRegistry::default());
        let mut kept = Vec::new();
        let mut sent = Vec::new();
        for person in 0..100 {
            let turns = people.quota_for(&person.to_string());
            kept.extend(std::iter::from_fn(|| turns.reserve_session_state_memory(MIB).ok()));
            sent.extend(futures::FutureExt::now_or_never(turns.sent.reserve(32 * MIB)));
        }
        assert_eq!((kept.len(), sent.len()), (127, 8));
        let erin = people.quota_for("user:erin");
        assert!(
            erin.reserve_session_state_memory(RETAINED_BYTES_PER_PERSON_MIN).is_ok()
                && erin.reserve_session_state_memory(MIB).is_err()
        );
        drop(kept);
        assert!(erin.reserve_session_state_memory(64 * MIB).is_ok());
    }
}
