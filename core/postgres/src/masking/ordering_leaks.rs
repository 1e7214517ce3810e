//! Finds statements that would reveal how masked values compare, through row order or through a
//! trigger (E3).
//!
//! A single-column index is used only by queries that name the column, and those see its mask. A
//! multi-column or partial index can also serve queries that omit the masked column, and returns
//! their rows in its order.

use std::collections::BTreeSet;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::implicit_code::{HookEvent, RelationConstraintKind};
use writ_model::lineage::IndirectUse;
use writ_model::{
    Catalog, ColumnMasks, OpaqueReason, Relation, RelationUse, StatementFacts, StatementKind,
};

use crate::analyzer::{ClauseContext, FactCollector, NameResolver, ScriptEffects};
use crate::builtin_functions::is_system_schema;
use crate::lineage;
use crate::mask_sql::mask;
use crate::names::scope::all_columns;
use crate::syntax_tree::parse;

/// The built-in trigger function that skips updates which do not change the row.
const SUPPRESS_UPDATES_TRIGGER: &str = "suppress_redundant_updates_trigger";

impl FactCollector {
    fn record_compared_columns(
        &mut self,
        relation: &Relation,
        columns: impl IntoIterator<Item = String>,
        clause: &ClauseContext,
    ) {
        if clause.is_plan_only {
            return;
        }
        self.facts.compares.insert(RelationUse {
            oid: relation.oid,
            schema: relation.schema.clone(),
            name: relation.name.clone(),
            columns: columns.into_iter().collect(),
            through_view: false,
        });
    }

    /// Records the row order that a new index exposes.
    pub(crate) fn record_index_order(
        &mut self,
        relation: &Relation,
        index: &pb::IndexStmt,
        clause: &ClauseContext,
    ) {
        let column = |node: &Node| match &node.node {
            Some(NodeEnum::IndexElem(element)) => element.name.clone(),
            _ => String::new(),
        };
        let params = index.index_params.iter().chain(&index.index_including_params);
        let columns: BTreeSet<String> = params.map(column).collect();
        if columns.len() > 1 || index.where_clause.is_some() {
            self.record_compared_columns(relation, columns, clause);
        }
    }

    /// Records the row order that CLUSTER exposes: by the primary key if that index is named,
    /// otherwise by any column.
    pub(crate) fn record_cluster_order(
        &mut self,
        relation: &Relation,
        index: &str,
        resolver: &NameResolver<'_>,
        clause: &ClauseContext,
    ) {
        let catalog = resolver.catalog;
        let primary = catalog.constraints(relation.oid).find(|key| {
            key.relation == relation.oid
                && key.kind == RelationConstraintKind::Primary
                && key.name == index
        });
        let by = |number: i16| primary.is_none_or(|key| key.columns.contains(&number));
        let columns = relation.columns.iter().filter(|c| by(c.number)).map(|c| c.name.clone());
        self.record_compared_columns(relation, columns, clause);
    }

    /// Records that the rows of any relation may be reordered.
    pub(crate) fn record_reorder_of_any_table(&mut self) {
        let any = RelationUse {
            oid: 0,
            schema: String::new(),
            name: String::new(),
            columns: BTreeSet::new(),
            through_view: false,
        };
        self.facts.compares.insert(any);
    }

    /// Records a new trigger that calls a built-in function.
    pub(crate) fn record_builtin_trigger(
        &mut self,
        relation: &pb::RangeVar,
        function: &[Node],
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
        clause: &ClauseContext,
    ) {
        let name = parse::strings(function);
        let Some(last) = name.last() else { return };
        let catalog = resolver.catalog;
        let mut own = catalog.functions_named(last).filter(|f| is_system_schema(&f.schema));
        if last != SUPPRESS_UPDATES_TRIGGER && own.next().is_none() {
            return;
        }
        if let Some(found) = self.record_relation_use(relation, resolver, script, clause) {
            self.record_compared_columns(&found, all_columns(Some(&found)), clause);
        }
    }
}

