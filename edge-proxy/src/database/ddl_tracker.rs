//! Tracks DDL that sessions of this edge run on a database, and new code that the edge finds there, so that a masked principal's statements
//! are decided and answered against the catalog that results from it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use writ_edge_postgres::gate::CatalogFreshness;

/// The counters of DDL transactions for one database.
#[derive(Debug, Default)]
pub struct DdlTracker {
    /// Number of DDL transactions that are committing or rolling back now.
    open: AtomicU64,
    /// Number of DDL transactions that have finished.
    changed: AtomicU64,
    /// The value of `changed` when loading of the cached catalog began.
    read: AtomicU64,
}

impl DdlTracker {
    /// Returns true if the cached catalog reflects every finished DDL transaction.
    #[must_use]
    pub fn are_read(&self) -> bool {
        self.changed.load(Ordering::Acquire) == self.read.load(Ordering::Acquire)
    }

    /// Returns the state of the cached catalog relative to DDL. `own` is true if one of the ending
    /// transactions is the caller's.
    #[must_use]
    pub fn now(&self, own: bool) -> CatalogFreshness {
        if !self.are_read() {
            CatalogFreshness::Changed
        } else if self.open.load(Ordering::Acquire) > u64::from(own) {
            CatalogFreshness::Changing
        } else {
            CatalogFreshness::Known
        }
    }

    /// Marks a DDL transaction as ending, until the guard is dropped.
    #[must_use]
    pub fn begin(self: &Arc<Self>) -> DdlGuard {
        self.open.fetch_add(1, Ordering::AcqRel);
        DdlGuard(Arc::clone(self))
    }

    /// Returns the number of finished DDL transactions. Call this before loading the catalog, and
    /// pass the result to [`DdlTracker::note_read`] afterwards.
    #[must_use]
    pub fn changed(&self) -> u64 {
        self.changed.load(Ordering::Acquire)
    }

    /// Records that the cached catalog reflects the first `changed` DDL transactions.
    pub fn note_read(&self, changed: u64) {
        self.read.fetch_max(changed, Ordering::AcqRel);
    }
}

/// A guard that is held while a DDL transaction commits or rolls back.
#[derive(Debug)]
pub struct DdlGuard(Arc<DdlTracker>);

impl Drop for DdlGuard {
    fn drop(&mut self) {
        // Increment first, so that the transaction is always visible in at least one counter.
        self.0.changed.fetch_add(1, Ordering::AcqRel);
        self.0.open.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_known_once_the_catalog_was_read_after_it() {
        let all = Arc::new(DdlTracker::default());
        assert_eq!(all.now(false), CatalogFreshness::Known);
        let (one, other) = (all.begin(), all.begin());
        assert_eq!(all.now(false), CatalogFreshness::Changing);
        assert_eq!(all.now(true), CatalogFreshness::Changing, "the other one's");
        let before = all.changed();
        drop(one);
        // This reading began too early.
        all.note_read(before);
        assert_eq!(all.now(false), CatalogFreshness::Changed);
        all.note_read(all.changed());
        assert_eq!(all.now(false), CatalogFreshness::Changing);
        assert_eq!(all.now(true), CatalogFreshness::Known, "one's own");
        drop(other);
        all.note_read(all.changed());
        assert_eq!(all.now(false), CatalogFreshness::Known);
    }
}
