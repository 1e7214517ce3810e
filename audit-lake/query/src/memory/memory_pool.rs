//! The query memory pool, divided fairly between people across this process and the other runners.
//! Nobody can take all of it, however many sessions they open.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::{
    MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation,
};
use parking_lot::Mutex;

use crate::memory::resource_ledger::{LedgerSlot, SharedResource};

/// The multiple of the remaining free memory that one person may use. A lone user gets three
/// quarters of the pool.
const SHARE_TO_FREE_MEMORY_RATIO: usize = 3;
const MIB: usize = 1024 * 1024;
/// The prefixes of DataFusion's consumer names for the buffering and the merging phase of a sort.
const SORT_CONSUMER_PREFIXES: (&str, &str) = ("ExternalSorter[", "ExternalSorterMerge[");

/// The query memory budget, and each person's use of it.
#[derive(Debug)]
pub struct QueryMemoryPool {
    bytes_max: usize,
    /// The memory in use in this process.
    used_bytes: Mutex<usize>,
    /// This runner's ledger slot, if other processes share the budget.
    ledger_slot: Option<Arc<LedgerSlot>>,
    people: Mutex<HashMap<String, Arc<PersonMemory>>>,
}

#[derive(Debug, Default)]
struct PersonMemory {
    used_bytes: AtomicUsize,
    /// The number of their sorts and aggregations that can spill to disk.
    spilling: AtomicUsize,
}

/// One session's handle to its person's share of the pool.
#[derive(Debug)]
pub struct MemoryShare {
    pool: Arc<QueryMemoryPool>,
    name: String,
    person: Arc<PersonMemory>,
}

impl QueryMemoryPool {
    /// Creates a pool of `bytes_max` bytes that uses no ledger.
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Self::with_ledger(bytes_max, None)
    }

    /// Creates a pool of `bytes_max` bytes that reports its usage to `account`, if given.
    pub fn with_ledger(bytes_max: usize, account: Option<Arc<LedgerSlot>>) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            used_bytes: Default::default(),
            ledger_slot: account,
            people: Default::default(),
        })
    }

    fn set_used_bytes_and_update_ledger(&self, used: &mut usize, bytes: usize) {
        *used = bytes;
        self.ledger_slot
            .as_ref()
            .inspect(|account| account.set_usage(SharedResource::Memory, bytes as u64));
    }

    /// Returns a handle to this person's share, which all of their sessions use together.
    pub(crate) fn share_for_person(self: &Arc<Self>, name: &str) -> Arc<MemoryShare> {
        let person = Arc::clone(self.people.lock().entry(name.to_owned()).or_default());
        Arc::new(MemoryShare { pool: Arc::clone(self), name: name.to_owned(), person })
    }
}

/// Returns true if a consumer takes all the memory that it gets, but can work with less. A merge
/// opens as many files as its memory allows.
fn takes_all_available_memory(consumer: &MemoryConsumer) -> bool {
    consumer.can_spill() || consumer.name().starts_with(SORT_CONSUMER_PREFIXES.1)
}

/// Returns the number of fair shares that a consumer counts for. A sort's buffering and merging
/// phases count as one.
fn fair_share_weight(consumer: &MemoryConsumer) -> usize {
    usize::from(
        takes_all_available_memory(consumer)
            && !consumer.name().starts_with(SORT_CONSUMER_PREFIXES.0),
    )
}

impl MemoryShare {
    /// Returns the memory that other processes have recorded in the ledger.
    fn other_process_bytes(&self) -> usize {
        match &self.pool.ledger_slot {
            Some(slot) => slot.usage_of_other_slots(SharedResource::Memory) as usize,
            None => 0,
        }
    }

