//! Finds the operands of the XML and SQL/JSON constructors, which have their own syntax.

use pg_query::{Node, NodeEnum, protobuf as pb};

/// Returns the values that `expression` nests in a document, or `None` if it is not such a constructor or a part of one.
pub(super) fn nested_values(expression: &NodeEnum) -> Option<Vec<&Node>> {
    let values = match expression {
        NodeEnum::XmlExpr(xml) => xml.named_args.iter().chain(&xml.args).collect(),
        NodeEnum::XmlSerialize(xml) => Vec::from_iter(xml.expr.as_deref()),
        NodeEnum::ResTarget(attribute) => Vec::from_iter(attribute.val.as_deref()),

        NodeEnum::JsonObjectConstructor(object) => Vec::from_iter(&object.exprs),
        NodeEnum::JsonArrayConstructor(array) => Vec::from_iter(&array.exprs),
        NodeEnum::JsonKeyValue(entry) => key_and_value(entry),
        NodeEnum::JsonValueExpr(value) => unformatted(Some(value)),
        NodeEnum::JsonScalarExpr(scalar) => Vec::from_iter(scalar.expr.as_deref()),
        NodeEnum::JsonParseExpr(text) => unformatted(text.expr.as_deref()),
        NodeEnum::JsonSerializeExpr(document) => unformatted(document.expr.as_deref()),

        NodeEnum::JsonObjectAgg(call) => {
            let entry = key_and_value(call.arg.as_deref()?);
            with_clauses(entry, call.constructor.as_deref()?)
        }
        NodeEnum::JsonArrayAgg(call) => {
            with_clauses(unformatted(call.arg.as_deref()), call.constructor.as_deref()?)
        }
        _ => return None,
    };
    Some(values)
}

fn key_and_value(entry: &pb::JsonKeyValue) -> Vec<&Node> {
    let mut values = unformatted(entry.value.as_deref());
    values.extend(entry.key.as_deref());
    values
}

fn unformatted(value: Option<&pb::JsonValueExpr>) -> Vec<&Node> {
    Vec::from_iter(value.and_then(|it| it.raw_expr.as_deref()))
}

/// Adds an aggregate's filter and sort keys to its `values`.
fn with_clauses<'a>(mut values: Vec<&'a Node>, call: &'a pb::JsonAggConstructor) -> Vec<&'a Node> {
    values.extend(call.agg_filter.as_deref());
    values.extend(&call.agg_order);
    values
}
