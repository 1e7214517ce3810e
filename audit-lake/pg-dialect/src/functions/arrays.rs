//! Array functions and operators. Arrays have one dimension and a lower bound of 1.

use std::cmp::Ordering;

use datafusion::error::Result;

use super::strings::clamp_to_usize;
use super::{CallArgs, FunctionEntry, ok, per_row};
use crate::error::{INVALID_VALUE, pg_error};
use crate::values::{Decimal, PgValue, text};

pub(super) const ALL: &[FunctionEntry] = &[
    per_row("array(item...) list", |a| a.build_array(a.values.iter().cloned().map(Ok)))
        .non_strict()
        .with_growing_result(),
    per_row("|| array_cat(list, list) list", |a| {
        match (a.non_null_value(0), a.non_null_value(1)) {
            (None, None) => Ok(PgValue::Null),
            _ => concat_arrays(a, a.items(0), a.items(1)),
        }
    })
    .non_strict()
    .with_growing_result(),
    per_row("|| array_append(list, item) list", |a| concat_arrays(a, a.items(0), &a.values[1..]))
        .non_strict()
        .with_growing_result(),
    per_row("|| array_prepend(item, list) list", |a| concat_arrays(a, &a.values[..1], a.items(1)))
        .non_strict()
        .with_growing_result(),
    // NULL elements sort last in PostgreSQL, but first in DataFusion.
    per_row("order of(list, list) int4", |a| {
        let order = |(one, other): (&PgValue<'_>, _)| {
            one.compare(other).unwrap_or_else(|| one.is_null().cmp(&other.is_null()))
        };
        let first = a.items(0).iter().zip(a.items(1)).map(order).find(|order| order.is_ne());
        ok(first.unwrap_or_else(|| a.items(0).len().cmp(&a.items(1).len())) as i32)
    }),
    per_row("[](list, int4) item", |a| {
        ok(usize::try_from(a.int(1) - 1).ok().and_then(|at| a.items(0).get(at)).cloned())
    }),
    per_row("[:](list, int4, int4) list", |a| {
        Ok(a.items(0)
            .iter()
            .take(clamp_to_usize(a.int(2)))
            .skip(clamp_to_usize(a.int(1) - 1))
            .cloned()
            .collect())
    }),
    per_row("cardinality(list) int4", |a| ok(a.items(0).len())),
    per_row("array_length|array_upper(list, int4) int4", |a| {
        if a.int(1) == 1 { ok(array_length_if_nonempty(a)) } else { Ok(PgValue::Null) }
    }),
    per_row("array_lower(list, int4) int4", |a| {
        if a.int(1) == 1 { ok(array_length_if_nonempty(a).map(|_| 1)) } else { Ok(PgValue::Null) }
    }),
    per_row("array_ndims(list) int4", |a| ok(array_length_if_nonempty(a).map(|_| 1))),
    per_row("array_dims(list) text", |a| {
        ok(array_length_if_nonempty(a).map(|length| format!("[1:{length}]")))
    }),
    per_row("generate_subscripts(list, int4) int4[]", |a| {
        let length = if a.int(1) == 1 { a.items(0).len() } else { 0 };
        Ok((1..=length).collect())
    }),
    per_row("array_position(list, item) int4", |a| ok(find_element_positions(a).next()))
        .non_strict(),
    per_row("array_position(list, item, int4) int4", |a| {
        ok(find_element_positions(a).find(|place| *place >= clamp_to_usize(a.int(2))))
    })
    .non_strict(),
    per_row("array_positions(list, item) int4[]", |a| {
        ok(a.non_null_value(0).map(|_| find_element_positions(a).collect::<PgValue<'_>>()))
    })
    .non_strict(),
    per_row("array_remove(list, item) list", |a| {
        ok(a.non_null_value(0).map(|_| {
            a.items(0)
                .iter()
                .filter(|item| !is_not_distinct(item, a.value(1)))
                .cloned()
                .collect::<PgValue<'_>>()
        }))
    })
    .non_strict(),
    per_row("array_replace(list, item, item) list", |a| {
        let items = a.items(0).iter().map(|item| {
            Ok(if is_not_distinct(item, a.value(1)) { a.value(2) } else { item }.clone())
        });
        a.non_null_value(0).map_or(Ok(PgValue::Null), |_| a.build_array(items))
    })
    .non_strict()
    .with_growing_result(),
    per_row("@>(list, list) bool", |a| {
        ok(test_membership_of_each(a.items(1), a.items(0)).all(|is_there| is_there))
    }),
    per_row("<@(list, list) bool", |a| {
        ok(test_membership_of_each(a.items(0), a.items(1)).all(|is_there| is_there))
    }),
    per_row("&&(list, list) bool", |a| {
        ok(test_membership_of_each(a.items(0), a.items(1)).any(|is_there| is_there))
    }),
    per_row(
        "=any <>any <any <=any >any >=any =all <>all <all <=all >all >=all(item, list) bool",
        eval_any_or_all,
    )
    .non_strict(),
    per_row("array_to_string(list, text) text", array_to_string).with_growing_result(),
    per_row("array_to_string(list, text, text) text", array_to_string)
        .non_strict()
        .with_growing_result(),
    per_row("string_to_array(text, text) text[]", string_to_array)
        .non_strict()
        .with_growing_result(),
    per_row("string_to_array(text, text, text) text[]", string_to_array)
        .non_strict()
        .with_growing_result(),
    per_row("generate_series(INT, INT) INT[]", generate_series).with_growing_result(),
    per_row("generate_series(INT, INT, INT) INT[]", generate_series).with_growing_result(),
    per_row("generate_series(numeric, numeric) numeric[]", generate_series).with_growing_result(),
    per_row("generate_series(numeric, numeric, numeric) numeric[]", generate_series)
        .with_growing_result(),
    per_row("generate_series(STAMP, STAMP, interval) STAMP[]", generate_series)
        .with_growing_result(),
    per_row("mode of(list) item", |a| {
        ok(a.items(0)
            .chunk_by(is_not_distinct)
            .rev()
            .max_by_key(|alike| alike.len())
            .and_then(<[_]>::first)
            .cloned())
    }),
];

fn concat_arrays<'a>(
    a: &CallArgs<'a>,
    first: &[PgValue<'a>],
    then: &[PgValue<'a>],
) -> Result<PgValue<'a>> {
    a.build_array(first.iter().chain(then).cloned().map(Ok))
}

/// Returns the array's length, or `None` if it is empty, because an empty array has no dimensions.
fn array_length_if_nonempty(a: &CallArgs<'_>) -> Option<usize> {
    Some(a.items(0).len()).filter(|length| *length > 0)
}

/// Returns true if the values are equal or both NULL.
fn is_not_distinct(one: &PgValue<'_>, other: &PgValue<'_>) -> bool {
    one.compare(other).map_or(one.is_null() && other.is_null(), Ordering::is_eq)
}

fn find_element_positions<'a>(a: &'a CallArgs<'a>) -> impl Iterator<Item = usize> {
    a.items(0)
        .iter()
        .zip(1..)
        .filter(|(item, _)| is_not_distinct(item, a.value(1)))
        .map(|(_, place)| place)
}

/// Yields, for each element of `wanted`, whether `all` contains it. NULL never matches.
fn test_membership_of_each<'a>(
    wanted: &'a [PgValue<'a>],
    all: &'a [PgValue<'a>],
) -> impl Iterator<Item = bool> {
    let mut sorted: Vec<&PgValue<'a>> = all.iter().filter(|item| !item.is_null()).collect();
    sorted.sort_by(|one, other| one.compare(other).unwrap_or(Ordering::Equal));
    wanted.iter().map(move |item| {
        sorted.binary_search_by(|other| other.compare(item).unwrap_or(Ordering::Less)).is_ok()
    })
}

