//! Finds writes that would show a masked principal how a value compares with the masked values of other rows (E3).

use writ_model::mask::UNCLASSIFIED;
use writ_model::{
    Catalog, Column, ColumnMasks, Relation, RelationKind, RelationUse, StatementFacts,
    StatementKind,
};

use crate::mask_sql::mask;
use crate::names::scope::relatives_sharing_rows;
use crate::names::search_path::NameContext;
use crate::resolve::dependencies::find_dependencies;
use crate::routines::trigger_writes::writes_of_all_triggers;

/// Returns the name of each partial or multicolumn index of a table that orders rows by a masked column, with that column.
/// A column that is masked only until it is classified does not count.
#[must_use]
pub fn indexes_ordered_by_masks<'c>(
    catalog: &'c Catalog,
    masks: &ColumnMasks,
    table: &'c Relation,
) -> Vec<(&'c str, &'c Column)> {
    let all_indexes = catalog.implicit_code().ordering_indexes.iter();
    let mut indexes = all_indexes.filter(|index| index.relation == table.oid).peekable();
    if indexes.peek().is_none() {
        return Vec::new();
    }

    let column_masks = mask::effective_column_masks(catalog, masks, table, false);
    let is_masked = |column: &Column| {
        column_masks.get(&column.name).is_some_and(|mask| mask.tag.as_str() != UNCLASSIFIED)
    };

    let mut found = Vec::new();
    for index in indexes {
        for column in table.columns.iter().filter(|column| index.columns.contains(&column.number)) {
            if is_masked(column) || generation_sources(catalog, table, column).any(is_masked) {
                found.push((index.name.as_str(), column));
            }
        }
    }
    found
}

/// Returns true if a statement stores a value in a column of [`indexes_ordered_by_masks`]. The position of its row in
/// that index then shows how other rows' values compare with the stored one. So can its position in a materialized view.
#[must_use]
pub fn probes_index_order(
    catalog: &Catalog,
    names: &NameContext,
    masks: &ColumnMasks,
    facts: &StatementFacts,
) -> bool {
    use StatementKind as K;
    let stores_values =
        [K::Insert, K::Update, K::Merge, K::CopyIn].iter().any(|kind| facts.kinds.contains(kind));
    if !stores_values || masks.is_empty() {
        return false;
    }
    if catalog.implicit_code().ordering_indexes.is_empty()
        && materialized_views(catalog).next().is_none()
    {
        return false;
    }

    let mut writes: Vec<_> = facts.writes.iter().cloned().collect();
    let assigns_masked_column =
        writes.iter().any(|write| names_masked_column(catalog, masks, write));
    // A trigger can copy the assigned value into another table, now or at a later change of the row.
    if assigns_masked_column {
        for write in &facts.writes {
            writes.extend(writes_of_all_triggers(write.oid, catalog, names));
        }
    }
    if facts.kinds.iter().any(|kind| matches!(kind, K::Update | K::Merge)) || facts.rows.upserts {
        add_cascaded_updates(catalog, &mut writes);
    }

    for write in &writes {
        let Some(target) = catalog.relation_by_oid(write.oid) else { continue };
        for table in relatives_sharing_rows(catalog, target, false) {
            if reaches_materialized_view(catalog, names, masks, table, write) {
                return true;
            }

            for (_, column) in indexes_ordered_by_masks(catalog, masks, table) {
                let is_stored = is_determined_by_write(catalog, table, column, write)
                    || (assigns_masked_column && is_named_by_trigger(catalog, table, column));
                if is_stored {
                    return true;
                }
            }
        }
    }
    false
}

fn materialized_views(catalog: &Catalog) -> impl Iterator<Item = &Relation> {
    catalog.relations().iter().filter(|it| it.kind == RelationKind::MaterializedView)
}

