//! Array functions and operators. Arrays have one dimension and a lower bound of 1.

use std::cmp::Ordering;

use datafusion::error::Result;

use super::strings::count;
use super::{CallArgs, FunctionEntry, ok, rows};
use crate::error::{INVALID_VALUE, fault};
use crate::values::{Decimal, PgValue, text};

pub(super) const ALL: &[FunctionEntry] = &[
    rows("array(item...) list", |a| a.list(a.values.iter().cloned().map(Ok))).with_null().growing(),
    rows("|| array_cat(list, list) list", |a| match (a.given(0), a.given(1)) {
        (None, None) => Ok(PgValue::Null),
        _ => chained(a, a.items(0), a.items(1)),
    })
    .with_null()
    .growing(),
    rows("|| array_append(list, item) list", |a| chained(a, a.items(0), &a.values[1..]))
        .with_null()
        .growing(),
    rows("|| array_prepend(item, list) list", |a| chained(a, &a.values[..1], a.items(1)))
        .with_null()
        .growing(),
    // NULL elements sort last in PostgreSQL, but first in DataFusion.
    rows("order of(list, list) int4", |a| {
        let order = |(one, other): (&PgValue<'_>, _)| {
            one.compare(other).unwrap_or_else(|| one.is_null().cmp(&other.is_null()))
        };
        let first = a.items(0).iter().zip(a.items(1)).map(order).find(|order| order.is_ne());
        ok(first.unwrap_or_else(|| a.items(0).len().cmp(&a.items(1).len())) as i32)
    }),
    rows("[](list, int4) item", |a| {
        ok(usize::try_from(a.int(1) - 1).ok().and_then(|at| a.items(0).get(at)).cloned())
    }),
    rows("[:](list, int4, int4) list", |a| {
        Ok(a.items(0).iter().take(count(a.int(2))).skip(count(a.int(1) - 1)).cloned().collect())
    }),
    rows("cardinality(list) int4", |a| ok(a.items(0).len())),
    rows("array_length|array_upper(list, int4) int4", |a| ok(length(a).filter(|_| a.int(1) == 1))),
    rows("array_lower(list, int4) int4", |a| ok(length(a).filter(|_| a.int(1) == 1).map(|_| 1))),
    rows("array_ndims(list) int4", |a| ok(length(a).map(|_| 1))),
    rows("array_dims(list) text", |a| ok(length(a).map(|length| format!("[1:{length}]")))),
    rows("generate_subscripts(list, int4) int4[]", |a| {
        Ok((1..=a.items(0).len()).filter(|_| a.int(1) == 1).collect())
    }),
    rows("array_position(list, item) int4", |a| ok(places(a).next())).with_null(),
    rows("array_position(list, item, int4) int4", |a| {
        ok(places(a).find(|place| *place >= count(a.int(2))))
    })
    .with_null(),
    rows("array_positions(list, item) int4[]", |a| {
        ok(a.given(0).map(|_| places(a).collect::<PgValue<'_>>()))
    })
    .with_null(),
    rows("array_remove(list, item) list", |a| {
        ok(a.given(0).map(|_| {
            a.items(0)
                .iter()
                .filter(|item| !is_same(item, a.value(1)))
                .cloned()
                .collect::<PgValue<'_>>()
        }))
    })
    .with_null(),
    rows("array_replace(list, item, item) list", |a| {
        let items = a
            .items(0)
            .iter()
            .map(|item| Ok(if is_same(item, a.value(1)) { a.value(2) } else { item }.clone()));
        a.given(0).map_or(Ok(PgValue::Null), |_| a.list(items))
    })
    .with_null()
    .growing(),
    rows("@>(list, list) bool", |a| ok(found(a.items(1), a.items(0)).all(|is_there| is_there))),
    rows("<@(list, list) bool", |a| ok(found(a.items(0), a.items(1)).all(|is_there| is_there))),
    rows("&&(list, list) bool", |a| ok(found(a.items(0), a.items(1)).any(|is_there| is_there))),
    rows(
        "=any <>any <any <=any >any >=any =all <>all <all <=all >all >=all(item, list) bool",
        quantified,
    )
    .with_null(),
    rows("array_to_string(list, text) text", joined).growing(),
    rows("array_to_string(list, text, text) text", joined).with_null().growing(),
    rows("string_to_array(text, text) text[]", split).with_null().growing(),
    rows("string_to_array(text, text, text) text[]", split).with_null().growing(),
    rows("generate_series(INT, INT) INT[]", series).growing(),
    rows("generate_series(INT, INT, INT) INT[]", series).growing(),
    rows("generate_series(numeric, numeric) numeric[]", series).growing(),
    rows("generate_series(numeric, numeric, numeric) numeric[]", series).growing(),
    rows("generate_series(STAMP, STAMP, interval) STAMP[]", series).growing(),
    rows("mode of(list) item", |a| {
        ok(a.items(0)
            .chunk_by(is_same)
            .rev()
            .max_by_key(|alike| alike.len())
            .and_then(<[_]>::first)
            .cloned())
    }),
];

fn chained<'a>(
    a: &CallArgs<'a>,
    first: &[PgValue<'a>],
    then: &[PgValue<'a>],
) -> Result<PgValue<'a>> {
    a.list(first.iter().chain(then).cloned().map(Ok))
}

/// Returns the array's length, or `None` if it is empty, because an empty array has no dimensions.
fn length(a: &CallArgs<'_>) -> Option<usize> {
    Some(a.items(0).len()).filter(|length| *length > 0)
}

/// Returns true if the values are equal or both NULL.
fn is_same(one: &PgValue<'_>, other: &PgValue<'_>) -> bool {
    one.compare(other).map_or(one.is_null() && other.is_null(), Ordering::is_eq)
}

fn places<'a>(a: &'a CallArgs<'a>) -> impl Iterator<Item = usize> {
    a.items(0).iter().zip(1..).filter(|(item, _)| is_same(item, a.value(1))).map(|(_, place)| place)
}

/// Yields, for each element of `wanted`, whether `all` contains it. NULL never matches.
fn found<'a>(wanted: &'a [PgValue<'a>], all: &'a [PgValue<'a>]) -> impl Iterator<Item = bool> {
    let mut sorted: Vec<&PgValue<'a>> = all.iter().filter(|item| !item.is_null()).collect();
    sorted.sort_by(|one, other| one.compare(other).unwrap_or(Ordering::Equal));
    wanted.iter().map(move |item| {
        sorted.binary_search_by(|other| other.compare(item).unwrap_or(Ordering::Less)).is_ok()
    })
}

/// Evaluates `ANY` or `ALL` over an array. If no element decides the result and a comparison is
/// NULL, the result is NULL.
fn quantified<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let (operator, quantifier) = a.name().split_at(a.name().len() - 3);
    let (is_any, mut is_open) = (quantifier == "any", a.value(1).is_null());
    for item in a.items(1) {
        let holds = a.value(0).compare(item).map(|order| match order {
            Ordering::Less => operator.starts_with('<'),
            Ordering::Equal => operator.ends_with('='),
            Ordering::Greater => operator.contains('>'),
        });
        if holds == Some(is_any) {
            return ok(is_any);
        }
        is_open |= holds.is_none();
    }
    ok((!is_open).then_some(!is_any))
}

fn joined<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let kind = a.kind(0).item().unwrap_or(a.kind(0));
    let items = a.items(0).iter().filter_map(|item| {
        Some(text::write(if item.is_null() { a.given(2)? } else { item }, kind, a.zone()))
    });
    ok(a.given(0).and(a.given(1)).map(|between| a.joined(items, between.text())).transpose()?)
}

