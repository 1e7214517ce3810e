//! Finds writes that can probe masked values through a constraint, which reveals by an error or a
//! row count whether a value exists.
//!
//! - UNIQUE and EXCLUDE reveal values of the columns that they cover.
//! - A foreign key reveals values of the referenced columns. When a referenced row is deleted or
//!   updated, it reveals values of the referencing columns.
//! - CHECK reveals values of the columns that the write leaves unchanged.

use std::collections::BTreeSet;

use writ_model::implicit_code::{RelationConstraint, RelationConstraintKind};
use writ_model::{
    Catalog, ColumnMasks, Relation, RelationUse, StatementFacts, StatementKind as Kind,
};

use crate::mask_sql::mask;

/// Returns the constraints through which `facts` can probe masked columns, as
/// `schema.relation.constraint`.
pub(crate) fn probed_constraints(
    catalog: &Catalog,
    masks: &ColumnMasks,
    facts: &StatementFacts,
) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    if masks.is_empty() {
        return found;
    }
    for write in &facts.writes {
        let Some(relation) = catalog.relation_by_oid(write.oid) else { continue };
        for key in catalog.constraints(relation.oid) {
            if write_probes_constraint(catalog, masks, facts, write, key) {
                let owner = catalog.relation_by_oid(key.relation).unwrap_or(relation);
                found.insert(format!("{}.{}.{}", owner.schema, owner.name, key.name));
            }
        }
    }
    found
}

/// Returns true if the statement described by `facts` deletes or overwrites values of a unique key
/// that includes a masked column.
///
/// A client can test a guess at a hidden value by inserting it: success shows that no other row has
/// that value. Each value that the statement removes may be such a guess.
pub(crate) fn removes_masked_unique_values(
    catalog: &Catalog,
    masks: &ColumnMasks,
    facts: &StatementFacts,
) -> bool {
    let deletes = facts.kinds.contains(&Kind::Delete);
    let updates = facts.kinds.contains(&Kind::Update) || facts.kinds.contains(&Kind::Merge);
    let can_remove_values = deletes || updates;
    if !can_remove_values || masks.is_empty() {
        return false;
    }

    for write in &facts.writes {
        for key in catalog.constraints(write.oid) {
            let rejects_duplicates = matches!(
                key.kind,
                RelationConstraintKind::Primary
                    | RelationConstraintKind::Unique
                    | RelationConstraintKind::Exclusion
            );
            if key.relation != write.oid || !rejects_duplicates {
                continue;
            }

            // A DELETE always removes a value. An update does so only if it assigns a key column.
            let key_columns = column_names(catalog, key.relation, &key.columns);
            let writes_key = key_columns.iter().any(|column| write.columns.contains(*column));
            let removes_value = deletes || writes_key;
            if removes_value && is_any_column_masked(catalog, masks, key.relation, &key_columns) {
                return true;
            }
        }
    }
    false
}

/// Returns true if the success or failure of `write` under the constraint `key` can reveal a masked
/// value.
fn write_probes_constraint(
    catalog: &Catalog,
    masks: &ColumnMasks,
    facts: &StatementFacts,
    write: &RelationUse,
    key: &RelationConstraint,
) -> bool {
    let kinds = &facts.kinds;
    let deletes = kinds.contains(&Kind::Delete);
    let updates = kinds.contains(&Kind::Update) || kinds.contains(&Kind::Merge);
    let stores = updates || kinds.contains(&Kind::Insert) || kinds.contains(&Kind::CopyIn);

    let is_written = |column: &&str| write.columns.contains(*column);
    let key_columns = column_names(catalog, key.relation, &key.columns);
    let writes_key = key_columns.iter().any(is_written);

    match key.kind {
        // A conflict reveals that another row has the stored value.
        RelationConstraintKind::Primary
        | RelationConstraintKind::Unique
        | RelationConstraintKind::Exclusion => {
            stores && writes_key && is_any_column_masked(catalog, masks, key.relation, &key_columns)
        }
        // A check tests the new values together with the columns that the update leaves unchanged.
        RelationConstraintKind::Check => {
            let unwritten: Vec<&str> =
                key_columns.iter().copied().filter(|column| !is_written(column)).collect();
            updates && writes_key && is_any_column_masked(catalog, masks, key.relation, &unwritten)
        }
        // Only DDL can probe through this, not writes.
        RelationConstraintKind::DefaultPartition => false,
        RelationConstraintKind::Foreign => {
            // Storing a reference reveals whether the parent has that value.
            let parent_columns = column_names(catalog, key.referenced, &key.referenced_columns);
            let adds_reference = key.relation == write.oid && stores && writes_key;
            if adds_reference
                && is_any_column_masked(catalog, masks, key.referenced, &parent_columns)
            {
                return true;
            }

            // Removing a parent's key reveals whether a child refers to it.
            let changes_parent_key = updates && parent_columns.iter().any(is_written);
            let removes_parent = key.referenced == write.oid && (deletes || changes_parent_key);
            removes_parent && is_any_column_masked(catalog, masks, key.relation, &key_columns)
        }
    }
}

fn column_names<'a>(catalog: &'a Catalog, relation: u32, numbers: &[i16]) -> Vec<&'a str> {
    let columns = catalog.relation_by_oid(relation).map_or(&[][..], |r| r.columns.as_slice());
    columns.iter().filter(|c| numbers.contains(&c.number)).map(|c| c.name.as_str()).collect()
}

fn is_any_column_masked(
    catalog: &Catalog,
    masks: &ColumnMasks,
    relation: u32,
    columns: &[&str],
) -> bool {
    let masked = |relation: &Relation| {
        let masked = mask::effective_column_masks(catalog, masks, relation, false);
        columns.iter().any(|c| masked.contains_key(*c))
    };
    catalog.relation_by_oid(relation).is_some_and(masked)
}
