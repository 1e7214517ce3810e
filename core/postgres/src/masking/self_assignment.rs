//! Analyses SET lists, in which a masked column can keep its value.
//!
//! Two forms are no read of the column: `SET name = name` and `SET name = COALESCE($1, name)`. The rewrite removes
//! the client's reference from both. Any other use of a masked column in a SET list is refused.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::Relation;

use crate::analyzer::Analyzer;
use crate::masking::client_values;
use crate::masking::mask_write_back::omission;
use crate::names::scope::RangeEntry;
use crate::syntax_tree::nodes::is_const_or_param;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor};

impl Analyzer<'_> {
    /// Records the columns that the SET list `targets` reads. Then rewrites the list so that a
    /// client cannot save a mask that it was shown, such as `***`, over the real value.
    ///
    /// `relation` is the written table if that is known, `entry` is its FROM item, and `with` is
    /// the write's WITH clause.
    pub(crate) fn analyze_set_list(
        &mut self,
        targets: &mut Vec<Node>,
        relation: Option<&Relation>,
        entry: &RangeEntry,
        with: &mut Option<pb::WithClause>,
    ) {
        // `SET (a, b) = (x, y)` is handled as `SET a = x, b = y`.
        client_values::split_row_assignments(targets);

        // Rewritten SQL is analysed a second time to verify it, and only then is `references` set.
        // That pass visits every expression to record its column references, and rewrites nothing.
        if let Some(references) = &mut self.collector.references {
            references.note_write_back_guards(targets);
            for target in targets.iter_mut() {
                target.children(self);
            }
            return;
        }

        let masked = relation.map(|it| self.write_target_masks(it)).unwrap_or_default();
        if let Some(relation) = relation {
            self.rewriter.refuse_document_updates(targets, relation, entry, &masked);
        }

        // Record the reads. `analyze_assignment` does not count `SET a = a` as a read, whereas
        // `children` visits the whole expression.
        for target in targets.iter_mut() {
            match target.node.as_mut() {
                Some(NodeEnum::ResTarget(assignment)) if relation.is_some() => {
                    self.analyze_assignment(assignment, entry);
                }
                _ => target.children(self),
            }
        }

        let Some(relation) = relation else { return };
        omission::omit_mask_assignments(
            &mut self.rewriter,
            targets,
            relation,
            entry,
            &masked,
            with,
            &self.resolver,
        );
    }

    fn analyze_assignment(&mut self, assignment: &mut pb::ResTarget, entry: &RangeEntry) {
        let value =
            if assignment.indirection.is_empty() { assignment.val.as_deref() } else { None };
        if value.is_some_and(|value| is_target_column(value, &assignment.name, entry)) {
            return;
        }

        match value.and_then(|value| coalesced_value(value, &assignment.name, entry)) {
            Some(given) => self.node(&mut given.clone()),
            None => assignment.children(self),
        }
    }
}

/// Returns `given` if `value` is `COALESCE(given, column)` with a constant or a parameter. Clients use
/// this form to change only some columns.
pub(crate) fn coalesced_value<'v>(
    value: &'v Node,
    column: &str,
    target: &RangeEntry,
) -> Option<&'v Node> {
    let Some(NodeEnum::CoalesceExpr(coalesce)) = &value.node else { return None };
    let [given, own] = coalesce.args.as_slice() else { return None };
    (is_const_or_param(given) && is_target_column(own, column, target)).then_some(given)
}

/// Returns true if `value` is a reference to `column` of the write's target.
pub(crate) fn is_target_column(value: &Node, column: &str, target: &RangeEntry) -> bool {
    let Some(NodeEnum::ColumnRef(named)) = &value.node else { return false };
    let named: Option<Vec<&str>> = named.fields.iter().map(parse::as_string).collect();
    match named.as_deref() {
        Some([name]) => *name == column,
        Some([table, name]) => *table == target.alias && *name == column,
        Some([schema, table, name]) => {
            [*schema, *table, *name] == [&target.schema, &target.alias, column]
        }
        _ => false,
    }
}
