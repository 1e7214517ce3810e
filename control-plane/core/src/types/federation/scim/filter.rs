//! Evaluates SCIM filters on JSON resources (RFC 7644, section 3.4.2.2).

use scim_v2::filter::{AttrExp, AttrPath, CompValue, CompareOp, Filter, ValFilter};
use serde_json::Value;

use super::schema::{get_field_ignore_case, value_as_slice};

/// Returns true if `resource` matches `filter`.
pub(crate) fn matches(filter: &Filter, resource: &Value) -> bool {
    match filter {
        Filter::Attr(test) => attribute_matches(test, resource),
        Filter::ValuePath(path) => {
            get_field_ignore_case(resource, &path.attr.name).is_some_and(|list| {
                value_as_slice(list).iter().any(|it| element_matches(&path.filter, it))
            })
        }
        Filter::Not(inner) => !matches(inner, resource),
        Filter::And(all) => all.as_slice().iter().all(|it| matches(it, resource)),
        Filter::Or(any) => any.as_slice().iter().any(|it| matches(it, resource)),
    }
}

/// Returns true if one element of a multi-valued attribute matches the filter in brackets.
pub(crate) fn element_matches(filter: &ValFilter, element: &Value) -> bool {
    match filter {
        ValFilter::Attr(test) => attribute_matches(test, element),
        ValFilter::Not(inner) => !element_matches(inner, element),
        ValFilter::And(all) => all.as_slice().iter().all(|it| element_matches(it, element)),
        ValFilter::Or(any) => any.as_slice().iter().any(|it| element_matches(it, element)),
    }
}

/// Returns the attribute and the text of a test of the form `attribute eq "text"`.
pub(crate) fn as_equality(test: &AttrExp) -> Option<(&str, &str)> {
    match test {
        AttrExp::Comparison(path, CompareOp::Eq, CompValue::Str(text))
            if path.sub_attr.is_none() =>
        {
            Some((&path.name, text))
        }
        _ => None,
    }
}

fn attribute_matches(test: &AttrExp, object: &Value) -> bool {
    match test {
        AttrExp::Present(path) => !values_at_path(path, object).is_empty(),
        AttrExp::Comparison(path, CompareOp::Ne, wanted) => !attribute_matches(
            &AttrExp::Comparison(path.clone(), CompareOp::Eq, wanted.clone()),
            object,
        ),
        AttrExp::Comparison(path, _, CompValue::Null) => values_at_path(path, object).is_empty(),
        AttrExp::Comparison(path, operator, wanted) => {
            let is_exact =
                ["id", "externalId"].iter().any(|it| it.eq_ignore_ascii_case(&path.name));
            // A complex attribute is compared by its `value`.
            let mut found = values_at_path(path, object)
                .into_iter()
                .map(|it| get_field_ignore_case(it, "value").unwrap_or(it));
            found.any(|value| compare(value, operator, wanted, is_exact))
        }
    }
}

fn values_at_path<'a>(path: &AttrPath, object: &'a Value) -> Vec<&'a Value> {
    let all = get_field_ignore_case(object, &path.name).map_or(&[][..], value_as_slice).iter();
    match &path.sub_attr {
        Some(part) => all.filter_map(|element| get_field_ignore_case(element, part)).collect(),
        None => all.collect(),
    }
}

fn compare(value: &Value, operator: &CompareOp, wanted: &CompValue, is_exact: bool) -> bool {
    let fold = |text: &str| if is_exact { text.to_owned() } else { text.to_lowercase() };
    let (value, wanted) = match (value, wanted) {
        (Value::String(value), CompValue::Str(wanted)) => (fold(value), fold(wanted)),
        (Value::Bool(true), CompValue::True) | (Value::Bool(false), CompValue::False) => {
            return matches!(operator, CompareOp::Eq);
        }
        _ => return false,
    };
    match operator {
        CompareOp::Eq => value == wanted,
        CompareOp::Ne => value != wanted,
        CompareOp::Co => value.contains(&wanted),
        CompareOp::Sw => value.starts_with(&wanted),
        CompareOp::Ew => value.ends_with(&wanted),
        CompareOp::Gt => value > wanted,
        CompareOp::Ge => value >= wanted,
        CompareOp::Lt => value < wanted,
        CompareOp::Le => value <= wanted,
    }
}
