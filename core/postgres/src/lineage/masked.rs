//! Finds the masked columns that a statement computes with (E10): `avg(salary) = 0` looks like an answer.
//!
//! The lineage pass calls the functions of this module where a use of a masked column gives the true result.

use std::collections::BTreeSet;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::implicit_code::{RelationConstraint, RelationConstraintKind};
use writ_model::lineage::{Derivation, IndirectUse, SourceColumn, ValueLineage};
use writ_model::mask::{ColumnMask, MaskMisuse};
use writ_model::{Catalog, Column, ColumnMasks, ColumnRef, MaskKind, Relation, StatementFacts};

use super::expression::push_from_item_columns;
use super::hashes::HashParameter;
use super::helpers::is_column;
use super::mask_lookup::MaskLookup;
use super::{
    LineageAccumulator, LineageFromItem, LineagePass, LineageScope, TemporaryCopies, TracedColumn,
    ViewExpansion, documents, ordering, periods, stored_pseudonyms,
};
use crate::mask_sql::json_masks::ComputedKeys;
use crate::mask_sql::{mask, mask_expressions};
use crate::names::search_path::NameContext;
use crate::syntax_tree::parse;

/// The functions that only nest, select or format values, so that the masks stay visible in their result. A name
/// that starts with `jsonb` is listed with `json`.
#[rustfmt::skip]
const MASK_PRESERVING_FUNCTIONS: &[&str] = &[
    "json_agg", "json_object_agg", "to_json", "to_jsonb", "row_to_json", "array_to_json", "json_build_array", "json_build_object",
    "json_object", "json_insert", "json_populate_record", "json_pretty",
    "json_set", "json_strip_nulls", "array_to_string", "unnest", "first_value", "lag", "last_value", "lead", "nth_value",
    "btrim", "concat", "concat_ws", "encode", "format", "initcap", "left", "lower", "lpad", "ltrim", "quote_ident",
    "quote_literal", "quote_nullable", "regexp_replace", "replace", "right", "rpad", "rtrim", "split_part", "substr",
    "text", "translate", "upper", "date", "host", "round", "timezone", "pg_typeof",
    "st_asbinary", "st_asewkb", "st_asewkt", "st_asgeojson", "st_astext",
];

/// Those of them that leave out an argument that is NULL.
const NULL_SKIPPING_FUNCTIONS: &[&str] = &["array_to_string", "concat", "concat_ws", "format"];

/// The built-in functions whose arguments determine how many rows they return. `jsonb` is listed as `json`.
#[rustfmt::skip]
const SET_RETURNING_FUNCTIONS: &[&str] = &[
    "generate_series", "generate_subscripts", "json_array_elements", "json_array_elements_text", "json_each",
    "json_each_text", "json_object_keys", "json_path_query", "json_path_query_tz", "json_populate_recordset",
    "regexp_matches", "regexp_split_to_table", "string_to_table", "ts_debug", "ts_parse", "unnest",
];

/// The deepest query level at which the references inside a recursive query are followed.
const RECURSION_DEPTH_MAX: usize = 4;

/// A masked column that a statement filters, joins, groups or aggregates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MaskComputation {
    /// The column.
    pub column: ColumnRef,
    /// Its mask.
    pub mask: ColumnMask,
    /// The reason that the result is wrong, or `None` if it is the result for the masks, such as a count by year.
    pub misuse: Option<MaskMisuse>,
}

/// What a query string does with masks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MaskUses {
    /// The masked columns that it filters, joins, groups or aggregates. Its result is computed from their masks.
    pub computations: Vec<MaskComputation>,
    /// The parameters that it compares with hashed columns.
    pub hash_parameters: Vec<HashParameter>,
    /// The temporary tables afterwards, if it changes them.
    pub temporary_copies: Option<TemporaryCopies>,
    /// The columns that it returns as 0.
    pub returned_zeros: Vec<ColumnRef>,
    /// The harmless keys whose values it computes with.
    pub(crate) computed_keys: ComputedKeys,
}

