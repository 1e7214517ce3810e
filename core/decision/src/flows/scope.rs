//! Resolves column names against the tables that a query and its outer queries read.

use std::collections::BTreeMap;

use super::rows::{Row, Sources};
use writ_model::flow::is_same_column_name;

#[derive(Debug, Clone)]
struct ScopeEntry {
    alias: String,
    row: Row,
    /// True if its columns can be named only together with the alias, as those of `excluded` can.
    needs_qualifier: bool,
}

/// The tables that names can refer to. Each query has a level, and the innermost is the last.
#[derive(Debug, Clone, Default)]
pub struct Scope {
    levels: Vec<Vec<ScopeEntry>>,
}

impl Scope {
    /// Starts the level of a query.
    pub fn enter(&mut self) {
        self.levels.push(Vec::new());
    }

    /// Ends the innermost level.
    pub fn leave(&mut self) {
        self.levels.pop();
    }

    /// Adds a table to the innermost level.
    pub fn add_table(&mut self, alias: &str, row: Row) {
        self.add(ScopeEntry { alias: alias.to_owned(), row, needs_qualifier: false });
    }

    /// Adds a row to the innermost level whose columns can be named only together with `alias`.
    pub fn add_record(&mut self, alias: &str, row: Row) {
        self.add(ScopeEntry { alias: alias.to_owned(), row, needs_qualifier: true });
    }

    fn add(&mut self, entry: ScopeEntry) {
        if let Some(level) = self.levels.last_mut() {
            level.push(entry);
        }
    }

    /// Returns the sources that each name of the innermost level has. Names without any are left out.
    #[must_use]
    pub fn innermost_sources(&self) -> BTreeMap<String, Sources> {
        let mut by_name: BTreeMap<String, Sources> = BTreeMap::new();
        for entry in self.levels.last().into_iter().flatten() {
            by_name.entry(entry.alias.clone()).or_default().add(&entry.row.all_sources());
        }
        by_name.retain(|_, sources| !sources.is_empty());
        by_name
    }

    /// Returns the row that `alias.*` stands for, or `None` if no table has that alias.
    #[must_use]
    pub fn row_of(&self, alias: &str) -> Option<Row> {
        let entries = self.entries_named(alias);
        let (first, others) = entries.split_first()?;

        let mut row = Row::default();
        row.append(&first.row);
        for other in others {
            row.append(&other.row);
            row.forget_positions();
        }
        Some(row)
    }

    /// Returns the sources of `qualifier.name`, or `None` if no table has that alias.
    #[must_use]
    pub fn resolve_qualified(&self, qualifier: &str, name: &str) -> Option<Sources> {
        let mut found: Option<Sources> = None;
        for ScopeEntry { row, .. } in self.entries_named(qualifier) {
            let sources = row.sources_named(name).unwrap_or_else(|| row.unnamed_sources());
            found.get_or_insert_default().add(&sources);
        }
        found
    }

    /// Returns the sources of an unqualified name. If `may_name_row`, a name that no column has can be a table's alias,
    /// which stands for its whole row.
    #[must_use]
    pub fn resolve(&self, name: &str, may_name_row: bool) -> Sources {
        // A column without a known name can hide one of an outer query.
        let mut possible = Sources::default();
        for level in self.levels.iter().rev() {
            let rows = level.iter().filter(|it| !it.needs_qualifier).map(|entry| &entry.row);
            let certain: Vec<Sources> =
                rows.clone().filter_map(|it| it.sources_named(name)).collect();
            if !certain.is_empty() {
                certain.iter().for_each(|sources| possible.add(sources));
                return possible;
            }
            rows.for_each(|row| possible.add(&row.unnamed_sources()));
        }

        if may_name_row && let Some(row) = self.row_of(name) {
            possible.add(&row.all_sources());
        }
        possible
    }

    /// Returns the entries with this alias in the innermost level that has any.
    fn entries_named(&self, alias: &str) -> Vec<&ScopeEntry> {
        for level in self.levels.iter().rev() {
            let named = level.iter().filter(|entry| is_same_column_name(&entry.alias, alias));
            let entries: Vec<&ScopeEntry> = named.collect();
            if !entries.is_empty() {
                return entries;
            }
        }
        Vec::new()
    }
}
