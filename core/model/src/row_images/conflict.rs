//! Reads the refusal of an undo whose rows were changed since.
//!
//! The database knows no masks, so it names each row as `change:position`. A client looks up the keys that its user may see.

use std::collections::BTreeSet;

use super::{Change, ChangeFilter, ChangedRow};

/// The words of the refusal that precede the table's name, and those that follow it.
const REFUSAL_START: &str = "nothing was undone: rows of ";
const AFTER_TABLE: &str = " were changed since";

/// The rows of one table that keep an undo from running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UndoConflict {
    /// The refusal up to its list of rows.
    summary: String,
    table: String,
    /// The change and the position of the first rows.
    rows: BTreeSet<(i64, i64)>,
}

impl UndoConflict {
    /// Returns `None` if the database's `message` is about anything else.
    #[must_use]
    pub fn from_refusal(message: &str) -> Option<Self> {
        let (summary, list) = message.rsplit_once(": ")?;
        let (table, _) = summary.strip_prefix(REFUSAL_START)?.rsplit_once(AFTER_TABLE)?;

        let mut rows = BTreeSet::new();
        for (change, number) in list.split_whitespace().filter_map(|name| name.split_once(':')) {
            rows.insert((change.parse().ok()?, number.parse().ok()?));
        }
        Some(Self { summary: summary.to_owned(), table: table.to_owned(), rows })
    }

    /// Returns a filter that selects these rows and their changes. It can select other rows too.
    #[must_use]
    pub fn to_filter(&self) -> ChangeFilter {
        let (changes, numbers): (BTreeSet<_>, BTreeSet<_>) = self.rows.iter().copied().unzip();
        ChangeFilter {
            changes: Vec::from_iter(changes),
            table: Some(self.table.clone()),
            numbers: Vec::from_iter(numbers),
            ..ChangeFilter::default()
        }
    }

    /// Returns the refusal with the rows' keys and the next step, or `None` if the user sees none of the rows. `changes` and
    /// `rows` are the results for [`Self::to_filter`].
    #[must_use]
    pub fn describe(&self, changes: &[Change], rows: &[ChangedRow]) -> Option<String> {
        let mut tables = changes.iter().flat_map(|change| &change.tables);
        let table = tables.find(|table| table.name == self.table)?;

        let named = rows.iter().filter(|row| self.rows.contains(&(row.change, row.number)));
        let keys: Vec<String> = named.map(|row| row.describe_key(&table.key_columns)).collect();
        if keys.is_empty() {
            return None;
        }
        Some(format!(
            "{}: {}\nInclude the later changes in the undo, or correct these rows by hand.",
            self.summary,
            keys.join(", ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_gives_the_table_and_the_positions() {
        let refusal = "nothing was undone: rows of public.a: b were changed since (3 in all): 9:2 7:1 9:1 (55000)";
        let filter = UndoConflict::from_refusal(refusal).expect("a conflict").to_filter();

        assert_eq!(filter.table.as_deref(), Some("public.a: b"));
        assert_eq!((filter.changes, filter.numbers), (vec![7, 9], vec![1, 2]));
        assert_eq!(UndoConflict::from_refusal("nothing was undone: change 7 has expired"), None);
    }
}