/// Finds the masked columns of user tables that the statements compute with, also through views and temporary tables.
///
/// The client's query sees a mask in place of such a column's real value. A result such as
/// `avg(salary)` is then wrong, but looks like a real answer.
pub(crate) fn find_computations_on_masks(
    tree: &pb::ParseResult,
    facts: &StatementFacts,
    catalog: &Catalog,
    names: &NameContext,
    masks: &ColumnMasks,
    matched_filters: &BTreeSet<i32>,
) -> MaskUses {
    let [mut pass, mut hash_pass] = [false, true].map(|checks_hashes| {
        let mut pass = LineagePass::new(catalog, names, ViewExpansion::Views);
        pass.masks = Some(masks);
        pass.matched_filters = Some(matched_filters);
        pass.checks_hashes = checks_hashes;
        pass.copies.lookup.masks = Some(masks);
        pass.copies.tables = names.temporary_copies.clone();
        pass
    });
    let TracedUses { computed: mut computed_columns, hidden_keys, stored, returned } =
        trace_uses(&mut pass, tree);

    // Some computations on a hash are exact. A second pass finds the others.
    let misused_hashes = if reads_hash(facts, masks) || !names.temporary_copies.is_empty() {
        trace_uses(&mut hash_pass, tree).computed
    } else {
        Default::default()
    };
    let masked_twice = stored_pseudonyms::find_masked_twice(pass.mask_lookup(), &computed_columns);
    computed_columns.extend(&misused_hashes);
    computed_columns.extend(&hidden_keys);
    computed_columns.extend(&stored);

    // The sets also hold unmasked columns that were used beside masked ones. Those are skipped.
    let mut computations = Vec::new();
    for source in computed_columns {
        let Some((column, _, mask)) = pass.mask_lookup().find(source) else { continue };
        let is_misused_hash =
            misused_hashes.contains(&source) && hash_pass.mask_lookup().find(source).is_some();
        let misuse = if is_misused_hash {
            Some(
                hash_pass.hash_misuses.get(&source).copied().unwrap_or(MaskMisuse::HashComputation),
            )
        } else if masked_twice.contains(&source) {
            Some(MaskMisuse::MaskedTwice)
        } else if stored.contains(&source) {
            Some(MaskMisuse::Stored)
        } else if hidden_keys.contains(&source) {
            Some(MaskMisuse::HiddenOrder)
        } else if matches!(mask.kind, MaskKind::HarmlessKeys { .. }) {
            Some(MaskMisuse::HiddenKey)
        } else if let Some(period) = periods::period_of(&mask) {
            Some(MaskMisuse::WithinPeriod(period))
        } else {
            mask_expressions::is_constant(&mask).then(|| MaskMisuse::of_constant(&mask))
        };
        computations.push(MaskComputation { column, mask, misuse });
    }

    let returned_masks = returned.into_iter().filter_map(|source| pass.mask_lookup().find(source));
    let returned_zeros = returned_masks
        .filter(|(_, column, mask)| mask_expressions::is_masked_as_zero(column, mask))
        .map(|(name, ..)| name)
        .collect();

    let computed_keys =
        documents::keys_to_check(pass.mask_lookup(), pass.computed_keys, pass.copies.stored);
    let tables = pass.copies.tables;
    let temporary_copies = (tables != names.temporary_copies).then_some(tables);
    MaskUses {
        computations,
        hash_parameters: hash_pass.hash_parameters,
        temporary_copies,
        returned_zeros,
        computed_keys,
    }
}

/// Returns true if a relation that the statement reads has a hashed column.
fn reads_hash(facts: &StatementFacts, masks: &ColumnMasks) -> bool {
    let relations = facts.reads.iter().chain(&facts.writes);
    let of_relations = relations.filter_map(|it| masks.masks_of_relation(&it.schema, &it.name));
    of_relations.flat_map(|it| it.values()).any(|mask| matches!(mask.kind, MaskKind::Hash { .. }))
}

/// The sources that a query string uses in a way that masks can falsify.
struct TracedUses {
    /// The columns that it computes with.
    computed: BTreeSet<SourceColumn>,
    /// The masked sort keys that order or choose rows, without the result showing that.
    hidden_keys: BTreeSet<SourceColumn>,
    /// The columns whose masks it would store in place of real values.
    stored: BTreeSet<SourceColumn>,
    /// The sources of its results.
    returned: BTreeSet<SourceColumn>,
}

