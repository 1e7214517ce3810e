//! Limits the size of one commit.

use std::collections::HashMap;

/// The size of staged records that triggers a commit, in bytes. A commit holds several copies of
/// them in memory.
pub const COMMIT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The size of one source's staged records that triggers a commit, in bytes. An edge sends at most
/// twice this much unacknowledged, so a lagging edge would never catch up if the lake waited for
/// the commit interval.
pub const SOURCE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The size of the staged records' canonical bytes, in total and per source.
#[derive(Default)]
pub(super) struct StagedBytes {
    total: usize,
    by_source: HashMap<String, usize>,
    /// The largest size of any one source.
    largest_source: usize,
}

impl StagedBytes {
    pub(crate) fn add(&mut self, source: &str, bytes: usize) {
        let its = self.by_source.entry(source.to_owned()).or_default();
        *its += bytes;
        self.largest_source = self.largest_source.max(*its);
        self.total += bytes;
    }

    pub(crate) fn has_reached_limit(&self) -> bool {
        self.total >= COMMIT_BYTES_MAX || self.largest_source >= SOURCE_BYTES_MAX
    }
}
