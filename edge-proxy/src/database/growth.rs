//! Which tables were filled since somebody looked into them. What a few rows showed says little of those that came later.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use writ_model::Catalog;

use super::{ReadFailure, ask};
use crate::upstream::{Row, Upstream};

/// The first look at a table that was filled comes so long after the last one at least; while looks change nothing, each
/// wait is twice the one before it.
const AGAIN_AFTER: Duration = Duration::from_secs(2);
/// The longest of these waits: a table that is written all the time is looked at so often.
const AGAIN_AFTER_MAX: Duration = Duration::from_secs(60);

/// Yields the oid of each table, how many rows were ever written to it, and how many it has, as the server's statistics have
/// it. They are some seconds late at most.
const ROWS_QUERY: &str = r#"
SELECT c.oid, pg_stat_get_tuples_inserted(c.oid) + pg_stat_get_tuples_updated(c.oid), pg_stat_get_live_tuples(c.oid)
FROM pg_class AS c
WHERE c.oid >= 16384::oid AND c.relkind = ANY ('{r,m}'::"char"[]) AND c.relpersistence <> 't'::"char"
"#;

/// Rows of one table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Rows {
    /// Inserted and updated ever, or since the statistics began anew.
    pub(super) written: u64,
    /// There now.
    pub(super) live: u64,
}

/// Rows of all tables, by oid.
#[derive(Debug, Default)]
pub(super) struct RowCounts(BTreeMap<u32, Rows>);

impl RowCounts {
    /// Asks the server.
    pub(super) async fn ask(upstream: &mut Upstream) -> Result<Self, ReadFailure> {
        let rows = ask(upstream, ROWS_QUERY).await?;
        Ok(Self(rows.iter().filter_map(count).collect()))
    }

    /// The rows that a query of the relation reads: those of its partitions and heirs are among them.
    pub(super) fn of(&self, catalog: &Catalog, oid: u32) -> Rows {
        let mut sum = Rows::default();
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

fn count(row: &Row) -> Option<(u32, Rows)> {
    let number =
        |at: usize| std::str::from_utf8(row.get(at)?.as_deref()?).ok()?.parse::<u64>().ok();
    Some((u32::try_from(number(0)?).ok()?, Rows { written: number(1)?, live: number(2)? }))
}

/// The last look at a table.
#[derive(Debug, Clone, Copy)]
pub(super) struct Look {
    at: Instant,
    /// As of before the look.
    written: u64,
    /// How many rows there were.
    rows: u64,
    /// How many looks in a row changed nothing.
    quiet: u32,
}

impl Look {
    /// A look that begins now; `sampled` rows were seen.
    pub(super) fn new(rows: Rows, sampled: usize) -> Self {
        let sampled = u64::try_from(sampled).unwrap_or(u64::MAX);
        Self { at: Instant::now(), written: rows.written, rows: rows.live.max(sampled), quiet: 0 }
    }

    /// The same after another one, which it changed nothing of.
    pub(super) fn after(self, before: &Self) -> Self {
        Self { quiet: before.quiet.saturating_add(1), ..self }
    }

    /// When it began.
    pub(super) fn at(&self) -> Instant {
        self.at
    }

    /// How many rows there were.
    pub(super) fn rows(&self) -> u64 {
        self.rows
    }

    /// The same look, where another one came to nothing just now.
    pub(super) fn put_off(self) -> Self {
        Self { at: Instant::now(), quiet: self.quiet.saturating_add(1), ..self }
    }

    /// Whether the last look came to nothing long enough ago.
    pub(super) fn is_worth_another(&self) -> bool {
        self.at.elapsed() >= self.wait()
    }

    /// Whether the table is due for another look.
    pub(super) fn is_outgrown(&self, now: Rows) -> bool {
        self.is_outgrown_after(now, self.at.elapsed())
    }

    /// Whether as many rows were written since as there were: half of what is there now, or more, nobody has seen.
    fn is_outgrown_after(&self, now: Rows, passed: Duration) -> bool {
        // The server's counts begin anew after a crash.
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

    fn rows(written: u64, live: u64) -> Rows {
        Rows { written, live }
    }

    #[test]
    fn a_table_is_outgrown_when_it_has_doubled() {
        let look = Look::new(rows(20, 20), 20);
        let outgrown = |written, live| look.is_outgrown_after(rows(written, live), AGAIN_AFTER);
        assert!(outgrown(520, 520));
        assert!(outgrown(40, 20), "all rows were updated");
        let many = Look::new(rows(1_000, 20), 20);
        assert!(many.is_outgrown_after(rows(30, 30), AGAIN_AFTER), "the statistics began anew");
        assert!(!outgrown(39, 39) && !outgrown(20, 20));
        assert!(!look.is_outgrown_after(rows(520, 520), AGAIN_AFTER / 2));
        let empty = Look::new(rows(0, 0), 0);
        assert!(empty.is_outgrown_after(rows(1, 1), AGAIN_AFTER));
        assert!(!empty.is_outgrown_after(rows(0, 0), AGAIN_AFTER));
    }

    #[test]
    fn looks_that_change_nothing_become_rare() {
        let mut look = Look::new(rows(10, 10), 10);
        for _ in 0..40 {
            look = Look::new(rows(10, 10), 10).after(&look);
        }
        assert!(!look.is_outgrown_after(rows(1_000, 10), AGAIN_AFTER_MAX / 2));
        assert!(look.is_outgrown_after(rows(1_000, 10), AGAIN_AFTER_MAX));
    }
}