    /// Returns true if `additional` bytes would take a spillable consumer beyond its fair share.
    fn exceeds_spill_share(
        &self,
        reservation: &MemoryReservation,
        additional: usize,
        other_people_bytes: usize,
    ) -> bool {
        // Spillable consumers evenly split half of what other people leave, so that none fails
        // because of another.
        let spilling_count = self.person.spilling.load(Ordering::Relaxed).max(1);
        let fair_share =
            self.pool.bytes_max.saturating_sub(other_people_bytes) / 2 / spilling_count;

        // A consumer that holds nothing yet is exempt, because it has nothing to spill.
        takes_all_available_memory(reservation.consumer())
            && reservation.size() > 0
            && reservation.size() + additional > fair_share
    }

    /// Returns true if `person_bytes` is too much while everyone together holds `total_bytes`. One
    /// person may hold only a multiple of what stays free, so nobody can take the whole pool.
    fn exceeds_person_limit(&self, person_bytes: usize, total_bytes: usize) -> bool {
        let Some(free_bytes) = self.pool.bytes_max.checked_sub(total_bytes) else { return true };
        person_bytes > free_bytes.saturating_mul(SHARE_TO_FREE_MEMORY_RATIO)
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        let mut people = self.pool.people.lock();
        // Only this handle and the map still refer to the person.
        if Arc::strong_count(&self.person) <= 2 {
            people.remove(&self.name);
        }
    }
}

impl fmt::Display for MemoryShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}(of {} bytes)", self.name(), self.pool.bytes_max)
    }
}

