//! Keeps the value of a column with a constant mask, without naming the column (E7).
//!
//! The assignment of such a mask is omitted. The edge recognizes a mask in a literal, or in a parameter at Bind.
//! PostgreSQL compares every other value with the mask, and the statement fails if they are equal.

use std::collections::BTreeMap;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::mask::ColumnMask;
use writ_model::{Column, MaskKind, Relation};

use super::{SetListExtent, constant_text, numbers, strip_casts, strip_type_modifier};
use crate::analyzer::{MaskRewriter, NameResolver};
use crate::hints::ParameterValues;
use crate::mask_sql::mask::{parse_expression, quote_ident};
use crate::mask_sql::mask_expressions;
use crate::mask_sql::write_back::{MaskWriteBack, OmissionRule};
use crate::masking::self_assignment::{coalesced_value, is_target_column};
use crate::names::scope::RangeEntry;
use crate::syntax_tree::parse;

impl MaskWriteBack {
    /// Returns true if the assignment of `value` is a candidate for omission. `None` stands for NULL.
    #[must_use]
    pub fn may_omit_value(&self, value: Option<&str>) -> bool {
        let Some(rule) = self.omission else { return false };
        match (value, self.mask.as_deref()) {
            (None, mask) => rule.keeps_on_null || mask.is_none(),
            (Some(_), None) => false,
            (Some(value), Some(mask)) => {
                mask_expressions::trim_padding(value) == mask
                    || (!rule.is_text && is_spelling_of_mask(value, mask))
            }
        }
    }
}

/// Returns true if a driver may write the constant `mask` as `value`.
fn is_spelling_of_mask(value: &str, mask: &str) -> bool {
    let is_zero = |text: &str| text.contains('0') && !text.contains(|c| matches!(c, '1'..='9'));
    match mask {
        "false" => ["f", "false", "0"].contains(&value.to_ascii_lowercase().as_str()),
        "" => value == "\\x",
        // In the session's time zone it may be the day before.
        "1900-01-01 00:00:00+00" => {
            value.starts_with("1900-01-01") || value.starts_with("1899-12-31")
        }
        _ if mask.starts_with("1900-01-01") => {
            value.strip_prefix("1900-01-01").is_some_and(|time| {
                time.split(['+', '-']).take(1).all(|it| it.is_empty() || is_zero(it) || it == " ")
            })
        }
        // Numbers and intervals.
        "0" => is_zero(value),
        // Times, addresses and UUIDs.
        _ => {
            is_zero(mask)
                && is_zero(value.trim_end_matches("/32"))
                && !value.contains(|c: char| c.is_ascii_alphabetic())
        }
    }
}

/// An assignment to a masked column that may be omitted.
struct Candidate {
    index: usize,
    column: Column,
    write_back: MaskWriteBack,
    /// True if the value is known to be the mask, or to select the column's own value.
    is_unchanged: bool,
}

impl Candidate {
    /// Returns true for `COALESCE(value, column)`, with which a client changes only some columns.
    fn is_coalesce_update(&self) -> bool {
        self.write_back.omission.is_some_and(|rule| rule.keeps_on_null)
    }
}

