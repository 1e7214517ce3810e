//! Keeps a masked copy of a JSON document from replacing the real one.
//!
//! A client reads a document, changes one key, and saves the result. That result does not equal the mask, but it lacks
//! every value that the client could not see.

use std::collections::{BTreeMap, BTreeSet};

use pg_query::{Node, NodeEnum};
use writ_model::mask::{ColumnMask, DocumentKeys};
use writ_model::{MaskKind, Relation};

use super::{
    DOCUMENT_OVERWRITE_ERROR, MASK_OVERWRITE_ERROR, MaskedAssignment, NEW_VALUES_ALIAS,
    assigned_value_at, constant_text, raise_if_sql,
};
use crate::analyzer::MaskRewriter;
use crate::mask_sql::json_masks::{
    contains_mask_sql, is_array_of_scalars, steps_below, text_array_sql,
};
use crate::mask_sql::mask::{mask_sql, quote_ident};
use crate::mask_sql::mask_expressions::{is_constant, op};
use crate::masking::client_values::placeholder_number;
use crate::masking::self_assignment::is_target_column;
use crate::names::scope::RangeEntry;
use crate::syntax_tree::parse;

/// Returns the SQL that replaces the document `value`, which is assigned in the row `alias`. The column keeps its
/// document if the value equals the mask. The statement fails for any other copy of a mask.
pub(super) fn guard_sql(assignment: &MaskedAssignment<'_>, value: &str, alias: &str) -> String {
    let contains_mask = contains_mask_sql(value);
    if is_constant(assignment.mask) {
        return raise_if_sql(&contains_mask, MASK_OVERWRITE_ERROR, value);
    }

    // A driver may format `json` in its own way, so the documents are compared as `jsonb`.
    let column = format!("{}.{}", quote_ident(alias), quote_ident(&assignment.column.name));
    let shown = mask_sql(assignment.relation, &assignment.column, assignment.mask, &column);
    let shown = format!("({shown})::pg_catalog.jsonb");
    let given = format!("({value})::pg_catalog.jsonb");

    let is_copy = match &assignment.mask.kind {
        // A client that knows only some keys drops the others, and with them the sign that the document is masked.
        // Only null cannot be such a copy.
        MaskKind::HarmlessKeys { .. } => {
            let is_value = op(&given, "<>", "'null'::pg_catalog.jsonb");
            format!("({contains_mask} OR ({} AND {is_value}))", contains_mask_sql(&shown))
        }
        _ => contains_mask.clone(),
    };

    format!(
        "CASE WHEN CASE WHEN {contains_mask} THEN {} ELSE false END THEN {column} ELSE {} END",
        op(&given, "=", &shown),
        raise_if_sql(&is_copy, DOCUMENT_OVERWRITE_ERROR, value)
    )
}

/// Returns a condition that is true if `document` is an object or an array with an entry. Assigning an empty one to a key
/// is deliberate.
fn has_entries_sql(document: &str) -> String {
    let kind = format!("pg_catalog.jsonb_typeof({document})");
    format!(
        "CASE WHEN {} THEN {} WHEN {} THEN {} ELSE false END",
        op(&kind, "=", "'object'"),
        op(document, "<>", "'{}'::pg_catalog.jsonb"),
        op(&kind, "=", "'array'"),
        op(document, "<>", "'[]'::pg_catalog.jsonb"),
    )
}