impl MemoryPool for MemoryShare {
    fn name(&self) -> &'static str {
        "share"
    }

    fn register(&self, consumer: &MemoryConsumer) {
        self.person.spilling.fetch_add(fair_share_weight(consumer), Ordering::Relaxed);
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        self.person.spilling.fetch_sub(fair_share_weight(consumer), Ordering::Relaxed);
    }

    fn grow(&self, _: &MemoryReservation, additional: usize) {
        let mut all = self.pool.used_bytes.lock();
        let bytes = *all + additional;
        self.pool.set_used_bytes_and_update_ledger(&mut all, bytes);
        self.person.used_bytes.fetch_add(additional, Ordering::Relaxed);
    }

    fn shrink(&self, _: &MemoryReservation, shrink: usize) {
        let mut all = self.pool.used_bytes.lock();
        let bytes = all.saturating_sub(shrink);
        self.pool.set_used_bytes_and_update_ledger(&mut all, bytes);
        self.person.used_bytes.fetch_sub(shrink, Ordering::Relaxed);
    }

    /// Reserves `additional` bytes for one person's query. Fails if that would exceed the person's
    /// limit or, for an operator that can spill to disk, its fair share. All query processes draw
    /// on the same memory, so the limits depend on what the others hold.
    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        // Hold the lock, so that two concurrent requests cannot both get the remaining memory.
        let mut pool_used = self.pool.used_bytes.lock();

        // These sizes are those that would result from granting the request.
        let person_bytes = self.person.used_bytes.load(Ordering::Relaxed) + additional;
        let process_bytes = *pool_used + additional;
        let total_bytes = process_bytes + self.other_process_bytes();
        let other_people_bytes = total_bytes.saturating_sub(person_bytes);

        if self.exceeds_spill_share(reservation, additional, other_people_bytes)
            || self.exceeds_person_limit(person_bytes, total_bytes)
        {
            let text = format!(
                "your statements need {} MiB for {}; the shared limit is {} MiB, other users hold {} MiB, and one user gets at most three quarters of the rest; query a shorter period or fewer columns, or run fewer statements at once",
                person_bytes.div_ceil(MIB),
                reservation.consumer().name(),
                self.pool.bytes_max / MIB,
                other_people_bytes / MIB,
            );
            return Err(DataFusionError::ResourcesExhausted(text));
        }

        self.pool.set_used_bytes_and_update_ledger(&mut pool_used, process_bytes);
        self.person.used_bytes.store(person_bytes, Ordering::Relaxed);
        Ok(())
    }

    fn reserved(&self) -> usize {
        *self.pool.used_bytes.lock()
    }

    fn memory_limit(&self) -> MemoryLimit {
        MemoryLimit::Finite(self.pool.bytes_max)
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::RecordBatch;
    use datafusion::execution::runtime_env::RuntimeEnvBuilder;
    use datafusion::prelude::{SessionConfig, SessionContext};

    use super::*;

    fn reserve_all(share: &Arc<MemoryShare>) -> MemoryReservation {
        let pool: Arc<dyn MemoryPool> = Arc::<MemoryShare>::clone(share);
        let reservation = MemoryConsumer::new("a join").register(&pool);
        while reservation.try_grow(MIB).is_ok() {}
        reservation
    }

    #[test]
    fn one_person_cannot_reserve_the_whole_pool() {
        let shares = QueryMemoryPool::new(64 * MIB);
        let erin = shares.share_for_person("user:erin");
        let first = reserve_all(&erin);
        assert_eq!(first.size(), 48 * MIB);
        // Another session of hers gets no more, another person does.
        assert_eq!(reserve_all(&shares.share_for_person("user:erin")).size(), 0);
        let lee = shares.share_for_person("user:lee");
        let others = reserve_all(&lee);
        assert_eq!(others.size(), 12 * MIB);
        let refused = first.try_grow(MIB).expect_err("she has her part").to_string();
        assert!(refused.contains("for a join"), "{refused}");
        drop((first, others));
        assert_eq!((erin.reserved(), reserve_all(&lee).size()), (0, 48 * MIB));
        drop((erin, lee));
        assert!(shares.people.lock().is_empty());
    }

    #[tokio::test]
    async fn concurrent_sorts_spill_to_disk_and_complete() {
        let pool = QueryMemoryPool::new(256 * MIB).share_for_person("user:erin");
        let runtime = RuntimeEnvBuilder::new().with_memory_pool(pool).build_arc();
        let mut config = SessionConfig::new().with_target_partitions(2).with_batch_size(64);
        config.options_mut().optimizer.prefer_hash_join = false;
        let context = SessionContext::new_with_config_rt(config, runtime.expect("a runtime"));
        let side = "SELECT value AS k, repeat('x', 10000) AS t FROM generate_series(1, 15000)";
        let sql = format!(
            "SELECT count(*) AS n FROM ({side}) a JOIN ({side}) b ON a.k = b.k WHERE a.t >= b.t HAVING count(*) = 15000"
        );
        let joined = context.sql(&sql).await.expect("planned").collect().await.expect("joined");
        assert_eq!(joined.iter().map(RecordBatch::num_rows).sum::<usize>(), 1);
    }

    #[tokio::test]
    async fn slow_the_merge_of_one_sort_leaves_memory_for_the_others() {
        let pool = QueryMemoryPool::new(128 * MIB).share_for_person("user:erin");
        let runtime = RuntimeEnvBuilder::new().with_memory_pool(pool).build_arc();
        let config = SessionConfig::new().with_target_partitions(2).with_batch_size(2);
        let context = SessionContext::new_with_config_rt(config, runtime.expect("a runtime"));
        let texts =
            "SELECT md5(value::text) || repeat('x', 1000000) AS t FROM generate_series(1, 900)";
        let sql = format!("SELECT max(length(t)) FROM ({texts} ORDER BY 1 OFFSET 1)");
        context.sql(&sql).await.expect("planned").collect().await.expect("sorted");
    }

    #[test]
    fn runners_share_one_budget_and_a_cleared_slot_frees_its_part() {
        let ledger = crate::memory::resource_ledger::ResourceLedger::new().expect("a ledger");
        let [erin, lee] = [0, 1].map(|place| {
            let account = LedgerSlot::open(&ledger.slot_name(place)).expect("an account");
            QueryMemoryPool::with_ledger(64 * MIB, Some(Arc::new(account)))
                .share_for_person("somebody")
        });
        let hers = reserve_all(&erin);
        assert_eq!((hers.size(), reserve_all(&lee).size()), (48 * MIB, 12 * MIB));
        ledger.clear_slot(0);
        assert_eq!(reserve_all(&lee).size(), 48 * MIB);
    }
}