/// Keeps an UPDATE from saving the masks that the client was shown, such as `***`, over real
/// values.
///
/// An assignment that is known to leave a masked column unchanged is removed from the SET list
/// `targets`. The others get a guard, which compares the value with the mask at run time. `entry`
/// is the FROM item of the written `relation`, and `with` is the statement's WITH clause.
pub(crate) fn omit_mask_assignments(
    rewriter: &mut MaskRewriter<'_>,
    targets: &mut Vec<Node>,
    relation: &Relation,
    entry: &RangeEntry,
    masked: &BTreeMap<String, ColumnMask>,
    with: &mut Option<pb::WithClause>,
    resolver: &NameResolver<'_>,
) {
    let extent = SetListExtent::from_set_list(resolver.catalog, targets, relation);
    let assigned = numbers::assigned_numbers(targets, relation, entry, masked, extent);
    rewriter.assigned_numbers.extend(assigned);

    // A self-assignment is `SET a = a`. A candidate assigns a literal or parameter that may be the
    // column's mask.
    let (self_assignments, candidates) =
        find_omittable_assignments(rewriter, targets, relation, entry, masked, resolver);
    rewriter.guard_set_list_write_back(targets, relation, entry, masked, resolver);

    // Self-assignments are always omitted. A candidate such as 0 may be real data, so its omission
    // depends on how much of the row is assigned.
    let extent = SetListExtent::from_set_list(resolver.catalog, targets, relation);
    let omissions = decide_omissions(candidates, extent);
    rewriter.write_backs.extend(omissions.write_backs);
    let omitted = [self_assignments, omissions.indexes].concat();
    if omitted.is_empty() {
        return;
    }
    rewriter.is_changed = true;
    remove_assignments(targets, &omitted);

    // If no assignment is left, another column is assigned to itself. The statement must still lock
    // its rows, fire its triggers and report its count.
    if targets.is_empty() {
        let is_plain = |column: &&Column| !column.generated && !masked.contains_key(&column.name);
        if let Some(column) = relation.columns.iter().rfind(is_plain) {
            targets.extend(build_self_assignment(column, entry));
        }
    }

    // PostgreSQL rejects an empty SET list. It also rejects a parameter that the statement does not
    // mention, so the parameters of the omitted assignments move into an unused CTE.
    const NOTHING_TO_CHANGE: &str = "the statement only assigns masks, so it would change nothing";
    if targets.is_empty() {
        rewriter.refuse_rewrite(NOTHING_TO_CHANGE);
        return;
    }
    let added_cte = add_cte_for_unused_parameters(&omissions.unused_parameters, with);
    if added_cte.is_none() {
        rewriter.refuse_rewrite(NOTHING_TO_CHANGE);
    }
}

/// Finds the assignments to masked columns that may be removed from the SET list `targets`, because
/// the client only sends back what it was shown.
///
/// Returns the indexes of the self-assignments (`SET a = a`), and the candidates: assignments of a
/// literal or parameter that may equal the column's constant mask, such as `***`. Values of the
/// form `COALESCE(value, column)` are rewritten in place.
fn find_omittable_assignments(
    rewriter: &mut MaskRewriter<'_>,
    targets: &mut [Node],
    relation: &Relation,
    entry: &RangeEntry,
    masked: &BTreeMap<String, ColumnMask>,
    resolver: &NameResolver<'_>,
) -> (Vec<usize>, Vec<Candidate>) {
    let mut self_assignments = Vec::new();
    let mut candidates = Vec::new();
    for (index, target) in targets.iter_mut().enumerate() {
        let Some(NodeEnum::ResTarget(target)) = target.node.as_mut() else { continue };
        let Some(column) = relation.column(&target.name) else { continue };
        let Some(mask) = masked.get(&target.name) else { continue };
        let assigns_part_of_column = !target.indirection.is_empty();
        if assigns_part_of_column {
            continue;
        }
        let Some(value) = target.val.as_deref_mut() else { continue };

        if is_target_column(value, &column.name, entry) {
            self_assignments.push(index);
        } else if mask_expressions::is_constant(mask) {
            let candidate =
                prepare_omission_candidate(rewriter, index, column, mask, value, entry, resolver);
            let Some(candidate) = candidate else { continue };
            if candidate.is_unchanged && candidate.is_coalesce_update() {
                // The caller removes this assignment, but first builds the run-time checks of the
                // others. Those count a mask in another column as evidence, so this value is
                // replaced with DEFAULT, which they ignore.
                value.node = Some(NodeEnum::SetToDefault(Box::default()));
            }
            candidates.push(candidate);
        }
    }
    (self_assignments, candidates)
}

/// Decides which of the candidates to omit from their SET list.
fn decide_omissions(candidates: Vec<Candidate>, extent: SetListExtent) -> Omissions {
    let omits_ordinary_values = ordinary_values_count_as_masks(&candidates, extent);

    let mut omissions = Omissions::default();
    for candidate in candidates {
        let may_be_intended = candidate.write_back.is_ordinary_value && !omits_ordinary_values;
        if candidate.is_unchanged && !may_be_intended {
            omissions.omit(candidate);
        } else if candidate.write_back.parameter.is_some() {
            // The edge examines the parameter's value at Bind.
            omissions.write_backs.push(candidate.write_back);
        }
    }
    omissions
}