/// Records the base columns that a materialized view compares in its filters and joins.
///
/// REFRESH evaluates those conditions on real values, and the view's size then shows how many rows
/// matched. A later check can thus object if one of these columns is masked.
pub(crate) fn record_matview_filter_columns(
    collector: &mut FactCollector,
    view: &Relation,
    resolver: &NameResolver<'_>,
    clause: &ClauseContext,
) {
    let catalog = resolver.catalog;
    let traced = parse::on_large_stack(|| {
        let definition = view.definition.as_deref()?;
        lineage::trace_view_definition(definition, catalog, lineage::ViewExpansion::All)
    });
    let Ok(Some((_, view_lineage))) = traced else {
        // A definition that cannot be traced may compare the columns of any table.
        collector.record_reorder_of_any_table();
        return;
    };

    for (usage, source) in &view_lineage.uses {
        let selects_rows = matches!(usage, IndirectUse::Filter | IndirectUse::Join);
        if !selects_rows {
            continue;
        }

        // Lineage identifies a column by its number, but the facts use its name.
        let Some(relation) = catalog.relation_by_oid(source.relation) else { continue };
        let columns = relation.columns.iter().filter(|column| column.number == source.column);
        let names = columns.map(|column| column.name.clone());
        collector.record_compared_columns(relation, names, clause);
    }
}

/// Returns a reason for each relation in which the statement would reveal how masked values
/// compare.
pub(crate) fn find_leaks(
    catalog: &Catalog,
    masks: &ColumnMasks,
    facts: &StatementFacts,
) -> BTreeSet<OpaqueReason> {
    let masked = |used: &&RelationUse| match catalog.relation_by_oid(used.oid) {
        Some(relation) => {
            let masked = mask::effective_column_masks(catalog, masks, relation, false);
            used.columns.iter().any(|column| masked.contains_key(column))
        }
        // Any relation, or one that the snapshot does not have.
        None => masks.masks_non_system_column(),
    };
    let named = |used: &RelationUse| match used.oid {
        0 => OpaqueReason::Comparison("all tables".to_owned()),
        _ => OpaqueReason::Comparison(format!("{}.{}", used.schema, used.name)),
    };
    facts.compares.iter().filter(masked).map(named).collect()
}

/// Returns the triggers that reveal whether a masked column already had the assigned value. They
/// exclude unchanged rows from the row count.
pub(crate) fn find_noop_update_trigger_leaks(
    catalog: &Catalog,
    masks: &ColumnMasks,
    facts: &StatementFacts,
) -> Vec<String> {
    // An INSERT can update rows through ON CONFLICT.
    let updating_kinds = [StatementKind::Update, StatementKind::Merge, StatementKind::Insert];
    if !updating_kinds.iter().any(|kind| facts.kinds.contains(kind)) {
        return Vec::new();
    }

    let mut triggers = Vec::new();
    for write in &facts.writes {
        let Some(relation) = catalog.relation_by_oid(write.oid) else { continue };
        if !suppresses_noop_updates(catalog, write.oid) {
            continue;
        }

        let excludes_children = false;
        let masked = mask::effective_column_masks(catalog, masks, relation, excludes_children);
        if write.columns.iter().any(|column| masked.contains_key(column)) {
            triggers.push(format!("{}.{}.{SUPPRESS_UPDATES_TRIGGER}", write.schema, write.name));
        }
    }
    triggers
}

/// Returns true if the relation with this oid has a trigger that skips updates of unchanged rows.
fn suppresses_noop_updates(catalog: &Catalog, oid: u32) -> bool {
    catalog.relation_hooks(oid).any(|hook| {
        let Some(function) = catalog.function_by_oid(hook.function) else { return false };
        hook.event == HookEvent::Trigger && function.name == SUPPRESS_UPDATES_TRIGGER
    })
}
