//! The calls with which a client reads and undoes earlier changes, and the request that sets up their row images.
//!
//! A *change* is one transaction whose rows were captured. The edge answers each call itself, as a statement of the caller's
//! session. It is therefore decided, held and recorded like any other.

mod conflict;
mod results;
mod sample;

use std::collections::{BTreeMap, BTreeSet};

use crate::DurationMs;
use serde::{Deserialize, Serialize};

pub use self::conflict::UndoConflict;
pub use self::results::{Change, ChangedRow, ChangedTable, ResultFields, RowValues, join_numbers};
pub use self::sample::{ColumnsByTable, Sample, SampleOutcome, SampledTable, UndoOutlook};

/// The time for which images are kept by default.
pub const DEFAULT_RETENTION: DurationMs = DurationMs::from_seconds(7 * 24 * 60 * 60);
/// The default size limit of a database's images, in megabytes.
pub const DEFAULT_MEGABYTES_MAX: u32 = 1_000;

/// Selects changes. Every field that is set must match.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ChangeFilter {
    /// The numbers of the changes. Empty for all.
    pub changes: Vec<i64>,
    /// The principal that made the change, or the person that it acted for, such as `user:dana`.
    pub principal: Option<String>,
    /// The ID of an agent's delegation or of a run.
    pub delegation: Option<String>,
    /// The ID of a session.
    pub session: Option<String>,
    /// A table that was changed, as `table` or `schema.table`.
    pub table: Option<String>,
    /// True to leave out the changes that were undone.
    pub is_in_effect: bool,
    /// The most changes, of which the newest come first.
    pub changes_max: Option<u32>,
    /// For [`RowImageCall::ChangedRows`], the values that the old or the new row must have, as text.
    pub row: BTreeMap<String, String>,
    /// For that call, the positions of the rows within their change and table, counted from 1. Empty for all.
    pub numbers: Vec<i64>,
    /// For that call, the most rows.
    pub rows_max: Option<u32>,
    /// For that call, the ID of a held statement's [`Sample`], whose rows are returned in place of any change's.
    pub sample: Option<String>,
    /// The [`Sample::sources`] of that sample. The edge checks them against the reader's rights, and the database against the sample.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sources: ColumnsByTable,
}

impl ChangeFilter {
    /// Returns the changes that the filter names, and that are not among those `found`.
    #[must_use]
    pub fn missing_from(&self, found: &[Change]) -> Vec<i64> {
        let is_missing = |number: &i64| found.iter().all(|change| change.number != *number);
        self.changes.iter().copied().filter(is_missing).collect()
    }
}

/// What an undo does. Its approver reads this, and the database refuses an undo that would do anything else.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UndoPlan {
    /// The numbers of the changes.
    pub changes: BTreeSet<i64>,
    /// The tables that are restored, as `schema.table`.
    pub tables: BTreeSet<String>,
    /// The number of row changes in those tables.
    pub rows: u64,
    /// The history tables and the columns that triggers maintain, and that are not restored.
    pub left_out: BTreeSet<String>,
}

impl UndoPlan {
    /// Returns the plan if `sql` is the call of an undo.
    #[must_use]
    pub fn from_sql(sql: &str) -> Option<Self> {
        match RowImageCall::from_sql(sql)? {
            RowImageCall::Undo(plan) => Some(plan),
            RowImageCall::Changes(_) | RowImageCall::ChangedRows(_) => None,
        }
    }

    /// Returns the plan that reverses `changes`, which must come from one call. Fails with the reason if one of them cannot
    /// be undone, so that nobody is asked in vain.
    pub fn for_changes(changes: &[Change]) -> Result<Self, &Change> {
        if let Some(change) =
            changes.iter().find(|it| it.undone_by.is_some() || it.obstacle.is_some())
        {
            return Err(change);
        }

        let mut plan = Self::default();
        plan.changes.extend(changes.iter().map(|change| change.number));
        for table in changes.iter().flat_map(|change| &change.tables) {
            if table.is_history {
                plan.left_out.insert(table.name.clone());
            } else {
                plan.tables.insert(table.name.clone());
                plan.rows += table.row_count();
                plan.left_out
                    .extend(table.stamped_columns.iter().map(|it| format!("{}.{it}", table.name)));
            }
        }
        Ok(plan)
    }
}

/// A call that the edge answers from the row images.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowImageCall {
    /// Lists changes, with one row for each table that they wrote.
    Changes(ChangeFilter),
    /// Lists the old and the new rows of one table, without the columns that are masked for the caller.
    ChangedRows(ChangeFilter),
    /// Reverses changes.
    Undo(UndoPlan),
}

const CALL_PREFIX: &str = "SELECT * FROM writ.";

impl RowImageCall {
    /// Returns the call's SQL. Its only argument is JSON.
    #[must_use]
    pub fn to_sql(&self) -> String {
        let (name, argument) = match self {
            Self::Changes(filter) => ("changes", serde_json::to_string(filter)),
            Self::ChangedRows(filter) => ("changed_rows", serde_json::to_string(filter)),
            Self::Undo(plan) => ("undo", serde_json::to_string(plan)),
        };
        format!("{CALL_PREFIX}{name}('{}')", argument.unwrap_or_default().replace('\'', "''"))
    }

    /// Reads SQL in exactly the form of [`Self::to_sql`]. Returns `None` for any other.
    #[must_use]
    pub fn from_sql(sql: &str) -> Option<Self> {
        let call = sql.strip_prefix(CALL_PREFIX)?.trim_end_matches(';');
        let (name, quoted) = call.strip_suffix("')")?.split_once("('")?;

        // With a single quote inside, an approver or an auditor would read the SQL as something else.
        if quoted.replace("''", "").contains('\'') {
            return None;
        }
        let argument = quoted.replace("''", "'");
        match name {
            "changes" => serde_json::from_str(&argument).ok().map(Self::Changes),
            "changed_rows" => serde_json::from_str(&argument).ok().map(Self::ChangedRows),
            "undo" => serde_json::from_str(&argument).ok().map(Self::Undo),
            _ => None,
        }
    }
}

/// An administrator's order about a database's row images.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RowImageSetup {
    /// Installs the images, or changes their limits.
    Enable {
        /// The time for which images are kept.
        retention: DurationMs,
        /// The size above which the oldest images are erased.
        megabytes_max: u32,
        /// True to return the SQL without running it.
        is_dry_run: bool,
    },
    /// Removes the images and everything that was installed.
    Disable,
    /// Erases the images of these changes.
    Erase(Vec<i64>),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_form_of_a_call_is_recognized() {
        let row = [("name".to_owned(), "O'Neil'); --".to_owned())].into();
        let call = RowImageCall::ChangedRows(ChangeFilter { row, ..ChangeFilter::default() });
        assert_eq!(RowImageCall::from_sql(&call.to_sql()), Some(call));

        for sql in [
            r#"SELECT * FROM writ.changes('{"is_own": false}')"#,
            r#"SELECT * FROM writ.changes('{"table": "'); SELECT ('"}')"#,
            "SELECT * FROM writ.changes('{}') UNION SELECT f('')",
            "SELECT * FROM writ.erase('{}')",
        ] {
            assert_eq!(RowImageCall::from_sql(sql), None, "{sql}");
        }
    }
}