/// Runs a pass that has masks.
fn trace_uses<'a>(pass: &mut LineagePass<'a>, tree: &'a pb::ParseResult) -> TracedUses {
    // With `masks` set, the pass gives the derivation `Aggregate` to each returned or stored value
    // that is computed from a mask, even if no aggregate function is involved.
    let mut computed_columns: BTreeSet<SourceColumn> = BTreeSet::new();
    let mut hidden_keys = BTreeSet::new();
    let mut stored = BTreeSet::new();
    let mut returned = BTreeSet::new();
    for statement in tree.stmts.iter().filter_map(|raw| raw.stmt.as_deref()) {
        pass.lineage.outputs.clear();
        pass.lineage.assignments.clear();
        pass.subquery_keys.clear();
        pass.returned_values = documents::returned_values(statement);
        pass.trace_statement(statement);
        computed_columns.extend(pass.copies.computed_on.drain(..));
        if !matches!(statement.node, Some(NodeEnum::ExplainStmt(_))) {
            returned.extend(pass.lineage.outputs.iter().flat_map(|value| &value.sources));
        }

        let stored_values = pass.lineage.assignments.iter().map(|(_, value)| value);
        for value in pass.lineage.outputs.iter().chain(stored_values) {
            let is_computed_from_mask = value.derivation == Derivation::Aggregate;
            if is_computed_from_mask {
                computed_columns.extend(&value.sources);
            }
            pass.choosing_keys.retain(|key| !value.sources.contains(key));
        }
        hidden_keys.append(&mut pass.choosing_keys);
        hidden_keys.append(&mut pass.ranking_keys);

        for (target, value) in &pass.lineage.assignments {
            let sources = value.sources.iter();
            stored.extend(sources.filter(|it| loses_data(pass.mask_lookup(), **it, *target)));
        }
    }

    // Filtering, joining and grouping also count as computations, but sorting does not.
    for (usage, source) in &pass.lineage.uses {
        if *usage != IndirectUse::Order {
            computed_columns.insert(*source);
        }
    }
    TracedUses { computed: computed_columns, hidden_keys, stored, returned }
}

/// Returns true if storing the mask of `source` in the column `target` would pass for moving or restoring real
/// values. A pseudonym may go into another column, and so may any mask in the principal's own schemas.
fn loses_data(lookup: MaskLookup<'_>, source: SourceColumn, target: SourceColumn) -> bool {
    let Some((_, _, mask)) = lookup.find(source) else { return false };
    let is_placeholder =
        mask_expressions::is_constant(&mask) || matches!(mask.kind, MaskKind::HarmlessKeys { .. });

    let table = lookup.catalog.relation_by_oid(target.relation);
    // The column behind a view can be in any schema, and can be the source itself.
    let is_view = table.is_some_and(|it| it.definition.is_some());
    let is_owned = table.zip(lookup.masks).is_some_and(|(it, masks)| masks.owns_schema(&it.schema));
    is_view || (is_placeholder && !is_owned) || source == target
}

/// Adds `part` to `sum`, without the sources for which `is_exact` holds if `part` is a plain column.
fn add_sources_unless_exact(
    sum: &mut LineageAccumulator,
    part: LineageAccumulator,
    is_exact: impl Fn(SourceColumn) -> bool,
) {
    let is_plain = !(part.is_transformed || part.aggregate);
    let mut value = part.into_lineage(true);
    value.sources.retain(|source| !(is_plain && is_exact(*source)));
    sum.add(&value);
}

/// Adds a test, wherever it is. Its result hides that it was made on a mask. `add` adds the test's inputs.
pub(super) fn trace_predicate<'a>(
    pass: &mut LineagePass<'a>,
    sum: &mut LineageAccumulator,
    add: impl FnOnce(&mut LineagePass<'a>, &mut LineageAccumulator),
) {
    if pass.masks.is_none() {
        return add(pass, sum);
    }
    let mut part = LineageAccumulator::new();
    add(pass, &mut part);
    pass.mask_lookup().mark_computed_if_masked(&mut part);
    sum.add(&part.into_lineage(false));
}

