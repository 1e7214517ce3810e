//! Computes the lineage of INSERT, UPDATE, DELETE and MERGE.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::Relation;
use writ_model::lineage::{IndirectUse, SourceColumn, ValueLineage};

use super::helpers::{column_number, is_column};
use super::{
    FromItemColumns, LineageAccumulator, LineageFromItem, LineagePass, LineageScope, TracedColumn,
};
use crate::names::search_path::ResolvedRelation;
use crate::syntax_tree::nodes::{assigned_columns, is_const_or_param};
use crate::syntax_tree::parse;

/// The relation that a statement writes.
#[derive(Clone, Copy)]
struct WrittenRelation<'a> {
    name: &'a pb::RangeVar,
    alias: &'a str,
    /// `None` if the catalog does not have it, or if it is an expanded view that no mask can be inserted into.
    table: Option<&'a Relation>,
}

impl<'a> LineagePass<'a> {
    /// Records the lineage of an INSERT, UPDATE, DELETE or MERGE: the columns that its stored
    /// values come from, and the columns that select its rows.
    ///
    /// Returns the columns of the RETURNING list, which also become the statement's outputs.
    /// Returns `None` if there is no such list or `node` is not a write. `outer` is the scope of
    /// the enclosing query, for a write inside WITH.
    pub(super) fn trace_write(
        &mut self,
        node: &'a Node,
        outer: Option<&LineageScope<'a, '_>>,
    ) -> Option<Vec<TracedColumn>> {
        let statement = node.node.as_ref()?;
        let (target_name, with_clause) = match statement {
            NodeEnum::InsertStmt(insert) => (&insert.relation, &insert.with_clause),
            NodeEnum::UpdateStmt(update) => (&update.relation, &update.with_clause),
            NodeEnum::DeleteStmt(delete) => (&delete.relation, &delete.with_clause),
            NodeEnum::MergeStmt(merge) => (&merge.relation, &merge.with_clause),
            _ => return None,
        };
        let target_name = target_name.as_ref()?;

        // The other clauses can refer to the WITH queries and to the target.
        let mut scope = LineageScope { items: Vec::new(), outer, ctes: Vec::new() };
        self.trace_ctes(with_clause.as_ref(), &mut scope);
        let target_item = self.trace_range_var(target_name, &scope);
        let table = match target_item.columns {
            FromItemColumns::Relation(relation) => Some(relation),
            _ if matches!(statement, NodeEnum::InsertStmt(_) | NodeEnum::MergeStmt(_)) => {
                self.view_receiving_masks(target_name)
            }
            _ => None,
        };
        let target = WrittenRelation { name: target_name, alias: target_item.alias, table };
        scope.items.push(target_item);

        // Each arm traces the clauses of its statement, and yields the RETURNING clause.
        let returning_clause = match statement {
            NodeEnum::InsertStmt(insert) => {
                self.trace_insert(insert, target, &mut scope);
                &insert.returning_clause
            }
            NodeEnum::UpdateStmt(update) => {
                for item in &update.from_clause {
                    self.trace_from_item(item, &mut scope);
                }
                self.trace_set_list(target, &update.target_list, &scope);
                let filter = update.where_clause.as_deref();
                self.trace_indirect_use(IndirectUse::Filter, filter, &scope);
                &update.returning_clause
            }
            NodeEnum::DeleteStmt(delete) => {
                for item in &delete.using_clause {
                    self.trace_from_item(item, &mut scope);
                }
                let filter = delete.where_clause.as_deref();
                self.trace_indirect_use(IndirectUse::Filter, filter, &scope);
                &delete.returning_clause
            }
            NodeEnum::MergeStmt(merge) => {
                self.trace_merge(merge, target, &mut scope);
                &merge.returning_clause
            }
            _ => return None,
        };

        let returning = returning_clause.as_ref()?;
        let columns = self.trace_select_list(&returning.exprs, &scope);
        self.lineage.outputs = columns.iter().map(|column| column.value.clone()).collect();
        Some(columns)
    }

