//! Looks for values in the columns that a table's sample shows as empty. A sample of a few rows misses
//! a column that is rarely filled, or that is only beginning to be.

use writ_edge_postgres::policy_gate::sensitivity::can_type_hold_personal_data;
use writ_model::{Relation, RelationKind};

use super::SAMPLE_ROWS_MAX;
use crate::database::sample::query::sample_query;
use crate::database::{DatabaseReadError, quote_ident, run_query};
use crate::upstream::{ResultRow, UpstreamConnection};

/// The number of rows that are searched. Of a larger table, pages with about as many rows are read.
pub(in crate::database) const SEARCHED_ROWS: f32 = 50_000.0;

/// Returns the positions of the columns that can hold personal data and have no value in `rows`.
pub(in crate::database) fn empty_column_indexes(
    relation: &Relation,
    rows: &[ResultRow],
) -> Vec<usize> {
    let has_value =
        |at: usize| rows.iter().filter_map(|row| row.get(at)?.as_ref()).any(|it| !it.is_empty());
    let columns = relation.columns.iter().enumerate();
    columns
        .filter(|(at, column)| can_type_hold_personal_data(column.type_category) && !has_value(*at))
        .map(|(at, _)| at)
        .collect()
}

/// Adds rows to a sample that have values for its empty columns, and NULL for the others.
pub(super) async fn sample_empty_columns(
    upstream: &mut UpstreamConnection,
    relation: &Relation,
    live: u64,
    rows: &mut Vec<ResultRow>,
) -> Result<(), DatabaseReadError> {
    let empty = empty_column_indexes(relation, rows);
    let is_whole_table = rows.len() < SAMPLE_ROWS_MAX as usize;
    if empty.is_empty() || is_whole_table || relation.kind == RelationKind::ForeignTable {
        return Ok(());
    }

    let has_value: Vec<String> = empty
        .iter()
        .filter_map(|at| relation.columns.get(*at))
        .map(|column| {
            format!("pg_catalog.length(t.{}::pg_catalog.text) > 0", quote_ident(&column.name))
        })
        .collect();
    let percent =
        (100.0 * SEARCHED_ROWS / relation.row_estimate.max(live as f32).max(1.0)).min(100.0);
    let search =
        format!(" TABLESAMPLE SYSTEM ({percent}) REPEATABLE (0) WHERE {}", has_value.join(" OR "));

    let found = match run_query(upstream, &sample_query(relation, &search)).await {
        Ok(found) => found,
        // The columns stay empty, so the search is repeated after the next write.
        Err(DatabaseReadError::Query(error)) if error.connection_is_usable() => return Ok(()),
        Err(error) => return Err(error),
    };
    rows.extend(found.into_iter().map(|row| keep_only_columns(row, &empty)));
    Ok(())
}

/// Replaces all values of a row with NULL, except those at these positions.
pub(in crate::database) fn keep_only_columns(row: ResultRow, kept: &[usize]) -> ResultRow {
    row.into_iter()
        .enumerate()
        .map(|(at, value)| if kept.contains(&at) { value } else { None })
        .collect()
}
