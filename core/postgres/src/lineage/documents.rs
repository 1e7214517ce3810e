//! Finds the uses of a masked JSON document that would give a false NULL, or falsely no rows (E10).
//!
//! A constant path to a harmless key gives the real value, so its result has no masked source. Every other look into a
//! document that is redacted or masked by key counts as a computation on the mask.

use std::collections::BTreeSet;

use pg_query::{Node, NodeEnum, protobuf as pb};
use serde_json::Value;
use writ_model::lineage::{IndirectUse, SourceColumn};
use writ_model::mask::{ColumnMask, DocumentKeys};
use writ_model::{Column, ColumnRef, MaskKind};

use super::helpers::is_column;
use super::mask_lookup::MaskLookup;
use super::masked;
use super::{LineageAccumulator, LineagePass, LineageScope};
use crate::mask_sql::json_masks::{ComputedKeys, is_array_of_scalars, steps_below};
use crate::mask_sql::mask_expressions::{is_constant, is_json};
use crate::syntax_tree::parse;

/// A chain of lookups, such as `doc->'a'->>'b'`, `doc #> '{a,b}'` or `doc['a']['b']`.
struct KeyAccess<'a> {
    document: &'a Node,
    /// The path, as in [`DocumentKeys`], or `None` unless each step is a constant that a mask could show.
    path: Option<String>,
    /// The expressions of the steps.
    operands: Vec<&'a Node>,
    /// True if the result is text, and not JSON.
    is_text: bool,
}

/// One lookup of such a chain.
struct Lookup<'a> {
    document: &'a Node,
    operands: Vec<&'a Node>,
    steps: Option<Vec<&'a str>>,
    is_text: bool,
}

/// Adds a lookup or a test of a document to `sum`. Returns false for any other expression, which the usual rules cover.
pub(super) fn trace_operation<'a>(
    pass: &mut LineagePass<'a>,
    node: &'a Node,
    scope: &LineageScope<'a, '_>,
    sum: &mut LineageAccumulator,
) -> bool {
    if parse_lookup(node).is_some() {
        let is_returned = pass.returned_values.iter().any(|value| std::ptr::eq(*value, node));
        parse_access(node).trace_value(is_returned, pass, scope, sum);
        return true;
    }

    // The paths of JSON_VALUE, JSON_QUERY, JSON_EXISTS and JSON_TABLE are not followed.
    let document = match &node.node {
        Some(NodeEnum::JsonFuncExpr(call)) => call.context_item.as_deref(),
        Some(NodeEnum::JsonTable(table)) => table.context_item.as_deref(),
        Some(NodeEnum::AExpr(test)) if is_document_test(test) => {
            let Some(tested) = test.lexpr.as_deref() else { return false };
            masked::trace_predicate(pass, sum, |pass, sum| {
                parse_access(tested).trace_test(test, pass, scope, sum);
            });
            return true;
        }
        _ => return false,
    };

    let mut part = LineageAccumulator::new();
    pass.trace_optional_expr(document.and_then(|it| it.raw_expr.as_deref()), scope, &mut part);
    part.mark_if_document(pass);
    sum.add(&part.into_lineage(false));
    true
}

/// Returns the expressions whose values a statement sends to the client without comparing them.
pub(super) fn returned_values(statement: &Node) -> Vec<&Node> {
    let query = match &statement.node {
        Some(NodeEnum::SelectStmt(select)) => return selected_values(select),
        Some(NodeEnum::CopyStmt(copy)) => &copy.query,
        Some(NodeEnum::DeclareCursorStmt(cursor)) => &cursor.query,
        Some(NodeEnum::PrepareStmt(prepare)) => &prepare.query,
        _ => &None,
    };
    query.as_deref().map(returned_values).unwrap_or_default()
}

fn selected_values(select: &pb::SelectStmt) -> Vec<&Node> {
    if !select.group_clause.is_empty()
        || !select.distinct_clause.is_empty()
        || select.into_clause.is_some()
    {
        return Vec::new();
    }
    let items = select.target_list.iter().filter_map(|item| match &item.node {
        Some(NodeEnum::ResTarget(item)) => Some((item.name.as_str(), item.val.as_deref()?)),
        _ => None,
    });

    // Query tools add their limit as `SELECT * FROM (…) LIMIT 100`.
    if let [Node { node: Some(NodeEnum::RangeSubselect(inner)) }] = select.from_clause.as_slice()
        && select.where_clause.is_none()
        && select.sort_clause.is_empty()
        && items.clone().all(|(_, value)| is_column(Some(value)))
    {
        return inner.subquery.as_deref().map(returned_values).unwrap_or_default();
    }

    let is_sorted = |alias: &str, value: &Node| {
        select.sort_clause.iter().any(|key| may_sort_by(key, alias, value))
    };
    items.filter(|(alias, value)| !is_sorted(alias, value)).map(|(_, value)| value).collect()
}