/// Evaluates `ANY` or `ALL` over an array. If no element decides the result and a comparison is
/// NULL, the result is NULL.
fn eval_any_or_all<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let (operator, quantifier) = a.function_name().split_at(a.function_name().len() - 3);
    let is_any = quantifier == "any";
    let mut is_open = a.value(1).is_null();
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

fn array_to_string<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let kind = a.arg_type(0).element_type().unwrap_or(a.arg_type(0));
    let items = a.items(0).iter().filter_map(|item| {
        Some(text::format(if item.is_null() { a.non_null_value(2)? } else { item }, kind, a.zone()))
    });
    ok(a.non_null_value(0)
        .and(a.non_null_value(1))
        .map(|between| a.join_strings(items, between.text()))
        .transpose()?)
}

fn string_to_array<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let item = |item: &'a str| {
        Ok(Some(item).filter(|item| a.non_null_value(2).is_none_or(|null| null.text() != *item)))
    };
    match (a.non_null_value(0).map(PgValue::text), a.non_null_value(1).map(PgValue::text)) {
        (None, _) => Ok(PgValue::Null),
        (Some(""), _) => Ok(PgValue::List(Vec::new())),
        (Some(text), None) => a.build_array(text.split_inclusive(|_| true).map(item)),
        (Some(text), Some("")) => a.build_array(std::iter::once(item(text))),
        (Some(text), Some(between)) => match between.as_bytes() {
            // Searching for a single character is much faster.
            [letter] => a.build_array(text.split(char::from(*letter)).map(item)),
            _ => a.build_array(text.split(between).map(item)),
        },
    }
}

fn generate_series<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let step = a.non_null_value(2).unwrap_or(&PgValue::Int(1));
    let direction = match step {
        PgValue::Interval(step) => step.total_micros().cmp(&0),
        number => number.numeric().compare(Decimal::default()),
    };
    if direction.is_eq() {
        return Err(pg_error(INVALID_VALUE, "step size cannot equal zero"));
    }
    let next = |last: &Result<PgValue<'a>>| match (last.as_ref().ok()?, step) {
        (PgValue::Numeric(last), _) => Some(last.try_add(step.numeric()).map(PgValue::from)),
        (last, PgValue::Interval(step)) => {
            Some(step.add_to_timestamp(last.int(), a.zone_for_arg(0)).map(PgValue::from))
        }
        (last, _) => last.int().checked_add(step.int()).map(ok),
    };
    let is_within = |item: &Result<PgValue<'a>>| {
        item.as_ref().map_or(true, |item| item.compare(a.value(1)) != Some(direction))
    };
    a.build_array(std::iter::successors(Some(Ok(a.value(0).clone())), next).take_while(is_within))
}
