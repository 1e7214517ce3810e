//! The temporary tables of a session with masks. The catalog does not have these tables.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use writ_model::lineage::{SourceColumn, TracedColumn};

/// The most temporary tables that are followed in one session.
const TABLES_MAX: usize = 256;

/// The known columns of a temporary table, with their masked sources.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct TemporaryTable {
    pub(crate) columns: Vec<TracedColumn>,
    /// True if a stored value can reach other columns than the expected one. A table with generated columns is such a
    /// table, and so is one that may have either of two definitions after a rollback.
    pub(crate) is_untraceable: bool,
}

impl TemporaryTable {
    /// Returns the masked sources of all columns.
    pub(crate) fn sources(&self) -> impl Iterator<Item = SourceColumn> {
        self.columns.iter().flat_map(|column| column.value.sources.iter().copied())
    }

    /// Adds the masks of `other`, another state that the table can be in.
    fn merge(&mut self, other: &Self) {
        // An added column moves no other.
        let has_same_positions =
            self.columns.iter().zip(&other.columns).all(|(own, other)| own.name == other.name);
        self.is_untraceable |= other.is_untraceable || !has_same_positions;

        for added in
            other.columns.iter().filter(|it| has_same_positions || !it.value.sources.is_empty())
        {
            match self.columns.iter_mut().find(|column| column.name == added.name) {
                None => self.columns.push(added.clone()),
                Some(column) if column.value.sources.is_empty() => column.clone_from(added),
                Some(column) => {
                    let sources = column.value.sources.iter().chain(&added.value.sources);
                    column.value.sources =
                        BTreeSet::from_iter(sources.copied()).into_iter().collect();
                    column.value.derivation = column.value.derivation.max(added.value.derivation);
                }
            }
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Tables {
    current: BTreeMap<String, TemporaryTable>,
    /// The earlier definitions that a rollback of the current transaction would bring back.
    replaced: BTreeMap<String, TemporaryTable>,
}

/// Those tables by name. Most sessions have none, and need only a pointer.
///
/// A dropped table keeps its entry, because a rollback can bring it back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct TemporaryCopies(Option<Arc<Tables>>);

impl TemporaryCopies {
    /// Returns true if no table is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&TemporaryTable> {
        self.0.as_ref()?.current.get(name)
    }

    /// Sets the contents of a table. At the limit, the tables that are not among the `existing` ones make room.
    pub(crate) fn insert(&mut self, name: &str, table: TemporaryTable, existing: &[String]) {
        let tables = &mut Arc::make_mut(self.0.get_or_insert_default()).current;
        tables.remove(name);
        if tables.len() >= TABLES_MAX {
            tables.retain(|name, _| existing.contains(name));
        }

        if tables.len() < TABLES_MAX {
            tables.insert(name.to_owned(), table);
        }
    }

    /// Remembers the table `name` until the transaction ends. Called before a statement changes its definition.
    pub(crate) fn keep_for_rollback(&mut self, name: &str) {
        let Some(table) = self.get(name).cloned() else { return };
        let replaced = &mut Arc::make_mut(self.0.get_or_insert_default()).replaced;
        replaced.entry(name.to_owned()).and_modify(|it| it.merge(&table)).or_insert(table);
    }

    /// Gives the tables that this transaction has replaced or altered their earlier masks too. Returns true if there are any.
    pub fn note_possible_rollback(&mut self) -> bool {
        let Some(tables) = self.tables_if_replaced() else { return false };
        for (name, mut earlier) in std::mem::take(&mut tables.replaced) {
            if let Some(later) = tables.current.get(&name) {
                earlier.merge(later);
            }
            tables.current.insert(name, earlier);
        }
        true
    }

    /// Forgets the earlier definitions, which no rollback can bring back now. Returns true if there are any.
    pub fn note_transaction_end(&mut self) -> bool {
        self.tables_if_replaced().map(|tables| tables.replaced.clear()).is_some()
    }

    fn tables_if_replaced(&mut self) -> Option<&mut Tables> {
        self.0.as_mut().filter(|tables| !tables.replaced.is_empty()).map(Arc::make_mut)
    }
}