/// Returns true if an ordinary value such as 0 counts as a mask in this SET list. It does so only
/// beside another mask, or if the whole row is saved.
fn ordinary_values_count_as_masks(candidates: &[Candidate], extent: SetListExtent) -> bool {
    let is_mask =
        |candidate: &&Candidate| candidate.is_unchanged && !candidate.is_coalesce_update();
    let mask_count = candidates.iter().filter(is_mask).count();
    mask_count > 1 || extent == SetListExtent::WholeRow
}

/// The result of [`decide_omissions`].
#[derive(Default)]
struct Omissions {
    /// The positions of the omitted assignments in the SET list.
    indexes: Vec<usize>,
    /// The parameters of the omitted assignments, each with a cast to its type.
    unused_parameters: Vec<String>,
    /// The possible write-backs to report.
    write_backs: Vec<MaskWriteBack>,
}

impl Omissions {
    /// Records that the candidate's assignment is omitted.
    fn omit(&mut self, Candidate { index, column, write_back, .. }: Candidate) {
        self.indexes.push(index);
        if let Some(number) = write_back.parameter {
            let type_name = strip_type_modifier(&column.type_name);
            self.unused_parameters.push(format!("${number}::{type_name}"));
        }

        // The value is now known to count as a mask, so nothing remains to be examined at Bind.
        let decided = MaskWriteBack { is_ordinary_value: false, parameter: None, ..write_back };
        self.write_backs.push(decided);
    }
}

/// Checks whether `SET column = value` may just send back the column's constant mask, such as
/// `***`. Such an assignment is a candidate for removal from the SET list, where it has the
/// position `index`.
///
/// Returns `None` unless the value is a literal or a parameter, possibly inside `COALESCE(value,
/// column)`. That form is rewritten in place, or else the statement is refused.
fn prepare_omission_candidate(
    rewriter: &mut MaskRewriter<'_>,
    index: usize,
    column: &Column,
    mask: &ColumnMask,
    value: &mut Node,
    entry: &RangeEntry,
    resolver: &NameResolver<'_>,
) -> Option<Candidate> {
    // Clients write `COALESCE(value, column)` to keep the column if the value is NULL. The
    // rewritten SQL must not read a column with a constant mask, so this becomes `COALESCE(value,
    // mask)`.
    let coalesced = coalesced_value(value, &column.name, entry).cloned();
    let keeps_on_null = coalesced.is_some();
    if let Some(first_argument) = coalesced {
        let Some(without_column) = coalesce_with_mask(first_argument, column, mask) else {
            rewriter.refuse_rewrite(format!(
                "COALESCE cannot keep the value of the masked column {}; assign the column only when it changes",
                column.name
            ));
            return None;
        };
        value.node = Some(without_column);
        rewriter.is_changed = true;
    }

    // Find the literal or parameter that the client gave.
    let is_plain = matches!(strip_casts(value), Some(NodeEnum::AConst(_) | NodeEnum::ParamRef(_)));
    let given = match &value.node {
        Some(NodeEnum::CoalesceExpr(coalesce)) if keeps_on_null => coalesce.args.first()?,
        _ if is_plain => &*value,
        _ => return None,
    };

    // `write_back` describes how to recognize the mask. `is_unchanged` is true if the given value
    // is already known to be the mask, or a NULL that keeps the column.
    let write_back = omittable_write_back(given, column, mask, keeps_on_null)?;
    let is_unchanged =
        leaves_column_unchanged(given, &write_back, &resolver.names.hints.parameters);
    Some(Candidate { index, column: column.clone(), write_back, is_unchanged })
}

