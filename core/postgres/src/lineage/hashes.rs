//! Finds the uses of a hashed column that give a wrong answer (E10).
//!
//! Equal values have equal hashes, so equality, joins, grouping and counting are exact. In this pass, an exact test or
//! count has no sources. Any other operation on a hash marks its result as computed, and only such results are reported.

use std::collections::BTreeSet;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::lineage::SourceColumn;
use writ_model::mask::MaskMisuse;

use super::masked::find_masked_column;
use super::{LineageAccumulator, LineagePass, LineageScope};
use crate::mask_sql::mask_expressions::{HashForm, hash_form, is_text};
use crate::syntax_tree::parse;

/// The functions that only select or nest values, and `lower`, which leaves a hash as it is. A name that starts with
/// `jsonb` is listed with `json`.
#[rustfmt::skip]
const HASH_PRESERVING_FUNCTIONS: &[&str] = &[
    "any_value", "array_agg", "array_to_json", "first_value", "json_agg", "json_build_array", "json_build_object",
    "json_object_agg", "lag", "last_value", "lead", "lower", "nth_value", "pg_typeof", "row_to_json", "text", "to_json",
    "to_jsonb", "unnest",
];

/// Adds an operator, a call or a cast to `sum`. Returns false for any other expression, which the usual rules cover.
pub(super) fn trace_operation<'a>(
    pass: &mut LineagePass<'a>,
    expression: &'a NodeEnum,
    scope: &LineageScope<'a, '_>,
    sum: &mut LineageAccumulator,
) -> bool {
    match expression {
        NodeEnum::AExpr(operator) => trace_operator(pass, operator, scope, sum),
        NodeEnum::SubLink(link) if link.testexpr.is_some() => {
            trace_subquery_test(pass, link, scope, sum)
        }
        NodeEnum::TypeCast(cast) => trace_cast(pass, cast, scope, sum),
        NodeEnum::FuncCall(call) => trace_call(pass, call, scope, sum),
        _ => return false,
    }
    true
}

/// Adds an operator and its operands to `sum`.
fn trace_operator<'a>(
    pass: &mut LineagePass<'a>,
    operator: &'a pb::AExpr,
    scope: &LineageScope<'a, '_>,
    sum: &mut LineageAccumulator,
) {
    use pb::AExprKind as K;

    let mut left = LineageAccumulator::new();
    let mut right = LineageAccumulator::new();
    pass.trace_optional_expr(operator.lexpr.as_deref(), scope, &mut left);
    pass.trace_optional_expr(operator.rexpr.as_deref(), scope, &mut right);

    let compares = matches!(
        operator.kind(),
        K::AexprOp
            | K::AexprIn
            | K::AexprOpAny
            | K::AexprOpAll
            | K::AexprDistinct
            | K::AexprNotDistinct
    );
    if !compares || !is_equality(&operator.name) {
        add_computed(pass, sum, left);
        return add_computed(pass, sum, right);
    }

    // A client may search for a hash that it has seen. A real value would match nothing.
    mark_if_compared_with_real_value(pass, &mut left, operator.rexpr.as_deref());
    mark_if_compared_with_real_value(pass, &mut right, operator.lexpr.as_deref());
    add_equality(pass, sum, left, right);
}

/// Adds a test such as `x IN (SELECT …)` to `sum`.
fn trace_subquery_test<'a>(
    pass: &mut LineagePass<'a>,
    link: &'a pb::SubLink,
    scope: &LineageScope<'a, '_>,
    sum: &mut LineageAccumulator,
) {
    let mut tested = LineageAccumulator::new();
    let mut results = LineageAccumulator::new();
    pass.trace_optional_expr(link.testexpr.as_deref(), scope, &mut tested);
    pass.trace_subquery_results(link, scope, &mut results);

    // IN has no operator.
    if link.oper_name.is_empty() || is_equality(&link.oper_name) {
        return add_equality(pass, sum, tested, results);
    }
    add_computed(pass, sum, tested);
    add_computed(pass, sum, results);
}

/// Adds a cast to `sum`. A cast to a string type without a length keeps the hash.
fn trace_cast<'a>(
    pass: &mut LineagePass<'a>,
    cast: &'a pb::TypeCast,
    scope: &LineageScope<'a, '_>,
    sum: &mut LineageAccumulator,
) {
    let keeps_hash = cast.type_name.as_ref().is_some_and(|target| {
        let name = target.names.last().and_then(parse::as_string).unwrap_or_default();
        (name == "varchar" || is_text(name)) && target.typmods.is_empty()
    });
    if keeps_hash {
        return pass.trace_optional_expr(cast.arg.as_deref(), scope, sum);
    }

    let mut operand = LineageAccumulator::new();
    pass.trace_optional_expr(cast.arg.as_deref(), scope, &mut operand);
    add_computed(pass, sum, operand);
}

