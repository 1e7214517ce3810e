//! Tracks whether the session's cached name resolution state, catalog and encoding are still valid.

pub(super) mod catalog_retry;
pub(super) mod ddl_race;
pub(super) mod gate_inputs;
pub(super) mod probe;
mod race_error;
pub(crate) mod row_descriptions;
mod row_estimate;

use probe::Probe;
use writ_enforcement::{DecisionVersion, RecheckState};
use writ_model::{DurationMs, Timestamp};

use super::compact_timestamp::CompactTimestamp;
use crate::outbox::Effect;
use crate::session::StepContext;
use crate::session::freshness::ddl_race::DdlRaceDetector;
use crate::session::freshness::row_descriptions::CheckedDescriptions;
use crate::session::freshness::row_estimate::PlannerEstimate;
use crate::session::protocol::replies::ReplyTracker;

/// The maximum number of repeated probes per client message that other sessions' changes can cause.
const REPEATED_PROBES_MAX: u8 = 3;
/// The time after which the count of repeated probes resets. A held message can wait for minutes.
const REPEATED_PROBES_WINDOW: DurationMs = DurationMs::from_seconds(10);

/// The cached session state that must be read from the server again.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StaleFlags {
    /// search_path, role or settings may have changed.
    pub(crate) names: bool,
    /// Definitions may have changed.
    pub(crate) catalog: bool,
    /// Name resolution changed in this transaction, so its end may undo that.
    pub(crate) names_in_transaction: bool,
    /// Definitions changed since the transaction began.
    pub(crate) catalog_in_transaction: bool,
    /// A catalog reload was requested and has not finished.
    pub(crate) awaiting_reload: bool,
}

impl StaleFlags {
    /// Returns true if any cached state may be outdated or may be rolled back.
    pub(crate) fn is_any_set(self) -> bool {
        self.names || self.catalog || self.names_in_transaction || self.catalog_in_transaction
    }

    /// Records that name resolution may have changed.
    pub(crate) fn invalidate_name_resolution(&mut self) {
        self.names = true;
        self.names_in_transaction = true;
    }

    /// Records that definitions may have changed.
    pub(crate) fn invalidate_catalog(&mut self) {
        self.catalog = true;
        self.catalog_in_transaction = true;
    }

    /// Records that this transaction's changes to names and definitions may be rolled back.
    pub(crate) fn note_possible_rollback(&mut self) {
        self.names |= self.names_in_transaction;
        self.catalog |= self.catalog_in_transaction;
    }
}

/// The state of the catalog reload that follows this session's DDL.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum CatalogReloadState {
    /// No reload is pending.
    #[default]
    Done,
    /// A reload is in progress.
    Own,
    /// The reload failed, so the catalog is missing the session's DDL.
    Failed,
}

/// The way in which a catalog is read again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub(crate) enum CatalogReload {
    /// The shell reloads the shared catalog.
    Requested,
    /// The caller must call `Session::refresh_names_and_catalog`, which reads the session-local catalog.
    NeedsProbe,
}

/// The statements of the current message that have been rechecked against a fresh catalog.
#[derive(Debug, Default)]
pub(crate) struct MessageRechecks {
    pub(crate) rechecked_texts: Vec<Box<[u8]>>,
    /// The state of the recheck for a statement that cannot be rolled back.
    pub(crate) recheck: RecheckState,
}

/// The edge's knowledge of how the server decodes the session's SQL and resolves its names.
#[derive(Debug, Default)]
pub(crate) struct FreshnessTracker {
    pub(crate) ddl_race: DdlRaceDetector,
    pub(crate) checked_descriptions: Option<Box<CheckedDescriptions>>,
    pub(crate) stale: StaleFlags,
    pub(crate) reload: CatalogReloadState,
    /// The probe in flight, if any.
    pub(crate) probe: Option<Probe>,
    /// The number of consecutive probes that were cancelled.
    pub(crate) probes_cancelled: u8,
    /// The pending or most recent row estimate.
    pub(crate) estimate: Option<PlannerEstimate>,
    /// The rechecks done for the current message. Boxed, because few messages need them and
    /// sessions must stay small.
    pub(crate) rechecks: Option<Box<MessageRechecks>>,
    /// The number of probes repeated because of other sessions' changes, and the time of the last
    /// one.
    pub(crate) probe_retries: (u8, CompactTimestamp),
    /// A time no later than the start of the current transaction.
    pub(crate) transaction_start: CompactTimestamp,
    /// The stamp at which the name resolution state was last read.
    pub(crate) names_version: DecisionVersion,
}

impl FreshnessTracker {
    /// Records that the next message ends an extended-query series. Outside a block, that ends the transaction too.
    #[inline]
    pub(crate) fn note_end_of_series(&mut self, replies: &ReplyTracker) {
        if self.stale.is_any_set() && replies.awaits_sync && !replies.stays_in_reported_block() {
            self.stale.note_possible_rollback();
        }
    }

    /// Reloads the catalog. A session with uncommitted DDL has a session-local catalog, which must be read again to see
    /// other sessions' DDL.
    pub(crate) fn reload_catalog(&mut self, cx: &mut StepContext<'_>) -> CatalogReload {
        if self.stale.catalog_in_transaction {
            self.stale.catalog = true;
            return CatalogReload::NeedsProbe;
        }

        self.stale.awaiting_reload = true;
        cx.out.effects.push(Effect::RefreshDatabase);
        CatalogReload::Requested
    }

    /// Resets the per-message state after a client message is consumed.
    #[inline]
    pub(crate) fn reset_per_message_state(&mut self) {
        // The test avoids a call of the destructor for every message.
        if self.rechecks.is_some() {
            self.rechecks = None;
        }
        self.probe_retries.0 = 0;
    }

    /// Returns true if the server should be probed again. `changed` means that other sessions have
    /// changed something since the last probe.
    ///
    /// Retries are limited. Under constant DDL, a result that is newer than the message has to
    /// suffice, or the session would make no progress.
    pub(crate) fn should_probe_again(&mut self, changed: bool, now: Timestamp) -> bool {
        let (count, last) = self.probe_retries;
        let count = if last.elapsed(now) > REPEATED_PROBES_WINDOW { 0 } else { count };
        let again = changed && count < REPEATED_PROBES_MAX;
        if again {
            self.probe_retries = (count + 1, CompactTimestamp::from_timestamp(now));
        }
        again
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_retries_are_limited_under_constant_ddl() {
        let mut freshness = FreshnessTracker::default();
        let at = |seconds: i64| Timestamp(1_800_000_000_000_000 + seconds * 1_000_000);
        let mut probes = |changed, now| freshness.should_probe_again(changed, now);
        assert!(!probes(false, at(0)));
        assert_eq!(
            [1, 2, 3, 4, 5].map(|now| probes(true, at(now))),
            [true, true, true, false, false]
        );
        // A held statement is decided on the state at the end of its wait.
        assert!(probes(true, at(60)));
        freshness.reset_per_message_state();
        assert!(freshness.should_probe_again(true, at(60)));
    }
}
