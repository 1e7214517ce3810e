//! Keeps a table that a job drops and creates again from causing a classification report each time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use writ_model::config::ColumnClassification;

/// The time for which reports ignore a table that has disappeared or come back. Each edge masks by its own findings meanwhile.
const SETTLING_TIME: Duration = Duration::from_secs(20);
/// The most names of tables that are remembered.
const NAMES_MAX: usize = 20_000;

/// A table's schema and name.
type TableKey = (String, String);

fn table_of(finding: &ColumnClassification) -> TableKey {
    (finding.column.schema.clone(), finding.column.relation.clone())
}

/// The tables of one database that have disappeared at least once.
#[derive(Debug, Default)]
pub(super) struct RebuiltTables {
    /// The tables in the latest findings.
    present: BTreeSet<TableKey>,
    /// The time until which each such table is reported as before.
    settles_at: BTreeMap<TableKey, Instant>,
}

impl RebuiltTables {
    /// Returns what to report for the current `findings`. A table that is settling keeps its entries from `reported`.
    pub(super) fn next_report(
        &mut self,
        findings: &[ColumnClassification],
        reported: &[ColumnClassification],
        now: Instant,
    ) -> Vec<ColumnClassification> {
        if self.settles_at.len() > NAMES_MAX {
            self.settles_at.retain(|_, end| *end > now);
        }

        let present: BTreeSet<TableKey> = findings.iter().map(table_of).collect();
        for table in self.present.symmetric_difference(&present) {
            if self.present.contains(table) || self.settles_at.contains_key(table) {
                self.settles_at.insert(table.clone(), now + SETTLING_TIME);
            }
        }
        self.present = present;

        let is_settling = |finding: &&ColumnClassification| {
            self.settles_at.get(&table_of(finding)).is_some_and(|end| *end > now)
        };
        let settled = findings.iter().filter(|it| !is_settling(it));
        let mut report: Vec<_> =
            settled.chain(reported.iter().filter(is_settling)).cloned().collect();
        report.sort_by(|left, right| left.column.cmp(&right.column));
        report
    }

    /// Returns the next time after `now` at which a table has settled.
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.settles_at.values().copied().filter(|end| *end > now).min()
    }
}

#[cfg(test)]
mod tests {
    use writ_edge_testkit::gates::classified;

    use super::*;

    #[test]
    fn a_rebuilt_table_changes_no_report_and_a_dropped_one_does_later() {
        let both = [classified("a", "x", None), classified("b", "x", Some("pii.name"))];
        let start = Instant::now();
        let mut tables = RebuiltTables::default();
        assert_eq!(tables.next_report(&both, &[], start), both, "a new table is reported at once");

        let still_empty = [both[0].clone(), classified("b", "x", None)];
        for findings in [&both[..1], &still_empty, &both, &both[..1]] {
            assert_eq!(tables.next_report(findings, &both, start), both);
        }

        let deadline = tables.next_deadline(start).expect("a settling table");
        assert_eq!(tables.next_report(&both[..1], &both, deadline), both[..1]);
    }
}
