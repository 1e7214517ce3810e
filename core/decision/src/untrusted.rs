//! Finds the columns that outsiders write, and the tags that a statement's reads expose.

use std::collections::{BTreeSet, HashSet};

use writ_model::delegation::untrusted_text::{UNTRUSTED_TEXT, is_untrusted_text_column};
use writ_model::lineage::DerivedColumn;
use writ_model::{Catalog, ColumnMasks, ColumnRef, MaskKind, StatementFacts, Tag};
use writ_policy::ColumnSensitivity;

use crate::classified_catalog::SensitiveColumns;
use crate::sensitivity::{
    KnownColumns, add_derived_columns, can_hold_text, column_ref, has_own_rows,
};

/// Returns the columns that hold untrusted text, including those that are computed from one.
pub(crate) fn untrusted_text_columns(
    catalog: &Catalog,
    known: &KnownColumns,
    derived: &[DerivedColumn],
) -> HashSet<ColumnRef> {
    let Ok(tag) = UNTRUSTED_TEXT.parse::<Tag>() else { return HashSet::new() };
    let tables = catalog.relations().iter().filter(|it| has_own_rows(it.kind) && !it.is_system());
    let texts = tables.flat_map(|table| {
        let texts = table.columns.iter().filter(|it| can_hold_text(it.type_category));
        texts.map(move |column| column_ref(table, &column.name))
    });
    let found = texts
        .filter(|it| {
            is_untrusted_text_column(&it.relation, &it.column, known.trust_markers.get(it))
        })
        .map(|column| ColumnSensitivity::new(column, tag.clone()));
    // A copy that is harmless to disclose can still hold an instruction, so no override applies.
    let all = add_derived_columns(catalog, &KnownColumns::default(), derived, found.collect());
    all.into_iter().map(|it| it.column).collect()
}

/// Returns the tags of the values that a statement reads. They include [`UNTRUSTED_TEXT`] if it may
/// read text that outsiders write.
#[must_use]
pub fn tags_read_by_statement(
    facts: &StatementFacts,
    sensitive: &SensitiveColumns,
    masks: &ColumnMasks,
) -> BTreeSet<Tag> {
    // Opaque code may read anything, including untrusted text (E2).
    let mut reads_untrusted_text = !facts.opaque.is_empty();
    let mut tags = BTreeSet::new();
    let in_safe_views = crate::sensitivity::columns_read_through_safe_views(facts, masks);
    for table in &facts.reads {
        let table_masks = masks.masks_of_relation(&table.schema, &table.name);
        for name in &table.columns {
            let column = ColumnRef {
                schema: table.schema.clone(),
                relation: table.name.clone(),
                column: name.clone(),
            };

            // A column that is replaced by a constant reveals none of its values.
            if let Some(table_masks) = table_masks
                && let Some(mask) = table_masks.get(name)
                && matches!(mask.kind, MaskKind::Redact | MaskKind::Null)
                && !in_safe_views.contains(&column)
            {
                continue;
            }

            tags.extend(sensitive.tags(&column).iter().cloned());
            reads_untrusted_text |= sensitive.holds_untrusted_text(&column);
        }
    }

    if reads_untrusted_text && let Ok(tag) = UNTRUSTED_TEXT.parse::<Tag>() {
        tags.insert(tag);
    }
    tags
}