/// Adds an operand whose operator hides some masks. `is_hidden` says which.
pub(super) fn trace_hiding_operand<'a>(
    pass: &mut LineagePass<'a>,
    operand: Option<&'a Node>,
    scope: &LineageScope<'a, '_>,
    sum: &mut LineageAccumulator,
    is_hidden: fn(&Column, &ColumnMask) -> bool,
) {
    if pass.masks.is_none() {
        return pass.trace_optional_expr(operand, scope, sum);
    }
    let mut part = LineageAccumulator::new();
    pass.trace_optional_expr(operand, scope, &mut part);

    let mut masked = part.sources.iter().filter_map(|source| pass.mask_lookup().find(*source));
    part.aggregate |= masked.any(|(_, column, mask)| is_hidden(column, &mask));
    sum.add(&part.into_lineage(false));
}

/// Adds the argument of `IS NULL` or `count`. The result is true if the mask is NULL exactly when the value is.
pub(super) fn trace_null_test<'a>(
    pass: &mut LineagePass<'a>,
    tested: Option<&'a Node>,
    scope: &LineageScope<'a, '_>,
    sum: &mut LineageAccumulator,
) {
    if pass.masks.is_none() || !is_column(tested) {
        return pass.trace_optional_expr(tested, scope, sum);
    }
    let mut part = LineageAccumulator::new();
    pass.trace_optional_expr(tested, scope, &mut part);
    add_sources_unless_exact(sum, part, |source| {
        pass.mask_lookup()
            .find(source)
            .is_some_and(|(_, column, mask)| mask_expressions::preserves_null(column, &mask))
    });
}

/// Adds to `sum` the columns for which a filter `condition` may see a mask instead of the real
/// value.
///
/// Policy can give a user the Match right on a masked column. A top-level `column = value` then
/// compares the real value and gives a correct result, so that column is left out.
pub(super) fn trace_filter<'a>(
    pass: &mut LineagePass<'a>,
    condition: &'a Node,
    scope: &LineageScope<'a, '_>,
    sum: &mut LineageAccumulator,
) {
    match &condition.node {
        // Each term of an AND is still at the top level.
        Some(NodeEnum::BoolExpr(conjunction))
            if conjunction.boolop() == pb::BoolExprType::AndExpr =>
        {
            for term in &conjunction.args {
                trace_filter(pass, term, scope, sum);
            }
        }
        Some(NodeEnum::AExpr(equality))
            if pass.matched_filters.is_some_and(|it| it.contains(&equality.location)) =>
        {
            // A filter in a view's definition can have the same position.
            let mut operands = LineageAccumulator::new();
            pass.is_in_matched_filter = true;
            pass.trace_expr(condition, scope, &mut operands);
            pass.is_in_matched_filter = false;
            operands.sources.retain(|source| !pass.mask_lookup().may_match(*source));
            sum.add(&operands.into_lineage(false));
        }
        _ => pass.trace_expr(condition, scope, sum),
    }
}

