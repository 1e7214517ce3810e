//! Finds the uses of a hashed column that give a wrong answer (E10).
//!
//! Equal values have equal hashes, so equality, joins, grouping and counting are exact. In this pass, an exact test or
//! count has no sources. Any other operation on a hash marks its result as computed, and only such results are reported.
//!
//! A hash may equal only a hash of the same form, NULL, or a constant or parameter that is checked. The other hash may be
//! stored in a column without a mask. Every other value that does not come from a known column has the source
//! [`OTHER_VALUE`], so only NULL has no source.

use std::collections::BTreeSet;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::ColumnRef;
use writ_model::lineage::{Derivation, IndirectUse, SourceColumn, ValueLineage};
use writ_model::mask::MaskMisuse;

use super::mask_lookup::MaskLookup;
use super::{LineageAccumulator, LineagePass, LineageScope, TracedColumn, masked, ordering};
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

/// The functions whose second argument is a number of rows.
const OFFSET_FUNCTIONS: &[&str] = &["lag", "lead", "nth_value"];

/// The source of a value that is not known to be a hash, such as a constant. No relation has this oid.
const OTHER_VALUE: SourceColumn = SourceColumn { relation: 0, column: 0 };

/// A parameter that a statement compares with a hashed text column. A value of the wrong kind would match nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HashParameter {
    /// The hashed column.
    pub column: ColumnRef,
    /// The parameter's number, from 1.
    pub number: usize,
    /// The length of the column's hashes, in characters.
    pub hash_length: usize,
    /// True if a `Match` filter compares it with the column's real values, and not with their hashes.
    pub is_matched: bool,
}