/// Returns true if the literal or parameter `given` is known to be the mask, or to select the
/// column's own value. A literal is compared here. For a parameter, `parameters` gives the result.
fn leaves_column_unchanged(
    given: &Node,
    write_back: &MaskWriteBack,
    parameters: &ParameterValues,
) -> bool {
    let is_null = matches!(strip_casts(given), Some(NodeEnum::AConst(constant)) if constant.isnull);
    match write_back.parameter {
        Some(number) => match parameters {
            ParameterValues::KeepColumns(kept) => {
                kept.contains(&(number, write_back.column.clone()))
            }
            _ => false,
        },
        None if is_null => write_back.may_omit_value(None),
        None => constant_text(given).is_some_and(|text| write_back.may_omit_value(Some(&text))),
    }
}

/// Returns what is needed to recognize a write-back, in which a client saves the constant mask that
/// it was shown, such as `***`, over the real value of `column`.
///
/// `given` is the assigned literal or parameter. `keeps_on_null` is true if the client wrote
/// `COALESCE(given, column)`. Returns `None` only for an invalid parameter number.
fn omittable_write_back(
    given: &Node,
    column: &Column,
    mask: &ColumnMask,
    keeps_on_null: bool,
) -> Option<MaskWriteBack> {
    let mask_text = match mask.kind {
        MaskKind::Null => None,
        _ => mask_expressions::redacted_text(column, mask),
    };
    let parameter = match strip_casts(given) {
        Some(NodeEnum::ParamRef(parameter)) => Some(u32::try_from(parameter.number).ok()?),
        _ => None,
    };

    // A mask is an ordinary value if a client could mean it as data, such as 0. That includes NULL,
    // which is the mask that has no text.
    let is_ordinary_value = mask_text.as_deref().is_none_or(mask_expressions::could_be_real_value);
    let is_text = mask_expressions::is_text(&column.type_name);
    Some(MaskWriteBack {
        column: column.name.clone(),
        parameter,
        is_ordinary_value,
        mask: mask_text,
        omission: Some(OmissionRule { is_text, keeps_on_null }),
    })
}

/// Returns `COALESCE(given, mask)`, unless the mask is also an ordinary value. A NULL that the edge does not see,
/// as in EXECUTE, then becomes the mask and is rejected.
fn coalesce_with_mask(given: Node, column: &Column, mask: &ColumnMask) -> Option<NodeEnum> {
    let text = mask_expressions::redacted_text(column, mask)?;
    if mask.kind != MaskKind::Redact || mask_expressions::could_be_real_value(&text) {
        return None;
    }

    let type_name = mask_expressions::qualified_type(&column.type_name);
    let constant = format!("{}::{type_name}", mask_expressions::quote_literal(&text));
    let args = vec![given, Node { node: Some(parse_expression(&constant)?) }];
    Some(NodeEnum::CoalesceExpr(Box::new(pb::CoalesceExpr { args, ..Default::default() })))
}

fn build_self_assignment(column: &Column, entry: &RangeEntry) -> Option<Node> {
    let value =
        parse_expression(&format!("{}.{}", quote_ident(&entry.alias), quote_ident(&column.name)))?;
    let val = Some(Box::new(Node { node: Some(value) }));
    let target = pb::ResTarget { name: column.name.clone(), val, ..Default::default() };
    Some(Node { node: Some(NodeEnum::ResTarget(Box::new(target))) })
}

/// Adds a CTE that never runs. PostgreSQL rejects a parameter that the statement does not mention.
fn add_cte_for_unused_parameters(
    parameters: &[String],
    with: &mut Option<pb::WithClause>,
) -> Option<()> {
    if !parameters.is_empty() {
        let ctes = &mut with.get_or_insert_default().ctes;
        let text = format!(
            "WITH writ_omitted_{} AS (SELECT {}) SELECT",
            ctes.len(),
            parameters.join(", ")
        );
        ctes.append(&mut parse::parse_query(&text).ok()?.with_clause?.ctes);
    }
    Some(())
}

/// Returns the values of an INSERT's query, if it lists exactly one row.
pub(crate) fn single_values_row(query: Option<&Node>) -> Option<&[Node]> {
    let Some(NodeEnum::SelectStmt(select)) = &query?.node else { return None };
    match select.values_lists.as_slice() {
        [Node { node: Some(NodeEnum::List(row)) }] => Some(row.items.as_slice()),
        _ => None,
    }
}

