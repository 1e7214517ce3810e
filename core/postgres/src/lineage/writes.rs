//! Computes the lineage of INSERT, UPDATE, DELETE and MERGE.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::Relation;
use writ_model::lineage::{IndirectUse, SourceColumn};

use super::helpers::{column_number, is_column};
use super::{
    FromItemColumns, LineageAccumulator, LineageFromItem, LineagePass, LineageScope, TracedColumn,
};

impl<'a> LineagePass<'a> {
    /// Analyses a write, and returns the columns of its RETURNING list.
    pub(super) fn trace_write(
        &mut self,
        node: &'a Node,
        outer: Option<&LineageScope<'a, '_>>,
    ) -> Option<Vec<TracedColumn>> {
        let (relation, with) = match &node.node {
            Some(NodeEnum::InsertStmt(s)) => (s.relation.as_ref(), s.with_clause.as_ref()),
            Some(NodeEnum::UpdateStmt(s)) => (s.relation.as_ref(), s.with_clause.as_ref()),
            Some(NodeEnum::DeleteStmt(s)) => (s.relation.as_ref(), s.with_clause.as_ref()),
            Some(NodeEnum::MergeStmt(s)) => (s.relation.as_ref(), s.with_clause.as_ref()),
            _ => return None,
        };
        let target = relation?;

        let mut scope = LineageScope { items: Vec::new(), outer, ctes: Vec::new() };
        self.trace_ctes(with, &mut scope);
        let item = self.trace_range_var(target, &scope);
        let relation = match item.columns {
            FromItemColumns::Relation(relation) => Some(relation),
            _ => None,
        };
        scope.items.push(item);

        let returning = match &node.node {
            Some(NodeEnum::InsertStmt(insert)) => {
                self.trace_insert(insert, relation, &mut scope);
                &insert.returning_clause
            }
            Some(NodeEnum::UpdateStmt(update)) => {
                for from in &update.from_clause {
                    self.trace_from_item(from, &mut scope);
                }
                self.trace_set_list(relation, &update.target_list, &scope);
                let filter = update.where_clause.as_deref();
                self.trace_indirect_use(IndirectUse::Filter, filter, &scope);
                &update.returning_clause
            }
            Some(NodeEnum::DeleteStmt(delete)) => {
                for from in &delete.using_clause {
                    self.trace_from_item(from, &mut scope);
                }
                let filter = delete.where_clause.as_deref();
                self.trace_indirect_use(IndirectUse::Filter, filter, &scope);
                &delete.returning_clause
            }
            Some(NodeEnum::MergeStmt(merge)) => {
                if let Some(source) = &merge.source_relation {
                    self.trace_from_item(source, &mut scope);
                }
                self.trace_indirect_use(IndirectUse::Join, merge.join_condition.as_deref(), &scope);
                for clause in &merge.merge_when_clauses {
                    if let Some(NodeEnum::MergeWhenClause(clause)) = &clause.node {
                        let filter = clause.condition.as_deref();
                        self.trace_indirect_use(IndirectUse::Filter, filter, &scope);
                    }
                }
                &merge.returning_clause
            }
            _ => &None,
        };

        let returning = returning.as_ref()?;
        let columns = self.trace_select_list(&returning.exprs, &scope);
        self.lineage.outputs = columns.iter().map(|column| column.value.clone()).collect();
        Some(columns)
    }

    fn trace_insert(
        &mut self,
        insert: &'a pb::InsertStmt,
        target: Option<&Relation>,
        scope: &mut LineageScope<'a, '_>,
    ) {
        let source = insert.select_stmt.as_deref().and_then(|source| source.node.as_ref());
        let values = match source {
            Some(NodeEnum::SelectStmt(select)) => {
                // The source does not see the target.
                let outer = LineageScope {
                    items: Vec::new(),
                    outer: scope.outer,
                    ctes: std::mem::take(&mut scope.ctes),
                };
                let columns = self.trace_select(select, Some(&outer));
                scope.ctes = outer.ctes;
                self.lineage.partial |= columns.is_none();
                columns.unwrap_or_default()
            }
            _ => Vec::new(),
        };

        if let Some(target) = target {
            let named_numbers = insert.cols.iter().filter_map(|column| match &column.node {
                Some(NodeEnum::ResTarget(column)) => Some(column_number(target, &column.name)),
                _ => None,
            });
            let numbers: Vec<Option<i16>> = if insert.cols.is_empty() {
                target.columns.iter().map(|column| Some(column.number)).collect()
            } else {
                named_numbers.collect()
            };
            for (number, traced) in numbers.into_iter().zip(values) {
                let Some(column) = number else { continue };
                let assigned_column = SourceColumn { relation: target.oid, column };
                self.lineage.assignments.push((assigned_column, traced.value));
            }
        }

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

    fn trace_set_list(
        &mut self,
        target: Option<&Relation>,
        list: &'a [Node],
        scope: &LineageScope<'a, '_>,
    ) {
        for item in list {
            let Some(NodeEnum::ResTarget(column)) = &item.node else { continue };
            let mut sum = LineageAccumulator::new();
            self.trace_optional_expr(column.val.as_deref(), scope, &mut sum);
            let Some((relation, number)) =
                target.and_then(|t| Some((t.oid, column_number(t, &column.name)?)))
            else {
                self.lineage.partial = true;
                continue;
            };
            let identity = is_column(column.val.as_deref()) && column.indirection.is_empty();
            let place = SourceColumn { relation, column: number };
            self.lineage.assignments.push((place, sum.into_lineage(identity)));
        }
    }
}
