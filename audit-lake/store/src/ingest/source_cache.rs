//! The writer's in-memory cache of each source's recent records and environments. It lets the
//! writer check re-shipped records and foreign environments without reading files.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use writ_audit::chain::{ChainHash, ChainState};

use crate::delta::log::SourceEnvironments;

/// The number of recent records per source against which re-shipped ones can be compared. A source
/// that lost its acknowledgements calls `resume` and continues from there.
const RECENT_RECORDS_MAX: usize = 2_048;

#[derive(Debug, Default)]
struct CachedSource {
    /// The chain states of its most recent records, in order.
    recent_states: VecDeque<ChainState>,
    /// The environments for which it has written records.
    environments: BTreeSet<String>,
}

/// The cached state of each source, by name.
#[derive(Debug, Default)]
pub struct SourceCache {
    sources: HashMap<String, CachedSource>,
    /// The environments that no commit has recorded yet.
    unrecorded: SourceEnvironments,
}

impl SourceCache {
    /// Creates a cache from the environments that the log records for each source.
    pub fn new(served: SourceEnvironments) -> Self {
        let source =
            |(name, environments)| (name, CachedSource { environments, ..CachedSource::default() });
        Self {
            sources: served.into_iter().map(source).collect(),
            unrecorded: SourceEnvironments::new(),
        }
    }

    /// Returns the environments that the next commit must record.
    pub(crate) fn uncommitted_environments(&self) -> &SourceEnvironments {
        &self.unrecorded
    }

    /// Notes that a commit has recorded the pending environments.
    pub(crate) fn mark_environments_committed(&mut self) {
        self.unrecorded.clear();
    }

    /// Adds the next record of a source.
    pub(crate) fn add_record(
        &mut self,
        source: &str,
        record: ChainState,
        environment: Option<&str>,
    ) {
        if !self.sources.contains_key(source) {
            self.sources.insert(source.to_owned(), CachedSource::default());
        }
        let Some(known) = self.sources.get_mut(source) else { return };

        if known.recent_states.len() >= RECENT_RECORDS_MAX {
            known.recent_states.pop_front();
        }
        known.recent_states.push_back(record);

        if let Some(environment) = environment
            && !known.environments.contains(environment)
        {
            known.environments.insert(environment.to_owned());
            let environments = self.unrecorded.entry(source.to_owned()).or_default();
            environments.insert(environment.to_owned());
        }
    }

    /// Returns the chain hash of a recent record.
    pub(crate) fn chain_hash_at(&self, source: &str, seq: u64) -> Option<ChainHash> {
        let recent = &self.sources.get(source)?.recent_states;
        let at = recent.binary_search_by_key(&seq, |record| record.seq).ok()?;
        recent.get(at).map(|record| record.chain)
    }

    /// Returns true if the source has written records for this environment.
    pub(crate) fn has_written_for_environment(&self, source: &str, environment: &str) -> bool {
        self.sources.get(source).is_some_and(|known| known.environments.contains(environment))
    }

    /// Forgets the records after `heads`, whose commit failed.
    pub(crate) fn roll_back_to(&mut self, heads: &BTreeMap<String, ChainState>) {
        for (source, known) in &mut self.sources {
            let last = heads.get(source).map_or(0, |head| head.seq);
            known
                .recent_states
                .truncate(known.recent_states.partition_point(|record| record.seq <= last));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain_state(seq: u64) -> ChainState {
        let mut chain = [0; 32];
        chain[..8].copy_from_slice(&seq.to_be_bytes());
        ChainState { seq, chain: ChainHash(chain) }
    }

    #[test]
    fn cache_keeps_recent_chain_hashes_and_rolls_back_failed_commits() {
        let served = SourceEnvironments::from([("edge-1".to_owned(), ["prod".to_owned()].into())]);
        let mut known = SourceCache::new(served);
        for seq in 1..=5_000 {
            known.add_record("edge-1", chain_state(seq), Some("dev"));
        }
        let chain = |known: &SourceCache, seq| known.chain_hash_at("edge-1", seq);
        assert_eq!(chain(&known, 5_000), Some(chain_state(5_000).chain));
        assert_eq!((chain(&known, 2), chain(&known, 5_001)), (None, None));
        assert!(
            ["prod", "dev"]
                .iter()
                .all(|served| known.has_written_for_environment("edge-1", served))
        );
        assert!(
            !known.has_written_for_environment("edge-1", "test")
                && !known.has_written_for_environment("edge-2", "prod")
        );
        assert_eq!(
            known.uncommitted_environments(),
            &[("edge-1".to_owned(), ["dev".to_owned()].into())].into()
        );
        known.roll_back_to(&[("edge-1".to_owned(), chain_state(4_990))].into());
        assert_eq!(
            (chain(&known, 4_991), chain(&known, 4_990)),
            (None, Some(chain_state(4_990).chain))
        );
    }
}
