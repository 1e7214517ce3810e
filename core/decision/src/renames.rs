//! Checks that the rename of a relation or a column keeps its classification overrides (E3).

use writ_model::ColumnRef;
use writ_model::facts::RenamedRelation;

use crate::sensitivity::KnownColumns;

/// Returns the reason to reject a rename if it would change which classification override
/// applies. Overrides are keyed by name.
#[must_use]
pub fn explain_override_change(
    known: &KnownColumns,
    before: &ColumnRef,
    after: &ColumnRef,
) -> Option<String> {
    if before == after {
        return None;
    }
    if known.has_harmless_override(after) {
        return Some(format!(
            "an override marks {after} as harmless, and {before} would take that name: choose another name, or ask a DBA to remove the override (writ databases classify … --reset)"
        ));
    }
    (known.has_override_tag(before) && !known.has_override_tag(after)).then(|| {
            format!(
                "{before} is classified by an override: ask a DBA to classify {after} first (writ databases classify … --ahead)"
            )
        })
}

/// Returns the name of a column after the rename.
#[must_use]
pub fn renamed_column_ref(moved: &RenamedRelation, column: &str) -> ColumnRef {
    ColumnRef {
        schema: moved.schema.clone(),
        relation: moved.name.clone(),
        column: moved.columns.get(column).map_or(column, String::as_str).to_owned(),
    }
}
