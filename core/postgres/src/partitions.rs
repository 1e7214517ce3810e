//! Finds statements that use a table whose partitions depend on a masked column (E3).
//!
//! The partition of a row shows in `tableoid`, in the order of rows, and in a query of that partition. Its bounds
//! then reveal the masked value, so no rewrite can hide it.

use std::collections::BTreeSet;

use writ_model::mask::UNCLASSIFIED;
use writ_model::{
    Catalog, Column, ColumnMasks, OpaqueReason, Relation, RelationKind, StatementFacts,
    StatementKind,
};

use crate::names::scope::{partition_columns, relatives_sharing_rows};
use crate::names::search_path::NameContext;
use crate::routines::trigger_writes::{add_fk_cascade_targets, trigger_writes};

/// The kinds of statement on which a foreign key can act.
const REACHES_CHILDREN: [StatementKind; 3] =
    [StatementKind::Update, StatementKind::Delete, StatementKind::Merge];

/// A database as one principal sees it.
pub(crate) struct PartitionCheck<'a> {
    pub(crate) catalog: &'a Catalog,
    pub(crate) masks: &'a ColumnMasks,
}

impl PartitionCheck<'_> {
    /// Returns a reason for each such table whose rows a statement reads or changes.
    pub(crate) fn find_leaks(&self, facts: &StatementFacts) -> BTreeSet<OpaqueReason> {
        use StatementKind as K;

        // pg_dump locks every table, even for a dump of the schema.
        let uses_no_rows =
            |kind: &K| matches!(kind, K::Lock | K::Maintenance | K::Set | K::Transaction);
        let mut reasons = BTreeSet::new();
        if self.catalog.implicit_code().partition_columns.is_empty()
            || (facts.kinds.iter().all(uses_no_rows) && facts.writes.is_empty())
        {
            return reasons;
        }

        let mut seen = BTreeSet::new();
        let mut pending = self.written_relations(facts);
        self.add_read_relations(facts, &mut pending);
        while let Some((oid, needs_expansion)) = pending.pop() {
            if !seen.insert((oid, needs_expansion)) {
                continue;
            }
            let Some(relation) = self.catalog.relation_by_oid(oid) else { continue };

            if partition_columns(relation, self.catalog).any(|key| self.is_masked(relation, key)) {
                let name = format!("{}.{}", relation.schema, relation.name);
                reasons.insert(OpaqueReason::Comparison(name));
            }

            // The facts never list what a materialized view has read.
            if (needs_expansion || relation.kind == RelationKind::MaterializedView)
                && !self.masks.is_safe_view(oid)
                && let Some(definition) = relation.definition.as_deref()
            {
                let analysis = crate::analyze(definition, self.catalog, &NameContext::default());
                self.add_read_relations(analysis.facts(), &mut pending);
            }
        }
        reasons
    }

    /// Adds the OID of each relation that a statement reads, and whether to look into it if it is a view. A partition
    /// comes with its parents.
    fn add_read_relations(&self, facts: &StatementFacts, relations: &mut Vec<(u32, bool)>) {
        // A safe view shows real results by design. The facts do not say which view leads to which table.
        let has_safe_view = facts.reads.iter().any(|read| self.masks.is_safe_view(read.oid));
        let reads = facts.reads.iter().filter(|read| !(has_safe_view && read.through_view));
        relations.extend(reads.map(|read| (read.oid, has_safe_view)));
    }

    /// Returns the relations that a statement's writes can change or look up, in the form of `add_read_relations`.
    ///
    /// Even an insert counts, because a partition's own key tells whether that partition has a row. The server's
    /// counters show which partition a cascade or a trigger has changed.
    fn written_relations(&self, facts: &StatementFacts) -> Vec<(u32, bool)> {
        let catalog = self.catalog;
        let written: BTreeSet<u32> = facts.writes.iter().map(|write| write.oid).collect();

        let mut reached = written.clone();
        if facts.rows.upserts || facts.kinds.iter().any(|kind| REACHES_CHILDREN.contains(kind)) {
            reached = add_fk_cascade_targets(catalog, reached);
        }
        let by_triggers = trigger_writes(facts, catalog, &NameContext::default());
        reached.extend(by_triggers.iter().map(|write| write.oid));
        for oid in written {
            let own_keys = catalog.constraints(oid).filter(|key| key.relation == oid);
            reached.extend(own_keys.map(|key| key.referenced));
        }

        let excludes_children = false;
        let tables = reached.into_iter().filter_map(|oid| catalog.relation_by_oid(oid));
        let relatives =
            tables.flat_map(|it| relatives_sharing_rows(catalog, it, excludes_children));
        relatives.map(|it| (it.oid, false)).collect()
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
