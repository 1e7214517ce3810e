//! Remembers statements that were rolled back for changing more rows than a limit allows. Policy
//! can use the row count to hold a retry for approval.

use std::collections::VecDeque;

use super::state::CACHED_TEXT_BYTES_MAX;

/// The maximum number of statements to remember per session. The oldest is evicted first.
const ROLLED_BACK_STATEMENTS_MAX: usize = 8;

/// One session's rolled-back statements, with the number of rows that each changed.
#[derive(Debug, Default)]
pub(super) struct RolledBackStatements(VecDeque<(Box<[u8]>, u64)>);

impl RolledBackStatements {
    /// Records the rows that `text` changed. SQL that is too long for the decision cache is
    /// ignored.
    pub(super) fn record(&mut self, text: &[u8], rows: u64) {
        self.forget(text);
        if text.len() > CACHED_TEXT_BYTES_MAX {
            return;
        }
        if self.0.len() >= ROLLED_BACK_STATEMENTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((text.into(), rows));
    }

    pub(super) fn forget(&mut self, text: &[u8]) {
        self.0.retain(|(known, _)| **known != *text);
    }

    /// Returns the number of rows that this exact SQL changed.
    #[inline]
    pub(super) fn rows_changed_by(&self, text: &[u8]) -> Option<u64> {
        if self.0.is_empty() {
            return None;
        }
        self.0.iter().find(|(known, _)| **known == *text).map(|(_, rows)| *rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_rolled_back_statements_are_remembered() {
        let mut undone = RolledBackStatements::default();
        for n in 0..=ROLLED_BACK_STATEMENTS_MAX {
            undone.record(n.to_string().as_bytes(), 7);
        }
        undone.record(b"1", 8);
        assert_eq!((undone.rows_changed_by(b"0"), undone.rows_changed_by(b"1")), (None, Some(8)));
        assert_eq!(undone.0.len(), ROLLED_BACK_STATEMENTS_MAX);
        undone.record(&vec![b' '; CACHED_TEXT_BYTES_MAX + 1], 9);
        assert_eq!(undone.0.len(), ROLLED_BACK_STATEMENTS_MAX);
        undone.forget(b"1");
        assert_eq!(undone.rows_changed_by(b"1"), None);
    }
}
