//! Remembers statements that were rolled back because of what they changed. A retry is decided
//! on that measurement, so that policy can hold it for approval.

use std::collections::VecDeque;

use writ_model::facts::measurement::WriteMeasurement;

use super::StatementEvaluator;
use super::state::CACHED_TEXT_BYTES_MAX;

/// The maximum number of statements to remember per session. The oldest is evicted first.
const ROLLED_BACK_STATEMENTS_MAX: usize = 8;

/// One session's rolled-back statements, with what each changed.
#[derive(Debug, Default)]
pub(super) struct RolledBackStatements(VecDeque<(Box<[u8]>, WriteMeasurement)>);

impl RolledBackStatements {
    /// Records the rows that `text` changed. SQL that is too long for the decision cache is
    /// ignored.
    pub(super) fn record(&mut self, text: &[u8], changes: WriteMeasurement) {
        self.forget(text);
        if text.len() > CACHED_TEXT_BYTES_MAX {
            return;
        }
        if self.0.len() >= ROLLED_BACK_STATEMENTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((text.into(), changes));
    }

    pub(super) fn forget(&mut self, text: &[u8]) {
        self.0.retain(|(known, _)| **known != *text);
    }

    /// Returns what this exact SQL changed.
    #[inline]
    pub(super) fn changes_of(&self, text: &[u8]) -> Option<&WriteMeasurement> {
        if self.0.is_empty() {
            return None;
        }
        self.0.iter().find(|(known, _)| **known == *text).map(|(_, changes)| changes)
    }
}

impl StatementEvaluator {
    /// Returns what `text` changed in an earlier run that was rolled back.
    #[inline]
    pub(super) fn rolled_back_changes(&self, text: &[u8]) -> Option<&WriteMeasurement> {
        self.earlier_statements.as_ref()?.rolled_back.changes_of(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_rolled_back_statements_are_remembered() {
        let changes = |rows| WriteMeasurement { rows, ..WriteMeasurement::default() };
        let mut undone = RolledBackStatements::default();
        for n in 0..=ROLLED_BACK_STATEMENTS_MAX {
            undone.record(n.to_string().as_bytes(), changes(7));
        }
        undone.record(b"1", changes(8));
        assert_eq!((undone.changes_of(b"0"), undone.changes_of(b"1")), (None, Some(&changes(8))));
        assert_eq!(undone.0.len(), ROLLED_BACK_STATEMENTS_MAX);
        undone.record(&vec![b' '; CACHED_TEXT_BYTES_MAX + 1], changes(9));
        assert_eq!(undone.0.len(), ROLLED_BACK_STATEMENTS_MAX);
        undone.forget(b"1");
        assert_eq!(undone.changes_of(b"1"), None);
    }
}