/// Rewrites `SET column = excluded.column` in an upsert to assign the inserted value directly, if
/// the column's mask is a constant such as `***`.
///
/// A client may send that mask back, and it must not overwrite the real value. The assignment can
/// be omitted only if it has a literal or parameter, and not if it has `excluded`. `targets`
/// is the SET list, and `row` holds the INSERT's values for `columns`.
pub(crate) fn inline_excluded_values(
    rewriter: &mut MaskRewriter<'_>,
    targets: &mut [Node],
    relation: &Relation,
    masked: &BTreeMap<String, ColumnMask>,
    columns: &[String],
    row: &[Node],
    resolver: &NameResolver<'_>,
) {
    for target in targets {
        // Only `SET column = excluded.column` qualifies.
        let Some(NodeEnum::ResTarget(target)) = target.node.as_mut() else { continue };
        let Some(value) = target.val.as_deref() else { continue };
        let Some(NodeEnum::ColumnRef(reference)) = &value.node else { continue };
        if parse::strings(&reference.fields) != ["excluded", target.name.as_str()] {
            continue;
        }

        // Only a literal or a parameter can be recognized as a mask.
        let Some(position) = columns.iter().position(|name| *name == target.name) else { continue };
        let Some(proposed) = row.get(position) else { continue };
        if !matches!(strip_casts(proposed), Some(NodeEnum::AConst(_) | NodeEnum::ParamRef(_))) {
            continue;
        }

        // `excluded` holds the row after triggers have run, which may differ from the proposed one.
        let has_constant_mask = masked.get(&target.name).is_some_and(mask_expressions::is_constant);
        if has_constant_mask && !trigger_may_change_column(resolver, relation, &target.name) {
            target.val = Some(Box::new(proposed.clone()));
            rewriter.is_changed = true;
        }
    }
}

/// Returns true if a trigger may change the proposed value of a column.
fn trigger_may_change_column(
    resolver: &NameResolver<'_>,
    relation: &Relation,
    column: &str,
) -> bool {
    let catalog = resolver.catalog;
    let triggers = catalog
        .relation_hooks(relation.oid)
        .filter(|it| it.event == writ_model::implicit_code::HookEvent::Trigger);
    triggers.into_iter().any(|hook| {
        let body = catalog.function_body(hook.function).and_then(|it| it.body.as_deref());
        body.is_none_or(|body| body.to_lowercase().contains(&column.to_lowercase()))
    })
}

/// Removes the assignments at the indexes `omitted` from a SET list.
fn remove_assignments(targets: &mut Vec<Node>, omitted: &[usize]) {
    let assignments = std::mem::take(targets);
    for (index, assignment) in assignments.into_iter().enumerate() {
        if !omitted.contains(&index) {
            targets.push(assignment);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masks_are_recognized_after_drivers_reformat_them() {
        let uuid = "00000000-0000-0000-0000-000000000000";
        for (value, mask, expected) in [
            ("0.00", "0", true),
            ("$0.00", "0", true),
            ("P0M0DT0.000000S", "0", true),
            ("0 days 0.000000 seconds", "0", true),
            ("0.01", "0", false),
            ("NaN", "0", false),
            ("f", "false", true),
            ("t", "false", false),
            ("1899-12-31 19:03:58-04:56:02", "1900-01-01 00:00:00+00", true),
            ("1899-12-31", "1900-01-01", false),
            ("1900-01-01T00:00:00.000", "1900-01-01 00:00:00", true),
            ("1900-01-01 12:00:00", "1900-01-01 00:00:00", false),
            ("0.0.0.0/32", "0.0.0.0", true),
            ("00000000000000000000000000000000", uuid, true),
            ("0000000D-0000-0000-0000-000000000000", uuid, false),
            ("0", "\"***\"", false),
        ] {
            assert_eq!(is_spelling_of_mask(value, mask), expected, "{value}");
        }
    }
}
