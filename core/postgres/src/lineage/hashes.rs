//! Finds the uses of a hashed column that give a wrong answer (E10).
//!
//! Equal values have equal hashes, so equality, joins, grouping and counting are exact. In this pass, an exact test or
//! count has no sources. Any other operation on a hash marks its result as computed, and only such results are reported.

use std::collections::BTreeSet;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::ColumnRef;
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
    "to_jsonb",
];

/// A parameter that a statement compares with a hashed text column. A real value would match nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HashParameter {
    /// The hashed column.
    pub column: ColumnRef,
    /// The parameter's number, from 1.
    pub number: usize,
    /// The length of the column's hashes, in characters.
    pub hash_length: usize,
}

impl HashParameter {
    /// Returns true if a bound value is a hash of this length, or an array of them in the text or the binary format.
    #[must_use]
    pub fn can_match(&self, value: &[u8]) -> bool {
        // A binary array starts with its number of dimensions, and text cannot contain a zero byte.
        if !value.starts_with(&[0]) {
            return str::from_utf8(value).is_ok_and(|text| has_only_hashes(text, self.hash_length));
        }

        // Each element has its length before it. A NULL has only the length -1.
        const ONE_DIMENSION_HEADER_BYTES: usize = 20;
        let mut rest = value.get(ONE_DIMENSION_HEADER_BYTES..).unwrap_or_default();
        while let Some((length, after_length)) = rest.split_first_chunk() {
            let length = usize::try_from(i32::from_be_bytes(*length)).ok();
            let Some((element, after)) = after_length.split_at_checked(length.unwrap_or(0)) else {
                return false;
            };
            if length.is_some() && !is_hash(element, self.hash_length) {
                return false;
            }
            rest = after;
        }
        true
    }
}

fn is_hash(text: &[u8], length: usize) -> bool {
    text.len() == length && text.iter().all(u8::is_ascii_hexdigit)
}

/// Returns true if `text` is a hash of this length, or an array literal of them.
fn has_only_hashes(text: &str, length: usize) -> bool {
    match text.strip_prefix('{').and_then(|it| it.strip_suffix('}')) {
        Some(elements) => {
            let mut elements = elements.split_terminator(',');
            elements.all(|it| is_hash(it.trim().trim_matches('"').as_bytes(), length))
        }
        None => is_hash(text.as_bytes(), length),
    }
}

/// Adds an operator, a call, a cast or a window to `sum`. Returns false for any other expression, which the usual rules cover.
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
        NodeEnum::WindowDef(window) => trace_window(pass, window, scope, sum),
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
        mark_if_compared_with_real_value(pass, &mut tested, link.subselect.as_deref());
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

    let mut filter = LineageAccumulator::new();
    pass.trace_optional_expr(call.agg_filter.as_deref(), scope, &mut filter);
    add_exact(sum, filter);

    if let Some(window) = &call.over {
        trace_window(pass, window, scope, sum);
    }
}

/// Adds a window to `sum`. The order of hashes is arbitrary, so a rank or a running total in that order is too.
fn trace_window<'a>(
    pass: &mut LineagePass<'a>,
    window: &'a pb::WindowDef,
    scope: &LineageScope<'a, '_>,
    sum: &mut LineageAccumulator,
) {
    let mut partition = LineageAccumulator::new();
    let mut order = LineageAccumulator::new();
    pass.trace_exprs(&window.partition_clause, scope, &mut partition);
    pass.trace_exprs(&window.order_clause, scope, &mut order);

    add_exact(sum, partition);
    add_computed(pass, sum, order);
}

/// Marks columns that USING or a set operation compares as computed, if their hashes can never be equal.
pub(super) fn mark_if_forms_differ(pass: &mut LineagePass<'_>, compared: &mut LineageAccumulator) {
    let form_count = hash_forms(pass, compared).len();
    let has_real_values =
        compared.sources.iter().any(|source| find_masked_column(pass, *source).is_none());

    if form_count > 1 {
        mark_misused(pass, compared, MaskMisuse::HashLengths);
    } else if form_count == 1 && has_real_values {
        mark_misused(pass, compared, MaskMisuse::HashAndValue);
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

/// Marks a hashed `value` as computed if `other` has a string that is no such hash. Its parameters are noted, so that
/// their values can be checked when they are bound.
fn mark_if_compared_with_real_value(
    pass: &mut LineagePass<'_>,
    value: &mut LineageAccumulator,
    other: Option<&Node>,
) {
    let forms = Vec::from_iter(hash_forms(pass, value));
    let [HashForm::Text(length)] = forms.as_slice() else { return };

    for operand in compared_values(other) {
        if let Some(NodeEnum::ParamRef(parameter)) = &operand.node {
            for source in &value.sources {
                pass.hash_parameters
                    .entry(*source)
                    .or_default()
                    .insert((parameter.number, *length));
            }
        } else if parse::string_constant(operand).is_some_and(|it| !has_only_hashes(it, *length)) {
            mark_misused(pass, value, MaskMisuse::HashAndValue);
        }
    }
}

/// Returns the values of an operand, also those in a list, an array, `VALUES` or a call such as `lower`.
fn compared_values(operand: Option<&Node>) -> Vec<&Node> {
    let mut values = Vec::new();
    let mut pending = Vec::from_iter(operand);

    while let Some(node) = pending.pop() {
        match &node.node {
            Some(NodeEnum::List(list)) => pending.extend(&list.items),
            Some(NodeEnum::AArrayExpr(array)) => pending.extend(&array.elements),
            Some(NodeEnum::SelectStmt(select)) => pending.extend(&select.values_lists),
            Some(NodeEnum::FuncCall(call)) if call.args.len() == 1 => pending.extend(&call.args),
            Some(NodeEnum::TypeCast(cast)) => pending.extend(cast.arg.as_deref()),
            _ => values.push(node),
        }
    }
    values
}

/// Adds the operands of an equality test. Hashes can equal only hashes of the same form.
fn add_equality(
    pass: &mut LineagePass<'_>,
    sum: &mut LineageAccumulator,
    mut left: LineageAccumulator,
    mut right: LineageAccumulator,
) {
    let left_forms = hash_forms(pass, &left);
    let right_forms = hash_forms(pass, &right);
    match (left_forms.is_empty(), right_forms.is_empty()) {
        (false, false) if left_forms != right_forms => {
            mark_misused(pass, &mut left, MaskMisuse::HashLengths)
        }
        (false, true) if !right.sources.is_empty() => {
            mark_misused(pass, &mut left, MaskMisuse::HashAndValue)
        }
        (true, false) if !left.sources.is_empty() => {
            mark_misused(pass, &mut right, MaskMisuse::HashAndValue)
        }
        _ => {}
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
