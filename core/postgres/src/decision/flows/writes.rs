//! Records what INSERT, UPDATE and MERGE store, and finds the sources of RETURNING.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_decision::flows::{Row, Sources, TableName, ValueForm};

use super::FlowTracer;
use crate::syntax_tree::nodes::assigned_columns;

/// The table that a statement changes.
struct TargetTable {
    table: TableName,
    alias: String,
}

impl FlowTracer<'_> {
    pub(super) fn trace_insert(&mut self, insert: &mut pb::InsertStmt) -> Row {
        let Some(target) = self.write_target(insert.relation.as_ref()) else {
            return Row::default();
        };

        self.in_new_scope(insert.with_clause.as_mut(), |tracer| {
            let values = tracer.trace_optional_statement(insert.select_stmt.as_deref_mut());
            let inserted = tracer.insert_row(&target.table, &insert.cols, &values);

            tracer.add_target_to_scope(&target);
            if let Some(conflict) = &mut insert.on_conflict_clause {
                tracer.scope.add_record("excluded", inserted);
                tracer.trace_assignments(&target.table, &mut conflict.target_list);
            }
            tracer.trace_returning(insert.returning_clause.as_mut(), &target, &Row::default())
        })
    }

    pub(super) fn trace_update(&mut self, update: &mut pb::UpdateStmt) -> Row {
        let Some(target) = self.write_target(update.relation.as_ref()) else {
            return Row::default();
        };

        self.in_new_scope(update.with_clause.as_mut(), |tracer| {
            tracer.add_target_to_scope(&target);
            let others = tracer.add_from_items(&mut update.from_clause);
            tracer.trace_assignments(&target.table, &mut update.target_list);
            tracer.trace_returning(update.returning_clause.as_mut(), &target, &others)
        })
    }

    pub(super) fn trace_delete(&mut self, delete: &mut pb::DeleteStmt) -> Row {
        let Some(target) = self.write_target(delete.relation.as_ref()) else {
            return Row::default();
        };

        self.in_new_scope(delete.with_clause.as_mut(), |tracer| {
            let others = tracer.add_from_items(&mut delete.using_clause);
            tracer.trace_returning(delete.returning_clause.as_mut(), &target, &others)
        })
    }

    pub(super) fn trace_merge(&mut self, merge: &mut pb::MergeStmt) -> Row {
        let Some(target) = self.write_target(merge.relation.as_ref()) else {
            return Row::default();
        };

        self.in_new_scope(merge.with_clause.as_mut(), |tracer| {
            let mut source = tracer.add_from_item(merge.source_relation.as_deref_mut());
            for clause in &mut merge.merge_when_clauses {
                let Some(NodeEnum::MergeWhenClause(clause)) = &mut clause.node else { continue };
                tracer.trace_merge_action(clause, &target);
            }

            // In MERGE, `RETURNING *` lists the source before the target.
            source.forget_positions();
            tracer.trace_returning(merge.returning_clause.as_mut(), &target, &source)
        })
    }

    fn trace_merge_action(&mut self, clause: &mut pb::MergeWhenClause, target: &TargetTable) {
        // An INSERT sees only the source.
        if clause.command_type() == pb::CmdType::CmdInsert {
            let values = self.trace_expression_list(&mut clause.values);
            self.insert_row(&target.table, &clause.target_list, &values);
            return;
        }

        self.scope.enter();
        self.add_target_to_scope(target);
        self.trace_assignments(&target.table, &mut clause.target_list);
        self.scope.leave();
    }

    fn write_target(&mut self, relation: Option<&pb::RangeVar>) -> Option<TargetTable> {
        let relation = relation?;
        let alias = relation.alias.as_ref().map_or(&relation.relname, |alias| &alias.aliasname);

        let table = self.resolve_relation(relation);
        if self.is_plain_view(&table) {
            let earlier_reads = self.read_relations.len();
            let row = self.with_real_values(|tracer| tracer.read_table(&table));
            self.trace.note_written_columns(&table, row);

            // The facts lack the tables that stored code writes, and only such code gets real values.
            if self.form == ValueForm::Real {
                let bases = self.read_relations.split_off(earlier_reads);
                self.trace.note_tables_behind_view(&table, bases);
            }
        }
        Some(TargetTable { table, alias: alias.clone() })
    }

    fn add_target_to_scope(&mut self, target: &TargetTable) -> Row {
        let row = self.read_table(&target.table);
        self.scope.add_table(&target.alias, row.clone());
        row
    }

    /// Stores `values` in the listed `columns`, or in the table's first ones. Returns the inserted row.
    fn insert_row(&mut self, table: &TableName, columns: &[Node], values: &Row) -> Row {
        let targets = match columns {
            [] => self.trace.table_row(table, self.form),
            listed => Row::from_names(assigned_columns(listed)),
        };
        self.trace.insert(table, &targets, values)
    }

    /// Records a SET list.
    fn trace_assignments(&mut self, table: &TableName, assignments: &mut [Node]) {
        for assignment in assignments {
            let Some(NodeEnum::ResTarget(assignment)) = &mut assignment.node else { continue };
            let Some(value) = assignment.val.as_deref_mut() else { continue };

            let mut sources = self.trace_assigned_value(value);
            // A subscript can be the key of a JSON object.
            sources.add(&self.trace_value(&mut assignment.indirection));
            self.trace.store(table, Some(&assignment.name), &sources);
        }
    }

    /// Returns the sources of one column's value, which can be part of `(a, b) = (…)`.
    fn trace_assigned_value(&mut self, value: &mut Node) -> Sources {
        let Some(NodeEnum::MultiAssignRef(part)) = &mut value.node else {
            return self.trace_value(value);
        };

        let position = usize::try_from(part.colno - 1).unwrap_or_default();
        let row = match part.source.as_deref_mut().and_then(|it| it.node.as_mut()) {
            Some(NodeEnum::RowExpr(row)) => self.trace_expression_list(&mut row.args),
            Some(NodeEnum::SubLink(link)) => {
                self.trace_optional_statement(link.subselect.as_deref_mut())
            }
            _ => Row::unknown(self.trace.unknown_sources()),
        };
        row.sources_at(position)
    }

    /// Returns the result of RETURNING. `others` has the columns of the statement's other tables.
    fn trace_returning(
        &mut self,
        returning: Option<&mut pb::ReturningClause>,
        target: &TargetTable,
        others: &Row,
    ) -> Row {
        let Some(returning) = returning else { return Row::default() };

        // The target is read again, because it now has the stored values.
        self.scope.enter();
        let mut input = self.add_target_to_scope(target);
        let renamed = returning.options.iter().filter_map(|option| match &option.node {
            Some(NodeEnum::ReturningOption(option)) => Some(option.value.as_str()),
            _ => None,
        });
        for alias in ["old", "new"].into_iter().chain(renamed) {
            if self.scope.row_of(alias).is_none() {
                self.scope.add_record(alias, input.clone());
            }
        }

        input.append(others);
        let row = self.trace_select_list(&mut returning.exprs, &input);
        self.scope.leave();
        row
    }
}
