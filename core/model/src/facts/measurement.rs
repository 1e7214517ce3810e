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
        if !exceeds_bound && self.other_tables.is_empty() && !is_unmeasurable {
            return None;
        }

        let mut facts = predicted.clone();
        facts.writes.extend(self.other_tables.iter().cloned());
        facts.rows.is_unmeasurable |= is_unmeasurable;
        if exceeds_bound {
            facts.extent = WriteExtent::Filtered;
        }
        Some(facts)
    }
}
