//! Allows a masked column to be assigned its own value, as in `SET name = COALESCE($1, name)`.
//!
//! The value stays unchanged and nothing is revealed, so a masked principal may do this. Any
//! computation or condition on the value counts as a normal read. The exception is a test for NULL,
//! which the mask reveals anyway.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::mask::ColumnMask;
use writ_model::{Column, ColumnMasks, MaskKind, Relation};

use crate::analyzer::{Analyzer, DmlAnalyzer};
use crate::mask_sql::mask_expressions;
use crate::masking::mask_write_back::omission;
use crate::masking::{client_values, equality_filters};
use crate::names::scope::{RangeEntry, RangeSource};
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::Children;

/// The location that marks a temporary placeholder for the column's own value. No real location is
/// negative like this.
const PLACEHOLDER_LOCATION: i32 = -9;

/// Finds the parts of an expression that can become its result unchanged.
struct PassThroughParts<'c> {
    column: &'c Column,
    /// True if the mask already reveals whether the value is NULL.
    reveals_null: bool,
}

impl PassThroughParts<'_> {
    fn visit_pass_through_leaves(&self, node: &mut Node, take: &mut dyn FnMut(&mut Node)) {
        match node.node.as_mut() {
            Some(NodeEnum::ColumnRef(_) | NodeEnum::AConst(_)) => take(node),
            Some(NodeEnum::TypeCast(cast)) => {
                let type_name = cast.type_name.as_ref();
                let same = type_name.is_some_and(|to| {
                    equality_filters::is_lossless_cast(&self.column.type_name, to)
                });
                cast.arg
                    .as_deref_mut()
                    .filter(|_| same)
                    .into_iter()
                    .for_each(|arg| self.visit_pass_through_leaves(arg, take));
            }
            Some(NodeEnum::CollateClause(collated)) => {
                collated.arg.iter_mut().for_each(|arg| self.visit_pass_through_leaves(arg, take));
            }
            Some(NodeEnum::CoalesceExpr(first)) => {
                // Every argument but the last is tested for NULL.
                let skipped =
                    if self.reveals_null { 0 } else { first.args.len().saturating_sub(1) };
                first
                    .args
                    .iter_mut()
                    .skip(skipped)
                    .for_each(|arg| self.visit_pass_through_leaves(arg, take));
            }
            Some(NodeEnum::CaseExpr(case)) => {
                case.defresult
                    .iter_mut()
                    .for_each(|result| self.visit_pass_through_leaves(result, take));
                for when in &mut case.args {
                    if let Some(NodeEnum::CaseWhen(when)) = when.node.as_mut() {
                        when.result
                            .iter_mut()
                            .for_each(|result| self.visit_pass_through_leaves(result, take));
                    }
                }
            }
            _ => {}
        }
    }
}

impl DmlAnalyzer<'_, '_> {
    /// Analyses the SET list of a write, and protects its masked columns from write-back. `with` is the
    /// write's WITH clause.
    pub(crate) fn analyze_set_list(
        &mut self,
        targets: &mut Vec<Node>,
        (relation, entry): (Option<&Relation>, &RangeEntry),
        with: &mut Option<pb::WithClause>,
    ) {
        client_values::split_row_assignments(targets);
        let mut aside = Vec::new();
        self.visit_pass_through_set_values(targets, relation, &mut |node, column| {
            if is_target_column(node, column, entry) {
                let nothing =
                    pb::AConst { isnull: true, location: PLACEHOLDER_LOCATION, val: None };
                let nothing = Node { node: Some(NodeEnum::AConst(nothing)) };
                aside.push(std::mem::replace(node, nothing));
            }
        });
        targets.iter_mut().for_each(|target| target.children(self.analyzer));
        let mut aside = aside.into_iter();
        self.visit_pass_through_set_values(targets, relation, &mut |node, _| {
            let is_aside = matches!(&node.node, Some(NodeEnum::AConst(c)) if c.location == PLACEHOLDER_LOCATION);
            if let Some(own) = is_aside.then(|| aside.next()).flatten() {
                *node = own;
            }
        });
        let Some(relation) = relation else { return };
        if self.analyzer.rewriter.masks.is_some_and(ColumnMasks::is_for_limited_role) {
            return omission::omit_mask_assignments(
                self.analyzer,
                targets,
                (relation, entry),
                with,
            );
        }
        let masked = self.write_target_masks(relation);
        self.guard_set_list_write_back(targets, (relation, entry), &masked);
    }

    /// Returns true if `name IS NULL` tests a masked column of the write's target whose mask
    /// already reveals NULLs.
    pub(crate) fn is_null_test_revealed_by_mask(&mut self, test: &pb::NullTest) -> bool {
        let Analyzer { resolver, rewriter, .. } = self.analyzer;
        // A constant mask does not show NULL.
        let masks = rewriter.masks.filter(|masks| !masks.is_for_limited_role());
        let (Some(_), Some(tested)) = (masks, test.arg.as_deref()) else { return false };
        let entries = resolver.levels.last().map(|level| level.entries.clone()).unwrap_or_default();
        let Some(target) = entries.iter().find(|entry| entry.target) else { return false };
        let RangeSource::Relation { schema, name, .. } = &target.source else { return false };
        let Some(relation) = resolver.catalog.relation(schema, name) else {
            return false;
        };
        let masked = self.write_target_masks(relation);
        let shown = |column: &&Column| {
            masked.get(&column.name).is_some_and(|mask| mask_reveals_null(column, mask))
                && is_target_column(tested, &column.name, target)
        };
        relation.columns.iter().any(|column| shown(&column))
    }

    fn visit_pass_through_set_values(
        &mut self,
        targets: &mut [Node],
        relation: Option<&Relation>,
        take: &mut dyn FnMut(&mut Node, &str),
    ) {
        let Some(relation) = relation else { return };
        let masked = self.write_target_masks(relation);
        for target in targets {
            let Some(NodeEnum::ResTarget(target)) = target.node.as_mut() else { continue };
            let Some(column) = relation.column(&target.name) else { continue };
            let reveals_null =
                masked.get(&target.name).is_some_and(|mask| mask_reveals_null(column, mask));
            if let Some(value) = target.val.as_deref_mut().filter(|_| target.indirection.is_empty())
            {
                let parts = PassThroughParts { column, reveals_null };
                parts.visit_pass_through_leaves(value, &mut |node| take(node, &column.name));
            }
        }
    }
}

/// Returns true if a column's mask is NULL exactly when the value is NULL.
fn mask_reveals_null(column: &Column, mask: &ColumnMask) -> bool {
    mask.kind != MaskKind::Null && mask_expressions::redacted_text(column, mask).is_some()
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