/// Adds the columns that a function call reads to `sum`, in the pass that looks for results which
/// are computed from a column's mask instead of its real value.
///
/// `upper('***')` is still recognizable as a mask, but `length('***')` looks like a real answer.
/// This pass flags a result of the second kind by setting `aggregate` on its lineage.
pub(super) fn trace_call<'a>(
    pass: &mut LineagePass<'a>,
    call: &'a pb::FuncCall,
    scope: &LineageScope<'a, '_>,
    sum: &mut LineageAccumulator,
) {
    let name = call.funcname.last().and_then(parse::as_string).unwrap_or_default();
    let mut inputs = trace_call_inputs(pass, name, call, scope);
    if documents::looks_into_document(name, preserves_masks(name, call)) {
        inputs.mark_if_document(pass);
    }

    // A function is flagged unless masks stay recognizable in its result. With DISTINCT it is
    // flagged even then, because equal masks are merged.
    if hides_masks(pass.mask_lookup(), name, call, &inputs) || call.agg_distinct {
        pass.mask_lookup().mark_computed_if_masked(&mut inputs);
    }
    if ordering::follows_input_order(name, call) {
        pass.choosing_keys.append(&mut pass.subquery_keys);
    }

    // `into_lineage` loses the flag if some input is unknown, and a set changes the rows even if nobody reads
    // its values. The inputs are therefore recorded as grouping keys, which are reported as computations too.
    if (inputs.aggregate && inputs.unknown) || returns_set(name) {
        for source in &inputs.sources {
            pass.lineage.uses.push((IndirectUse::Group, *source));
        }
    }

    let is_identity = false;
    sum.add(&inputs.into_lineage(is_identity));
    pass.trace_indirect_use(IndirectUse::Filter, call.agg_filter.as_deref(), scope);

    // Equal masks make all rows of a window peers, so its sort keys count as grouping keys.
    if let Some(window) = &call.over {
        for key in window.partition_clause.iter().chain(&window.order_clause) {
            pass.trace_indirect_use(IndirectUse::Group, Some(key), scope);
        }
    }
}

/// Returns the columns whose values can affect the result of `call`, whose function is `name`.
///
/// The caller warns about results that are computed from masked columns. A column is therefore left
/// out where `count` gives the same result for its mask as for its real value.
fn trace_call_inputs<'a>(
    pass: &mut LineagePass<'a>,
    name: &str,
    call: &'a pb::FuncCall,
    scope: &LineageScope<'a, '_>,
) -> LineageAccumulator {
    let mut inputs = LineageAccumulator::new();
    match call.args.as_slice() {
        // A plain `count` only tests its argument for NULL. `trace_null_test` leaves out a column
        // whose mask is NULL exactly when its value is.
        [counted] if name == "count" && !call.agg_distinct => {
            trace_null_test(pass, Some(counted), scope, &mut inputs);
            // A plain reference with several source columns is a whole row. `count(t.*)` and
            // `count(t)` count rows, whatever their columns hold.
            let is_whole_row =
                is_column(Some(counted)) && inputs.sources.len() > 1 && !inputs.is_transformed;
            if is_whole_row {
                inputs.sources.clear();
            }
        }
        arguments => pass.trace_exprs(arguments, scope, &mut inputs),
    }

    // WITHIN GROUP (ORDER BY …) lists the values that are aggregated.
    if call.agg_within_group {
        pass.trace_exprs(&call.agg_order, scope, &mut inputs);
    } else {
        ordering::trace_aggregate_order(pass, call, scope, &mut inputs);
    }
    inputs
}

/// Returns true if the result of `call` would not show that one of its `inputs` is a mask.
fn hides_masks(
    lookup: MaskLookup<'_>,
    name: &str,
    call: &pb::FuncCall,
    inputs: &LineageAccumulator,
) -> bool {
    if NULL_SKIPPING_FUNCTIONS.contains(&name) {
        let mut masked = inputs.sources.iter().filter_map(|source| lookup.find(*source));
        return masked.any(|(_, _, mask)| mask.kind == MaskKind::Null);
    }
    if matches!(name, "min" | "max") && is_column(call.args.first()) {
        return !periods::keeps_order(lookup, inputs);
    }

    // Only a whole date shows that it is truncated.
    let mut masked = inputs.sources.iter().filter_map(|source| lookup.find(*source));
    let has_period = masked.any(|(_, _, mask)| periods::period_of(&mask).is_some());
    let takes_part = match name {
        "to_char" => !has_in_format(call, "DD"),
        _ => matches!(name, "left" | "right" | "split_part" | "substr" | "substring"),
    };
    has_period && takes_part || !preserves_masks(name, call)
}

/// Returns true if `name` is a built-in function that returns a set.
pub(super) fn returns_set(name: &str) -> bool {
    SET_RETURNING_FUNCTIONS.contains(&name.replacen("jsonb_", "json_", 1).as_str())
}

