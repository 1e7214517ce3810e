//! Builds the query that samples a table.

use std::fmt::Write as _;

use writ_model::{Relation, RelationKind};

use crate::database::sample::{SAMPLE_ROWS_MAX, SAMPLE_VALUE_CHARS_MAX};
use crate::engines::postgres::database::quote_ident;

/// Returns the `TABLESAMPLE` clause that picks rows from the whole table, or `None` if the table is
/// small. The first rows may not reflect how the table is used now. The selection is repeatable, so
/// all edges classify an unchanged table the same way.
pub(super) fn tablesample_clause(relation: &Relation, live: u64) -> Option<String> {
    let can = matches!(
        relation.kind,
        RelationKind::Table | RelationKind::MaterializedView | RelationKind::PartitionedTable
    );
    // The order of magnitude is enough.
    let rows = relation.row_estimate.max(live as f32);
    if !can || rows <= SAMPLE_ROWS_MAX as f32 {
        return None;
    }
    let method = if rows < PAGE_SAMPLING_ROWS_MIN { "BERNOULLI" } else { "SYSTEM" };
    let percent = (100.0 * TABLESAMPLE_TARGET_ROWS / rows).min(100.0);
    let order = "pg_catalog.hashtext(t.ctid::pg_catalog.text)";
    Some(format!(" TABLESAMPLE {method} ({percent}) REPEATABLE (0) ORDER BY {order}"))
}

/// Builds the sampling query. `scatter` is the SQL that follows the table name.
pub(super) fn sample_query(relation: &Relation, scatter: &str) -> String {
    let mut sql = "SELECT ".to_owned();
    for (index, column) in relation.columns.iter().enumerate() {
        let comma = if index == 0 { "" } else { ", " };
        let name = quote_ident(&column.name);
        // Writing to a String cannot fail.
        let _ = write!(
            sql,
            "{comma}pg_catalog.left(t.{name}::pg_catalog.text, {SAMPLE_VALUE_CHARS_MAX})"
        );
    }
    let schema = quote_ident(&relation.schema);
    let table = quote_ident(&relation.name);
    let _ = write!(sql, " FROM {schema}.{table} AS t");
    let _ = write!(sql, "{scatter} LIMIT {SAMPLE_ROWS_MAX}");
    sql
}

/// Tables with at least this many rows are sampled by page instead of by row.
pub(super) const PAGE_SAMPLING_ROWS_MIN: f32 = 20_000.0;

/// The number of rows that `TABLESAMPLE` selects before the limit applies. A few rows from many
/// pages are more representative than all rows from a few pages.
pub(super) const TABLESAMPLE_TARGET_ROWS: f32 = 4_000.0;