/// Returns true if a sort `key` may refer to an item of the select list by its position or its name.
fn may_sort_by(key: &Node, alias: &str, value: &Node) -> bool {
    let Some(NodeEnum::SortBy(key)) = &key.node else { return true };
    match key.node.as_deref().and_then(|it| it.node.as_ref()) {
        Some(NodeEnum::AConst(_)) => true,
        // Without an alias, only an operator's result has no name.
        Some(NodeEnum::ColumnRef(_)) if alias.is_empty() => {
            !matches!(value.node, Some(NodeEnum::AExpr(_)))
        }
        Some(NodeEnum::ColumnRef(name)) => parse::strings(&name.fields) == [alias],
        _ => false,
    }
}

/// Returns the harmless keys whose masks would falsify a result. The statements have looked up the `computed` keys, and
/// copied the `stored` columns into temporary tables.
pub(super) fn keys_to_check(
    lookup: MaskLookup<'_>,
    mut computed: ComputedKeys,
    stored: Vec<SourceColumn>,
) -> ComputedKeys {
    // Nothing checks the later uses of a copy in a temporary table.
    for source in stored {
        if let Some(keys) = lookup.find(source).and_then(shown_keys) {
            computed.entry(source).or_default().extend(keys);
        }
    }

    computed.retain(|source, paths| {
        lookup.find(*source).zip(lookup.masks).is_some_and(|((name, column, _), masks)| {
            !paths.is_empty() && is_json(&column.type_name) && !masks.may_compute_on_mask(&name)
        })
    });
    computed
}

/// Returns true if the result of the function `name` depends on the keys or the form of a document.
pub(super) fn looks_into_document(name: &str, preserves_masks: bool) -> bool {
    let searches_text = matches!(name, "regexp_replace" | "split_part");
    searches_text
        || name.starts_with("json") && (!preserves_masks || name.ends_with("_populate_record"))
}

impl LineageAccumulator {
    /// Marks the value as computed if it comes from a document that lacks keys. The statement looks into it at a path
    /// that is hidden or unknown.
    pub(super) fn mark_if_document(&mut self, pass: &mut LineagePass<'_>) {
        for source in &mut self.sources {
            let column = SourceColumn { column: source.column.saturating_abs(), ..*source };
            if pass.mask_lookup().find(column).and_then(shown_keys).is_none() {
                continue;
            }

            *source = column;
            self.aggregate = true;
            // The mark would be lost beside an unknown value, and in ORDER BY.
            if !pass.is_in_view {
                pass.lineage.uses.push((IndirectUse::Group, column));
            }
        }
    }
}

/// Returns the keys that the mask of a JSON column shows, or `None` if the mask removes no key.
fn shown_keys((_, column, mask): (ColumnRef, &Column, ColumnMask)) -> Option<BTreeSet<String>> {
    if !is_json(column.type_name.trim_end_matches("[]")) {
        return None;
    }

    match mask.kind {
        MaskKind::HarmlessKeys { keys } => Some(keys),
        _ => is_constant(&mask).then(BTreeSet::new),
    }
}

/// Returns the source of the JSON value under a harmless key of `document`. That value may have become an object, which
/// is masked. No column has a negative number, so only `mark_if_document` takes this source for a masked one.
fn harmless_value_source(document: SourceColumn) -> SourceColumn {
    SourceColumn { column: -document.column, ..document }
}

impl<'a> KeyAccess<'a> {
    /// Traces the document and the steps. Returns their lineage without the masked documents, and those with their keys.
    /// If the path is unknown, the lineage has them instead, and is marked as computed.
    fn trace_operands(
        &self,
        pass: &mut LineagePass<'a>,
        scope: &LineageScope<'a, '_>,
    ) -> (LineageAccumulator, Vec<(SourceColumn, BTreeSet<String>)>) {
        let mut part = LineageAccumulator::new();
        pass.trace_expr(self.document, scope, &mut part);

        // A path is known only from the top of a column's document.
        let is_whole = is_column(Some(self.document)) && !part.is_transformed && !part.aggregate;
        let mut documents = Vec::new();
        if is_whole && self.path.is_some() {
            for source in std::mem::take(&mut part.sources) {
                match pass.mask_lookup().find(source).and_then(shown_keys) {
                    Some(keys) => documents.push((source, keys)),
                    None => part.sources.push(source),
                }
            }
        } else {
            part.mark_if_document(pass);
        }

        for operand in &self.operands {
            pass.trace_expr(operand, scope, &mut part);
        }
        (part, documents)
    }

