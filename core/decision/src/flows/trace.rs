//! Collects what one query string stores where, and follows the tables that it creates, changes and drops.

use std::collections::{BTreeMap, BTreeSet};

use writ_model::facts::TEMPORARY_SCHEMA;
use writ_model::flow::{ALL_COLUMNS, is_inherited_tag, is_same_column_name};
use writ_model::{Column, ColumnRef, Relation, RelationKind, Tag};

use super::context::{FlowContext, ValueForm};
use super::rows::{Row, Sources};
use crate::sensitivity::has_own_rows;

/// The name of a table. A temporary table, or a set of variables, is in the schema [`TEMPORARY_SCHEMA`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableName {
    /// The schema's exact name.
    pub schema: String,
    /// The table's exact name.
    pub name: String,
}

impl TableName {
    /// Returns the name of a table.
    #[must_use]
    pub fn new(schema: &str, name: &str) -> Self {
        Self { schema: schema.to_owned(), name: name.to_owned() }
    }

    /// Returns the name of a temporary table.
    #[must_use]
    pub fn temporary(name: &str) -> Self {
        Self::new(TEMPORARY_SCHEMA, name)
    }

    /// Returns true for a temporary table.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        self.schema == TEMPORARY_SCHEMA
    }

    fn column(&self, name: &str) -> ColumnRef {
        ColumnRef {
            schema: self.schema.clone(),
            relation: self.name.clone(),
            column: name.to_owned(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct ShapeColumn {
    name: String,
    /// True if the query string has created the column, so that the catalog does not describe it.
    is_created: bool,
    /// True if the server computes the column from others, and the catalog does not say so.
    is_computed: bool,
}

impl ShapeColumn {
    fn new(name: &str, is_created: bool) -> Self {
        Self { name: name.to_owned(), is_created, is_computed: false }
    }
}

/// The columns of a table that the catalog lacks, or that the query string has changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct TableShape {
    columns: Vec<ShapeColumn>,
    /// True if the table has exactly these columns, in this order.
    is_exact: bool,
}

impl TableShape {
    /// Takes the columns of a later table of the same name. A rollback can bring the earlier one back, so positions are no
    /// longer certain if the two differ.
    pub(super) fn merge_later(&mut self, later: &Self) {
        if self == later {
            return;
        }

        self.is_exact = false;
        for column in &later.columns {
            match self.columns.iter_mut().find(|it| it.name == column.name) {
                Some(own) => own.is_computed |= column.is_computed,
                None => self.columns.push(column.clone()),
            }
        }
    }

    /// Adds the columns of `row`, because the table may have been replaced by one with those.
    fn add_alternative(&mut self, row: &Row) {
        self.is_exact &= row.rest.is_none() && row.columns.len() == self.columns.len();
        for (position, column) in row.columns.iter().enumerate() {
            let name = column.name.as_deref().unwrap_or_default();
            let known_position = self.position_of(name);
            self.is_exact &= known_position == Some(position);
            if known_position.is_none() && !name.is_empty() {
                self.columns.push(ShapeColumn::new(name, true));
            }
        }
    }

    fn position_of(&self, name: &str) -> Option<usize> {
        let exact = self.columns.iter().position(|it| it.name == name);
        exact.or_else(|| self.columns.iter().position(|it| is_same_column_name(&it.name, name)))
    }
}

/// The sensitive values that a query string stores in one column.
#[derive(Debug)]
pub(super) struct StoredValues {
    pub(super) sources: Sources,
    /// True if the column was created by this statement, transaction or deployment.
    pub(super) is_new: bool,
}

/// The stores and the changes of tables in one query string, which an engine reports in order.
#[derive(Debug)]
pub struct FlowTrace<'a> {
    /// The inputs.
    pub context: FlowContext<'a>,
    /// True while the statements are in a branch of stored code, and so may not run.
    pub is_conditional: bool,
    /// The tables that such a statement has dropped. They count as existing.
    possibly_dropped: BTreeSet<TableName>,
    /// The columns that the query string and its stored code write, with any values.
    pub(super) written: BTreeSet<ColumnRef>,
    pub(super) stored: BTreeMap<ColumnRef, StoredValues>,
    /// The tables that the query string has changed. A dropped one has `None`.
    pub(super) changed: BTreeMap<TableName, Option<TableShape>>,
    /// True if the query string renames a table or a column.
    pub(super) has_renames: bool,
    /// The columns of the views that the query string writes through.
    written_views: BTreeMap<TableName, Row>,
    /// The OIDs of the tables behind those views, where the statement's facts lack them.
    view_tables: BTreeMap<TableName, Vec<u32>>,
    /// The parents of the partitions that the query string has created.
    parents: BTreeMap<TableName, TableName>,
    /// The permanent columns that the query string has created. The name is [`ALL_COLUMNS`] where it is not known.
    pub(super) created: BTreeSet<ColumnRef>,
    /// The permanent tables that the query string has created.
    created_tables: BTreeSet<TableName>,
    /// The sources of the values that the client receives.
    pub(super) returned: Sources,
    /// True if the same SQL with other literals could return sensitive values.
    pub(super) depends_on_literal: bool,
    /// The reason why stored code may copy sensitive data into an unknown table.
    pub(super) untraceable_copy: Option<String>,
    /// True if the query string defines a view whose constants may be values that its run has received.
    pub(super) stores_values_in_view: bool,
}

impl<'a> FlowTrace<'a> {
    /// Starts the trace of a query string.
    #[must_use]
    pub fn new(context: FlowContext<'a>) -> Self {
        Self {
            context,
            is_conditional: false,
            possibly_dropped: BTreeSet::new(),
            written: BTreeSet::new(),
            stored: BTreeMap::new(),
            changed: BTreeMap::new(),
            has_renames: false,
            written_views: BTreeMap::new(),
            view_tables: BTreeMap::new(),
            parents: BTreeMap::new(),
            created: BTreeSet::new(),
            created_tables: BTreeSet::new(),
            returned: Sources::default(),
            depends_on_literal: false,
            untraceable_copy: None,
            stores_values_in_view: false,
        }
    }

    /// Returns the sources of a value whose origin is unknown: all that the statement reads.
    #[must_use]
    pub fn unknown_sources(&self) -> Sources {
        let mut sources = self.context.sources_read_by(self.context.facts, ValueForm::Masked);
        sources.add(&self.context.session.all_sources());
        sources
    }

    /// Returns the number of pairs of a column and a source that were stored so far.
    #[must_use]
    pub fn count_stored_flows(&self) -> usize {
        self.stored.values().map(|stored| stored.sources.iter().count()).sum()
    }

    /// Returns `Some(true)` if the query string has created or changed the table, and `Some(false)` if it has dropped it.
    #[must_use]
    pub fn exists_after_changes(&self, table: &TableName) -> Option<bool> {
        self.changed.get(table).map(Option::is_some)
    }

    /// Returns true if the session or the query string has created a temporary table with this name.
    #[must_use]
    pub fn knows_temporary_table(&self, table: &TableName) -> bool {
        let is_earlier = self.context.session.retained.shapes.contains_key(table);
        self.exists_after_changes(table).unwrap_or(is_earlier)
    }

    fn shape_of(&self, table: &TableName) -> TableShape {
        if let Some(changed) = self.changed.get(table) {
            return changed.clone().unwrap_or_default();
        }
        if table.is_temporary() {
            return self.context.session.retained.shapes.get(table).cloned().unwrap_or_default();
        }

        let Some(relation) = self.context.catalog.relation(&table.schema, &table.name) else {
            return TableShape::default();
        };
        let column = |it: &Column| ShapeColumn::new(&it.name, false);
        TableShape { columns: relation.columns.iter().map(column).collect(), is_exact: true }
    }

    /// Returns the columns of a table, each with its own tags and with those of the values that were stored in it.
    #[must_use]
    pub fn table_row(&self, table: &TableName, form: ValueForm) -> Row {
        let shape = self.shape_of(table);
        let relation = self.context.catalog.relation(&table.schema, &table.name);
        let relatives =
            relation.map(|it| self.context.relations_sharing_rows(it)).unwrap_or_default();

        let mut row = Row { columns: Vec::new(), rest: (!shape.is_exact).then(Sources::default) };
        for ShapeColumn { name, is_created, .. } in &shape.columns {
            let holders = if *is_created { &[][..] } else { &relatives };
            row.push(Some(name.clone()), self.context.column_sources(holders, name, form));
        }

        for (name, sources) in self.values_stored_in(table) {
            let column = shape.position_of(name).and_then(|at| row.columns.get_mut(at));
            match column {
                _ if name == ALL_COLUMNS => row.merge(&Row::unknown(sources.clone())),
                Some(column) => column.sources.add(sources),
                None if shape.is_exact => {}
                None => row.push(Some(name.to_owned()), sources.clone()),
            }
        }

        if shape.columns.iter().any(|it| it.is_computed) {
            let all = row.all_sources();
            let columns = row.columns.iter_mut().zip(&shape.columns);
            columns.filter(|(_, it)| it.is_computed).for_each(|(it, _)| it.sources.add(&all));
        }
        row
    }

    /// Returns what the session and the query string have stored in a table, by column. [`ALL_COLUMNS`] comes last.
    fn values_stored_in(&self, table: &TableName) -> Vec<(&str, &Sources)> {
        let session = self.context.session;
        let first = table.column("");
        let earlier = session.retained.sources.range(&first..);
        let own = self.stored.range(&first..).map(|(column, stored)| (column, &stored.sources));

        let is_in_table = |(column, _): &(&ColumnRef, &Sources)| {
            column.schema == table.schema && column.relation == table.name
        };
        let stored = earlier.take_while(is_in_table).chain(own.take_while(is_in_table));
        let mut values: Vec<_> =
            stored.map(|(name, sources)| (name.column.as_str(), sources)).collect();
        if table.is_temporary() {
            values.push((ALL_COLUMNS, &session.merged_sources));
        }

        values.sort_by_key(|(name, _)| *name == ALL_COLUMNS);
        values
    }

    /// Records that values with these sources are stored in a column, or in any column if its name is not known.
    pub fn store(&mut self, table: &TableName, column: Option<&str>, sources: &Sources) {
        if let Some(name) = column
            && self.context.delegated.is_some()
        {
            self.written.insert(table.column(name));
        }
        if sources.is_empty() {
            return;
        }

        if let Some(parent) = self.parents.get(table).cloned() {
            return self.store(&parent, column, sources);
        }

        let catalog = self.context.catalog;
        let relation = catalog.relation(&table.schema, &table.name);
        if !self.changed.contains_key(table)
            && relation.is_some_and(|it| it.kind == RelationKind::View)
        {
            return self.store_through_view(table, column, sources);
        }

        let shape = self.shape_of(table);
        let is_new = |column: &ShapeColumn| {
            let existing = relation.and_then(|table| Some((table, table.column(&column.name)?)));
            column.is_created
                || existing.is_none_or(|(table, column)| self.context.is_new_column(table, column))
        };
        // A name that the table lacks, or that stands for all columns, must not tag an existing table without a decision.
        let is_table_new = shape.columns.iter().all(is_new);

        let mut filled: Vec<(&str, bool)> = Vec::new();
        match column {
            None if shape.is_exact => {
                filled.extend(shape.columns.iter().map(|it| (it.name.as_str(), is_new(it))));
            }
            None => filled.push((ALL_COLUMNS, is_table_new)),
            Some(name) => match shape.position_of(name).and_then(|at| shape.columns.get(at)) {
                Some(found) => filled.push((&found.name, is_new(found))),
                None => {
                    filled.push((name, is_table_new || self.context.session.baseline.is_some()))
                }
            },
        }

        for (name, is_new) in filled {
            let is_new = if name == ALL_COLUMNS { is_table_new } else { is_new };
            self.add_stored(table.column(name), sources, is_new);
            if let Some(relation) = relation {
                self.store_through_foreign_keys(relation, name, sources);
            }
        }
    }

    /// Notes the columns of a table that the statement writes. They are needed if it is a view.
    pub fn note_written_columns(&mut self, table: &TableName, row: Row) {
        self.written_views.insert(table.clone(), row);
    }

    /// Notes the OIDs of the tables behind a view that stored code writes. It may write any of their columns.
    pub fn note_tables_behind_view(&mut self, view: &TableName, oids: Vec<u32>) {
        self.view_tables.insert(view.clone(), oids);
    }

    /// Stores in the tables behind a view: in the column of the same name, or else in all that the statement writes.
    fn store_through_view(&mut self, view: &TableName, column: Option<&str>, sources: &Sources) {
        let FlowContext { facts, catalog, sensitive, .. } = self.context;
        let shown = column.and_then(|name| self.written_views.get(view)?.sources_named(name));

        let mut writes: Vec<(u32, BTreeSet<String>)> =
            facts.writes.iter().map(|write| (write.oid, write.columns.clone())).collect();
        if let Some(oids) = self.view_tables.get(view) {
            let tables = oids.iter().filter_map(|oid| catalog.relation_by_oid(*oid));
            writes = tables
                .map(|table| (table.oid, table.columns.iter().map(|it| it.name.clone()).collect()))
                .collect();
        }

        for (oid, columns) in writes {
            let Some(written) = catalog.relation_by_oid(oid).filter(|it| has_own_rows(it.kind))
            else {
                continue;
            };

            // A view can swap names, so the tags of a namesake count only if the view's column shows it.
            let table = TableName::new(&written.schema, &written.name);
            let namesake = column.and_then(|name| columns.get(name)).filter(|name| {
                let namesake = table.column(name);
                let is_shown = shown.iter().flat_map(Sources::iter).any(|(it, _)| *it == namesake);
                is_shown || !sensitive.tags(&namesake).iter().any(is_inherited_tag)
            });

            for name in columns.iter().filter(|it| namesake.is_none_or(|only| only == *it)) {
                self.store(&table, Some(name), sources);
            }
        }
    }

    pub(super) fn add_stored(&mut self, target: ColumnRef, sources: &Sources, is_new: bool) {
        let stored = self
            .stored
            .entry(target)
            .or_insert(StoredValues { sources: Sources::default(), is_new });
        stored.sources.add(sources);
        stored.is_new &= is_new;
    }

    /// Stores `values` by position in the columns that `targets` names. Returns the inserted row.
    pub fn insert(&mut self, table: &TableName, targets: &Row, values: &Row) -> Row {
        let mut inserted = Row::default();
        if targets.rest.is_some() {
            inserted.rest = Some(values.all_sources());
        } else {
            for (position, target) in targets.columns.iter().filter(|it| !it.is_hidden).enumerate()
            {
                inserted.push(target.name.clone(), values.sources_at(position));
            }
        }

        self.store_row(table, &inserted);
        inserted
    }

    /// Stores each column of `row` in the column of the same name.
    pub fn store_row(&mut self, table: &TableName, row: &Row) {
        for column in row.columns.iter().filter(|it| it.name.is_some()) {
            self.store(table, column.name.as_deref(), &column.sources);
        }
        self.store(table, None, &row.unnamed_sources());
    }

    /// Records a new table with the columns and the values of `row`. If the name `is_taken`, the statement will fail or do
    /// nothing, unless the catalog is behind. The existing table then counts as written.
    pub fn create_table(&mut self, table: &TableName, row: &Row, is_taken: bool) {
        self.put_table(table, row, is_taken);
        if is_taken || table.is_temporary() {
            return;
        }

        let shape = self.shape_of(table);
        self.created_tables.insert(table.clone());
        self.created.extend(shape.columns.iter().map(|column| table.column(&column.name)));
        if !shape.is_exact {
            self.created.insert(table.column(ALL_COLUMNS));
        }
    }

    /// Returns the created columns, with [`ALL_COLUMNS`] in place of those of a new table.
    pub(super) fn created_tables_and_columns(&self) -> BTreeSet<ColumnRef> {
        let mut created = BTreeSet::new();
        for column in &self.created {
            let table = TableName::new(&column.schema, &column.relation);
            let is_new_table = self.created_tables.contains(&table);
            created.insert(if is_new_table { table.column(ALL_COLUMNS) } else { column.clone() });
        }
        created
    }

    /// Records a new partition or child table. What is stored in it is also stored in `parent`.
    pub fn create_partition(&mut self, table: &TableName, parent: &TableName) {
        self.created
            .retain(|column| column.schema != table.schema || column.relation != table.name);
        if parent != table && !self.parents.contains_key(parent) {
            self.parents.insert(table.clone(), parent.clone());
        }
    }

    fn put_table(&mut self, table: &TableName, row: &Row, is_taken: bool) {
        if !is_taken {
            let names = row.columns.iter().filter_map(|column| column.name.as_deref());
            let columns: Vec<_> = names.map(|name| ShapeColumn::new(name, true)).collect();
            let is_exact = row.rest.is_none() && columns.len() == row.columns.len();
            self.changed.insert(table.clone(), Some(TableShape { columns, is_exact }));
        } else if self.possibly_dropped.contains(table) {
            self.change_shape(table, |shape| shape.add_alternative(row));
        }
        self.store_row(table, row);
    }

    /// Records that a table is dropped.
    pub fn drop_table(&mut self, table: &TableName) {
        if self.is_conditional {
            self.possibly_dropped.insert(table.clone());
        } else {
            self.changed.insert(table.clone(), None);
        }
    }

    /// Records that a table gets the name `new`. See [`Self::create_table`] for `is_taken`.
    pub fn rename_table(&mut self, old: &TableName, new: &TableName, is_taken: bool) {
        let row = self.table_row(old, ValueForm::Real);
        let relation = self.context.catalog.relation(&old.schema, &old.name);
        let is_new = |table: &Relation| {
            table.columns.iter().all(|it| self.context.is_created_column(table, it))
        };
        let is_runs_table = self.context.session.run.is_some() && relation.is_some_and(is_new);

        self.has_renames = true;
        self.drop_table(old);
        if is_runs_table {
            self.create_table(new, &row, is_taken);
        } else {
            self.put_table(new, &row, is_taken);
        }
    }

    /// Records a new column at the end of a table, unless the table has it already.
    pub fn add_column(&mut self, table: &TableName, name: &str) {
        if self.shape_of(table).position_of(name).is_some() {
            return;
        }

        self.change_shape(table, |shape| shape.columns.push(ShapeColumn::new(name, true)));
        if !table.is_temporary() {
            self.created.insert(table.column(name));
        }
    }

    /// Records that the columns of a table may be in another order.
    pub fn forget_column_order(&mut self, table: &TableName) {
        self.change_shape(table, |shape| shape.is_exact = false);
    }

    /// Records that a new table has the generated columns of `model`.
    pub fn copy_computed_columns(&mut self, table: &TableName, model: &TableName) {
        let relation = self.context.catalog.relation(&model.schema, &model.name);
        let generated = relation
            .iter()
            .flat_map(|it| &it.columns)
            .filter(|it| it.generated)
            .map(|it| it.name.clone());
        let computed =
            self.shape_of(model).columns.into_iter().filter(|it| it.is_computed).map(|it| it.name);

        for name in Vec::from_iter(generated.chain(computed)) {
            self.note_computed_column(table, &name);
        }
    }

    /// Records that the server computes a column which the query string has created from the table's other columns.
    pub fn note_computed_column(&mut self, table: &TableName, name: &str) {
        let Some(Some(shape)) = self.changed.get_mut(table) else { return };
        if let Some(column) = shape.position_of(name).and_then(|at| shape.columns.get_mut(at)) {
            column.is_computed = true;
        }
    }

    /// Records that a column keeps its values but loses the expression that it had its tags from.
    pub fn drop_expression(&mut self, table: &TableName, name: &str) {
        let sources = self.table_row(table, ValueForm::Real).sources_named(name);
        if let Some(sources) = sources.filter(|it| !it.is_empty()) {
            let is_new = true;
            self.add_stored(table.column(name), &sources, is_new);
        }
    }

    /// Records that a column is dropped.
    pub fn drop_column(&mut self, table: &TableName, name: &str) {
        if self.is_conditional {
            return self.forget_column_order(table);
        }
        self.change_shape(table, |shape| {
            if let Some(position) = shape.position_of(name) {
                shape.columns.remove(position);
            }
        });
    }

    /// Records that the columns of a table get new names, all at once. Each pair has the old name and the new one.
    pub fn rename_columns(&mut self, table: &TableName, renames: &[(String, String)]) {
        let row = self.table_row(table, ValueForm::Real);
        self.has_renames |= !renames.is_empty();

        // A column that a run has created stays the run's under its new name.
        if let Some(run) = &self.context.session.run {
            let own = renames.iter().filter(|(old, _)| run.contains(&table.column(old)));
            self.created.extend(own.map(|(_, new)| table.column(new)));
        }

        self.change_shape(table, |shape| {
            let positions: Vec<_> = renames.iter().map(|(old, _)| shape.position_of(old)).collect();
            let is_free = |name: &String| {
                let holder = shape.columns.iter().position(|it| it.name == *name);
                holder.is_none() || positions.contains(&holder)
            };
            let are_free: Vec<bool> = renames.iter().map(|(_, new)| is_free(new)).collect();

            for ((position, (_, new)), is_free) in positions.into_iter().zip(renames).zip(are_free)
            {
                if is_free && let Some(column) = position.and_then(|at| shape.columns.get_mut(at)) {
                    column.name.clone_from(new);
                    column.is_created = true;
                }
            }
        });

        for (old, new) in renames {
            let sources = row.sources_named(old).unwrap_or_else(|| row.unnamed_sources());
            self.store(table, Some(new), &sources);
        }
    }

    /// Records that a partition leaves its parent, and keeps the tags that it had only through the parent.
    pub fn detach_partition(&mut self, parent: &TableName, partition: &TableName) {
        let row = self.table_row(partition, ValueForm::Real);
        for column in &row.columns {
            let Some(name) = &column.name else { continue };
            let target = partition.column(name);
            let own_tags = self.context.sensitive.tags(&target);

            let mut lost = Sources::default();
            let tags: BTreeSet<&Tag> = column.sources.iter().flat_map(|(_, tags)| tags).collect();
            for tag in tags.into_iter().filter(|tag| !own_tags.contains(tag)) {
                lost.add_tag(&parent.column(name), tag);
            }
            if !lost.is_empty() {
                let is_new = true;
                self.add_stored(target, &lost, is_new);
            }
        }
    }

    fn change_shape(&mut self, table: &TableName, change: impl FnOnce(&mut TableShape)) {
        let mut shape = self.shape_of(table);
        change(&mut shape);
        // The session remembers the shape of a temporary table even if this change fails or is rolled back.
        shape.is_exact &= !table.is_temporary();
        self.changed.insert(table.clone(), Some(shape));
    }
}
