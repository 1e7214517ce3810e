//! Memory budgets for decision caches: one limit per cache, and one for all caches together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The limit for all caches together, in bytes.
pub const TOTAL_CACHE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The bytes that each cache may use even if other caches have exhausted the shared limit.
pub const GUARANTEED_CACHE_BYTES: usize = 64 * 1024;

/// The bytes that all caches currently use.
pub type SharedCacheUsage = Arc<AtomicUsize>;

/// The memory budget of one cache. Clearing or dropping it releases its bytes.
#[derive(Debug)]
pub struct CacheBudget {
    bytes: usize,
    bytes_max: usize,
    shared_usage: SharedCacheUsage,
}

impl CacheBudget {
    /// Creates a budget of `bytes_max` bytes whose usage also counts towards `shared_usage`.
    pub fn new(bytes_max: usize, shared_usage: SharedCacheUsage) -> Self {
        Self { bytes: 0, bytes_max, shared_usage }
    }

    /// Returns true if `more` bytes fit in the budget.
    pub fn has_room(&self, more: usize) -> bool {
        let bytes = self.bytes.saturating_add(more);
        let all = self.shared_usage.load(Ordering::Relaxed).saturating_add(more);
        bytes <= GUARANTEED_CACHE_BYTES || (bytes <= self.bytes_max && all <= TOTAL_CACHE_BYTES_MAX)
    }

    /// Charges `more` bytes to the budget.
    pub fn charge(&mut self, more: usize) {
        self.bytes += more;
        self.shared_usage.fetch_add(more, Ordering::Relaxed);
    }

    /// Releases all charged bytes.
    pub fn clear(&mut self) {
        self.shared_usage.fetch_sub(self.bytes, Ordering::Relaxed);
        self.bytes = 0;
    }
}

impl Drop for CacheBudget {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cache_keeps_a_minimum_when_the_shared_budget_is_exhausted() {
        let of_all = SharedCacheUsage::default();
        let most = TOTAL_CACHE_BYTES_MAX / 2;
        let mut rooms = [0; 3].map(|_| CacheBudget::new(most, Arc::clone(&of_all)));
        assert!(rooms[0].has_room(most) && !rooms[0].has_room(most + 1), "its own bound");
        rooms[0].charge(most);
        rooms[1].charge(most);
        assert!(
            !rooms[0].has_room(1) && rooms[2].has_room(GUARANTEED_CACHE_BYTES),
            "all is taken but for that"
        );
        assert!(!rooms[2].has_room(GUARANTEED_CACHE_BYTES + 1));
        rooms[1].clear();
        assert!(rooms[2].has_room(most), "control: there is room again");
        drop(rooms);
        assert_eq!(of_all.load(Ordering::Relaxed), 0, "what is gone is not counted");
    }
}
