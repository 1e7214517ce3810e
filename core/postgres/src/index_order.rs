//! Finds writes after which an index would show a masked principal how a value compares with masked values (E3).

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

/// Returns the name of each partial or multicolumn index of a table that orders rows by a masked
/// column, together with that column.
#[must_use]
pub fn indexes_ordered_by_masks<'c>(
    catalog: &'c Catalog,
    masks: &ColumnMasks,
    table: &'c Relation,
) -> Vec<(&'c str, &'c Column)> {
    let all_indexes = catalog.implicit_code().ordering_indexes.iter();
    let indexes: Vec<_> = all_indexes.filter(|index| index.relation == table.oid).collect();
    if indexes.is_empty() {
        return Vec::new();
    }

    let masked = columns_with_masked_values(table, catalog, masks);
    let mut masked_keys = Vec::new();
    for index in indexes {
        let keys = masked.iter().filter(|column| index.columns.contains(&column.number));
        masked_keys.extend(keys.map(|column| (index.name.as_str(), *column)));
    }
    masked_keys
}

/// Returns the masked columns of a table, and those that are generated from one.
fn columns_with_masked_values<'c>(
    table: &'c Relation,
    catalog: &'c Catalog,
    masks: &ColumnMasks,
) -> Vec<&'c Column> {
    // A column that is masked only until it is classified does not count.
    let excludes_children = false;
    let column_masks = mask::effective_column_masks(catalog, masks, table, excludes_children);
    let is_masked = |column: &Column| {
        column_masks.get(&column.name).is_some_and(|mask| mask.tag.as_str() != UNCLASSIFIED)
    };

    let columns = table.columns.iter();
    columns
        .filter(|it| is_masked(it) || generation_sources(catalog, table, it).any(is_masked))
        .collect()
}

/// The properties of a statement that decide which indexes its writes can probe.
#[derive(Clone, Copy)]
struct ProbingStatement {
    assigns_masked_column: bool,
    /// True if the SQL does not show how many existing rows it updates.
    updates_unknown_rows: bool,
}

impl ProbingStatement {
    /// Returns the masked columns of a table whose indexes would reveal something after the statement writes them.
    fn revealing_columns<'c>(
        self,
        catalog: &'c Catalog,
        masks: &ColumnMasks,
        table: &'c Relation,
    ) -> Vec<&'c Column> {
        if !self.updates_unknown_rows {
            let ordered = indexes_ordered_by_masks(catalog, masks, table);
            return ordered.into_iter().map(|(_, column)| column).collect();
        }

        let compared = &catalog.implicit_code().compared_columns;
        let mut columns = columns_with_masked_values(table, catalog, masks);
        columns.retain(|column| compared.binary_search(&(table.oid, column.number)).is_ok());
        columns
    }
}

/// Returns true if a write could be used to compare a chosen value with the real values of a masked
/// column.
///
/// An index on a masked column (see [`indexes_ordered_by_masks`]) sorts rows by their real values.
/// If a client stores a value in that column, the position of its row shows which other values are
/// smaller. So can its position in a materialized view.
///
/// Any index also gets an entry only for an updated row whose value has changed. The entries outlast a rollback, and
/// `EXPLAIN ANALYZE` or the `ctid` of later rows can count them. A foreign key locks a parent row in the same case. The guess budget limits that only if the number of
/// rows is known in advance, because a statement that fails reports none.
#[must_use]
pub fn probes_index_order(
    catalog: &Catalog,
    names: &NameContext,
    masks: &ColumnMasks,
    facts: &StatementFacts,
) -> bool {
    use StatementKind as K;
    let has_any_kind = |kinds: &[K]| kinds.iter().any(|kind| facts.kinds.contains(kind));

    // A probe needs a stored value, a mask, and an index or view that orders rows.
    let stores_values = has_any_kind(&[K::Insert, K::Update, K::Merge, K::CopyIn]);
    if !stores_values || masks.is_empty() {
        return false;
    }
    let updates_rows = has_any_kind(&[K::Update, K::Merge]) || facts.rows.upserts;
    let updates_unknown_rows = updates_rows && !facts.are_writes_bounded();
    let has_ordering_index = !catalog.implicit_code().ordering_indexes.is_empty();
    if !updates_unknown_rows && !has_ordering_index && materialized_views(catalog).next().is_none()
    {
        return false;
    }

    // The value can also reach such a column indirectly, so those writes are added. A trigger can
    // copy it into another table, now or at a later change of the row. A foreign key can copy it if
    // existing rows are updated.
    let mut writes: Vec<_> = facts.writes.iter().cloned().collect();
    let assigns_masked_column =
        writes.iter().any(|write| names_masked_column(catalog, masks, write));
    if assigns_masked_column {
        for write in &facts.writes {
            writes.extend(writes_of_all_triggers(write.oid, catalog, names));
        }
    }
    if updates_rows {
        add_cascaded_updates(catalog, &mut writes);
    }

    let statement = ProbingStatement { assigns_masked_column, updates_unknown_rows };
    writes.iter().any(|write| write_probes_order(write, catalog, names, masks, statement))
}