impl MaskRewriter<'_> {
    /// Refuses `SET doc = doc || …` and `SET doc = jsonb_set(doc, …)` on a masked document. The analysis would refuse
    /// them too, but without naming the form that works.
    pub(crate) fn refuse_document_updates(
        &mut self,
        targets: &[Node],
        relation: &Relation,
        entry: &RangeEntry,
        masked: &BTreeMap<String, ColumnMask>,
    ) {
        for target in targets {
            let Some(NodeEnum::ResTarget(target)) = &target.node else { continue };
            let name = &target.name;
            let is_masked_document = masked.contains_key(name)
                && relation.column(name).is_some_and(|column| column.type_name == "jsonb");

            if is_masked_document
                && target.val.as_deref().is_some_and(|it| changes_column(it, name, entry))
            {
                self.refuse_rewrite(format!(
                    "the new value is computed from the masked document {name}; \
                     assign one key instead, as in SET {name}['beta'] = 'true'"
                ));
            }
        }
    }

    /// Checks each assignment to a key of a masked document, such as `SET settings['beta'] = 'true'`.
    pub(super) fn guard_document_keys(
        &mut self,
        targets: &mut [Node],
        relation: &Relation,
        alias: &str,
        masked: &BTreeMap<String, ColumnMask>,
    ) {
        for index in 0..targets.len() {
            let target = targets.get(index).and_then(|target| target.node.as_ref());
            let Some(NodeEnum::ResTarget(target)) = target else { continue };
            let Some(mask) = masked.get(&target.name) else { continue };
            let Some((last, parents)) = target.indirection.split_last() else { continue };
            let column = relation.column(&target.name).filter(|it| it.type_name == "jsonb");
            let Some(column) = column else { continue };

            // PostgreSQL fails if the path runs into a string or a number, which would reveal a hidden key (E3).
            if !parents.is_empty() && !leads_to_shown_object(mask, parents) {
                return self.refuse_rewrite(format!(
                    "the path into {} passes through a masked key or an array; ask for unmasked access, or replace all that the first key holds",
                    target.name
                ));
            }

            // It also fails if a negative index is beyond the start of an array, which would reveal its length.
            if may_be_negative_index(last) {
                return self.refuse_rewrite(format!(
                    "a subscript of the masked document {} must be a constant key or an index from 0, without a cast",
                    target.name
                ));
            }

            let given = format!("{NEW_VALUES_ALIAS}.c1");
            let mut is_copy = contains_mask_sql(&given);
            if may_be_partly_shown(mask, parents, last) {
                is_copy = format!("({is_copy} OR {})", has_entries_sql(&given));
            } else if matches!(mask.kind, MaskKind::HarmlessKeys { .. }) {
                // In this row, a harmless key can hold more than the mask shows.
                let name = format!("{}.{}", quote_ident(alias), quote_ident(&column.name));
                let shown = mask_sql(relation, column, mask, &name);
                let hides_data = contains_mask_sql(&value_at_sql(&shown, &target.indirection));
                let is_value = op(&given, "<>", "'null'::pg_catalog.jsonb");
                is_copy = format!("({is_copy} OR ({hides_data} AND {is_value}))");
            }

            let Some(value) = assigned_value_at(targets, index) else { continue };
            let guard = format!(
                "(SELECT {} FROM (SELECT (${})::pg_catalog.jsonb AS c1 OFFSET 0) AS {NEW_VALUES_ALIAS})",
                raise_if_sql(&is_copy, DOCUMENT_OVERWRITE_ERROR, &given),
                placeholder_number(0)
            );
            self.replace_assigned_value(targets, index, &guard, &[&value]);
        }
    }
}

/// Returns true if `value` applies operators or functions to `column` of the write's target, as their first argument.
fn changes_column(value: &Node, column: &str, target: &RangeEntry) -> bool {
    let operand = match &value.node {
        Some(NodeEnum::AExpr(operator)) => operator.lexpr.as_deref(),
        Some(NodeEnum::FuncCall(call)) => call.args.first(),
        Some(NodeEnum::CoalesceExpr(call)) => call.args.first(),
        _ => None,
    };
    operand.is_some_and(|it| {
        is_target_column(it, column, target) || changes_column(it, column, target)
    })
}

/// Returns true if the `subscripts` are constants that name an object with harmless keys.
fn leads_to_shown_object(mask: &ColumnMask, subscripts: &[Node]) -> bool {
    let MaskKind::HarmlessKeys { keys } = &mask.kind else { return false };
    constant_path(subscripts).is_some_and(|path| !steps_below(keys, &path).is_empty())
}

/// Returns true if the mask may show a part, but not all, of the value at the subscripts `parents` and `last`.
fn may_be_partly_shown(mask: &ColumnMask, parents: &[Node], last: &Node) -> bool {
    let MaskKind::HarmlessKeys { keys } = &mask.kind else { return false };
    let Some(parent) = constant_path(parents) else { return false };

    // An index can name any value below its parent.
    let steps = match constant_key(last) {
        Some(key) => BTreeSet::from([key]),
        None => steps_below(keys, &parent),
    };
    let mut paths = steps.into_iter().map(|step| DocumentKeys::child_path(&parent, step));
    paths.any(|path| !steps_below(keys, &path).is_empty() && !is_array_of_scalars(keys, &path))
}

fn may_be_negative_index(subscript: &Node) -> bool {
    subscript_text(subscript).is_none_or(|text| text.trim_start().starts_with('-'))
}

fn subscript_text(subscript: &Node) -> Option<String> {
    constant_text(bare_literal(subscript)?)
}

/// Returns the literal in a subscript, unless it has a cast. A cast can shorten a key, or make an index negative.
fn bare_literal(subscript: &Node) -> Option<&Node> {
    let Some(NodeEnum::AIndices(subscript)) = &subscript.node else { return None };
    subscript.uidx.as_deref().filter(|it| matches!(it.node, Some(NodeEnum::AConst(_))))
}

/// Returns the SQL for the part of `document` at the constant `subscripts`.
fn value_at_sql(document: &str, subscripts: &[Node]) -> String {
    let path: Vec<String> = subscripts.iter().filter_map(subscript_text).collect();
    op(&format!("({document})"), "#>", &text_array_sql(path.iter().map(String::as_str)))
}

fn constant_path(subscripts: &[Node]) -> Option<String> {
    let mut path = String::new();
    for subscript in subscripts {
        path = DocumentKeys::child_path(&path, constant_key(subscript)?);
    }
    Some(path)
}

fn constant_key(subscript: &Node) -> Option<&str> {
    let key = parse::string_constant(bare_literal(subscript)?)?;
    DocumentKeys::is_plain_key(key).then_some(key)
}
