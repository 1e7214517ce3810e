//! Follows masks into a session's temporary tables, so that a computation on the copy has the same rules (E10).
//!
//! A statement is noted before it runs, and can fail or be rolled back. A column therefore counts as a copy from the
//! statement that stores a mask in it until a new table takes its table's name, and again if that is rolled back.

use pg_query::protobuf::a_const::Val;
use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::lineage::{Derivation, SourceColumn};

use super::helpers::rename_columns;
use super::mask_lookup::MaskLookup;
use super::{LineageAccumulator, TracedColumn};
use crate::names::search_path::{NameContext, ResolvedRelation, TEMP_SCHEMA_ALIAS};
use crate::names::temporary_copies::{TemporaryCopies, TemporaryTable};
use crate::syntax_tree::parse;

/// The temporary tables after the statements of a query string so far. It notes nothing in a pass without masks.
pub(super) struct CopyTracker<'a> {
    pub(super) lookup: MaskLookup<'a>,
    pub(super) names: &'a NameContext,
    pub(super) tables: TemporaryCopies,
    /// True if a statement so far has dropped something.
    pub(super) has_dropped: bool,
    /// The masks that the statements have stored in temporary tables.
    pub(super) stored: Vec<SourceColumn>,
    /// The masks from which the server would compute other values inside a table.
    pub(super) computed_on: Vec<SourceColumn>,
}

