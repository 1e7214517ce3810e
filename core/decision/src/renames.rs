//! The names of columns after a rename.

use writ_model::ColumnRef;
use writ_model::facts::RenamedRelation;

/// Returns the name of a column after the rename.
#[must_use]
pub fn renamed_column_ref(moved: &RenamedRelation, column: &str) -> ColumnRef {
    ColumnRef {
        schema: moved.schema.clone(),
        relation: moved.name.clone(),
        column: moved.columns.get(column).map_or(column, String::as_str).to_owned(),
    }
}
