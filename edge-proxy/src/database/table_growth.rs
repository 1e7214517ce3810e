//! Detects tables that have grown since they were last sampled. A sample says little about rows
//! that were written after it.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use writ_model::Catalog;

/// The minimum delay before a table that has grown is sampled again. The delay doubles with each
/// sample that changes no finding.
const RESAMPLE_DELAY_MIN: Duration = Duration::from_secs(2);
/// The upper bound of that delay. A table that is written continuously is sampled at this interval.
const RESAMPLE_DELAY_MAX: Duration = Duration::from_secs(60);

/// A finding that is based on fewer rows than this is provisional.
pub(super) const CONCLUSIVE_SAMPLE_ROWS_MIN: u64 = 100;

/// The row statistics of one table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TableRowStats {
    /// Rows inserted or updated since the last statistics reset.
    pub(crate) written: u64,
    /// Live rows.
    pub(crate) live_rows: u64,
}

/// The row statistics of all tables.
#[derive(Debug, Default)]
pub(crate) struct RowCounts {
    pub(crate) by_oid: BTreeMap<u32, TableRowStats>,
    /// True if the server is a standby, whose statistics do not report new rows.
    pub(crate) is_standby: bool,
    /// The times of the last resets of the statistics.
    pub(crate) resets: Option<Vec<u8>>,
}

impl FromIterator<(u32, TableRowStats)> for RowCounts {
    fn from_iter<I: IntoIterator<Item = (u32, TableRowStats)>>(by_oid: I) -> Self {
        Self { by_oid: by_oid.into_iter().collect(), ..Self::default() }
    }
}

impl RowCounts {
    /// Returns the statistics of a relation, including its partitions and inheritance children.
    pub(crate) fn stats_for(&self, catalog: &Catalog, oid: u32) -> TableRowStats {
        let mut sum = TableRowStats::default();
        let mut open = vec![oid];
        // Each relation once, however often it inherits.
        let mut seen = std::collections::BTreeSet::new();
        while let Some(oid) = open.pop() {
            if !seen.insert(oid) {
                continue;
            }
            let own = self.by_oid.get(&oid).copied().unwrap_or_default();
            sum.written = sum.written.saturating_add(own.written);
            sum.live_rows = sum.live_rows.saturating_add(own.live_rows);
            open.extend(catalog.child_relation_oids(oid));
        }
        sum
    }
}

/// The time and table size of the last sample, used to schedule the next one.
#[derive(Debug, Clone, Copy)]
pub(super) struct SampleSchedule {
    sampled_at: Instant,
    /// The number of rows written before the sample.
    written: u64,
    /// The number of rows in the table at that time.
    rows: u64,
    /// The number of consecutive samples that changed no finding.
    unchanged_samples: u32,
    /// True if an unmasked text column had no values. Any write may give it some.
    pub(super) has_empty_column: bool,
}

impl SampleSchedule {
    /// Records a sample of `sampled` rows that is taken now.
    pub(super) fn new(rows: TableRowStats, sampled: usize) -> Self {
        let sampled = u64::try_from(sampled).unwrap_or(u64::MAX);
        let written = rows.written;
        let rows = rows.live_rows.max(sampled);
        Self {
            sampled_at: Instant::now(),
            written,
            rows,
            unchanged_samples: 0,
            has_empty_column: false,
        }
    }

    /// Increases the backoff, because this sample changed none of the findings of `before`.
    pub(super) fn with_longer_backoff_than(self, before: &Self) -> Self {
        Self { unchanged_samples: before.unchanged_samples.saturating_add(1), ..self }
    }

    /// Returns the time of the sample.
    pub(super) fn sampled_at(&self) -> Instant {
        self.sampled_at
    }

    /// Returns the number of rows in the table at the time of the sample.
    pub(super) fn row_count_at_sample(&self) -> u64 {
        self.rows
    }

    /// Restarts and increases the backoff after a failed attempt to sample again.
    pub(super) fn back_off_after_failure(self) -> Self {
        Self {
            sampled_at: Instant::now(),
            unchanged_samples: self.unchanged_samples.saturating_add(1),
            ..self
        }
    }

