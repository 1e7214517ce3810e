//! Finds statements that use a table whose partitions depend on a masked column (E3).
//!
//! The partition of a row shows in `tableoid`, in the order of rows, and in a query of that partition. Its bounds
//! then reveal the masked value, so no rewrite can hide it.

use std::collections::BTreeSet;

use writ_model::mask::UNCLASSIFIED;
use writ_model::{
    Catalog, Column, ColumnMasks, OpaqueReason, Relation, RelationKind, RelationUse, StatementFacts,
};

use crate::names::scope::{partition_columns, relatives_sharing_rows};
use crate::names::search_path::NameContext;
use crate::routines::trigger_writes::changes_existing_rows;

/// A database as one principal sees it.
pub(crate) struct PartitionCheck<'a> {
    pub(crate) catalog: &'a Catalog,
    pub(crate) masks: &'a ColumnMasks,
}

impl PartitionCheck<'_> {
    /// Returns a reason for each such table whose existing rows a statement reads or changes.
    pub(crate) fn find_leaks(&self, facts: &StatementFacts) -> BTreeSet<OpaqueReason> {
        let mut reasons = BTreeSet::new();
        if self.catalog.implicit_code().partition_columns.is_empty() {
            return reasons;
        }

        let mut seen = BTreeSet::new();
        let mut pending = self.used_relations(facts);
        while let Some(oid) = pending.pop() {
            if !seen.insert(oid) {
                continue;
            }
            let Some(relation) = self.catalog.relation_by_oid(oid) else { continue };

            if partition_columns(relation, self.catalog).any(|key| self.is_masked(relation, key)) {
                let name = format!("{}.{}", relation.schema, relation.name);
                reasons.insert(OpaqueReason::Comparison(name));
            }

            // The facts do not list what a materialized view has read.
            if relation.kind == RelationKind::MaterializedView
                && !self.masks.is_safe_view(oid)
                && let Some(definition) = relation.definition.as_deref()
            {
                let analysis = crate::analyze(definition, self.catalog, &NameContext::default());
                pending.extend(self.used_relations(analysis.facts()));
            }
        }
        reasons
    }

    /// Returns the OIDs of the relations whose existing rows a statement uses. A partition comes with its parents.
    fn used_relations(&self, facts: &StatementFacts) -> Vec<u32> {
        // A safe view shows real results by design.
        let is_named_view = |read: &&RelationUse| {
            let relation = self.catalog.relation_by_oid(read.oid);
            !read.through_view && relation.is_some_and(|it| it.definition.is_some())
        };
        let mut views = facts.reads.iter().filter(is_named_view).peekable();
        let are_views_safe =
            views.peek().is_some() && views.all(|view| self.masks.is_safe_view(view.oid));

        let mut used: Vec<&RelationUse> = facts.reads.iter().collect();
        used.retain(|read| !(read.through_view && are_views_safe));
        if changes_existing_rows(facts) {
            used.extend(&facts.writes);
        }
        used.iter().map(|it| it.oid).collect()
    }

    /// A column that is masked only until it is classified does not count. Each new partition has such columns.
    fn is_masked(&self, table: &Relation, column: &Column) -> bool {
        let excludes_children = false;
        relatives_sharing_rows(self.catalog, table, excludes_children).iter().any(|relative| {
            let masks = self.masks.masks_of_relation(&relative.schema, &relative.name);
            let mask = masks.and_then(|it| it.get(&column.name));
            mask.is_some_and(|mask| mask.tag.as_str() != UNCLASSIFIED)
        })
    }
}
