//! The rows that a write changed according to the server, and their effect on its facts (E11).

use crate::facts::{RelationUse, StatementFacts, WriteExtent};

/// The most existing rows that a bounded write changes. It must not exceed what the default policy pack lets
/// anyone change without review.
pub const BOUNDED_WRITE_ROWS_MAX: usize = 100;

/// The measured effect of a write that has not committed yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteMeasurement {
    /// The rows that count against limits and budgets.
    pub rows: u64,
    /// The updated and deleted rows among them.
    pub existing_rows: u64,
    /// The most of those that are in one table for which the statistics show a single row.
    pub existing_rows_in_one_table: u64,
    /// The changed tables that the statement's facts do not list.
    pub other_tables: Vec<RelationUse>,
    /// True if the server does not count rows.
    pub is_unavailable: bool,
    /// True if an unexpected change can fire a trigger whose changes cannot be measured.
    pub is_incomplete: bool,
}

impl WriteMeasurement {
    /// Returns the facts that the write should have had, or `None` if `predicted` was right.
    #[must_use]
    pub fn correct_facts(&self, predicted: &StatementFacts) -> Option<StatementFacts> {
        let exceeds_bound =
            predicted.are_writes_bounded() && self.existing_rows > BOUNDED_WRITE_ROWS_MAX as u64;
        let is_unmeasurable = self.is_unavailable || self.is_incomplete;
        let has_more_rows = self.disproves_one_row(predicted);
        if !exceeds_bound && !has_more_rows && self.other_tables.is_empty() && !is_unmeasurable {
            return None;
        }

        let mut facts = predicted.clone();
        facts.writes.extend(self.other_tables.iter().cloned());
        facts.rows.is_unmeasurable |= is_unmeasurable;
        if exceeds_bound {
            facts.extent = WriteExtent::Filtered;
        }
        if has_more_rows {
            facts.extent = WriteExtent::Everything;
        }
        Some(facts)
    }

    /// Returns true if the write changed several rows, although `predicted` assumes a table with one.
    #[must_use]
    pub fn disproves_one_row(&self, predicted: &StatementFacts) -> bool {
        // Each statement of a query string can change that row.
        let rows_max = u64::from(predicted.statements).max(1);
        predicted.rows.assumes_one_row && self.existing_rows_in_one_table > rows_max
    }
}
