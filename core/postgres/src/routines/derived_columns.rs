//! Finds columns that are derived from other columns: generated columns, defaults that read tables,
//! columns that triggers fill, and materialized views. A derived column is sensitive if its source
//! is.
//!
//! The effect of a trigger cannot be known exactly. `trigger_reads` has the rules for the sources of
//! a value in a PL/pgSQL trigger function.
//!
//! For triggers in other languages, only the classification of the stored values applies. For
//! writes to other tables, see `audit_triggers`.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use writ_model::implicit_code::{HookEvent, RelationHook};
use writ_model::lineage::{Derivation, DerivedColumn, SourceColumn, generated_columns};
use writ_model::{Catalog, Relation, RelationKind};

use crate::analyzer::{Analyzer, CodeTracker, NameResolver, ScriptEffects};
use crate::lineage::{self, ViewExpansion};
use crate::names::search_path::NameContext;
use crate::routines::audit_triggers::{StoredColumns, TriggerBodyScan};
use crate::routines::body_tokens::tokenize;
use crate::routines::shared_columns::SharedColumns;
use crate::routines::trigger_assignments::{TriggerAssignment, assignments_to_new, built_rows};
use crate::routines::trigger_reads::{CodeIndex, TriggerReads};
use crate::syntax_tree::parse;

/// Returns every pair of derived column and source column in the catalog, sorted.
#[must_use]
pub fn derived_columns(catalog: &Catalog) -> Vec<DerivedColumn> {
    // E3: a definition that does not fit the caller's stack must not go unread.
    parse::on_large_stack(|| collect_derived_columns(catalog))
        .unwrap_or_else(|_| collect_derived_columns(catalog))
}

/// Finds every pair of derived column and source column, on the current stack.
fn collect_derived_columns(catalog: &Catalog) -> Vec<DerivedColumn> {
    // The catalog lists the columns that a generated column reads directly.
    let implicit_code = catalog.implicit_code();
    let mut derived = generated_columns(implicit_code);

    // The functions of defaults, generated columns and triggers can read further columns.
    let names = NameContext::default();
    let mut walk = Analyzer::new(catalog, &names, None);
    let Analyzer { code, resolver, script, .. } = &mut walk;
    let index = OnceCell::new();
    let mut shared = SharedColumns::new(catalog);
    for hook in &implicit_code.hooks {
        match hook.event {
            HookEvent::Default | HookEvent::Generated | HookEvent::Virtual => {
                add_column_default_sources(code, hook, &mut derived, resolver, script);
            }
            HookEvent::Trigger => {
                let index = index.get_or_init(|| CodeIndex::new(catalog));
                add_trigger_sources(index, &mut shared, hook, &mut derived);
            }
            _ => {}
        }
    }

    for relation in catalog.relations() {
        if relation.kind == RelationKind::MaterializedView {
            add_matview_sources(catalog, relation, &mut derived);
        }
    }

    derived.into_iter().collect()
}

/// Adds the columns that a default's function reads.
fn add_column_default_sources(
    code: &mut CodeTracker,
    hook: &RelationHook,
    found: &mut BTreeSet<DerivedColumn>,
    resolver: &mut NameResolver<'_>,
    script: &ScriptEffects,
) {
    let column = SourceColumn { relation: hook.relation, column: hook.column };
    let Some(body) = code.function_facts_if_read_only(hook.function, resolver, script) else {
        return;
    };
    for read in &body.reads {
        let Some(relation) = resolver.catalog.relation_by_oid(read.oid) else { continue };
        for from in relation.columns.iter().filter(|c| read.columns.contains(&c.name)) {
            let from = SourceColumn { relation: relation.oid, column: from.number };
            found.insert(DerivedColumn { column, from });
        }
    }
}

/// Adds the source columns of a materialized view.
fn add_matview_sources(catalog: &Catalog, view: &Relation, found: &mut BTreeSet<DerivedColumn>) {
    let Some(definition) = &view.definition else { return };
    let Some((columns, _)) =
        lineage::trace_view_definition(definition, catalog, ViewExpansion::Views)
    else {
        return;
    };
    for (column, made) in view.columns.iter().zip(columns) {
        let column = SourceColumn { relation: view.oid, column: column.number };
        if made.value.derivation != Derivation::Constant {
            found.extend(
                made.value.sources.iter().map(|from| DerivedColumn { column, from: *from }),
            );
        }
    }
}