/// Adds a function call to `sum`.
fn trace_call<'a>(
    pass: &mut LineagePass<'a>,
    call: &'a pb::FuncCall,
    scope: &LineageScope<'a, '_>,
    sum: &mut LineageAccumulator,
) {
    let name = call.funcname.last().and_then(parse::as_string).unwrap_or_default();
    let mut inputs = LineageAccumulator::new();
    pass.trace_exprs(&call.args, scope, &mut inputs);
    if call.agg_within_group {
        pass.trace_exprs(&call.agg_order, scope, &mut inputs);
    }

    if name == "count" {
        add_exact(sum, inputs);
    } else if HASH_PRESERVING_FUNCTIONS.contains(&name.replacen("jsonb_", "json_", 1).as_str()) {
        add_unchanged(sum, inputs);
    } else {
        add_computed(pass, sum, inputs);
    }

    // The order of hashes is arbitrary, so a rank or a running total in that order is too.
    let mut order = LineageAccumulator::new();
    let mut selection = LineageAccumulator::new();
    pass.trace_optional_expr(call.agg_filter.as_deref(), scope, &mut selection);
    if let Some(window) = &call.over {
        pass.trace_exprs(&window.partition_clause, scope, &mut selection);
        pass.trace_exprs(&window.order_clause, scope, &mut order);
    }
    add_exact(sum, selection);
    add_computed(pass, sum, order);
}

/// Marks columns that USING or a set operation compares as computed, if their hashes can never be equal.
pub(super) fn mark_if_forms_differ(pass: &mut LineagePass<'_>, compared: &mut LineageAccumulator) {
    if hash_forms(pass, compared).len() > 1 {
        mark_misused(pass, compared, MaskMisuse::HashLengths);
    }
}

fn is_equality(operator_name: &[Node]) -> bool {
    matches!(operator_name.last().and_then(parse::as_string), Some("=" | "<>"))
}

fn hash_forms(pass: &LineagePass<'_>, value: &LineageAccumulator) -> BTreeSet<HashForm> {
    let form_of = |source: &SourceColumn| {
        let (_, column, mask) = find_masked_column(pass, *source)?;
        hash_form(column, &mask)
    };
    value.sources.iter().filter_map(form_of).collect()
}

/// Marks a hashed `value` as computed if `other` is a string, or a list with a string, that is no such hash.
fn mark_if_compared_with_real_value(
    pass: &mut LineagePass<'_>,
    value: &mut LineageAccumulator,
    other: Option<&Node>,
) {
    let constants = match other {
        Some(Node { node: Some(NodeEnum::List(list)) }) => list.items.as_slice(),
        Some(node) => std::slice::from_ref(node),
        None => return,
    };
    let forms = Vec::from_iter(hash_forms(pass, value));
    let [HashForm::Text(length)] = forms.as_slice() else { return };

    // The string of `= ANY` is an array.
    let can_match = |text: &str| {
        text.starts_with('{')
            || (text.len() == *length && text.bytes().all(|it| it.is_ascii_hexdigit()))
    };
    if !constants.iter().filter_map(parse::string_constant).all(can_match) {
        mark_misused(pass, value, MaskMisuse::HashAndValue);
    }
}

fn add_equality(
    pass: &mut LineagePass<'_>,
    sum: &mut LineageAccumulator,
    mut left: LineageAccumulator,
    right: LineageAccumulator,
) {
    let left_forms = hash_forms(pass, &left);
    let right_forms = hash_forms(pass, &right);
    if !left_forms.is_empty() && !right_forms.is_empty() && left_forms.is_disjoint(&right_forms) {
        mark_misused(pass, &mut left, MaskMisuse::HashLengths);
    }

    add_exact(sum, left);
    add_exact(sum, right);
}

/// Marks `value` as computed, and notes the reason for the message, unless it is already computed.
fn mark_misused(pass: &mut LineagePass<'_>, value: &mut LineageAccumulator, misuse: MaskMisuse) {
    if !value.aggregate {
        value.aggregate = true;
        pass.hash_misuses.extend(value.sources.iter().map(|source| (*source, misuse)));
    }
}

/// Adds the input of an operation that is exact on hashes. Only an earlier computation in it still matters.
fn add_exact(sum: &mut LineageAccumulator, input: LineageAccumulator) {
    if input.aggregate {
        add_unchanged(sum, input);
    }
}

/// Adds the input of an operation that is wrong on hashes.
fn add_computed(
    pass: &LineagePass<'_>,
    sum: &mut LineageAccumulator,
    mut input: LineageAccumulator,
) {
    input.sources.retain(|source| find_masked_column(pass, *source).is_some());
    input.aggregate |= !input.sources.is_empty();
    add_unchanged(sum, input);
}

/// Adds an input without its unknown parts, which would hide that the result is computed.
fn add_unchanged(sum: &mut LineageAccumulator, input: LineageAccumulator) {
    sum.aggregate |= input.aggregate;
    sum.sources.extend(input.sources);
}
