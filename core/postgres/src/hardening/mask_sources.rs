//! Lists the columns that are masked because they are filled from sensitive columns.

use std::collections::{BTreeMap, BTreeSet};

use writ_decision::limited_roles::DerivedMask;
use writ_decision::sensitivity::column_ref;
use writ_model::lineage::{DerivedColumn, SourceColumn};
use writ_model::{Catalog, ColumnRef};
use writ_policy::ColumnSensitivity;

/// Returns the `sensitive` columns that have a tag from another column, with those columns.
#[must_use]
pub fn derived_masks(catalog: &Catalog, sensitive: &[ColumnSensitivity]) -> Vec<DerivedMask> {
    let mut tags: BTreeMap<&ColumnRef, BTreeSet<String>> = BTreeMap::new();
    for ColumnSensitivity { column, tag, .. } in sensitive {
        tags.entry(column).or_default().insert(tag.as_str().to_owned());
    }

    let mut masks: BTreeMap<String, DerivedMask> = BTreeMap::new();
    for DerivedColumn { column, from } in crate::derived_columns(catalog) {
        let Some(column) = name_of(catalog, column) else { continue };
        let Some(source) = name_of(catalog, from) else { continue };
        let Some(source_tags) = tags.get(&source) else { continue };

        // An override may have declared the column harmless.
        if tags.contains_key(&column) {
            let mask = masks.entry(column.to_string()).or_default();
            mask.column = column.to_string();
            mask.tags.extend(source_tags.iter().cloned());
            mask.sources.insert(source.to_string());
        }
    }
    masks.into_values().collect()
}

fn name_of(catalog: &Catalog, at: SourceColumn) -> Option<ColumnRef> {
    let relation = catalog.relation_by_oid(at.relation)?;
    let column = relation.columns.iter().find(|column| column.number == at.column)?;
    Some(column_ref(relation, &column.name))
}
