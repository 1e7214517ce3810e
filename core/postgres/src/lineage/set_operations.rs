//! Computes the lineage of the queries that combine rows by position: set operations and VALUES.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::lineage::{Derivation, IndirectUse};

use super::{LineageAccumulator, LineagePass, LineageScope, TracedColumn, hashes};

impl<'a> LineagePass<'a> {
    /// Returns the output columns of a UNION, INTERSECT or EXCEPT, or `None` if an operand cannot
    /// be followed.
    pub(super) fn trace_set_operation(
        &mut self,
        select: &pb::SelectStmt,
        left_query: &'a pb::SelectStmt,
        right_query: &'a pb::SelectStmt,
        scope: &LineageScope<'a, '_>,
    ) -> Option<Vec<TracedColumn>> {
        // Both operands are traced even if one fails, so that the other's uses are recorded.
        let left_columns = self.trace_select(left_query, Some(scope));
        let right_columns = self.trace_select(right_query, Some(scope));
        let mut left_columns = left_columns?;
        let mut right_columns = right_columns?;
        if self.checks_hashes {
            hashes::pad_columns(&mut left_columns, &mut right_columns);
        }

        // The columns are paired by position, and take their names from the left operand.
        self.lineage.is_positional = true;
        let is_union_all = select.all && select.op() == pb::SetOperation::SetopUnion;
        let mut columns: Vec<TracedColumn> = Vec::with_capacity(left_columns.len());
        for (left, right) in left_columns.into_iter().zip(right_columns) {
            let is_identity = left.value.derivation == Derivation::Identity
                && right.value.derivation == Derivation::Identity;
            let mut sum = LineageAccumulator::new();
            self.add_sources(&mut sum, &left.value);
            self.add_sources(&mut sum, &right.value);
            if !is_union_all
                || hashes::have_different_forms(self.mask_lookup(), &left.value, &right.value)
            {
                hashes::mark_if_never_equal(self, &left.value, &right.value, &mut sum);
            }
            columns.push(TracedColumn { name: left.name, value: sum.into_lineage(is_identity) });
        }

        // Every operation except UNION ALL compares whole rows.
        if !is_union_all {
            for column in &columns {
                self.record_indirect_value_uses(IndirectUse::Group, &column.value);
            }
        }
        Some(columns)
    }

    pub(super) fn trace_values_lists(
        &mut self,
        lists: &'a [Node],
        scope: &LineageScope<'a, '_>,
    ) -> Vec<TracedColumn> {
        let mut sums: Vec<LineageAccumulator> = Vec::new();
        for list in lists {
            let Some(NodeEnum::List(list)) = &list.node else { continue };
            for (at, item) in list.items.iter().enumerate() {
                if sums.len() <= at {
                    sums.push(LineageAccumulator::new());
                }
                if let Some(sum) = sums.get_mut(at) {
                    self.trace_expr(item, scope, sum);
                }
            }
        }

        let column = |(at, sum): (usize, LineageAccumulator)| TracedColumn {
            name: format!("column{}", at + 1),
            value: sum.into_lineage(false),
        };
        sums.into_iter().enumerate().map(column).collect()
    }
}
