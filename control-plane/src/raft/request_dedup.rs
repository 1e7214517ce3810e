//! Deduplicates retried requests.
//!
//! A caller that gets no reply because the leader failed retries on another node. Every node keeps
//! the results of recent commands with its log, so that each command takes effect once.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use writ_model::{ApprovalId, Epoch, EventSeq};

/// Maximum number of results kept. Retries arrive within seconds.
const CACHED_RESULTS_MAX: usize = 8_192;

/// The recorded result of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DedupEntry {
    /// The deduplication key of the request.
    pub request: String,
    /// The number of events that the command produced.
    pub events: usize,
    /// The last event in the log after the command.
    pub last: EventSeq,
    /// The epoch after the command.
    pub epoch: Epoch,
    /// The request for a second administrator's approval that the command made or found.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<ApprovalId>,
}

/// A bounded cache of the most recent command results.
#[derive(Debug, Clone, Default)]
pub struct DedupCache(Arc<Mutex<DedupCacheState>>);

#[derive(Debug, Default)]
struct DedupCacheState {
    by_request: BTreeMap<String, DedupEntry>,
    /// The request keys, oldest first.
    order: VecDeque<String>,
}

impl DedupCache {
    /// Returns the result of `request` if it has already been applied.
    #[must_use]
    pub fn get(&self, request: &str) -> Option<DedupEntry> {
        self.0.lock().by_request.get(request).cloned()
    }

    /// Returns the key of an applied request that starts with `prefix`.
    pub(crate) fn key_starting_with(&self, prefix: &str) -> Option<String> {
        let kept = self.0.lock();
        kept.by_request
            .range(prefix.to_owned()..)
            .next()
            .map(|it| it.0.clone())
            .filter(|it| it.starts_with(prefix))
    }

    pub(super) fn add(&self, answers: &[DedupEntry]) {
        let mut kept = self.0.lock();
        for answer in answers {
            if kept.by_request.insert(answer.request.clone(), answer.clone()).is_none() {
                kept.order.push_back(answer.request.clone());
            }
        }
        while kept.order.len() > CACHED_RESULTS_MAX {
            if let Some(oldest) = kept.order.pop_front() {
                kept.by_request.remove(&oldest);
            }
        }
    }

    /// Serializes all results, for inclusion in a snapshot.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let kept = self.0.lock();
        let all: Vec<&DedupEntry> =
            kept.order.iter().filter_map(|request| kept.by_request.get(request)).collect();
        serde_json::to_vec(&all).unwrap_or_default()
    }

    /// Adds the results from another node's snapshot. Unparsable input is ignored.
    pub(super) fn merge_serialized(&self, bytes: &[u8]) {
        self.add(&serde_json::from_slice::<Vec<DedupEntry>>(bytes).unwrap_or_default());
    }
}
