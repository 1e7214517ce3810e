//! The temporary tables of a session that hold masks. The catalog does not have these tables.

use std::collections::BTreeMap;
use std::sync::Arc;

use pg_query::protobuf::RangeVar;
use writ_model::lineage::TracedColumn;

use super::search_path::is_temporary;

/// The most temporary tables that are followed in one session.
const TABLES_MAX: usize = 256;

/// Those tables by name, with the sources of their known columns. Most sessions have none, and need only a pointer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct TemporaryCopies(Option<Arc<BTreeMap<String, Vec<TracedColumn>>>>);

impl TemporaryCopies {
    /// Returns true if no temporary table holds a mask.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Forgets the tables that are not among the `existing` temporary relations.
    pub fn retain_existing(&mut self, existing: &[String]) {
        self.retain(|name| existing.contains(name));
    }

    /// Returns the known columns of the table that `name` refers to, if it holds masks.
    pub(crate) fn columns_of(&self, name: &RangeVar) -> Option<&Vec<TracedColumn>> {
        let may_be_temporary = name.schemaname.is_empty() || is_temporary(&name.schemaname);
        if may_be_temporary { self.0.as_ref()?.get(&name.relname) } else { None }
    }

    pub(crate) fn insert(&mut self, table: &str, columns: Vec<TracedColumn>) {
        self.remove(table);

        let tables = Arc::make_mut(self.0.get_or_insert_default());
        if tables.len() < TABLES_MAX {
            tables.insert(table.to_owned(), columns);
        }
    }

    pub(crate) fn remove(&mut self, table: &str) {
        self.retain(|name| name != table);
    }

    fn retain(&mut self, keeps: impl Fn(&String) -> bool) {
        let Some(tables) = &mut self.0 else { return };
        if tables.keys().all(&keeps) {
            return;
        }

        Arc::make_mut(tables).retain(|name, _| keeps(name));
        if tables.is_empty() {
            self.0 = None;
        }
    }
}