/// Returns true if `write` stores a value in a masked column by which an index or a materialized
/// view may sort rows. The position of the written row would show how other masked values compare.
///
/// The written table is checked together with its partitions, parents and children.
fn write_probes_order(
    write: &RelationUse,
    catalog: &Catalog,
    names: &NameContext,
    masks: &ColumnMasks,
    statement: ProbingStatement,
) -> bool {
    let Some(target) = catalog.relation_by_oid(write.oid) else { return false };
    let excludes_children = false;
    for table in relatives_sharing_rows(catalog, target, excludes_children) {
        if reaches_materialized_view(catalog, names, masks, table, write) {
            return true;
        }

        for column in statement.revealing_columns(catalog, masks, table) {
            if is_determined_by_write(catalog, table, column, write) {
                return true;
            }
            // A trigger may also fill the indexed column from the assigned one.
            if statement.assigns_masked_column && is_named_by_trigger(catalog, table, column) {
                return true;
            }
        }
    }
    false
}

fn materialized_views(catalog: &Catalog) -> impl Iterator<Item = &Relation> {
    catalog.relations().iter().filter(|it| it.kind == RelationKind::MaterializedView)
}

/// Returns true if a write determines a masked column that a materialized view may read. The view's
/// query and its indexes work on the real values.
fn reaches_materialized_view(
    catalog: &Catalog,
    names: &NameContext,
    masks: &ColumnMasks,
    table: &Relation,
    write: &RelationUse,
) -> bool {
    let excludes_children = false;
    let column_masks = mask::effective_column_masks(catalog, masks, table, excludes_children);

    let mut written_columns = Vec::new();
    for column in &table.columns {
        let Some(column_mask) = column_masks.get(&column.name) else { continue };
        // A column that is masked only until it is classified does not count.
        let is_classified = column_mask.tag.as_str() != UNCLASSIFIED;
        if is_classified && is_determined_by_write(catalog, table, column, write) {
            written_columns.push(column);
        }
    }
    if written_columns.is_empty() {
        return false;
    }

    materialized_views(catalog)
        .any(|view| view_may_read_columns(catalog, names, view, table, &written_columns))
}

/// Returns true if the query of `view` may read one of the `columns` of `table`.
fn view_may_read_columns(
    catalog: &Catalog,
    names: &NameContext,
    view: &Relation,
    table: &Relation,
    columns: &[&Column],
) -> bool {
    // A view whose definition is unknown may read anything.
    let Some(definition) = view.definition.as_deref() else { return true };
    let reached = find_dependencies(&[definition], &StatementFacts::default(), catalog, names);
    if !reached.relations.contains_key(&table.oid) {
        return false;
    }

    let analysis = crate::analyze(definition, catalog, names);
    let facts = analysis.facts();
    let mut reads = facts.reads.iter().filter(|read| read.oid == table.oid);
    // A function can read any column. Compiled code is opaque unless it is known to use only its arguments.
    !facts.opaque.is_empty()
        || !facts.functions.iter().all(|name| is_built_in_or_compiled(catalog, name))
        || reads.any(|read| columns.iter().any(|column| read.columns.contains(&column.name)))
}

/// Returns true if every overload of a qualified function name is the server's own or compiled, as the operators of `citext` are.
fn is_built_in_or_compiled(catalog: &Catalog, qualified_name: &str) -> bool {
    let Some((schema, name)) = qualified_name.split_once('.') else { return false };
    let mut overloads = catalog.functions_named(name).filter(|it| it.schema == schema).peekable();
    schema == "pg_catalog"
        || (overloads.peek().is_some()
            && overloads.all(|it| matches!(it.language.as_str(), "c" | "internal")))
}

fn names_masked_column(catalog: &Catalog, masks: &ColumnMasks, write: &RelationUse) -> bool {
    catalog.relation_by_oid(write.oid).is_some_and(|table| {
        let masked = mask::effective_column_masks(catalog, masks, table, false);
        write.columns.iter().any(|it| masked.contains_key(it))
    })
}

/// Adds to `writes` the columns into which foreign keys can copy the assigned values.
fn add_cascaded_updates(catalog: &Catalog, writes: &mut Vec<RelationUse>) {
    // A cascaded update can cascade again, so the loop also visits the writes that it appends.
    let mut next_index = 0;
    while let Some(write) = writes.get(next_index).cloned() {
        next_index += 1;
        let Some(parent) = catalog.relation_by_oid(write.oid) else { continue };

        for key in catalog.constraints(parent.oid) {
            // A foreign key acts only if it has an action and a referenced column is assigned.
            let acts_on_parent = key.has_action && key.referenced == parent.oid;
            if !acts_on_parent || !assigns_any_column(&write, parent, &key.referenced_columns) {
                continue;
            }
            let Some(child) = catalog.relation_by_oid(key.relation) else { continue };

            let cascaded = indirect_write(child, &key.columns);
            if !writes.contains(&cascaded) {
                writes.push(cascaded);
            }
        }
    }
}

/// Returns true if `write` assigns a column of `table` that has one of these `numbers`.
fn assigns_any_column(write: &RelationUse, table: &Relation, numbers: &[i16]) -> bool {
    let mut columns = table.columns.iter();
    columns.any(|column| numbers.contains(&column.number) && write.columns.contains(&column.name))
}

/// Returns a write to the columns with these `numbers`, in a table that no statement names.
fn indirect_write(table: &Relation, numbers: &[i16]) -> RelationUse {
    let columns = table.columns.iter().filter(|column| numbers.contains(&column.number));
    RelationUse {
        oid: table.oid,
        schema: table.schema.clone(),
        name: table.name.clone(),
        columns: columns.map(|column| column.name.clone()).collect(),
        through_view: true,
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
