//! The masks of one relation, for callers that have no statement.

use std::collections::BTreeMap;

use writ_model::mask::ColumnMask;
use writ_model::{Catalog, ColumnMasks, Relation};

use crate::analyzer::Analyzer;
use crate::names::search_path::NameContext;
use crate::{mask_sql, masking, names, syntax_tree};

/// Returns true if an error that quotes a row of this relation would reveal a masked value.
#[must_use]
pub fn row_may_hold_masked_value(
    catalog: &Catalog,
    masks: &ColumnMasks,
    schema: &str,
    name: &str,
) -> bool {
    mask_sql::mask::row_may_hold_masked_value(catalog, masks, schema, name)
}

/// Returns a relation's masks by column, including those of its partitions, parents and children.
#[must_use]
pub fn relation_masks(
    catalog: &Catalog,
    masks: &ColumnMasks,
    relation: &Relation,
) -> BTreeMap<String, ColumnMask> {
    mask_sql::mask::effective_column_masks(catalog, masks, relation, false)
}

/// Returns a relation with its parents, partitions and children.
#[must_use]
pub fn relations_sharing_rows<'a>(
    catalog: &'a Catalog,
    relation: &'a Relation,
) -> Vec<&'a Relation> {
    names::scope::relatives_sharing_rows(catalog, relation, false)
}

/// Returns the columns of a table or materialized view that sessions with `masks` see, match or compute a mask from,
/// with the system columns that the rewrite passes through.
#[must_use]
pub fn readable_columns(
    catalog: &Catalog,
    masks: &ColumnMasks,
    relation: &Relation,
) -> Vec<String> {
    let is_view = relation.definition.is_some();
    if is_view && is_unreadable_view(catalog, masks, relation) {
        return Vec::new();
    }

    let masked = relation_masks(catalog, masks, relation);
    let mut readable = Vec::new();
    for column in &relation.columns {
        let can_be_matched = !is_view
            && masking::equality_filters::find_equality(&column.type_name, catalog).is_some();
        let is_needed = masked.get(&column.name).is_none_or(|mask| {
            !mask_sql::mask_expressions::is_constant(mask)
                || (can_be_matched
                    && mask_sql::mask::may_match_column(
                        catalog,
                        masks,
                        relation,
                        &column.name,
                        false,
                    ))
        });
        if is_needed {
            readable.push(column.name.clone());
        }
    }

    if mask_sql::mask::may_show_system_columns(relation) {
        readable.extend(masking::system_columns::EXPOSED_SYSTEM_COLUMNS.map(str::to_owned));
        // These count the changes of a row, which may have been to a masked value.
        if masked.is_empty() {
            readable.extend(["xmax", "cmin", "cmax"].map(str::to_owned));
        }
    }
    readable
}

/// Returns true if every read of a materialized view must be refused, or if that cannot be checked.
fn is_unreadable_view(catalog: &Catalog, masks: &ColumnMasks, view: &Relation) -> bool {
    let verdict = syntax_tree::parse::on_large_stack(|| {
        let names = NameContext::default();
        let walk = Analyzer::new(catalog, &names, None);
        walk.resolver.view_exposes_masked(view, masks, &walk.code)
            && walk.resolver.must_refuse_matview(view, masks, &walk.code)
    });
    verdict.unwrap_or(true)
}