    /// Adds the result of the lookups to `sum`. With `is_returned`, the client would see a mask in that result.
    fn trace_value(
        &self,
        is_returned: bool,
        pass: &mut LineagePass<'a>,
        scope: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) {
        let (mut part, documents) = self.trace_operands(pass, scope);
        let path = self.path.as_deref().unwrap_or_default();

        for (source, keys) in documents {
            let steps = steps_below(&keys, path);
            let is_scalar = steps.is_empty() && keys.contains(path);
            if !is_returned && (is_scalar || is_array_of_scalars(&keys, path)) {
                pass.computed_keys.entry(source).or_default().insert(path.to_owned());
            }

            if is_scalar {
                if !self.is_text {
                    part.sources.push(harmless_value_source(source));
                }
            } else if steps.is_empty() {
                part.sources.push(source);
                part.mark_if_document(pass);
            } else if !is_array_of_scalars(&keys, path) {
                // The result is a smaller document, in which the mask is visible.
                part.sources.push(source);
            }
        }

        sum.add(&part.into_lineage(false));
        sum.is_transformed = true;
    }

    /// Adds a `test` of the result, such as `doc ? 'key'` or `doc @> '{"key": 1}'`, to `sum`.
    fn trace_test(
        &self,
        test: &'a pb::AExpr,
        pass: &mut LineagePass<'a>,
        scope: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) {
        let mut right = LineageAccumulator::new();
        pass.trace_optional_expr(test.rexpr.as_deref(), scope, &mut right);
        right.mark_if_document(pass);
        sum.add(&right.into_lineage(false));

        let (mut left, documents) = self.trace_operands(pass, scope);
        let path = self.path.as_deref().unwrap_or_default();
        for (source, keys) in documents {
            match tested_values(test, &keys, path) {
                Some(paths) => pass.computed_keys.entry(source).or_default().extend(paths),
                None => {
                    left.sources.push(source);
                    left.mark_if_document(pass);
                }
            }
        }
        sum.add(&left.into_lineage(false));
    }
}

fn operator_name(operator: &pb::AExpr) -> Option<&str> {
    operator.name.last().and_then(parse::as_string)
}

fn is_document_test(operator: &pb::AExpr) -> bool {
    matches!(operator_name(operator), Some("?" | "?|" | "?&" | "@>" | "<@" | "@?" | "@@"))
}

/// Returns the paths of the values that a test of the value at `path` compares, if it looks only at the harmless `keys`.
fn tested_values(test: &pb::AExpr, keys: &BTreeSet<String>, path: &str) -> Option<Vec<String>> {
    if is_array_of_scalars(keys, path) {
        return Some(vec![path.to_owned()]);
    }
    let operand = test.rexpr.as_deref().and_then(parse::string_constant)?;

    match (test.kind(), operator_name(test)) {
        (pb::AExprKind::AexprOp, Some("?")) => {
            let is_shown =
                DocumentKeys::is_plain_key(operand) && steps_below(keys, path).contains(operand);
            is_shown.then(Vec::new)
        }
        (pb::AExprKind::AexprOp, Some("@>")) => {
            let contained = serde_json::from_str::<Value>(operand).ok()?;
            let mut scalars = Vec::new();
            has_only_shown_paths(&contained, keys, path, &mut scalars).then_some(scalars)
        }
        _ => None,
    }
}

/// Returns true if a mask with these `keys` would show all of `value`, if that were at `path`. Adds the paths of its
/// scalars to `scalars`.
fn has_only_shown_paths(
    value: &Value,
    keys: &BTreeSet<String>,
    path: &str,
    scalars: &mut Vec<String>,
) -> bool {
    let steps = steps_below(keys, path);
    let mut is_shown = |step: &str, child: &Value| {
        has_only_shown_paths(child, keys, &DocumentKeys::child_path(path, step), scalars)
    };

    match value {
        Value::Object(entries) => {
            steps.iter().any(|step| *step != DocumentKeys::ELEMENT)
                && entries
                    .iter()
                    .all(|(key, it)| DocumentKeys::is_plain_key(key) && is_shown(key, it))
        }
        Value::Array(elements) => {
            steps.contains(DocumentKeys::ELEMENT)
                && elements.iter().all(|it| is_shown(DocumentKeys::ELEMENT, it))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            scalars.push(path.to_owned());
            keys.contains(path)
        }
    }
}

