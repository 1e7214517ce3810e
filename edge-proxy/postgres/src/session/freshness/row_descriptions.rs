//! Detects a race with DDL from the columns that the server describes (E3).

use writ_enforcement::DecisionVersion;

use crate::gate::Gate;
use crate::session::StepContext;
use crate::session::freshness::FreshnessTracker;
use crate::wire::frame::{self, FrameHeader};

/// The number of RowDescriptions cached per session.
const DESCRIPTION_CACHE_SLOTS: usize = 16;

/// A cache of the hashes of RowDescriptions that have no masked columns.
#[derive(Debug)]
pub(crate) struct CheckedDescriptions {
    hasher: ahash::RandomState,
    /// The stamp under which the descriptions were checked.
    version: DecisionVersion,
    /// A direct-mapped table of hashes.
    hashes: [u64; DESCRIPTION_CACHE_SLOTS],
}

impl CheckedDescriptions {
    fn new(version: DecisionVersion) -> Box<Self> {
        Box::new(Self {
            hasher: ahash::RandomState::new(),
            version,
            hashes: [0; DESCRIPTION_CACHE_SLOTS],
        })
    }

    #[inline]
    fn contains(&self, description: &[u8], stamp: DecisionVersion) -> bool {
        let hash = self.hasher.hash_one(description);
        self.version == stamp && self.hashes.get(slot_index(hash)) == Some(&hash)
    }

    fn insert(&mut self, description: &[u8]) {
        let hash = self.hasher.hash_one(description);
        if let Some(seen) = self.hashes.get_mut(slot_index(hash)) {
            *seen = hash;
        }
    }
}

fn slot_index(hash: u64) -> usize {
    usize::try_from(hash % DESCRIPTION_CACHE_SLOTS as u64).unwrap_or_default()
}

impl FreshnessTracker {
    /// Returns true, and starts a catalog check, if a RowDescription refers to a masked or unknown
    /// column. Forwarded SQL never returns a masked column directly, so a name must have resolved
    /// to a different object.
    #[inline]
    pub(crate) fn check_for_masked_columns(
        &mut self,
        header: FrameHeader,
        rest: &[u8],
        gate: &impl Gate,
        cx: &mut StepContext<'_>,
    ) -> bool {
        header.tag == b'T'
            && rest
                .get(..header.total_len)
                .is_some_and(|whole| self.check_row_description(frame::body(whole), gate, cx))
    }

    // Not inlined, so that the caller's test of the tag is.
    #[inline(never)]
    fn check_row_description(
        &mut self,
        body: &[u8],
        gate: &impl Gate,
        cx: &mut StepContext<'_>,
    ) -> bool {
        let known = self.checked_descriptions.as_deref();
        !known.is_some_and(|known| known.contains(body, gate.version()))
            && self.check_uncached_row_description(body, gate, cx)
    }

    #[cold]
    fn check_uncached_row_description(
        &mut self,
        body: &[u8],
        gate: &impl Gate,
        cx: &mut StepContext<'_>,
    ) -> bool {
        let defines = self.stale.catalog_in_transaction;
        if !self.ddl_race.catalog_checked
            && !defines
            && gate.has_masked_data()
            && gate.describes_masked_column(body)
        {
            self.start_catalog_check(cx);
            return true;
        }

        let stamp = gate.version();
        let known = self.checked_descriptions.take().filter(|known| known.version == stamp);
        let mut known = known.unwrap_or_else(|| CheckedDescriptions::new(stamp));
        known.insert(body);
        self.checked_descriptions = Some(known);
        false
    }
}