impl CopyTracker<'_> {
    /// Returns the known columns of the table that `name` refers to, if it is temporary and holds masks.
    pub(super) fn masked_columns_of(&self, name: &pb::RangeVar) -> Option<&Vec<TracedColumn>> {
        let columns = &self.tables.get(&name.relname)?.columns;
        let has_mask = columns.iter().any(|column| !column.value.sources.is_empty());
        (has_mask && self.may_be_temporary(name)).then_some(columns)
    }

    /// Notes a statement that reads no rows.
    pub(super) fn note_definition(&mut self, statement: &NodeEnum) {
        match statement {
            NodeEnum::CreateStmt(create) => {
                let columns = create.table_elts.iter().flat_map(|it| self.defined_columns(it));
                let table = TemporaryTable {
                    columns: columns.collect(),
                    is_untraceable: create
                        .table_elts
                        .iter()
                        .any(|it| self.has_generated_column(it)),
                };
                self.note_new_table(create.relation.as_ref(), table);
            }
            NodeEnum::AlterTableStmt(alter) => self.note_changed_columns(alter),
            NodeEnum::RenameStmt(rename) => self.note_rename(rename),
            NodeEnum::DropStmt(_) | NodeEnum::DiscardStmt(_) => self.has_dropped = true,
            NodeEnum::TransactionStmt(control) => {
                use pb::TransactionStmtKind::{TransStmtRollback, TransStmtRollbackTo};
                if matches!(control.kind(), TransStmtRollback | TransStmtRollbackTo) {
                    self.tables.note_possible_rollback();
                }
            }
            _ => {}
        }
    }

    /// Returns true if an element of a table's definition adds a generated column.
    fn has_generated_column(&self, element: &Node) -> bool {
        /// The bit of `INCLUDING GENERATED` in the options of `LIKE`.
        const INCLUDING_GENERATED: u32 = 1 << 4;

        match &element.node {
            Some(NodeEnum::ColumnDef(column)) => column.constraints.iter().any(|constraint| {
                matches!(&constraint.node, Some(NodeEnum::Constraint(it)) if it.contype() == pb::ConstrType::ConstrGenerated)
            }),
            Some(NodeEnum::TableLikeClause(pb::TableLikeClause { relation: Some(model), options, .. }))
                if options & INCLUDING_GENERATED != 0 =>
            {
                if let ResolvedRelation::Relation(table) = self.resolve(model) {
                    return table.columns.iter().any(|column| column.generated);
                }
                self.tables.get(&model.relname).is_some_and(|table| table.is_untraceable)
            }
            _ => false,
        }
    }

    fn defined_columns(&self, element: &Node) -> Vec<TracedColumn> {
        match &element.node {
            Some(NodeEnum::ColumnDef(column)) => vec![empty_column(&column.colname)],
            Some(NodeEnum::TableLikeClause(pb::TableLikeClause {
                relation: Some(model), ..
            })) => {
                if let ResolvedRelation::Relation(table) = self.resolve(model) {
                    return table.columns.iter().map(|it| empty_column(&it.name)).collect();
                }
                let columns =
                    self.tables.get(&model.relname).into_iter().flat_map(|it| &it.columns);
                columns.map(|it| empty_column(&it.name)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Notes added and dropped columns, on which an insert by position depends, and those that the server computes.
    fn note_changed_columns(&mut self, alter: &pb::AlterTableStmt) {
        let Some(name) = alter.relation.as_ref().filter(|it| self.may_be_temporary(it)) else {
            return;
        };
        let Some(mut table) = self.tables.get(&name.relname).cloned() else { return };

        for command in &alter.cmds {
            let Some(NodeEnum::AlterTableCmd(command)) = &command.node else { continue };
            let definition = command.def.as_deref();
            let is_generated = definition.is_some_and(|it| self.has_generated_column(it));
            if is_generated || computes_new_values(command) {
                self.computed_on.extend(table.sources());
            }
            table.is_untraceable |= is_generated;

            let columns = &mut table.columns;
            if command.subtype() == pb::AlterTableType::AtDropColumn {
                columns.retain(|column| column.name != command.name);
            }
            if command.subtype() == pb::AlterTableType::AtAddColumn {
                let mut added = definition.into_iter().flat_map(|it| self.defined_columns(it));
                let new = added.find(|new| columns.iter().all(|column| column.name != new.name));
                columns.extend(new);
            }
        }
        self.replace_table(&name.relname, table);
    }

    fn note_rename(&mut self, rename: &pb::RenameStmt) {
        let Some(name) = rename.relation.as_ref().filter(|it| self.may_be_temporary(it)) else {
            return;
        };
        let Some(mut table) = self.tables.get(&name.relname).cloned() else { return };

        if rename.rename_type() == pb::ObjectType::ObjectTable {
            return self.replace_table(&rename.newname, table);
        }
        for column in table.columns.iter_mut().filter(|it| it.name == rename.subname) {
            column.name.clone_from(&rename.newname);
        }
        self.replace_table(&name.relname, table);
    }

    /// Notes the table that `CREATE TABLE AS` or `SELECT INTO` fills with the `columns` of `query`.
    pub(super) fn note_filled_table(
        &mut self,
        target: &pb::IntoClause,
        query: &pb::SelectStmt,
        columns: &[TracedColumn],
    ) {
        let stored = match target.skip_data || copies_only_definition(query) {
            true => columns.iter().map(|it| empty_column(&it.name)).collect(),
            false => columns.to_vec(),
        };
        let columns = rename_columns(stored, &target.col_names);
        self.note_new_table(target.rel.as_ref(), TemporaryTable { columns, is_untraceable: false });
    }

    fn note_new_table(&mut self, name: Option<&pb::RangeVar>, table: TemporaryTable) {
        let Some(name) = name else { return };
        let is_temporary = self.names.schema_of_new_relation(name) == TEMP_SCHEMA_ALIAS;
        if self.lookup.masks.is_none() || !is_temporary {
            return;
        }

        // If the table exists, the statement fails or does nothing.
        if self.has_dropped || !self.names.temp_relations.contains(&name.relname) {
            self.stored.extend(table.sources());
            self.replace_table(&name.relname, table);
        }
    }

    /// Notes the `values` that are inserted into the `listed` columns of `table`, or else into its first ones. If the table
    /// is temporary, returns the values under the names of their columns.
    pub(super) fn note_insert(
        &mut self,
        table: &pb::RangeVar,
        listed: &[Node],
        values: &[TracedColumn],
    ) -> Option<Vec<TracedColumn>> {
        if !self.may_be_temporary(table) {
            return None;
        }

        // Without a list, an unknown column probably has the name of its value.
        let known_columns = self.tables.get(&table.relname).map(|it| &it.columns);
        let mut stored = values.to_vec();
        for (position, column) in stored.iter_mut().enumerate() {
            if let Some(Node { node: Some(NodeEnum::ResTarget(target)) }) = listed.get(position) {
                column.name.clone_from(&target.name);
            } else if let Some(known) = known_columns.and_then(|it| it.get(position)) {
                column.name.clone_from(&known.name);
            }
        }
        self.note_stored_values(table, stored.clone());
        Some(stored)
    }

    /// Notes that a write stores values in the columns with the names of `stored`, if its `table` is temporary.
    pub(super) fn note_stored_values(&mut self, table: &pb::RangeVar, stored: Vec<TracedColumn>) {
        if !self.may_be_temporary(table) {
            return;
        }

        let TemporaryTable { mut columns, is_untraceable } =
            self.tables.get(&table.relname).cloned().unwrap_or_default();
        for new in stored.into_iter().filter(|it| self.has_mask(it)).collect::<Vec<_>>() {
            self.stored.extend(&new.value.sources);
            if is_untraceable {
                self.computed_on.extend(&new.value.sources);
            }
            let Some(column) = columns.iter_mut().find(|column| column.name == new.name) else {
                columns.push(new);
                continue;
            };
            let mut both = LineageAccumulator::new();
            both.add(&column.value);
            both.add(&new.value);
            column.value = both.into_lineage(new.value.derivation == Derivation::Identity);
        }
        self.set_table(&table.relname, TemporaryTable { columns, is_untraceable });
    }

    fn resolve(&self, table: &pb::RangeVar) -> ResolvedRelation<'_> {
        self.names.resolve_relation_name(self.lookup.catalog, &table.schemaname, &table.relname)
    }

    /// A table that the same query string creates is unknown.
    fn may_be_temporary(&self, table: &pb::RangeVar) -> bool {
        self.lookup.masks.is_some()
            && matches!(
                self.resolve(table),
                ResolvedRelation::Temporary | ResolvedRelation::Unknown
            )
    }

    fn has_mask(&self, column: &TracedColumn) -> bool {
        column.value.sources.iter().any(|source| self.lookup.find(*source).is_some())
    }

    /// Gives a table another definition, which a rollback can undo.
    fn replace_table(&mut self, name: &str, table: TemporaryTable) {
        self.tables.keep_for_rollback(name);
        self.set_table(name, table);
    }

    fn set_table(&mut self, name: &str, mut table: TemporaryTable) {
        for column in table.columns.iter_mut().filter(|it| !self.has_mask(it)) {
            *column = empty_column(&column.name);
        }
        if !table.columns.is_empty() || self.tables.get(name).is_some() {
            self.tables.insert(name, table, &self.names.temp_relations);
        }
    }
}

/// Returns true for `ALTER COLUMN … TYPE` with a `USING` clause that is more than a cast of that column.
fn computes_new_values(command: &pb::AlterTableCmd) -> bool {
    let Some(Node { node: Some(NodeEnum::ColumnDef(column)) }) = command.def.as_deref() else {
        return false;
    };
    let mut using = column.raw_default.as_deref().and_then(|it| it.node.as_ref());
    while let Some(NodeEnum::TypeCast(cast)) = using {
        using = cast.arg.as_deref().and_then(|it| it.node.as_ref());
    }

    match using {
        None => false,
        Some(NodeEnum::ColumnRef(source)) => {
            parse::strings(&source.fields) != [command.name.as_str()]
        }
        Some(_) => true,
    }
}

/// Returns the table of `SELECT INTO`. In a set operation, the first operand names it.
pub(super) fn select_target(mut select: &pb::SelectStmt) -> Option<&pb::IntoClause> {
    while let Some(first) = &select.larg {
        select = first;
    }
    select.into_clause.as_deref()
}

/// Returns true for `LIMIT 0`, `WHERE false` and `WHERE 1 = 0`, with which clients make an empty staging table.
fn copies_only_definition(query: &pb::SelectStmt) -> bool {
    let is_false = match query.where_clause.as_deref().and_then(|it| it.node.as_ref()) {
        Some(NodeEnum::AConst(constant)) => {
            matches!(&constant.val, Some(Val::Boolval(it)) if !it.boolval)
        }
        Some(NodeEnum::AExpr(test)) if parse::strings(&test.name) == ["="] => {
            let operands = integer(test.lexpr.as_deref()).zip(integer(test.rexpr.as_deref()));
            operands.is_some_and(|(left, right)| left != right)
        }
        _ => false,
    };
    is_false || integer(query.limit_count.as_deref()) == Some(0)
}

fn integer(node: Option<&Node>) -> Option<i32> {
    match node?.node.as_ref()? {
        NodeEnum::AConst(pb::AConst { val: Some(Val::Ival(number)), .. }) => Some(number.ival),
        _ => None,
    }
}

/// Returns a column without sources.
fn empty_column(name: &str) -> TracedColumn {
    TracedColumn { name: name.to_owned(), value: LineageAccumulator::new().into_lineage(false) }
}
