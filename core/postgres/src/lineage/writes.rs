//! Computes the lineage of INSERT, UPDATE, DELETE and MERGE.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::Relation;
use writ_model::lineage::{IndirectUse, SourceColumn};

use super::helpers::{column_number, is_column};
use super::{
    FromItemColumns, LineageAccumulator, LineageFromItem, LineagePass, LineageScope, TracedColumn,
};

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
        let target = match target_item.columns {
            FromItemColumns::Relation(relation) => Some(relation),
            _ => None,
        };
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
                let unresolved = self.trace_set_list(target, &update.target_list, &scope);
                self.copies.note_stored_values(target_name, unresolved);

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
                self.trace_merge(merge, &mut scope);
                &merge.returning_clause
            }
            _ => return None,
        };

        let returning = returning_clause.as_ref()?;
        let columns = self.trace_select_list(&returning.exprs, &scope);
        self.lineage.outputs = columns.iter().map(|column| column.value.clone()).collect();
        Some(columns)
    }

    /// Adds the source of a MERGE to `scope`, and records the columns that its conditions use.
    fn trace_merge(&mut self, merge: &'a pb::MergeStmt, scope: &mut LineageScope<'a, '_>) {
        if let Some(source) = &merge.source_relation {
            self.trace_from_item(source, scope);
        }
        self.trace_indirect_use(IndirectUse::Join, merge.join_condition.as_deref(), scope);

        for clause in &merge.merge_when_clauses {
            if let Some(NodeEnum::MergeWhenClause(when)) = &clause.node {
                self.trace_indirect_use(IndirectUse::Filter, when.condition.as_deref(), scope);
            }
        }
    }

    /// Records, for each column that an INSERT fills, the table columns that its value comes from.
    /// `target` is the written table, or `None` if it is not known. `scope` holds the statement's
    /// WITH queries and its target.
    fn trace_insert(
        &mut self,
        insert: &'a pb::InsertStmt,
        target: Option<&Relation>,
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

        self.copies.note_insert(insert, &source_columns);

        // The source's columns fill the target's columns by position.
        if let Some(target) = target {
            let numbers = Self::inserted_column_numbers(insert, target);
            for (number, source_column) in numbers.into_iter().zip(source_columns) {
                let Some(number) = number else { continue };
                let assigned_column = SourceColumn { relation: target.oid, column: number };
                self.lineage.assignments.push((assigned_column, source_column.value));
            }
        }

        // ON CONFLICT can refer to the proposed row as `excluded`, whose columns are not followed.
        if let Some(conflict) = &insert.on_conflict_clause {
            scope.items.push(LineageFromItem {
                alias: "excluded",
                renames: &[],
                columns: FromItemColumns::Any,
                unqualified: false,
            });
            self.trace_set_list(target, &conflict.target_list, scope);
            self.trace_indirect_use(IndirectUse::Filter, conflict.where_clause.as_deref(), scope);
        }
    }

    /// Returns the number of each column that `insert` fills, or `None` for an unknown name.
    fn inserted_column_numbers(insert: &pb::InsertStmt, target: &Relation) -> Vec<Option<i16>> {
        if insert.cols.is_empty() {
            return target.columns.iter().map(|column| Some(column.number)).collect();
        }

        let mut numbers = Vec::new();
        for node in &insert.cols {
            if let Some(NodeEnum::ResTarget(column)) = &node.node {
                numbers.push(column_number(target, &column.name));
            }
        }
        numbers
    }

    /// Records the assignments of a SET list. Returns those whose column the catalog does not have.
    fn trace_set_list(
        &mut self,
        target: Option<&Relation>,
        list: &'a [Node],
        scope: &LineageScope<'a, '_>,
    ) -> Vec<TracedColumn> {
        let mut unresolved = Vec::new();
        for item in list {
            let Some(NodeEnum::ResTarget(column)) = &item.node else { continue };
            let mut sum = LineageAccumulator::new();
            self.trace_optional_expr(column.val.as_deref(), scope, &mut sum);
            let identity = is_column(column.val.as_deref()) && column.indirection.is_empty();
            let value = sum.into_lineage(identity);

            let Some((relation, number)) =
                target.and_then(|t| Some((t.oid, column_number(t, &column.name)?)))
            else {
                self.lineage.partial = true;
                unresolved.push(TracedColumn { name: column.name.clone(), value });
                continue;
            };
            let place = SourceColumn { relation, column: number };
            self.lineage.assignments.push((place, value));
        }
        unresolved
    }
}
