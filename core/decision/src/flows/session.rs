//! What a session's earlier statements mean for the flows of its later ones.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use writ_model::{Catalog, Column, ColumnRef, Relation, RelationKind};

use super::rows::Sources;
use super::trace::{TableName, TableShape};

/// The most temporary columns and variables whose sources are kept apart.
const RETAINED_COLUMNS_MAX: usize = 16_384;
/// The most temporary tables whose columns are remembered.
const SHAPES_MAX: usize = 1_024;

/// The columns that existed when a deployment started, by their table's OID, their number and their name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ColumnBaseline(BTreeSet<(u32, i16, String)>);

impl ColumnBaseline {
    /// Lists the columns of the users' tables in `catalog`.
    #[must_use]
    pub fn new(catalog: &Catalog) -> Self {
        let mut columns = BTreeSet::new();
        for table in catalog.relations() {
            if table.kind != RelationKind::View && !table.is_system() {
                columns
                    .extend(table.columns.iter().map(|it| (table.oid, it.number, it.name.clone())));
            }
        }
        Self(columns)
    }

    /// Returns true if the column existed, and had this name.
    #[must_use]
    pub fn contains(&self, table: &Relation, column: &Column) -> bool {
        self.0.contains(&(table.oid, column.number, column.name.clone()))
    }

    /// Returns true if the column existed, under any name.
    pub(super) fn has_number(&self, table: &Relation, column: &Column) -> bool {
        let next = self.0.range((table.oid, column.number, String::new())..).next();
        next.is_some_and(|(oid, number, _)| *oid == table.oid && *number == column.number)
    }
}

/// The columns that one run has created in one database, through any edge.
pub trait RunColumns: Debug + Send + Sync {
    /// Returns true if the run has created a column with this name, or its whole table.
    fn contains(&self, column: &ColumnRef) -> bool;
}

/// What one statement leaves in its session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RetainedValues {
    /// The sensitive sources of temporary columns and variables.
    pub(super) sources: BTreeMap<ColumnRef, Sources>,
    /// The columns of temporary tables.
    pub(super) shapes: BTreeMap<TableName, TableShape>,
}

/// The state of a session that flows depend on.
///
/// Sources are never removed from a name, because a rollback can bring a dropped table back.
#[derive(Debug, Default)]
pub struct SessionFlowState {
    pub(super) retained: RetainedValues,
    /// The sources that every temporary column and variable has, because there were too many to keep apart.
    pub(super) merged_sources: Sources,
    /// The columns from before the session's deployment, if it has one. All others count as new.
    pub baseline: Option<Arc<ColumnBaseline>>,
    /// The columns that the session's run has created, if it has one. They count as new.
    pub run: Option<Arc<dyn RunColumns>>,
}

impl SessionFlowState {
    /// Returns the state of a session that has run nothing.
    #[must_use]
    pub fn empty() -> &'static Self {
        static EMPTY: SessionFlowState = SessionFlowState {
            retained: RetainedValues { sources: BTreeMap::new(), shapes: BTreeMap::new() },
            merged_sources: Sources::NONE,
            baseline: None,
            run: None,
        };
        &EMPTY
    }

    /// Returns true if a temporary table or a variable may hold sensitive data. The session's decisions are then its own.
    #[must_use]
    pub fn holds_sensitive_data(&self) -> bool {
        !self.retained.sources.is_empty() || !self.merged_sources.is_empty()
    }

    /// Remembers what a statement leaves in the session. Returns true if that can change later decisions.
    pub fn note_forwarded(&mut self, flows: &super::StatementFlows) -> bool {
        let RetainedValues { sources, shapes } = &flows.retained;

        if self.retained.shapes.len() + shapes.len() > SHAPES_MAX {
            self.retained.shapes.clear();
        }
        for (table, shape) in shapes {
            let known = self.retained.shapes.entry(table.clone());
            known.and_modify(|it| it.merge_later(shape)).or_insert_with(|| shape.clone());
        }

        for (column, added) in sources {
            self.retained.sources.entry(column.clone()).or_default().add(added);
        }
        if self.retained.sources.len() > RETAINED_COLUMNS_MAX {
            for merged in std::mem::take(&mut self.retained.sources).values() {
                self.merged_sources.add(merged);
            }
        }

        !sources.is_empty() || (!shapes.is_empty() && self.holds_sensitive_data())
    }

    /// Forgets the temporary tables and the variables, which the server has discarded.
    pub fn reset(&mut self) {
        self.retained = RetainedValues::default();
        self.merged_sources = Sources::default();
    }

    pub(super) fn all_sources(&self) -> Sources {
        let mut all = self.merged_sources.clone();
        self.retained.sources.values().for_each(|sources| all.add(sources));
        all
    }
}
