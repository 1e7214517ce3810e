//! What a request says about row images: where the sample of its dry run is, and whether it can be undone.
//!
//! These types enter the control plane's log, so they have only names and counts. The rows stay in the database.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{ChangeFilter, ChangedRow, ChangedTable};

/// The names of columns, by the name of their table with its schema.
pub type ColumnsByTable = BTreeMap<String, BTreeSet<String>>;

/// Whether `writ undo` could reverse a held statement once it has run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "status")]
pub enum UndoOutlook {
    /// Nothing is known that would prevent it.
    Possible,
    /// The statement runs code whose effects are not known.
    Unknown,
    /// It could not, if it really changes a certain table. A sample settles that.
    Doubtful {
        /// The table's fault, as a clause.
        reason: String,
    },
    /// It could not.
    Impossible {
        /// The reason, as a clause.
        reason: String,
    },
}

/// The result of sampling a dry run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "status")]
pub enum SampleOutcome {
    /// The database has the sample.
    Taken(Sample),
    /// There is no sample.
    Skipped {
        /// The reason, as a clause.
        reason: String,
    },
}

impl SampleOutcome {
    /// Returns the outcome for a dry run that has no sample.
    pub fn skipped(reason: impl Into<String>) -> Self {
        Self::Skipped { reason: reason.into() }
    }
}

/// The first rows that a dry run changed in each table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// The random ID under which the database keeps the rows.
    pub id: String,
    /// The tables, in the order in which they were first changed.
    pub tables: Vec<SampledTable>,
    /// The columns that chose its rows and their values. Only a principal who may read them unmasked gets the sample (E3).
    pub sources: ColumnsByTable,
    /// The reason why the dry run could not have been undone, as a clause.
    pub undo_obstacle: Option<String>,
}

impl Sample {
    /// Returns the filter that selects the sample's rows of `table`.
    #[must_use]
    pub fn filter_for(&self, table: &SampledTable) -> ChangeFilter {
        ChangeFilter {
            sample: Some(self.id.clone()),
            sources: self.sources.clone(),
            table: Some(table.change.name.clone()),
            ..ChangeFilter::default()
        }
    }
}

/// One table of a [`Sample`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SampledTable {
    /// What the whole dry run did to the table.
    #[serde(flatten)]
    pub change: ChangedTable,
    /// The columns to which the statement itself assigns a value.
    #[serde(default)]
    pub assigned_columns: BTreeSet<String>,
}

impl ChangedRow {
    /// Returns those of the `assigned` columns that are masked for the viewer. Whether they differ is never told (E3).
    #[must_use]
    pub fn hidden_assignments(&self, assigned: &BTreeSet<String>) -> Vec<&str> {
        if self.new.is_none() {
            return Vec::new();
        }
        self.hidden_columns.iter().filter(|it| assigned.contains(*it)).map(String::as_str).collect()
    }
}
