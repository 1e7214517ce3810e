//! Tracks the other control plane nodes: when each last sent entries as the leader, its feature
//! level, and its clock offset.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use writ_model::Timestamp;

use super::Raft;

/// Maximum tolerated clock skew between nodes, in milliseconds. This is half the leeway of token
/// validation.
const CLOCK_SKEW_MS_MAX: u64 = 30_000;

/// A shared handle to this node's observations of its peers.
#[derive(Debug, Clone, Default)]
pub struct PeerTracker(Arc<Mutex<PeerTrackerState>>);

#[derive(Debug, Default)]
struct PeerTrackerState {
    last_append: BTreeMap<u64, Instant>,
    reports: BTreeMap<u64, PeerReport>,
    crypto_modules: BTreeMap<u64, String>,
    is_clock_skewed: bool,
    is_backing_off: bool,
    last_backup: Timestamp,
}

/// The feature level and clock offset from a peer's latest reply.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PeerReport {
    /// The highest level of events that the peer understands, or 0 if it has not reported one.
    pub(crate) level: u32,
    /// A lower bound on how far the peer's clock is ahead of this node's, in milliseconds. Negative
    /// if it is behind.
    pub(crate) clock_ahead_ms: i64,
}

impl PeerReport {
    /// Builds the report of a peer whose clock read `now` between the local times `sent_at` and
    /// `received_at`. A slow reply never counts as clock skew.
    pub(crate) fn new(
        level: u32,
        now: Timestamp,
        sent_at: Timestamp,
        received_at: Timestamp,
    ) -> Self {
        let nearest = now.max(sent_at).min(received_at);
        let ahead = now.0.saturating_sub(nearest.0);
        Self { level, clock_ahead_ms: ahead / 1_000 }
    }

    /// Returns true if the two clocks differ by more than the tolerated skew.
    pub(crate) fn exceeds_clock_skew(self) -> bool {
        self.clock_ahead_ms.unsigned_abs() > CLOCK_SKEW_MS_MAX
    }
}

/// Returns true if a majority of the `voters` agree on a time that differs from this node's.
/// `others` are the voters that just replied. Such a majority can also elect a leader without this
/// node.
pub(crate) fn is_clock_skewed(others: &[PeerReport], voters: usize) -> bool {
    let differ = || others.iter().filter(|other| other.exceeds_clock_skew());
    differ().any(|one| {
        let is_near = |other: &&PeerReport| {
            other.clock_ahead_ms.abs_diff(one.clock_ahead_ms) <= CLOCK_SKEW_MS_MAX / 2
        };
        differ().filter(is_near).count() > voters / 2
    })
}

impl PeerTracker {
    /// Records that node `id` sent a message as the leader.
    pub(crate) fn record_leader_contact(&self, id: u64) {
        self.0.lock().last_append.insert(id, Instant::now());
    }

    /// Returns the time since node `id` last sent a message as the leader.
    pub(crate) fn time_since_leader_contact(&self, id: u64) -> Duration {
        self.0.lock().last_append.get(&id).map_or(Duration::MAX, Instant::elapsed)
    }

    pub(crate) fn record_report(&self, id: u64, greeting: PeerReport) {
        self.0.lock().reports.insert(id, greeting);
    }

    pub(crate) fn last_report(&self, id: u64) -> PeerReport {
        self.0.lock().reports.get(&id).copied().unwrap_or_default()
    }

    pub(super) fn record_crypto_module(&self, id: u64, description: String) {
        self.0.lock().crypto_modules.insert(id, description);
    }

    /// Returns the cryptographic module that a peer has reported, or an empty string.
    pub(crate) fn crypto_module(&self, id: u64) -> String {
        self.0.lock().crypto_modules.get(&id).cloned().unwrap_or_default()
    }

    /// Records the time of a peer's newest backup.
    pub(crate) fn record_backup(&self, at: Timestamp) {
        let mut state = self.0.lock();
        state.last_backup = state.last_backup.max(at);
    }

    /// Returns the time of the newest backup that a peer has reported.
    pub(crate) fn last_backup_time(&self) -> Timestamp {
        self.0.lock().last_backup
    }

    /// Records the result of [`is_clock_skewed`]. Returns true if it changed.
    pub(crate) fn set_clock_skewed(&self, is_off: bool) -> bool {
        std::mem::replace(&mut self.0.lock().is_clock_skewed, is_off) != is_off
    }

    /// Records whether this node is waiting after a failed election.
    pub(super) fn set_backing_off(&self, is_backing_off: bool) {
        self.0.lock().is_backing_off = is_backing_off;
    }

    /// Enables Raft's election timer, unless this node's clock is skewed or it is backing off.
    pub(super) fn update_election_timer(&self, raft: &Raft) {
        // Two tasks call this. The lock keeps either from applying an outdated value.
        let state = self.0.lock();
        raft.runtime_config().elect(!state.is_clock_skewed && !state.is_backing_off);
    }

    /// Returns false if this node's clock is skewed. The leader's clock expires approvals and
    /// timestamps the log.
    pub(crate) fn may_lead(&self) -> bool {
        !self.0.lock().is_clock_skewed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    fn is_skewed(others: &[i64], voters: usize) -> bool {
        let greeting = |ahead: &i64| PeerReport { level: 0, clock_ahead_ms: *ahead };
        is_clock_skewed(&others.iter().map(greeting).collect::<Vec<_>>(), voters)
    }

    #[test]
    fn clock_is_skewed_only_if_a_majority_agrees_on_another_time() {
        assert!(is_skewed(&[HOUR_MS, HOUR_MS + 900], 3) && is_skewed(&[-HOUR_MS, -HOUR_MS], 3));
        assert!(!is_skewed(&[HOUR_MS, 0], 3), "the other one's is");
        assert!(!is_skewed(&[HOUR_MS], 3), "one against one");
        assert!(!is_skewed(&[HOUR_MS, -HOUR_MS], 3), "somebody has to lead");
        assert!(
            !is_skewed(&[HOUR_MS, HOUR_MS, 0, 0], 5) && is_skewed(&[HOUR_MS, HOUR_MS, HOUR_MS], 5)
        );
    }

    #[test]
    fn probe_latency_is_not_counted_as_clock_skew() {
        let at = |ms: i64| Timestamp(ms * 1_000);
        let ahead = |now| PeerReport::new(0, at(now), at(HOUR_MS), at(3 * HOUR_MS)).clock_ahead_ms;
        assert_eq!([ahead(HOUR_MS), ahead(3 * HOUR_MS)], [0; 2]);
        assert_eq!([ahead(1), ahead(4 * HOUR_MS)], [1 - HOUR_MS, HOUR_MS]);
    }
}