/// Adds to `derived` the columns that the trigger `hook` fills, each paired with the columns that
/// its value may come from. A column that is filled from sensitive data is sensitive too.
fn add_trigger_sources(
    index: &CodeIndex<'_>,
    shared: &mut SharedColumns<'_>,
    hook: &RelationHook,
    derived: &mut BTreeSet<DerivedColumn>,
) {
    let catalog = index.catalog;
    let Some(relation) = catalog.relation_by_oid(hook.relation) else { return };
    let Some(function) = catalog.function_by_oid(hook.function) else { return };

    // This built-in trigger names its target and its sources in its arguments.
    if function.name.starts_with("tsvector_update_trigger") {
        add_tsvector_trigger_sources(relation, &hook.arguments, derived);
        return;
    }

    // Of the other triggers, only those in PL/pgSQL can be read.
    if function.language != "plpgsql" {
        return;
    }
    let Some(body) = catalog.function_body(hook.function) else { return };
    let Some(text) = body.body.as_deref() else { return };
    let tokens = tokenize(text);

    // A trigger can store values in any table, and in the new row of its own.
    let arguments = hook.arguments.as_slice();
    let reads = TriggerReads::new(index, relation, &tokens, arguments);
    let scan = TriggerBodyScan::new(catalog, relation, arguments, text, &tokens);
    let mut copies = BTreeSet::new();
    for write in scan.written_columns(index) {
        add_written_column_sources(&write, &reads, &mut copies);
    }
    for copy in copies {
        shared.add_through_views(copy, derived);
    }

    let mut assignments = assignments_to_new(&tokens);
    if may_replace_row(catalog, hook) {
        assignments.extend(built_rows(&tokens));
    }
    for filled in new_row_sources(&assignments, &reads) {
        shared.add_with_relatives(filled, derived);
    }
}

/// Returns true if PostgreSQL may store the row that the trigger returns.
fn may_replace_row(catalog: &Catalog, hook: &RelationHook) -> bool {
    const BEFORE_EACH_ROW: u8 = 0b11;
    const DISABLED: u8 = 0;

    let triggers = catalog.implicit_code().triggers.get(&hook.relation).into_iter().flatten();
    triggers
        .filter(|trigger| trigger.function == hook.function)
        .any(|it| it.kinds == DISABLED || it.kinds & BEFORE_EACH_ROW == BEFORE_EACH_ROW)
}

/// Adds the columns that a statement of a trigger writes.
fn add_written_column_sources(
    write: &StoredColumns<'_>,
    reads: &TriggerReads<'_, '_>,
    derived: &mut BTreeSet<DerivedColumn>,
) {
    let sources = reads.sources_of(write.source_tokens, write.statement);
    let read_by_code = reads.read_by_code(write.source_tokens);
    for &column in &write.columns {
        // In a copy of a whole row, a column with a namesake derives only from that. A function
        // or a view can give any name to what it reads.
        let name = reads.index.column_name(column);
        let is_namesake =
            |from: &SourceColumn| write.by_name && reads.index.column_name(*from) == name;
        let has_namesake = sources.iter().any(|from| *from != column && is_namesake(from))
            || write.by_name && column.relation == reads.table.oid;

        for from in sources.iter().filter(|from| **from != column) {
            if !has_namesake || is_namesake(from) || read_by_code.contains(from) {
                derived.insert(DerivedColumn { column, from: *from });
            }
        }
    }
}

/// Returns the columns of NEW that a trigger's `assignments` fill, with their sources.
fn new_row_sources(
    assignments: &[TriggerAssignment<'_>],
    reads: &TriggerReads<'_, '_>,
) -> BTreeSet<DerivedColumn> {
    let table = reads.table;
    let mut derived = BTreeSet::new();
    for TriggerAssignment { target, tokens: value } in assignments {
        let sources = reads.sources_of(value, value);
        for assigned in &table.columns {
            // An assignment without a target column assigns the whole row.
            if target.is_some_and(|name| name != assigned.name.to_lowercase()) {
                continue;
            }
            let column = SourceColumn { relation: table.oid, column: assigned.number };
            for &from in sources.iter().filter(|from| **from != column) {
                derived.insert(DerivedColumn { column, from });
            }
        }
    }
    derived
}

/// Adds the sources of the column that a `tsvector_update_trigger` fills.
fn add_tsvector_trigger_sources(
    relation: &Relation,
    arguments: &[String],
    found: &mut BTreeSet<DerivedColumn>,
) {
    let [target, _configuration, indexed @ ..] = arguments else { return };
    let Some(target) = relation.column(target) else { return };
    let column = SourceColumn { relation: relation.oid, column: target.number };
    for source in indexed.iter().filter_map(|name| relation.column(name)) {
        let from = SourceColumn { relation: relation.oid, column: source.number };
        found.insert(DerivedColumn { column, from });
    }
}
