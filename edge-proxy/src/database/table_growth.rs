//! Detects tables that have grown since they were last sampled. A sample says little about rows
//! that were written after it.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use writ_model::Catalog;

use super::{DatabaseReadError, ask};
use crate::upstream::{ResultRow, UpstreamConnection};

/// The minimum delay before a table that has grown is sampled again. The delay doubles with each
/// sample that changes no finding.
const AGAIN_AFTER: Duration = Duration::from_secs(2);
/// The upper bound of that delay. A table that is written continuously is sampled at this interval.
const AGAIN_AFTER_MAX: Duration = Duration::from_secs(60);

/// Selects each table's OID, its total number of written rows and its number of live rows from the
/// server's statistics. These lag by a few seconds at most.
const ROWS_QUERY: &str = r#"
SELECT c.oid, pg_stat_get_tuples_inserted(c.oid) + pg_stat_get_tuples_updated(c.oid), pg_stat_get_live_tuples(c.oid)
FROM pg_class AS c
WHERE c.oid >= 16384::oid AND c.relkind = ANY ('{r,m}'::"char"[]) AND c.relpersistence <> 't'::"char"
"#;

/// The row statistics of one table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct TableRowStats {
    /// Rows inserted or updated since the last statistics reset.
    pub(super) written: u64,
    /// Live rows.
    pub(super) live: u64,
}

/// The row statistics of all tables, by OID.
#[derive(Debug, Default)]
pub(super) struct RowCounts(BTreeMap<u32, TableRowStats>);

impl RowCounts {
    /// Reads the statistics from the server.
    pub(super) async fn ask(upstream: &mut UpstreamConnection) -> Result<Self, DatabaseReadError> {
        let rows = ask(upstream, ROWS_QUERY).await?;
        Ok(Self(rows.iter().filter_map(count).collect()))
    }

    /// Returns the statistics of a relation, including its partitions and inheritance children.
    pub(super) fn of(&self, catalog: &Catalog, oid: u32) -> TableRowStats {
        let mut sum = TableRowStats::default();
        let mut open = vec![oid];
        // Each relation once, however often it inherits.
        let mut seen = std::collections::BTreeSet::new();
        while let Some(oid) = open.pop() {
            if !seen.insert(oid) {
                continue;
            }
            let own = self.0.get(&oid).copied().unwrap_or_default();
            sum.written = sum.written.saturating_add(own.written);
            sum.live = sum.live.saturating_add(own.live);
            open.extend(catalog.children(oid));
        }
        sum
    }
}

fn count(row: &ResultRow) -> Option<(u32, TableRowStats)> {
    let number =
        |at: usize| std::str::from_utf8(row.get(at)?.as_deref()?).ok()?.parse::<u64>().ok();
    Some((u32::try_from(number(0)?).ok()?, TableRowStats { written: number(1)?, live: number(2)? }))
}

/// The time and table size of the last sample, used to schedule the next one.
#[derive(Debug, Clone, Copy)]
pub(super) struct SampleSchedule {
    at: Instant,
    /// The number of rows written before the sample.
    written: u64,
    /// The number of rows in the table at that time.
    rows: u64,
    /// The number of consecutive samples that changed no finding.
    quiet: u32,
}

impl SampleSchedule {
    /// Records a sample of `sampled` rows that is taken now.
    pub(super) fn new(rows: TableRowStats, sampled: usize) -> Self {
        let sampled = u64::try_from(sampled).unwrap_or(u64::MAX);
        Self { at: Instant::now(), written: rows.written, rows: rows.live.max(sampled), quiet: 0 }
    }

    /// Increases the backoff, because this sample changed none of the findings of `before`.
    pub(super) fn after(self, before: &Self) -> Self {
        Self { quiet: before.quiet.saturating_add(1), ..self }
    }

    /// Returns the time of the sample.
    pub(super) fn at(&self) -> Instant {
        self.at
    }

    /// Returns the number of rows in the table at the time of the sample.
    pub(super) fn rows(&self) -> u64 {
        self.rows
    }

    /// Restarts and increases the backoff after a failed attempt to sample again.
    pub(super) fn put_off(self) -> Self {
        Self { at: Instant::now(), quiet: self.quiet.saturating_add(1), ..self }
    }

    /// Returns true if the backoff has elapsed.
    pub(super) fn is_worth_another(&self) -> bool {
        self.at.elapsed() >= self.wait()
    }

    /// Returns true if the table has grown enough to be sampled again.
    pub(super) fn is_outgrown(&self, now: TableRowStats) -> bool {
        self.is_outgrown_after(now, self.at.elapsed())
    }

    /// Returns true if the backoff has elapsed and at least as many rows were written since the
    /// sample as the table had then. At least half of the current rows are then new.
    fn is_outgrown_after(&self, now: TableRowStats, passed: Duration) -> bool {
        // A crash resets the server's statistics.
        let since = now.written.checked_sub(self.written).unwrap_or(now.written);
        since > 0 && since >= self.rows && passed >= self.wait()
    }

    fn wait(&self) -> Duration {
        AGAIN_AFTER.saturating_mul(1 << self.quiet.min(10)).min(AGAIN_AFTER_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(written: u64, live: u64) -> TableRowStats {
        TableRowStats { written, live }
    }

    #[test]
    fn a_table_is_outgrown_when_it_has_doubled() {
        let look = SampleSchedule::new(rows(20, 20), 20);
        let outgrown = |written, live| look.is_outgrown_after(rows(written, live), AGAIN_AFTER);
        assert!(outgrown(520, 520));
        assert!(outgrown(40, 20), "all rows were updated");
        let many = SampleSchedule::new(rows(1_000, 20), 20);
        assert!(many.is_outgrown_after(rows(30, 30), AGAIN_AFTER), "the statistics began anew");
        assert!(!outgrown(39, 39) && !outgrown(20, 20));
        assert!(!look.is_outgrown_after(rows(520, 520), AGAIN_AFTER / 2));
        let empty = SampleSchedule::new(rows(0, 0), 0);
        assert!(empty.is_outgrown_after(rows(1, 1), AGAIN_AFTER));
        assert!(!empty.is_outgrown_after(rows(0, 0), AGAIN_AFTER));
    }

    #[test]
    fn looks_that_change_nothing_become_rare() {
        let mut look = SampleSchedule::new(rows(10, 10), 10);
        for _ in 0..40 {
            look = SampleSchedule::new(rows(10, 10), 10).after(&look);
        }
        assert!(!look.is_outgrown_after(rows(1_000, 10), AGAIN_AFTER_MAX / 2));
        assert!(look.is_outgrown_after(rows(1_000, 10), AGAIN_AFTER_MAX));
    }
}
