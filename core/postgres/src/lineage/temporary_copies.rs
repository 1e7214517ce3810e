//! Follows masks into a session's temporary tables, so that a computation on the copy has the same rules (E10).
//!
//! A column counts as a copy from the statement that stores a mask in it until its table is dropped or truncated.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::lineage::Derivation;

use super::helpers::rename_columns;
use super::mask_lookup::MaskLookup;
use super::{LineageAccumulator, TracedColumn};
use crate::names::search_path::{NameContext, ResolvedRelation, TEMP_SCHEMA_ALIAS};
use crate::names::temporary_copies::TemporaryCopies;

/// The temporary tables that hold masks, after the statements of a query string so far.
pub(super) struct CopyTracker<'a> {
    pub(super) lookup: MaskLookup<'a>,
    pub(super) names: &'a NameContext,
    pub(super) tables: TemporaryCopies,
}

impl CopyTracker<'_> {
    /// Notes the table that `CREATE TABLE AS` or `SELECT INTO` fills with `columns`.
    pub(super) fn note_filled_table(&mut self, target: &pb::IntoClause, columns: &[TracedColumn]) {
        let stored = if target.skip_data { Vec::new() } else { columns.to_vec() };
        self.note_new_table(target.rel.as_ref(), rename_columns(stored, &target.col_names));
    }

    /// Notes that a statement creates `table` with `columns`. It replaces an earlier table of that name.
    pub(super) fn note_new_table(
        &mut self,
        table: Option<&pb::RangeVar>,
        columns: Vec<TracedColumn>,
    ) {
        if let Some(table) = table
            && self.names.schema_of_new_relation(table) == TEMP_SCHEMA_ALIAS
        {
            self.set_columns(&table.relname, columns);
        }
    }

    /// Notes the `values` that `insert` stores, if its target is temporary.
    pub(super) fn note_insert(&mut self, insert: &pb::InsertStmt, values: &[TracedColumn]) {
        let Some(table) = insert.relation.as_ref().filter(|it| self.may_be_temporary(it)) else {
            return;
        };

        // Without a list, a column of an unknown table probably has the name of its value.
        let known_columns = self.tables.columns_of(table);
        let mut stored = values.to_vec();
        for (position, column) in stored.iter_mut().enumerate() {
            if let Some(Node { node: Some(NodeEnum::ResTarget(listed)) }) =
                insert.cols.get(position)
            {
                column.name.clone_from(&listed.name);
            } else if let Some(known) = known_columns.and_then(|it| it.get(position)) {
                column.name.clone_from(&known.name);
            }
        }
        self.note_stored_values(table, stored);
    }

    /// Notes that a write stores values in the columns with the names of `stored`, if its `table` is temporary.
    pub(super) fn note_stored_values(&mut self, table: &pb::RangeVar, stored: Vec<TracedColumn>) {
        if !self.may_be_temporary(table) {
            return;
        }

        let mut columns = self.tables.columns_of(table).cloned().unwrap_or_default();
        for new in stored {
            let Some(column) = columns.iter_mut().find(|column| column.name == new.name) else {
                columns.push(new);
                continue;
            };
            let mut both = LineageAccumulator::new();
            both.add(&column.value);
            both.add(&new.value);
            column.value = both.into_lineage(column.value.derivation == Derivation::Identity);
        }
        self.set_columns(&table.relname, columns);
    }

    /// Forgets the masks in the `tables` of a TRUNCATE.
    pub(super) fn note_emptied_tables(&mut self, tables: &[Node]) {
        for table in tables {
            if let Some(NodeEnum::RangeVar(table)) = &table.node
                && self.may_be_temporary(table)
            {
                self.tables.remove(&table.relname);
            }
        }
    }

    /// Returns false in a pass without masks. A table that the same query string creates is unknown.
    fn may_be_temporary(&self, table: &pb::RangeVar) -> bool {
        let MaskLookup { catalog, masks, .. } = self.lookup;
        masks.is_some()
            && matches!(
                self.names.resolve_relation_name(catalog, &table.schemaname, &table.relname),
                ResolvedRelation::Temporary | ResolvedRelation::Unknown
            )
    }

    fn set_columns(&mut self, table: &str, columns: Vec<TracedColumn>) {
        let mut sources = columns.iter().flat_map(|column| &column.value.sources);
        if sources.any(|source| self.lookup.find(*source).is_some()) {
            self.tables.insert(table, columns);
        } else {
            self.tables.remove(table);
        }
    }
}