/// Returns true if masks stay visible in the result of `call`, whose function is named `name`.
fn preserves_masks(name: &str, call: &pb::FuncCall) -> bool {
    let listed_name = name.replacen("jsonb_", "json_", 1);
    match name {
        // A masked date is recognized by its year.
        "to_char" => has_in_format(call, "YYYY"),
        // A pattern that the mask does not match gives NULL.
        "substring" => call.args.get(1).and_then(parse::string_constant).is_none(),
        _ => MASK_PRESERVING_FUNCTIONS.contains(&listed_name.as_str()),
    }
}

/// Returns true if the format of `to_char` has this upper-case `pattern`.
fn has_in_format(call: &pb::FuncCall, pattern: &str) -> bool {
    let format = call.args.get(1).and_then(parse::string_constant);
    format.is_some_and(|text| text.to_ascii_uppercase().contains(pattern))
}

/// Returns the output column that `GROUP BY 2` refers to.
pub(super) fn output_at_position<'c>(
    node: &Node,
    columns: &'c [TracedColumn],
) -> Option<&'c TracedColumn> {
    let Some(NodeEnum::AConst(pb::AConst { val: Some(pb::a_const::Val::Ival(position)), .. })) =
        &node.node
    else {
        return None;
    };
    columns.get(usize::try_from(position.ival).ok()?.checked_sub(1)?)
}

/// Withdraws needless warnings about grouping by masked columns.
///
/// Grouping by a masked column normally merges rows whose real values differ. That cannot happen if
/// the table's unmasked primary key is grouped too, as in `SELECT DISTINCT t.*`. So the columns of
/// such a table are removed from `pass.lineage.uses`.
///
/// `items` are the keys of one GROUP BY or DISTINCT clause, whose entries in `uses` start at index
/// `first_use`. `outputs` are the query's output columns, to which a key can refer.
pub(super) fn drop_uses_if_grouped_by_key<'a>(
    pass: &mut LineagePass<'a>,
    first_use: usize,
    items: &'a [Node],
    scope: &LineageScope<'a, '_>,
    outputs: &[TracedColumn],
) {
    // Only the pass that looks for computations on masks may drop uses.
    if pass.masks.is_none() || items.is_empty() {
        return;
    }

    // A key column keeps the rows apart only if it is neither transformed nor masked.
    let mut grouped_columns: BTreeSet<SourceColumn> = BTreeSet::new();
    for value in trace_grouped_values(pass, items, scope, outputs) {
        if value.derivation != Derivation::Identity {
            continue;
        }
        for &source in &value.sources {
            if pass.mask_lookup().find(source).is_none() {
                grouped_columns.insert(source);
            }
        }
    }

    let catalog = pass.catalog;
    let mut clause_uses = pass.lineage.uses.split_off(first_use);
    clause_uses
        .retain(|(_, source)| !covers_primary_key(catalog, source.relation, &grouped_columns));
    pass.lineage.uses.extend(clause_uses);
}

/// Returns the lineage of the grouping `items` that refer to `outputs` or to input columns.
fn trace_grouped_values<'a>(
    pass: &mut LineagePass<'a>,
    items: &'a [Node],
    scope: &LineageScope<'a, '_>,
    outputs: &[TracedColumn],
) -> Vec<ValueLineage> {
    let mut values = Vec::new();
    for item in items {
        if item.node.is_none() {
            // An empty item is a plain DISTINCT, which groups by all output columns.
            values.extend(outputs.iter().map(|output| output.value.clone()));
        } else if let Some(output) = output_at_position(item, outputs) {
            values.push(output.value.clone());
        } else if is_column(Some(item)) {
            let mut reference = LineageAccumulator::new();
            pass.trace_expr(item, scope, &mut reference);
            let is_identity = true;
            values.push(reference.into_lineage(is_identity));
        }
    }
    values
}

/// Returns true if `columns` include the whole primary key of the relation with this oid.
fn covers_primary_key(catalog: &Catalog, relation: u32, columns: &BTreeSet<SourceColumn>) -> bool {
    let is_included = |&column: &i16| columns.contains(&SourceColumn { relation, column });
    catalog.constraints(relation).any(|key: &RelationConstraint| {
        key.kind == RelationConstraintKind::Primary && key.columns.iter().all(is_included)
    })
}

