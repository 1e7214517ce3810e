//! Finds the exact uses of a date that is masked with the start of its period, as by `bucket(year)` (E10).
//!
//! The year of such a date is real, but its month is always January. An exact use has no masked source. Every other use
//! counts as a computation, as it does on a constant mask.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::MaskKind;
use writ_model::lineage::SourceColumn;
use writ_model::mask::{BucketSize, ColumnMask};

use super::helpers::is_column;
use super::mask_lookup::MaskLookup;
use super::{LineageAccumulator, LineagePass, LineageScope};
use crate::mask_sql::mask_expressions::split_type_and_length;
use crate::syntax_tree::parse::{self, string_constant};

/// What an expression needs to know about a date.
enum DateUse<'a> {
    /// The period with this unit that contains it.
    Unit(&'a str),
    /// Its side of each of these bounds.
    Bounds(Vec<Bound<'a>>),
}

/// A constant that a date is compared with.
enum Bound<'a> {
    /// The bound of `<` or `>=`, which is the first day of the later side.
    First(&'a str),
    /// The bound of `<=` or `>`, which is the last day of the earlier side.
    Last(&'a str),
}

/// Returns the period of a mask that truncates dates.
pub(super) fn period_of(mask: &ColumnMask) -> Option<BucketSize> {
    match mask.kind {
        MaskKind::Bucket(size) if size.unit().is_some() => Some(size),
        _ => None,
    }
}

/// Returns true if `inputs` is a plain column whose masks, if any, truncate dates. Those keep the order of the values.
pub(super) fn keeps_order(lookup: MaskLookup<'_>, inputs: &LineageAccumulator) -> bool {
    let mut masked = inputs.sources.iter().filter_map(|source| lookup.find(*source));
    !inputs.is_transformed && masked.all(|(_, _, mask)| period_of(&mask).is_some())
}

/// Returns true if `expression` uses only a truncated date, and gives the same result as for the real date.
pub(super) fn is_exact<'a>(
    pass: &mut LineagePass<'a>,
    expression: &'a NodeEnum,
    scope: &LineageScope<'a, '_>,
) -> bool {
    let Some((operand, date_use)) = parse_date_use(expression) else { return false };
    let in_utc = strip_utc(operand);
    let column = strip_extreme(in_utc.unwrap_or(operand));
    if !is_column(Some(column)) {
        return false;
    }

    let mut value = LineageAccumulator::new();
    pass.trace_expr(column, scope, &mut value);
    if value.unknown || value.aggregate || value.is_transformed || value.sources.is_empty() {
        return false;
    }

    let lookup = pass.mask_lookup();
    value.sources.iter().all(|source| date_use.is_exact_on(lookup, *source, in_utc.is_some()))
}

impl DateUse<'_> {
    fn is_exact_on(&self, lookup: MaskLookup<'_>, source: SourceColumn, is_in_utc: bool) -> bool {
        let Some((_, column, mask)) = lookup.find(source) else { return false };
        let Some(period) = period_of(&mask) else { return false };

        // A timestamp with a time zone is truncated in UTC, and the session may have another zone.
        let (type_name, _) = split_type_and_length(&column.type_name);
        if is_in_utc != (type_name == "timestamp with time zone") {
            return false;
        }

        match self {
            Self::Unit(unit) => exact_units(period).contains(&unit.to_ascii_lowercase().as_str()),
            Self::Bounds(bounds) => bounds.iter().all(|bound| match bound {
                Bound::First(text) => starts_period(text, period),
                Bound::Last(text) => type_name == "date" && ends_period(text, period),
            }),
        }
    }
}

/// Returns the units whose periods consist of whole periods of the mask.
fn exact_units(period: BucketSize) -> &'static [&'static str] {
    match period {
        BucketSize::Multiple(_) => &[],
        BucketSize::Week => &["week", "isoyear"],
        BucketSize::Month => &["month", "quarter", "year", "decade", "century"],
        BucketSize::Quarter => &["quarter", "year", "decade", "century"],
        BucketSize::Year => &["year", "decade", "century"],
        BucketSize::Decade => &["decade"],
    }
}

