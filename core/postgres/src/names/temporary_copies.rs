//! The temporary tables of a session with masks. The catalog does not have these tables.

use std::collections::BTreeMap;
use std::sync::Arc;

use writ_model::lineage::TracedColumn;

/// The most temporary tables that are followed in one session.
const TABLES_MAX: usize = 256;

/// Those tables by name, with the masked sources of their known columns. Most sessions have none, and need only a pointer.
///
/// A dropped table keeps its entry, because a rollback can bring it back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct TemporaryCopies(Option<Arc<BTreeMap<String, Vec<TracedColumn>>>>);

impl TemporaryCopies {
    /// Returns true if no table is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn columns_of(&self, table: &str) -> Option<&Vec<TracedColumn>> {
        self.0.as_ref()?.get(table)
    }

    /// Sets the columns of `table`. At the limit, the tables that are not among the `existing` ones make room.
    pub(crate) fn insert(&mut self, table: &str, columns: Vec<TracedColumn>, existing: &[String]) {
        let tables = Arc::make_mut(self.0.get_or_insert_default());
        tables.remove(table);
        if tables.len() >= TABLES_MAX {
            tables.retain(|name, _| existing.contains(name));
        }

        if tables.len() < TABLES_MAX {
            tables.insert(table.to_owned(), columns);
        }
    }
}
