//! Tracks DDL that sessions of this edge run on a database, and new code that the edge finds there, so that a masked principal's statements
//! are decided and answered against the catalog that results from it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use writ_enforcement::CatalogFreshness;

/// The counters of DDL transactions for one database.
#[derive(Debug, Default)]
pub struct DdlTracker {
    /// Number of DDL transactions that are committing or rolling back now.
    ending_count: AtomicU64,
    /// Number of DDL transactions that have finished.
    finished: AtomicU64,
    /// The value of `changed` when loading of the cached catalog began.
    loaded: AtomicU64,
}

impl DdlTracker {
    /// Returns true if the cached catalog reflects every finished DDL transaction.
    #[must_use]
    pub fn is_catalog_current(&self) -> bool {
        self.finished.load(Ordering::Acquire) == self.loaded.load(Ordering::Acquire)
    }

    /// Returns the state of the cached catalog relative to DDL. `own` is true if one of the ending
    /// transactions is the caller's.
    #[must_use]
    pub fn freshness(&self, own: bool) -> CatalogFreshness {
        if !self.is_catalog_current() {
            CatalogFreshness::Changed
        } else if self.ending_count.load(Ordering::Acquire) > u64::from(own) {
            CatalogFreshness::Changing
        } else {
            CatalogFreshness::Known
        }
    }

    /// Marks a DDL transaction as ending, until the guard is dropped.
    #[must_use]
    pub fn mark_transaction_ending(self: &Arc<Self>) -> DdlGuard {
        self.ending_count.fetch_add(1, Ordering::AcqRel);
        DdlGuard(Arc::clone(self))
    }

    /// Returns the number of finished DDL transactions. Call this before loading the catalog, and
    /// pass the result to [`DdlTracker::mark_catalog_loaded`] afterwards.
    #[must_use]
    pub fn finished_transaction_count(&self) -> u64 {
        self.finished.load(Ordering::Acquire)
    }

    /// Records that the cached catalog reflects the first `changed` DDL transactions.
    pub fn mark_catalog_loaded(&self, changed: u64) {
        self.loaded.fetch_max(changed, Ordering::AcqRel);
    }
}

/// A guard that is held while a DDL transaction commits or rolls back.
#[derive(Debug)]
pub struct DdlGuard(Arc<DdlTracker>);

impl Drop for DdlGuard {
    fn drop(&mut self) {
        // Increment first, so that the transaction is always visible in at least one counter.
        self.0.finished.fetch_add(1, Ordering::AcqRel);
        self.0.ending_count.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catalog_is_fresh_only_if_loaded_after_the_ddl_finished() {
        let all = Arc::new(DdlTracker::default());
        assert_eq!(all.freshness(false), CatalogFreshness::Known);
        let one = all.mark_transaction_ending();
        let other = all.mark_transaction_ending();
        assert_eq!(all.freshness(false), CatalogFreshness::Changing);
        assert_eq!(all.freshness(true), CatalogFreshness::Changing, "the other one's");
        let before = all.finished_transaction_count();
        drop(one);
        // This reading began too early.
        all.mark_catalog_loaded(before);
        assert_eq!(all.freshness(false), CatalogFreshness::Changed);
        all.mark_catalog_loaded(all.finished_transaction_count());
        assert_eq!(all.freshness(false), CatalogFreshness::Changing);
        assert_eq!(all.freshness(true), CatalogFreshness::Known, "one's own");
        drop(other);
        all.mark_catalog_loaded(all.finished_transaction_count());
        assert_eq!(all.freshness(false), CatalogFreshness::Known);
    }
}