/// Returns the year, month and day of `YYYY-MM-DD`, which means the same in every date style.
fn parse_date(text: &str) -> Option<(u32, u32, u32)> {
    let date = text.strip_suffix(" 00:00:00").unwrap_or(text);
    let (year, rest) = date.split_once('-').filter(|(year, _)| year.len() == 4)?;
    let (month, day) = rest.split_once('-')?;
    Some((year.parse().ok()?, month.parse().ok()?, day.parse().ok()?))
}

fn starts_period(text: &str, period: BucketSize) -> bool {
    let Some((year, month, 1)) = parse_date(text) else { return false };
    match period {
        BucketSize::Multiple(_) | BucketSize::Week => false,
        BucketSize::Month => true,
        BucketSize::Quarter => month % 3 == 1,
        BucketSize::Year => month == 1,
        BucketSize::Decade => month == 1 && year % 10 == 0,
    }
}

/// Recognizes only the end of a year.
fn ends_period(text: &str, period: BucketSize) -> bool {
    let Some((year, 12, 31)) = parse_date(text) else { return false };
    starts_period(&format!("{:04}-01-01", year + 1), period)
}

/// Returns the date that `expression` uses, and how.
fn parse_date_use(expression: &NodeEnum) -> Option<(&Node, DateUse<'_>)> {
    match expression {
        NodeEnum::FuncCall(call) => {
            let [first, second] = call.args.as_slice() else { return None };
            match call.funcname.last().and_then(parse::as_string)? {
                "extract" | "date_part" | "date_trunc" => {
                    Some((second, DateUse::Unit(string_constant(first)?)))
                }
                "to_char" => match string_constant(second)? {
                    "YYYY" => Some((first, DateUse::Unit("year"))),
                    "YYYY-MM" => Some((first, DateUse::Unit("month"))),
                    _ => None,
                },
                _ => None,
            }
        }
        NodeEnum::AExpr(comparison) => {
            let (date, bounds) = parse_bounds(comparison)?;
            Some((date, DateUse::Bounds(bounds)))
        }
        _ => None,
    }
}

/// Returns the date that is compared with constants, and those constants.
fn parse_bounds(comparison: &pb::AExpr) -> Option<(&Node, Vec<Bound<'_>>)> {
    let left = comparison.lexpr.as_deref()?;
    let right = comparison.rexpr.as_deref()?;
    let operator = comparison.name.last().and_then(parse::as_string)?;

    if let ("BETWEEN" | "NOT BETWEEN", Some(NodeEnum::List(list))) = (operator, &right.node) {
        let [first, last] = list.items.as_slice() else { return None };
        let first = Bound::First(string_constant(first)?);
        return Some((left, vec![first, Bound::Last(string_constant(last)?)]));
    }
    if comparison.kind() != pb::AExprKind::AexprOp {
        return None;
    }

    match (string_constant(left), operator, string_constant(right)) {
        (None, "<" | ">=", Some(bound)) => Some((left, vec![Bound::First(bound)])),
        (None, "<=" | ">", Some(bound)) => Some((left, vec![Bound::Last(bound)])),
        (Some(bound), ">" | "<=", None) => Some((right, vec![Bound::First(bound)])),
        (Some(bound), ">=" | "<", None) => Some((right, vec![Bound::Last(bound)])),
        _ => None,
    }
}

/// Returns the argument of a plain `min` or `max`, which commutes with the truncation, or else `node`.
fn strip_extreme(node: &Node) -> &Node {
    let Some(NodeEnum::FuncCall(call)) = &node.node else { return node };
    let is_plain = call.agg_filter.is_none() && call.over.is_none();
    match (call.funcname.last().and_then(parse::as_string), call.args.as_slice()) {
        (Some("min" | "max"), [argument]) if is_plain => argument,
        _ => node,
    }
}

/// Returns the operand of `AT TIME ZONE 'UTC'`.
fn strip_utc(node: &Node) -> Option<&Node> {
    let Some(NodeEnum::FuncCall(call)) = &node.node else { return None };
    let [zone, operand] = call.args.as_slice() else { return None };
    let name = call.funcname.last().and_then(parse::as_string)?;
    (name == "timezone" && string_constant(zone)?.eq_ignore_ascii_case("UTC")).then_some(operand)
}