/// Returns the names that the two sides of a natural join share. The right side starts at `middle`.
pub(super) fn natural_join_columns(
    items: &[LineageFromItem<'_>],
    start: usize,
    middle: usize,
) -> Vec<String> {
    let names = |items: Option<&[LineageFromItem<'_>]>| -> BTreeSet<String> {
        let mut columns = Vec::new();
        items
            .unwrap_or_default()
            .iter()
            .for_each(|item| push_from_item_columns(item, &mut columns));
        columns.into_iter().map(|column| column.name).filter(|name| !name.is_empty()).collect()
    };
    names(items.get(start..middle)).intersection(&names(items.get(middle..))).cloned().collect()
}

/// Adds the uses of a write inside WITH, and returns its output columns.
pub(super) fn trace_cte_write<'a>(
    pass: &mut LineagePass<'a>,
    write: Option<&'a Node>,
    scope: &LineageScope<'a, '_>,
) -> Option<Vec<TracedColumn>> {
    if pass.masks.is_some() { pass.trace_write(write?, Some(scope)) } else { None }
}

/// Returns the columns that a recursive query starts with.
pub(super) fn trace_non_recursive_term<'a>(
    pass: &mut LineagePass<'a>,
    cte: &'a pb::CommonTableExpr,
    scope: &LineageScope<'a, '_>,
) -> Option<Vec<TracedColumn>> {
    let Some(NodeEnum::SelectStmt(query)) = &cte.ctequery.as_deref()?.node else { return None };
    // The term is analysed twice, which would take exponential time if queries could nest.
    if pass.masks.is_none() || pass.depth > RECURSION_DEPTH_MAX {
        return None;
    }
    pass.trace_select(query.larg.as_deref()?, Some(scope))
}

/// Returns true if the masks stay visible in an operator's result. A comparison or arithmetic hides them.
pub(super) fn operator_keeps_masks_visible(expression: &pb::AExpr) -> bool {
    let is_key = || matches!(expression.rexpr.as_deref(), Some(key @ Node { node: Some(NodeEnum::AConst(_)) }) if parse::string_constant(key).is_some());
    match expression.name.last().and_then(parse::as_string) {
        Some("||" | "#-") => true,
        // Removes a key from a document.
        Some("-") => is_key(),
        _ => expression.kind() == pb::AExprKind::AexprNullif,
    }
}

/// Returns the columns of a view that show nothing masked. There are none if a masked column
/// selects or orders its rows.
#[must_use]
pub fn unmasked_view_columns(
    catalog: &Catalog,
    masks: &ColumnMasks,
    view: &Relation,
) -> Vec<String> {
    let lookup = MaskLookup { catalog, masks: Some(masks), finds_only_hashes: false };
    let traced_columns = match parse::on_large_stack(|| trace_if_rows_unmasked(lookup, view)) {
        Ok(Some(columns)) => columns,
        Ok(None) | Err(_) => Vec::new(),
    };
    let excludes_children = false;
    let view_masks = mask::effective_column_masks(catalog, masks, view, excludes_children);

    // A column must be a plain copy of unmasked columns, and must have no mask of its own.
    let mut unmasked_names = Vec::new();
    for (column, traced) in view.columns.iter().zip(&traced_columns) {
        let is_unmasked_copy = traced.value.derivation == Derivation::Identity
            && traced.value.sources.iter().all(|source| lookup.is_unmasked(*source));
        if is_unmasked_copy && !view_masks.contains_key(&column.name) {
            unmasked_names.push(column.name.clone());
        }
    }
    unmasked_names
}

/// Returns the lineage of a view's columns, if only unmasked columns select and order its rows.
fn trace_if_rows_unmasked(lookup: MaskLookup<'_>, view: &Relation) -> Option<Vec<TracedColumn>> {
    let definition = view.definition.as_deref()?;
    let (columns, lineage) =
        super::trace_view_definition(definition, lookup.catalog, ViewExpansion::All)?;
    let uses_only_unmasked =
        !lineage.partial && lineage.uses.iter().all(|(_, source)| lookup.is_unmasked(*source));
    uses_only_unmasked.then_some(columns)
}
