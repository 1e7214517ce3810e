//! Looks for values in the columns that a table's sample shows as empty. A sample of a few rows misses
//! a column that is rarely filled, or that is only beginning to be.

use writ_decision::sensitivity::can_type_hold_personal_data;
use writ_model::Relation;

use crate::upstream::ResultRow;

/// The number of rows that are searched. Of a larger table, pages with about as many rows are read.
pub(crate) const SEARCHED_ROWS: f32 = 50_000.0;

/// Returns the positions of the columns that can hold personal data and have no value in `rows`.
pub(crate) fn empty_column_indexes(relation: &Relation, rows: &[ResultRow]) -> Vec<usize> {
    let has_value =
        |at: usize| rows.iter().filter_map(|row| row.get(at)?.as_ref()).any(|it| !it.is_empty());
    let columns = relation.columns.iter().enumerate();
    columns
        .filter(|(at, column)| can_type_hold_personal_data(column.type_category) && !has_value(*at))
        .map(|(at, _)| at)
        .collect()
}

/// Replaces all values of a row with NULL, except those at these positions.
pub(crate) fn keep_only_columns(row: ResultRow, kept: &[usize]) -> ResultRow {
    row.into_iter()
        .enumerate()
        .map(|(at, value)| if kept.contains(&at) { value } else { None })
        .collect()
}
