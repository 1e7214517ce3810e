//! A bounded cache of decisions. It is valid for one version of a session's inputs, and is replaced in
//! [`crate::EngineGate::reset_decisions`].

pub mod budget;

use std::collections::HashMap;
use std::sync::Arc;

use writ_model::StatementFacts;

use self::budget::{CacheBudget, SharedCacheUsage};

/// The memory that a cached decision takes apart from its text and its record, in bytes.
pub const DECISION_OVERHEAD_BYTES: usize = 1_024;

/// Decisions by the exact text or the exact facts of their statements. A full cache evicts all of its entries.
#[derive(Debug)]
pub struct DecisionCache<V> {
    by_text: HashMap<Box<[u8]>, V, ahash::RandomState>,
    /// Policy depends on a statement only through its facts, so statements that differ in literals share an entry.
    by_facts: HashMap<Arc<StatementFacts>, V, ahash::RandomState>,
    budget: CacheBudget,
}

impl<V> DecisionCache<V> {
    /// Creates a cache of at most `bytes_max` bytes, which also count towards `shared_usage`.
    #[must_use]
    pub fn new(bytes_max: usize, shared_usage: SharedCacheUsage) -> Self {
        Self {
            by_text: HashMap::default(),
            by_facts: HashMap::default(),
            budget: CacheBudget::new(bytes_max, shared_usage),
        }
    }

    /// Returns the entry for exactly this text.
    #[inline]
    #[must_use]
    pub fn get_by_text(&self, text: &[u8]) -> Option<&V> {
        self.by_text.get(text)
    }

    /// Returns the entry for exactly these facts.
    #[must_use]
    pub fn get_by_facts(&self, facts: &StatementFacts) -> Option<&V> {
        self.by_facts.get(facts)
    }

    /// Returns all entries.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.by_text.values().chain(self.by_facts.values())
    }

    /// Returns true if `bytes` more fit without an eviction.
    #[must_use]
    pub fn has_room(&self, bytes: usize) -> bool {
        self.budget.has_room(bytes)
    }

    /// Adds an entry of about `bytes` bytes. Returns true if that evicted the others.
    pub fn insert_by_text(&mut self, text: Box<[u8]>, value: V, bytes: usize) -> bool {
        let has_evicted = self.make_room(bytes);
        self.by_text.insert(text, value);
        has_evicted
    }

    /// Like [`Self::insert_by_text`].
    pub fn insert_by_facts(&mut self, facts: Arc<StatementFacts>, value: V, bytes: usize) -> bool {
        let has_evicted = self.make_room(bytes);
        self.by_facts.insert(facts, value);
        has_evicted
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        self.by_text.clear();
        self.by_facts.clear();
        self.budget.clear();
    }

    fn make_room(&mut self, bytes: usize) -> bool {
        let is_full = !self.budget.has_room(bytes);
        if is_full {
            self.clear();
        }

        self.budget.charge(bytes);
        is_full
    }
}
