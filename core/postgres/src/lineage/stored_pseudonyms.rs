//! Finds the columns whose stored pseudonyms are masked a second time, so that they never equal those of their source (E10).
//!
//! A token, or a hash that is not text, looks like a real value, so a column of them is classified and masked like one.
//! Only its place tells them apart: a principal who sees pseudonyms can store nothing else in its own schemas.

use std::collections::BTreeSet;

use writ_model::MaskKind;
use writ_model::lineage::SourceColumn;

use super::mask_lookup::MaskLookup;
use crate::mask_sql::mask_expressions::{HashForm, hash_form};

/// Returns those of the `computed` columns that are in the principal's own schemas, and have the same unrecognizable
/// pseudonyms as one that is not. Two stored copies are both masked twice, and so can be joined.
pub(super) fn find_masked_twice(
    lookup: MaskLookup<'_>,
    computed: &BTreeSet<SourceColumn>,
) -> BTreeSet<SourceColumn> {
    let mut copies = Vec::new();
    let mut original_masks = Vec::new();
    for &source in computed {
        let Some((name, column, mask)) = lookup.find(source) else { continue };
        let looks_real = mask.kind == MaskKind::Token
            || matches!(hash_form(column, &mask), Some(HashForm::Other(_)));
        if !looks_real {
            continue;
        }

        if lookup.masks.is_some_and(|masks| masks.owns_schema(&name.schema)) {
            copies.push((source, mask.kind));
        } else {
            original_masks.push(mask.kind);
        }
    }

    copies.retain(|(_, kind)| original_masks.contains(kind));
    copies.into_iter().map(|(source, _)| source).collect()
}