/// Returns the chain of lookups that ends in `node`. For any other expression, the chain is empty.
fn parse_access(node: &Node) -> KeyAccess<'_> {
    let mut lookups = Vec::new();
    let mut document = strip_json_casts(node);
    while let Some(lookup) = parse_lookup(document) {
        // A text that is cast to JSON again is another document.
        if lookup.is_text && !lookups.is_empty() {
            break;
        }
        document = strip_json_casts(lookup.document);
        lookups.push(lookup);
    }

    let is_text = lookups.first().is_some_and(|last| last.is_text);
    let mut operands = Vec::new();
    let mut steps = Some(Vec::new());
    for lookup in lookups.into_iter().rev() {
        operands.extend(lookup.operands);
        steps = steps.zip(lookup.steps).map(|(before, added)| [before, added].concat());
    }
    KeyAccess { document, path: steps.map(|steps| steps.join(".")), operands, is_text }
}

fn strip_json_casts(mut node: &Node) -> &Node {
    while let Some(NodeEnum::TypeCast(cast)) = &node.node
        && let Some(target) = &cast.type_name
        && target.names.last().and_then(parse::as_string).is_some_and(is_json)
        && let Some(operand) = cast.arg.as_deref()
    {
        node = operand;
    }
    node
}

fn parse_lookup(node: &Node) -> Option<Lookup<'_>> {
    match node.node.as_ref()? {
        NodeEnum::AExpr(operator) => {
            let operand = operator.rexpr.as_deref()?;
            let name = operator_name(operator)?;
            let steps = match name {
                "->" | "->>" => key_step(operand).map(|step| vec![step]),
                "#>" | "#>>" => path_steps(operand),
                _ => return None,
            };
            let document = operator.lexpr.as_deref()?;
            Some(Lookup { document, operands: vec![operand], steps, is_text: name.ends_with(">>") })
        }
        NodeEnum::FuncCall(call) => {
            let name = call.funcname.last().and_then(parse::as_string)?;
            let suffix = name.strip_prefix("jsonb_").or(name.strip_prefix("json_"))?;
            if !matches!(suffix, "extract_path" | "extract_path_text") {
                return None;
            }

            let (document, operands) = call.args.split_first()?;
            let steps = match operands {
                [array] if call.func_variadic => path_steps(array),
                _ => operands.iter().map(|it| path_step(parse::string_constant(it)?)).collect(),
            };
            let is_text = suffix.ends_with("_text");
            Some(Lookup { document, operands: operands.iter().collect(), steps, is_text })
        }
        NodeEnum::AIndirection(access) => {
            let subscripts = access.indirection.iter().map(|step| match &step.node {
                Some(NodeEnum::AIndices(subscript)) => subscript.uidx.as_deref(),
                _ => None,
            });
            let steps = subscripts.clone().map(|subscript| key_step(subscript?)).collect();
            let operands = subscripts.flatten().collect();
            Some(Lookup { document: access.arg.as_deref()?, operands, steps, is_text: false })
        }
        _ => None,
    }
}

/// Returns the step for a constant key or index.
fn key_step(operand: &Node) -> Option<&str> {
    if let Some(NodeEnum::AConst(constant)) = &operand.node
        && matches!(constant.val, Some(pb::a_const::Val::Ival(_)))
    {
        return Some(DocumentKeys::ELEMENT);
    }
    parse::string_constant(operand).filter(|key| DocumentKeys::is_plain_key(key))
}

/// Returns the steps of a constant array, such as `'{a,0,b}'` or `ARRAY['a', 'b']`.
fn path_steps(operand: &Node) -> Option<Vec<&str>> {
    if let Some(NodeEnum::AArrayExpr(array)) = &operand.node {
        return array.elements.iter().map(|it| path_step(parse::string_constant(it)?)).collect();
    }

    let elements = parse::string_constant(operand)?.strip_prefix('{')?.strip_suffix('}')?;
    elements.split(',').map(|element| path_step(element.trim().trim_matches('"'))).collect()
}

/// Returns the step for one string of a path, in which a number is an index.
fn path_step(text: &str) -> Option<&str> {
    if text.parse::<i32>().is_ok() {
        return Some(DocumentKeys::ELEMENT);
    }
    DocumentKeys::is_plain_key(text).then_some(text)
}
