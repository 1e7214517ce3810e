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

/// Returns true if `facts` remove values from a unique constraint on masked columns. Each may be a
/// recent guess, whose successful insertion revealed that the value did not exist.
pub(crate) fn removes_masked_unique_values(
    catalog: &Catalog,
    masks: &ColumnMasks,
    facts: &StatementFacts,
) -> bool {
    let deletes = facts.kinds.contains(&Kind::Delete);
    let changes = deletes || [Kind::Update, Kind::Merge].iter().any(|k| facts.kinds.contains(k));
    let answers = |kind| {
        matches!(
            kind,
            RelationConstraintKind::Primary
                | RelationConstraintKind::Unique
                | RelationConstraintKind::Exclusion
        )
    };

    changes
        && !masks.is_empty()
        && facts.writes.iter().any(|write| {
            catalog.constraints(write.oid).any(|key| {
                let own = column_names(catalog, key.relation, &key.columns);
                key.relation == write.oid
                    && answers(key.kind)
                    && (deletes || own.iter().any(|column| write.columns.contains(*column)))
                    && is_any_column_masked(catalog, masks, key.relation, &own)
            })
        })
}

fn write_probes_constraint(
    catalog: &Catalog,
    masks: &ColumnMasks,
    facts: &StatementFacts,
    write: &RelationUse,
    key: &RelationConstraint,
) -> bool {
    let has = |kinds: &[Kind]| kinds.iter().any(|k| facts.kinds.contains(k));
    let changes = has(&[Kind::Update, Kind::Merge]);
    let stores = changes || has(&[Kind::Insert, Kind::CopyIn]);
    let owns = key.relation == write.oid;
    let own = column_names(catalog, key.relation, &key.columns);
    let other = || column_names(catalog, key.referenced, &key.referenced_columns);
    let given = |columns: &[&str]| columns.iter().any(|c| write.columns.contains(*c));

    match key.kind {
        RelationConstraintKind::Primary
        | RelationConstraintKind::Unique
        | RelationConstraintKind::Exclusion => {
            stores && given(&own) && is_any_column_masked(catalog, masks, key.relation, &own)
        }
        RelationConstraintKind::Check => {
            let left: Vec<&str> =
                own.iter().filter(|c| !write.columns.contains(**c)).copied().collect();
            changes && given(&own) && is_any_column_masked(catalog, masks, key.relation, &left)
        }
        // Only DDL can probe through this, not writes.
        RelationConstraintKind::DefaultPartition => false,
        RelationConstraintKind::Foreign => {
            let other = other();
            let points = owns && stores && given(&own);
            let goes =
                key.referenced == write.oid && (has(&[Kind::Delete]) || (changes && given(&other)));
            (points && is_any_column_masked(catalog, masks, key.referenced, &other))
                || (goes && is_any_column_masked(catalog, masks, key.relation, &own))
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