    /// Returns true if the backoff has elapsed.
    pub(super) fn has_backoff_elapsed(&self) -> bool {
        self.sampled_at.elapsed() >= self.backoff()
    }

    /// Returns true if the table has changed enough to be sampled again. A standby does not tell, so
    /// a sample that says little about some column is repeated there after each backoff.
    pub(super) fn needs_resample(&self, now: TableRowStats, is_standby: bool) -> bool {
        let says_little = self.has_empty_column || self.rows < CONCLUSIVE_SAMPLE_ROWS_MIN;
        self.needs_resample_after(now, self.sampled_at.elapsed())
            || (is_standby && says_little && self.has_backoff_elapsed())
    }

    /// Like [`Self::needs_resample`], without a backoff.
    pub(super) fn needs_resample_ignoring_backoff(&self, now: TableRowStats) -> bool {
        self.needs_resample_after(now, Duration::MAX) || now.written < self.written
    }

    /// Returns true if the backoff has elapsed and at least as many rows were written since the
    /// sample as the table had then. At least half of the current rows are then new. If a column was
    /// empty, one written row is enough.
    fn needs_resample_after(&self, now: TableRowStats, passed: Duration) -> bool {
        // A crash resets the server's statistics.
        let since = now.written.checked_sub(self.written).unwrap_or(now.written);
        since > 0 && (since >= self.rows || self.has_empty_column) && passed >= self.backoff()
    }

    fn backoff(&self) -> Duration {
        RESAMPLE_DELAY_MIN
            .saturating_mul(1 << self.unchanged_samples.min(10))
            .min(RESAMPLE_DELAY_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(written: u64, live_rows: u64) -> TableRowStats {
        TableRowStats { written, live_rows }
    }

    #[test]
    fn table_is_resampled_when_it_has_doubled() {
        let look = SampleSchedule::new(rows(20, 20), 20);
        let outgrown =
            |written, live| look.needs_resample_after(rows(written, live), RESAMPLE_DELAY_MIN);
        assert!(outgrown(520, 520));
        assert!(outgrown(40, 20), "all rows were updated");
        let many = SampleSchedule::new(rows(1_000, 20), 20);
        assert!(
            many.needs_resample_after(rows(30, 30), RESAMPLE_DELAY_MIN),
            "the statistics began anew"
        );
        assert!(!outgrown(39, 39) && !outgrown(20, 20));
        assert!(!look.needs_resample_after(rows(520, 520), RESAMPLE_DELAY_MIN / 2));
        let empty = SampleSchedule::new(rows(0, 0), 0);
        assert!(empty.needs_resample_after(rows(1, 1), RESAMPLE_DELAY_MIN));
        assert!(!empty.needs_resample_after(rows(0, 0), RESAMPLE_DELAY_MIN));
    }

    #[test]
    fn an_empty_column_is_sampled_again_after_any_write_and_always_on_a_standby() {
        let sampled_at = Instant::now() - RESAMPLE_DELAY_MIN;
        let full = SampleSchedule { sampled_at, ..SampleSchedule::new(rows(5_000, 5_000), 200) };
        let partly_empty = SampleSchedule { has_empty_column: true, ..full };
        let same = rows(5_000, 5_000);
        let one_more = rows(5_001, 5_001);
        assert!(
            partly_empty.needs_resample(one_more, false) && partly_empty.needs_resample(same, true)
        );
        assert!(!partly_empty.needs_resample(same, false), "control: nothing was written");
        assert!(
            !full.needs_resample(one_more, false) && !full.needs_resample(same, true),
            "control"
        );
    }

    #[test]
    fn resampling_backs_off_while_findings_stay_the_same() {
        let mut look = SampleSchedule::new(rows(10, 10), 10);
        for _ in 0..40 {
            look = SampleSchedule::new(rows(10, 10), 10).with_longer_backoff_than(&look);
        }
        assert!(!look.needs_resample_after(rows(1_000, 10), RESAMPLE_DELAY_MAX / 2));
        assert!(look.needs_resample_after(rows(1_000, 10), RESAMPLE_DELAY_MAX));
    }
}
