//! Lists the columns that are masked because they are filled from sensitive columns.

use std::collections::{BTreeMap, BTreeSet};

use writ_model::lineage::DerivedColumn;
use writ_model::{Catalog, ColumnRef};
use writ_policy::ColumnSensitivity;

use super::DerivedMask;
use crate::sensitivity::resolve_column_name;

/// Returns the `sensitive` columns that have a tag because they are `derived` from another column, with those columns.
#[must_use]
pub fn derived_masks(
    catalog: &Catalog,
    sensitive: &[ColumnSensitivity],
    derived: impl IntoIterator<Item = DerivedColumn>,
) -> Vec<DerivedMask> {
    let mut tags: BTreeMap<&ColumnRef, BTreeSet<String>> = BTreeMap::new();
    for ColumnSensitivity { column, tag, .. } in sensitive {
        tags.entry(column).or_default().insert(tag.as_str().to_owned());
    }

    let mut masks: BTreeMap<String, DerivedMask> = BTreeMap::new();
    for DerivedColumn { column, from } in derived {
        let Some(column) = resolve_column_name(catalog, column) else { continue };
        let Some(source) = resolve_column_name(catalog, from) else { continue };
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