fn split<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let item = |item: &'a str| {
        Ok(Some(item).filter(|item| a.given(2).is_none_or(|null| null.text() != *item)))
    };
    match (a.given(0).map(PgValue::text), a.given(1).map(PgValue::text)) {
        (None, _) => Ok(PgValue::Null),
        (Some(""), _) => Ok(PgValue::List(Vec::new())),
        (Some(text), None) => a.list(text.split_inclusive(|_| true).map(item)),
        (Some(text), Some("")) => a.list(std::iter::once(item(text))),
        (Some(text), Some(between)) => match between.as_bytes() {
            // Searching for a single character is much faster.
            [letter] => a.list(text.split(char::from(*letter)).map(item)),
            _ => a.list(text.split(between).map(item)),
        },
    }
}

fn series<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let step = a.given(2).unwrap_or(&PgValue::Int(1));
    let direction = match step {
        PgValue::Interval(step) => step.span().cmp(&0),
        number => number.numeric().compare(Decimal::default()),
    };
    if direction.is_eq() {
        return Err(fault(INVALID_VALUE, "step size cannot equal zero"));
    }
    let next = |last: &Result<PgValue<'a>>| match (last.as_ref().ok()?, step) {
        (PgValue::Numeric(last), _) => Some(last.plus(step.numeric()).map(PgValue::from)),
        (last, PgValue::Interval(step)) => {
            Some(step.after(last.int(), a.clocks(0)).map(PgValue::from))
        }
        (last, _) => last.int().checked_add(step.int()).map(ok),
    };
    let is_within = |item: &Result<PgValue<'a>>| {
        item.as_ref().map_or(true, |item| item.compare(a.value(1)) != Some(direction))
    };
    a.list(std::iter::successors(Some(Ok(a.value(0).clone())), next).take_while(is_within))
}