/// Returns true if a write determines a masked column that a materialized view may read. The view's query and its
/// indexes work on the real values.
fn reaches_materialized_view(
    catalog: &Catalog,
    names: &NameContext,
    masks: &ColumnMasks,
    table: &Relation,
    write: &RelationUse,
) -> bool {
    let masked = mask::effective_column_masks(catalog, masks, table, false);
    let is_masked = |column: &Column| {
        masked.get(&column.name).is_some_and(|it| it.tag.as_str() != UNCLASSIFIED)
    };
    let written: Vec<&Column> = table
        .columns
        .iter()
        .filter(|it| is_masked(it) && is_determined_by_write(catalog, table, it, write))
        .collect();
    if written.is_empty() {
        return false;
    }

    materialized_views(catalog).any(|view| {
        let Some(definition) = view.definition.as_deref() else { return true };
        let reached = find_dependencies(&[definition], &StatementFacts::default(), catalog, names);
        if !reached.relations.contains_key(&table.oid) {
            return false;
        }

        let analysis = crate::analyze(definition, catalog, names);
        let facts = analysis.facts();
        let mut reads = facts.reads.iter().filter(|it| it.oid == table.oid);
        // A function can read any column.
        facts.may_run_user_code()
            || reads.any(|read| written.iter().any(|it| read.columns.contains(&it.name)))
    })
}

fn names_masked_column(catalog: &Catalog, masks: &ColumnMasks, write: &RelationUse) -> bool {
    catalog.relation_by_oid(write.oid).is_some_and(|table| {
        let masked = mask::effective_column_masks(catalog, masks, table, false);
        write.columns.iter().any(|it| masked.contains_key(it))
    })
}

/// Adds the columns into which foreign keys can copy the assigned values.
fn add_cascaded_updates(catalog: &Catalog, writes: &mut Vec<RelationUse>) {
    let mut next = 0;
    while let Some(write) = writes.get(next).cloned() {
        next += 1;
        let Some(parent) = catalog.relation_by_oid(write.oid) else { continue };

        let is_assigned = |number: &i16| {
            let mut columns = parent.columns.iter();
            columns.any(|column| column.number == *number && write.columns.contains(&column.name))
        };

        for key in catalog.constraints(parent.oid) {
            let acts_on_change = key.has_action && key.referenced == parent.oid;
            if !acts_on_change || !key.referenced_columns.iter().any(is_assigned) {
                continue;
            }
            let Some(child) = catalog.relation_by_oid(key.relation) else { continue };

            let key_columns =
                child.columns.iter().filter(|column| key.columns.contains(&column.number));
            let cascaded = RelationUse {
                oid: child.oid,
                schema: child.schema.clone(),
                name: child.name.clone(),
                columns: key_columns.map(|column| column.name.clone()).collect(),
                through_view: true,
            };
            if !writes.contains(&cascaded) {
                writes.push(cascaded);
            }
        }
    }
}

/// Returns true if a write assigns `column`, or a column from which it is generated.
fn is_determined_by_write(
    catalog: &Catalog,
    table: &Relation,
    column: &Column,
    write: &RelationUse,
) -> bool {
    write.columns.contains(&column.name)
        || generation_sources(catalog, table, column).any(|it| write.columns.contains(&it.name))
}

/// Returns true if a trigger of the table may fill `column` from another one.
fn is_named_by_trigger(catalog: &Catalog, table: &Relation, column: &Column) -> bool {
    let name = column.name.to_lowercase();
    let mut bodies = catalog
        .relation_hooks(table.oid)
        .filter_map(|hook| catalog.function_body(hook.function)?.body.as_deref());
    bodies.any(|body| body.to_lowercase().contains(&name))
}

/// Returns the columns from which a generated column is computed.
fn generation_sources<'c>(
    catalog: &'c Catalog,
    table: &'c Relation,
    column: &Column,
) -> impl Iterator<Item = &'c Column> + use<'c> {
    let key = (table.oid, column.number);
    let is_generated = column.generated;

    let all = catalog.implicit_code().dependencies.iter();
    let own = all.filter(move |it| is_generated && (it.relation, it.column) == key);
    own.filter_map(|it| table.columns.iter().find(|source| source.number == it.source_column))
}