impl HashParameter {
    /// Returns true if a bound value is of the kind that it is compared with. Hashes may be in a text or binary array.
    #[must_use]
    pub fn can_match(&self, value: &[u8]) -> bool {
        if self.is_matched {
            return !looks_like_hash(value, self.hash_length);
        }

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

/// Returns true if `text` is more likely a hash of this length than a real value. Digits alone may be a phone number.
pub(crate) fn looks_like_hash(text: &[u8], length: usize) -> bool {
    is_hash(text, length)
        && text.iter().any(u8::is_ascii_lowercase)
        && !text.iter().any(u8::is_ascii_uppercase)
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

/// Adds an expression to `sum`. Returns false if the usual rules cover it.
pub(super) fn trace_operation<'a>(
    pass: &mut LineagePass<'a>,
    expression: &'a NodeEnum,
    scope: &LineageScope<'a, '_>,
    sum: &mut LineageAccumulator,
) -> bool {
    match expression {
        NodeEnum::AConst(constant) if constant.isnull => {}
        NodeEnum::AConst(_) | NodeEnum::ParamRef(_) | NodeEnum::SqlvalueFunction(_) => {
            sum.sources.push(OTHER_VALUE)
        }
        NodeEnum::ColumnRef(reference) => {
            let mut column = LineageAccumulator::new();
            pass.trace_column(reference, scope, &mut column);
            column.unknown |= column.sources.is_empty();
            sum.is_transformed |= column.is_transformed;
            add_unchanged(sum, column);
        }
        NodeEnum::CaseWhen(branch) => {
            let mut condition = LineageAccumulator::new();
            pass.trace_predicate_operand(branch.expr.as_deref(), scope, &mut condition);
            add_exact(sum, condition);
            pass.trace_optional_expr(branch.result.as_deref(), scope, sum);
        }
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

    let compares = matches!(
        operator.kind(),
        K::AexprOp
            | K::AexprIn
            | K::AexprOpAny
            | K::AexprOpAll
            | K::AexprDistinct
            | K::AexprNotDistinct
    );
    if !compares || !is_equality(&operator.name) || tests_letter_case(operator) {
        let mut operands = LineageAccumulator::new();
        pass.trace_optional_expr(operator.lexpr.as_deref(), scope, &mut operands);
        pass.trace_optional_expr(operator.rexpr.as_deref(), scope, &mut operands);
        sum.sources.push(OTHER_VALUE);
        return add_computed(pass.mask_lookup(), sum, operands);
    }

    let left = trace_fields(pass, operator.lexpr.as_deref(), scope);
    let candidates = match operator.rexpr.as_deref() {
        // A list of constants can be long, and is checked as one operand.
        Some(node @ Node { node: Some(NodeEnum::List(list)) }) if find_literals(node).is_none() => {
            Vec::from_iter(&list.items)
        }
        single => Vec::from_iter(single),
    };
    for candidate in candidates {
        let right = trace_fields(pass, Some(candidate), scope);
        add_equality(pass, sum, &left, &right);
    }
}

/// Returns true for `email = lower(email)`, which every hash passes.
fn tests_letter_case(operator: &pb::AExpr) -> bool {
    fn without_casts(node: Option<&Node>) -> Option<&NodeEnum> {
        match node?.node.as_ref()? {
            NodeEnum::TypeCast(cast) => without_casts(cast.arg.as_deref()),
            other => Some(other),
        }
    }
    fn column_name(node: Option<&Node>) -> Option<Vec<String>> {
        let NodeEnum::ColumnRef(reference) = without_casts(node)? else { return None };
        Some(parse::strings(&reference.fields))
    }
    fn lowered_name(node: Option<&Node>) -> Option<Vec<String>> {
        let NodeEnum::FuncCall(call) = without_casts(node)? else { return None };
        let is_lower = call.funcname.last().and_then(parse::as_string) == Some("lower");
        if is_lower { column_name(call.args.first()) } else { None }
    }

    let left = operator.lexpr.as_deref();
    let right = operator.rexpr.as_deref();
    [(left, right), (right, left)].into_iter().any(|(plain, lowered)| {
        column_name(plain).is_some_and(|name| Some(name) == lowered_name(lowered))
    })
}

/// Adds a test such as `x IN (SELECT …)` to `sum`.
fn trace_subquery_test<'a>(
    pass: &mut LineagePass<'a>,
    link: &'a pb::SubLink,
    scope: &LineageScope<'a, '_>,
    sum: &mut LineageAccumulator,
) {
    let tested = trace_fields(pass, link.testexpr.as_deref(), scope);
    let subquery = link.subselect.as_deref();
    let columns = match subquery.and_then(|it| it.node.as_ref()) {
        Some(NodeEnum::SelectStmt(query)) => pass.trace_select(query, Some(scope)),
        _ => None,
    };

    // The constants of VALUES are checked only if it has one column.
    let columns = columns.unwrap_or_default();
    let literals = if columns.len() == 1 { subquery.and_then(find_literals) } else { None };
    let mut results = Vec::new();
    for column in columns {
        results.push(Field { value: column.value, literals: literals.clone() });
    }

    // IN has no operator.
    if link.oper_name.is_empty() || is_equality(&link.oper_name) {
        return add_equality(pass, sum, &tested, &results);
    }
    let mut operands = LineageAccumulator::new();
    for field in tested.iter().chain(&results) {
        operands.add(&field.value);
    }
    add_computed(pass.mask_lookup(), sum, operands);
}

/// An operand of an equality test, or one field of an operand that is a row.
struct Field<'a> {
    value: ValueLineage,
    /// Its constants and parameters, if it consists of nothing else.
    literals: Option<Vec<&'a Node>>,
}

/// Returns the fields of a row, or else the operand as the only field.
fn trace_fields<'a>(
    pass: &mut LineagePass<'a>,
    operand: Option<&'a Node>,
    scope: &LineageScope<'a, '_>,
) -> Vec<Field<'a>> {
    let nodes = match operand {
        Some(Node { node: Some(NodeEnum::RowExpr(row)) }) => Vec::from_iter(&row.args),
        single => Vec::from_iter(single),
    };

    let mut fields = Vec::new();
    for node in nodes {
        let mut traced = LineageAccumulator::new();
        pass.trace_expr(node, scope, &mut traced);
        let mut value = LineageAccumulator::new();
        add_unchanged(&mut value, traced);
        fields.push(Field { value: value.into_lineage(false), literals: find_literals(node) });
    }
    fields
}

/// Adds a cast to `sum`. A cast to a string type that is long enough keeps the hash.
fn trace_cast<'a>(
    pass: &mut LineagePass<'a>,
    cast: &'a pb::TypeCast,
    scope: &LineageScope<'a, '_>,
    sum: &mut LineageAccumulator,
) {
    let mut operand = LineageAccumulator::new();
    pass.trace_optional_expr(cast.arg.as_deref(), scope, &mut operand);

    if let Some(length_max) = cast.type_name.as_ref().and_then(text_length_max) {
        let lookup = pass.mask_lookup();
        let fits = |(_, column, mask)| match hash_form(column, &mask) {
            Some(HashForm::Text(length)) => length <= length_max,
            Some(HashForm::Other(_)) | None => length_max == usize::MAX,
        };
        if operand.sources.iter().filter_map(|source| lookup.find(*source)).all(fits) {
            sum.is_transformed |= operand.is_transformed;
            return add_unchanged(sum, operand);
        }
    }

    if !operand.sources.is_empty() {
        sum.sources.push(OTHER_VALUE);
    }
    add_computed(pass.mask_lookup(), sum, operand);
}

