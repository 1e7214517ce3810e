//! Finds the columns whose stored pseudonyms are masked a second time, so that they never equal those of their source (E10).
//!
//! A token, or a hash that Writ does not recognize, looks like a real value, so a column of them is classified and masked
//! like one. Only its origin tells them apart: it is in a schema that has an owner, and no flow or person has tagged it.

use std::collections::BTreeSet;

use writ_model::MaskKind;
use writ_model::lineage::SourceColumn;
use writ_model::mask::is_digest_length;

use super::mask_lookup::MaskLookup;
use crate::mask_sql::mask_expressions::{HashForm, hash_form};

/// Returns those of the `computed` columns that may hold pseudonyms, and have the same mask as one that holds real
/// values. Two stored copies are both masked twice, and so can be joined.
pub(super) fn find_masked_twice(
    lookup: MaskLookup<'_>,
    computed: &BTreeSet<SourceColumn>,
) -> BTreeSet<SourceColumn> {
    let mut copies = Vec::new();
    let mut original_masks = Vec::new();
    for &source in computed {
        let Some((name, column, mask)) = lookup.find(source) else { continue };
        let has_values_like_its_mask = match hash_form(column, &mask) {
            Some(HashForm::Text(length)) => {
                is_digest_length(length) || lookup.stored_hash_length(source).is_some()
            }
            Some(HashForm::Other(_)) => true,
            None => mask.kind == MaskKind::Token,
        };

        if has_values_like_its_mask && lookup.masks.is_some_and(|it| it.may_hold_pseudonyms(&name))
        {
            copies.push((source, mask.kind));
        } else {
            original_masks.push(mask.kind);
        }
    }

    copies.retain(|(_, kind)| original_masks.contains(kind));
    copies.into_iter().map(|(source, _)| source).collect()
}