    /// Returns the view that `name` refers to, if this pass looks for stored masks.
    fn view_receiving_masks(&self, name: &pb::RangeVar) -> Option<&'a Relation> {
        self.masks?;
        match self.names.resolve_relation_name(self.catalog, &name.schemaname, &name.relname) {
            ResolvedRelation::Relation(view) => Some(view),
            ResolvedRelation::System(_)
            | ResolvedRelation::Temporary
            | ResolvedRelation::Unknown => None,
        }
    }

    /// Adds the source of a MERGE to `scope`, and records the columns that its conditions use.
    fn trace_merge(
        &mut self,
        merge: &'a pb::MergeStmt,
        target: WrittenRelation<'a>,
        scope: &mut LineageScope<'a, '_>,
    ) {
        if let Some(source) = &merge.source_relation {
            self.trace_from_item(source, scope);
        }
        self.trace_indirect_use(IndirectUse::Join, merge.join_condition.as_deref(), scope);

        for clause in &merge.merge_when_clauses {
            let Some(NodeEnum::MergeWhenClause(when)) = &clause.node else { continue };
            self.trace_indirect_use(IndirectUse::Filter, when.condition.as_deref(), scope);
            let has_masks = self.masks.is_some();
            if !has_masks {
                continue;
            }

            if when.command_type() == pb::CmdType::CmdUpdate {
                self.trace_set_list(target, &when.target_list, scope);
                continue;
            }
            let mut values = Vec::new();
            for value in &when.values {
                let mut sum = LineageAccumulator::new();
                self.trace_expr(value, scope, &mut sum);
                values.push(TracedColumn {
                    name: String::new(),
                    value: sum.into_lineage(is_column(Some(value))),
                });
            }
            self.copies.note_insert(target.name, &when.target_list, &values);
            self.lineage.assignments.extend(inserted_values(
                target,
                &when.target_list,
                &values,
                has_masks,
            ));
        }
    }

    /// Records, for each column that an INSERT fills, the table columns that its value comes from.
    /// `scope` holds the statement's WITH queries and its target.
    fn trace_insert(
        &mut self,
        insert: &'a pb::InsertStmt,
        target: WrittenRelation<'a>,
        scope: &mut LineageScope<'a, '_>,
    ) {
        let source = insert.select_stmt.as_deref().and_then(|source| source.node.as_ref());
        let mut source_columns = Vec::new();
        if let Some(NodeEnum::SelectStmt(select)) = source {
            // The source query can refer to the WITH queries, but not to the target. So the WITH
            // queries are lent to a scope without FROM items, and moved back afterwards.
            let ctes = std::mem::take(&mut scope.ctes);
            let source_scope = LineageScope { items: Vec::new(), outer: scope.outer, ctes };
            match self.trace_select(select, Some(&source_scope)) {
                Some(columns) => source_columns = columns,
                None => self.lineage.partial = true,
            }
            scope.ctes = source_scope.ctes;
        }

        let proposed_row = self.copies.note_insert(target.name, &insert.cols, &source_columns);
        let has_masks = self.masks.is_some();
        self.lineage.assignments.extend(inserted_values(
            target,
            &insert.cols,
            &source_columns,
            has_masks,
        ));

        // ON CONFLICT can refer to the proposed row as `excluded`, whose columns are followed only for a temporary table.
        if let Some(conflict) = &insert.on_conflict_clause {
            scope.items.push(LineageFromItem {
                alias: "excluded",
                renames: &[],
                columns: proposed_row.map_or(FromItemColumns::Any, FromItemColumns::Derived),
                unqualified: false,
            });
            self.trace_set_list(target, &conflict.target_list, scope);
            self.trace_indirect_use(IndirectUse::Filter, conflict.where_clause.as_deref(), scope);
        }
    }

    fn trace_set_list(
        &mut self,
        target: WrittenRelation<'a>,
        list: &'a [Node],
        scope: &LineageScope<'a, '_>,
    ) {
        let mut unresolved = Vec::new();
        for item in list {
            let Some(NodeEnum::ResTarget(column)) = &item.node else { continue };
            // The rewrite keeps the real value in such an assignment.
            if self.masks.is_some() && keeps_own_value(column, target.alias) {
                continue;
            }

            let mut sum = LineageAccumulator::new();
            self.trace_optional_expr(assigned_value(column, self.masks.is_some()), scope, &mut sum);
            let identity = is_column(column.val.as_deref()) && column.indirection.is_empty();
            let value = sum.into_lineage(identity);

            match target.table.and_then(|table| source_column(table, &column.name)) {
                Some(place) => self.lineage.assignments.push((place, value)),
                None => {
                    self.lineage.partial = true;
                    unresolved.push(TracedColumn { name: column.name.clone(), value });
                }
            }
        }
        self.copies.note_stored_values(target.name, unresolved);
    }
}

fn source_column(table: &Relation, name: &str) -> Option<SourceColumn> {
    Some(SourceColumn { relation: table.oid, column: column_number(table, name)? })
}

/// Pairs the `values` of an insert with the `listed` columns of its target, or else with its first ones.
fn inserted_values(
    target: WrittenRelation<'_>,
    listed: &[Node],
    values: &[TracedColumn],
    has_masks: bool,
) -> Vec<(SourceColumn, ValueLineage)> {
    let Some(table) = target.table else { return Vec::new() };
    let mut names = assigned_columns(listed);
    if names.is_empty() {
        names = table.columns.iter().map(|column| column.name.clone()).collect();
    }

    let mut pairs: Vec<_> = names.iter().zip(values).collect();

    // An expanded row, such as `(t).*`, counts as one value. It can fill any column.
    if has_masks && values.len() < names.len() {
        for row in values.iter().filter(|it| it.value.sources.len() > 1) {
            pairs.extend(names.iter().map(|name| (name, row)));
        }
    }
    pairs
        .into_iter()
        .filter_map(|(name, it)| Some((source_column(table, name)?, it.value.clone())))
        .collect()
}

/// Returns the value of an assignment. With `is_exact`, that of `(a, b) = (x, y)` is only its own field of the row.
fn assigned_value(assignment: &pb::ResTarget, is_exact: bool) -> Option<&Node> {
    let value = assignment.val.as_deref()?;
    if is_exact
        && let Some(NodeEnum::MultiAssignRef(part)) = &value.node
        && let Some(Node { node: Some(NodeEnum::RowExpr(row)) }) = part.source.as_deref()
    {
        return row.args.get(usize::try_from(part.colno - 1).ok()?);
    }
    Some(value)
}

/// Returns true for `SET a = a` and `SET a = COALESCE($1, a)` on the target `alias`.
fn keeps_own_value(assignment: &pb::ResTarget, alias: &str) -> bool {
    let is_exact = true;
    let value = assigned_value(assignment, is_exact);
    let kept = match value.and_then(|it| it.node.as_ref()) {
        Some(NodeEnum::CoalesceExpr(call)) => match call.args.as_slice() {
            [first, last] if is_const_or_param(first) => Some(last),
            _ => None,
        },
        _ => value,
    };

    let Some(Node { node: Some(NodeEnum::ColumnRef(reference)) }) = kept else { return false };
    match parse::strings(&reference.fields).as_slice() {
        [column] => *column == assignment.name,
        [.., table, column] => table == alias && *column == assignment.name,
        [] => false,
    }
}