/// Returns the number of characters that a cast to a string type keeps, or `None` for another type.
fn text_length_max(target: &pb::TypeName) -> Option<usize> {
    let name = target.names.last().and_then(parse::as_string)?;
    match target.typmods.as_slice() {
        [] if name == "varchar" || is_text(name) => Some(usize::MAX),
        [Node { node: Some(NodeEnum::AConst(length)) }] if name == "varchar" => match &length.val {
            Some(pb::a_const::Val::Ival(length)) => usize::try_from(length.ival).ok(),
            _ => None,
        },
        _ => None,
    }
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
    for (position, argument) in call.args.iter().enumerate() {
        if position == 1 && OFFSET_FUNCTIONS.contains(&name) {
            let mut offset = LineageAccumulator::new();
            pass.trace_expr(argument, scope, &mut offset);
            add_computed(pass.mask_lookup(), sum, offset);
        } else {
            pass.trace_expr(argument, scope, &mut inputs);
        }
    }
    if call.agg_within_group {
        pass.trace_exprs(&call.agg_order, scope, &mut inputs);
    } else {
        ordering::trace_aggregate_order(pass, call, scope, &mut inputs);
    }

    // A set changes the rows even if nobody reads its values.
    if masked::returns_set(name) {
        pass.lineage.uses.extend(inputs.sources.iter().map(|source| (IndirectUse::Group, *source)));
    }

    if HASH_PRESERVING_FUNCTIONS.contains(&name.replacen("jsonb_", "json_", 1).as_str()) {
        add_unchanged(sum, inputs);
    } else if name == "count" {
        sum.sources.push(OTHER_VALUE);
        add_exact(sum, inputs);
    } else {
        sum.sources.push(OTHER_VALUE);
        add_computed(pass.mask_lookup(), sum, inputs);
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
    add_computed(pass.mask_lookup(), sum, order);
}

/// Marks `both`, the sum of two values that are compared, as computed if a hash in one cannot equal the other.
pub(super) fn mark_if_never_equal(
    pass: &mut LineagePass<'_>,
    left: &ValueLineage,
    right: &ValueLineage,
    both: &mut LineageAccumulator,
) {
    let is_null = |value: &ValueLineage| value.derivation == Derivation::Constant;
    if !pass.checks_hashes || is_null(left) || is_null(right) {
        return;
    }

    let lookup = pass.mask_lookup();
    if left.sources.iter().chain(&right.sources).all(|source| lookup.find(*source).is_none()) {
        return;
    }

    // Both sides may have other values beside the same hashes, as two whole rows do.
    let has_other_values = |value: &ValueLineage| {
        value.derivation == Derivation::Unknown
            || value.sources.iter().any(|source| source_form(lookup, *source).is_none())
    };
    let left_forms = hash_forms(lookup, left);
    let right_forms = hash_forms(lookup, right);
    let misuse = match (left_forms.is_empty(), right_forms.is_empty()) {
        (true, true) => return,
        (false, false) if left_forms != right_forms => MaskMisuse::HashLengths,
        (false, false) if has_other_values(left) == has_other_values(right) => return,
        _ => MaskMisuse::HashAndValue,
    };
    mark_misused(pass, both, misuse);
}

/// Returns true if both values are hashed, and one real value would have a different hash in each.
pub(super) fn have_different_forms(
    lookup: MaskLookup<'_>,
    left: &ValueLineage,
    right: &ValueLineage,
) -> bool {
    let left_forms = hash_forms(lookup, left);
    let right_forms = hash_forms(lookup, right);
    !left_forms.is_empty() && !right_forms.is_empty() && left_forms != right_forms
}

/// Gives both operands of a set operation the same number of columns. The `*` of a temporary table counts as one.
pub(super) fn pad_columns(left: &mut Vec<TracedColumn>, right: &mut Vec<TracedColumn>) {
    let count = left.len().max(right.len());
    let unknown = TracedColumn { name: String::new(), value: unknown_value() };
    left.resize(count, unknown.clone());
    right.resize(count, unknown);
}

fn unknown_value() -> ValueLineage {
    ValueLineage { derivation: Derivation::Unknown, sources: Vec::new() }
}

fn is_equality(operator_name: &[Node]) -> bool {
    matches!(operator_name.last().and_then(parse::as_string), Some("=" | "<>"))
}

fn hash_forms(lookup: MaskLookup<'_>, value: &ValueLineage) -> BTreeSet<HashForm> {
    value.sources.iter().filter_map(|source| source_form(lookup, *source)).collect()
}

/// Returns the form of the hashes that a statement gets from `source`, whether they are its mask or its values.
fn source_form(lookup: MaskLookup<'_>, source: SourceColumn) -> Option<HashForm> {
    if let Some((_, column, mask)) = lookup.find(source) {
        return hash_form(column, &mask);
    }

    let has_other_mask = MaskLookup { finds_only_hashes: false, ..lookup }.find(source).is_some();
    if has_other_mask {
        return None;
    }
    lookup.stored_hash_length(source).map(HashForm::Text)
}

/// Marks `both` as computed if `value` is hashed and one of `literals` is a string that is no such hash. Parameters are
/// noted, so that their values can be checked when they are bound.
fn mark_if_compared_with_real_value(
    pass: &mut LineagePass<'_>,
    value: &ValueLineage,
    literals: &[&Node],
    both: &mut LineageAccumulator,
) {
    for source in &value.sources {
        let Some((column, definition, mask)) = pass.mask_lookup().find(*source) else { continue };
        let Some(HashForm::Text(hash_length)) = hash_form(definition, &mask) else { continue };
        let is_matched = pass.is_in_matched_filter && pass.mask_lookup().may_match(*source);

        for literal in literals {
            if let Some(NodeEnum::ParamRef(parameter)) = &literal.node {
                let number = usize::try_from(parameter.number).unwrap_or_default();
                let column = column.clone();
                pass.hash_parameters.push(HashParameter {
                    column,
                    number,
                    hash_length,
                    is_matched,
                });
            } else if let Some(text) = parse::string_constant(literal)
                && !is_matched
                && !has_only_hashes(text, hash_length)
            {
                mark_misused(pass, both, MaskMisuse::HashAndValue);
            }
        }
    }
}

/// Returns the constants and parameters of an operand, also those in an array, `VALUES`, a cast or `lower`. Returns
/// `None` if it has anything else.
fn find_literals(operand: &Node) -> Option<Vec<&Node>> {
    let mut literals = Vec::new();
    let mut pending = vec![operand];

    while let Some(node) = pending.pop() {
        match node.node.as_ref()? {
            NodeEnum::AConst(_) | NodeEnum::ParamRef(_) => literals.push(node),
            NodeEnum::List(list) => pending.extend(&list.items),
            NodeEnum::AArrayExpr(array) => pending.extend(&array.elements),
            NodeEnum::TypeCast(cast) => pending.extend(cast.arg.as_deref()),
            NodeEnum::SelectStmt(select) if !select.values_lists.is_empty() => {
                pending.extend(&select.values_lists)
            }
            NodeEnum::FuncCall(call)
                if call.funcname.last().and_then(parse::as_string) == Some("lower") =>
            {
                pending.extend(&call.args)
            }
            _ => return None,
        }
    }
    Some(literals)
}

/// Adds an equality test, field by field. A field without a counterpart is compared with an unknown value.
fn add_equality(
    pass: &mut LineagePass<'_>,
    sum: &mut LineageAccumulator,
    left_fields: &[Field<'_>],
    right_fields: &[Field<'_>],
) {
    let unknown = Field { value: unknown_value(), literals: None };
    for position in 0..left_fields.len().max(right_fields.len()) {
        let left = left_fields.get(position).unwrap_or(&unknown);
        let right = right_fields.get(position).unwrap_or(&unknown);
        let mut both = LineageAccumulator::new();
        pass.add_sources(&mut both, &left.value);
        pass.add_sources(&mut both, &right.value);

        // A client may search for a hash that it has seen. A real value would match nothing.
        match (&left.literals, &right.literals) {
            (_, Some(literals)) => {
                mark_if_compared_with_real_value(pass, &left.value, literals, &mut both)
            }
            (Some(literals), None) => {
                mark_if_compared_with_real_value(pass, &right.value, literals, &mut both)
            }
            (None, None) => mark_if_never_equal(pass, &left.value, &right.value, &mut both),
        }
        add_exact(sum, both);
    }
}

/// Marks `value` as computed, and notes the reason for the message, unless it is already computed.
fn mark_misused(pass: &mut LineagePass<'_>, value: &mut LineageAccumulator, misuse: MaskMisuse) {
    // An unknown part would hide the mark.
    value.unknown = false;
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
    lookup: MaskLookup<'_>,
    sum: &mut LineageAccumulator,
    mut input: LineageAccumulator,
) {
    input.sources.retain(|source| lookup.find(*source).is_some());
    input.aggregate |= !input.sources.is_empty();
    add_unchanged(sum, input);
}

/// Adds an input with [`OTHER_VALUE`] in place of its unknown parts, which would hide that the result is computed.
fn add_unchanged(sum: &mut LineageAccumulator, input: LineageAccumulator) {
    sum.sources.extend(input.unknown.then_some(OTHER_VALUE));
    sum.aggregate |= input.aggregate;
    sum.sources.extend(input.sources);
}
