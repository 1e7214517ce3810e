//! JSON functions and operators.

use datafusion::error::Result;
use writ_model::sqlstate::SqlState;

use super::{CallArgs, FunctionEntry, ok, per_row};
use crate::error::{INVALID_VALUE, pg_error, unsupported};
use crate::values::json::ShallowJson;
use crate::values::{Decimal, PgType, PgValue, json};

pub(super) const ALL: &[FunctionEntry] = &[
    per_row("->(JSON, text) JSON", |a| {
        return_as_json_or_text(a, ShallowJson::parse(a.text(0))?.member_by_key(a.text(1)))
    }),
    per_row("->>(JSON, text) text", |a| {
        return_as_json_or_text(a, ShallowJson::parse(a.text(0))?.member_by_key(a.text(1)))
    }),
    per_row("->(JSON, int4) JSON", array_element_at_index),
    per_row("->>(JSON, int4) text", array_element_at_index),
    per_row("#>(JSON, text[]) JSON", |a| extract_path(a, a.items(1))),
    per_row("#>>(JSON, text[]) text", |a| extract_path(a, a.items(1))),
    per_row("JSON_extract_path(JSON, text...) JSON", |a| extract_path(a, &a.values[1..])),
    per_row("JSON_extract_path_text(JSON, text...) text", |a| extract_path(a, &a.values[1..])),
    per_row("bare of(jsonb) text", trim_fractional_zeros),
    per_row("rank of(jsonb) bytea", jsonb_sort_key),
    per_row("JSON_typeof(JSON) text", |a| {
        ok(match a.text(0).trim_ascii().bytes().next() {
            Some(b'{') => "object",
            Some(b'[') => "array",
            Some(b'"') => "string",
            Some(b't' | b'f') => "boolean",
            Some(b'n') => "null",
            _ => "number",
        })
    }),
    per_row("JSON_array_length(JSON) int4", |a| ok(array_elements(a)?.len())),
    per_row("JSON_array_elements(JSON) JSON[]", |a| {
        a.build_array(
            array_elements(a)?.into_iter().map(|element| return_as_json_or_text(a, Some(element))),
        )
    })
    .with_growing_result(),
    per_row("JSON_array_elements_text(JSON) text[]", |a| {
        a.build_array(
            array_elements(a)?.into_iter().map(|element| return_as_json_or_text(a, Some(element))),
        )
    })
    .with_growing_result(),
    per_row("JSON_object_keys(JSON) text[]", |a| {
        a.build_array(object_members(a)?.into_iter().map(|(name, _)| Ok(name)))
    })
    .with_growing_result(),
    per_row("JSON_each(JSON) JSON[]", |a| {
        a.build_array(
            object_members(a)?.into_iter().map(|(_, value)| return_as_json_or_text(a, Some(value))),
        )
    })
    .with_growing_result(),
    per_row("JSON_each_text(JSON) text[]", |a| {
        a.build_array(
            object_members(a)?.into_iter().map(|(_, value)| return_as_json_or_text(a, Some(value))),
        )
    })
    .with_growing_result(),
    per_row("to_JSON(any) JSON", |a| {
        normalize_if_jsonb(a, json::from_pg_value(a.value(0), a.arg_type(0), a.zone())?)
    })
    .with_growing_result(),
    per_row("array_to_json(list) json", |a| {
        ok(json::from_pg_value(a.value(0), a.arg_type(0), a.zone())?)
    })
    .with_growing_result(),
    per_row("JSON_build_array(any...) JSON", |a| {
        normalize_if_jsonb(
            a,
            format!(
                "[{}]",
                a.join_strings(
                    a.values.iter().zip(a.kinds).map(|(value, kind)| json::from_pg_value(
                        value,
                        kind,
                        a.zone()
                    )),
                    ", "
                )?
            ),
        )
    })
    .non_strict()
    .with_growing_result(),
    per_row("JSON_build_object(any...) JSON", |a| build_object_from_args(a, ", ", " : "))
        .non_strict()
        .with_growing_result(),
    per_row("json of row(any...) json", |a| build_object_from_args(a, ",", ":"))
        .non_strict()
        .with_growing_result(),
    per_row("JSON_agg of(list) JSON", |a| {
        normalize_if_jsonb(
            a,
            format!(
                "[{}]",
                a.join_strings(
                    a.items(0).iter().map(|item| json::from_pg_value(
                        item,
                        element_type(a, 0),
                        a.zone()
                    )),
                    ", "
                )?
            ),
        )
    })
    .with_growing_result(),
    per_row("JSON_object_agg of(any, any) JSON", |a| {
        let members = a.items(0).iter().zip(a.items(1)).map(|(name, value)| {
            format_key_value_pair(a, name, element_type(a, 0), value, element_type(a, 1), " : ")
        });
        normalize_if_jsonb(a, format!("{{ {} }}", a.join_strings(members, ", ")?))
    })
    .with_growing_result(),
    per_row("jsonb_pretty(jsonb) text", |a| ok(pretty_print(a, a.text(0), "\n")?))
        .with_growing_result(),
    per_row("jsonb_strip_nulls(jsonb) jsonb", |a| {
        normalize_if_jsonb(a, strip_null_members(a, a.text(0))?)
    })
    .with_growing_result(),
    per_row("@>(jsonb, jsonb) bool", |a| ok(jsonb_contains(a.text(0), a.text(1), true)?)),
    per_row("<@(jsonb, jsonb) bool", |a| ok(jsonb_contains(a.text(1), a.text(0), true)?)),
    per_row("? jsonb_exists(jsonb, text) bool", |a| {
        ok(has_key(&ShallowJson::parse(a.text(0))?, a.text(1)))
    }),
    per_row("?| jsonb_exists_any(jsonb, text[]) bool", |a| {
        ok(test_presence_of_each_key(a)?.any(|is_there| is_there))
    }),
    per_row("?& jsonb_exists_all(jsonb, text[]) bool", |a| {
        ok(test_presence_of_each_key(a)?.all(|is_there| is_there))
    }),
    per_row("||(jsonb, jsonb) jsonb", jsonb_concat).with_growing_result(),
    per_row("-(jsonb, text) jsonb", |a| match ShallowJson::parse(a.text(0))? {
        ShallowJson::Object(members) => {
            object_from_members(a, members.into_iter().filter(|(name, _)| name != a.text(1)))
        }
        ShallowJson::Array(all) => array_from_elements(
            a,
            all.into_iter().filter(|element| *element != json::quote_string(a.text(1))),
        ),
        ShallowJson::Scalar(_) => Err(pg_error(INVALID_VALUE, "cannot delete from scalar")),
    }),
];

/// Prints each member and element on its own line. `line` is a newline followed by the current
/// indentation.
fn pretty_print(a: &CallArgs<'_>, value: &str, line: &str) -> Result<String> {
    a.cancel.check_not_cancelled()?;
    let (open, close, parts): (_, _, Vec<_>) = match ShallowJson::parse(value)? {
        ShallowJson::Scalar(alone) => return Ok(alone.to_owned()),
        ShallowJson::Array(all) => {
            ('[', ']', all.into_iter().map(|it| (String::new(), it)).collect())
        }
        ShallowJson::Object(all) => (
            '{',
            '}',
            all.into_iter().map(|(name, it)| (json::quote_string(&name) + ": ", it)).collect(),
        ),
    };
    let inner = format!("{line}    ");
    let lines = parts
        .into_iter()
        .map(|(name, it)| Ok(format!("{inner}{name}{}", pretty_print(a, it, &inner)?)));
    Ok(format!("{open}{}{line}{close}", a.join_strings(lines, ",")?))
}

/// Recursively removes object members that are null. Null array elements are kept.
fn strip_null_members(a: &CallArgs<'_>, value: &str) -> Result<String> {
    a.cancel.check_not_cancelled()?;
    Ok(match ShallowJson::parse(value)? {
        ShallowJson::Scalar(alone) => alone.to_owned(),
        ShallowJson::Array(all) => {
            format!(
                "[{}]",
                a.join_strings(all.into_iter().map(|it| strip_null_members(a, it)), ",")?
            )
        }
        ShallowJson::Object(all) => {
            let known = all.into_iter().filter(|(_, it)| *it != "null");
            let members = known.map(|(name, it)| {
                Ok(json::quote_string(&name) + ":" + &strip_null_members(a, it)?)
            });
            format!("{{{}}}", a.join_strings(members, ",")?)
        }
    })
}

/// Returns `found` as JSON or as text, depending on the function's result type.
fn return_as_json_or_text<'a>(a: &CallArgs<'a>, found: Option<&'a str>) -> Result<PgValue<'a>> {
    match (found, a.return_type().element_type().unwrap_or(a.return_type())) {
        (Some(found), PgType::Text) => ok(json::to_unquoted_text(found)?),
        _ => ok(found),
    }
}

/// Returns an array element by index. `jsonb` treats a scalar as an array of one element.
fn array_element_at_index<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    match ShallowJson::parse(a.text(0))? {
        ShallowJson::Scalar(alone) if *a.arg_type(0) == PgType::Jsonb => {
            return_as_json_or_text(a, ShallowJson::Array(vec![alone]).element_at(a.int(1)))
        }
        json => return_as_json_or_text(a, json.element_at(a.int(1))),
    }
}

fn extract_path<'a>(a: &CallArgs<'a>, path: &[PgValue<'_>]) -> Result<PgValue<'a>> {
    let mut found = Some(a.text(0).trim_ascii());
    for step in path {
        a.cancel.check_not_cancelled()?;
        if step.is_null() {
            return Ok(PgValue::Null);
        }
        let Some(level) = found.map(ShallowJson::parse).transpose()? else {
            return Ok(PgValue::Null);
        };
        found = level
            .member_by_key(step.text())
            .or_else(|| level.element_at(step.text().parse::<i32>().ok()?.into()));
    }
    return_as_json_or_text(a, found)
}

/// Strips trailing fractional zeros from numbers, so that equal values have identical text.
fn trim_fractional_zeros<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let mut out = String::new();
    let mut in_text = false;
    let mut is_escaped = false;
    let mut in_fraction = false;
    for letter in a.text(0).chars().chain([' ']) {
        if in_fraction && !letter.is_ascii_digit() {
            out.truncate(out.trim_end_matches('0').trim_end_matches('.').len());
            in_fraction = false;
        }
        in_text ^= letter == '"' && !is_escaped;
        is_escaped = letter == '\\' && !is_escaped;
        in_fraction |= letter == '.' && !in_text;
        out.push(letter);
    }
    ok(out)
}

/// Returns a byte string that sorts in `jsonb` order: null, strings, numbers, booleans.
fn jsonb_sort_key<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let text = a.text(0);
    ok(match (text.bytes().next(), text.parse::<f64>()) {
        (Some(b'{' | b'['), _) => {
            return Err(unsupported("ORDER BY of objects and arrays in jsonb; write ::text"));
        }
        (Some(b'n'), _) => vec![0],
        (Some(b'"'), _) => {
            [&[1], json::to_unquoted_text(text)?.unwrap_or_default().as_bytes()].concat()
        }
        (_, Ok(number)) => {
            let bits = if number < 0.0 { !number.to_bits() } else { number.to_bits() | 1 << 63 };
            [&[2], &bits.to_be_bytes()[..]].concat()
        }
        _ => vec![3, u8::from(text == "true")],
    })
}

fn array_elements<'a>(a: &CallArgs<'a>) -> Result<Vec<&'a str>> {
    match ShallowJson::parse(a.text(0))? {
        ShallowJson::Array(elements) => Ok(elements),
        _ => Err(pg_error(
            INVALID_VALUE,
            format!("cannot call {} on a non-array", a.function_name()),
        )),
    }
}

fn object_members<'a>(a: &CallArgs<'a>) -> Result<Vec<(String, &'a str)>> {
    match ShallowJson::parse(a.text(0))? {
        ShallowJson::Object(members) => Ok(members),
        _ => Err(pg_error(
            INVALID_VALUE,
            format!("cannot call {} on a non-object", a.function_name()),
        )),
    }
}

fn normalize_if_jsonb<'a>(a: &CallArgs<'a>, text: String) -> Result<PgValue<'a>> {
    ok(if *a.return_type() == PgType::Jsonb { json::normalize_as_jsonb(&text)? } else { text })
}

fn element_type<'a>(a: &CallArgs<'a>, at: usize) -> &'a PgType {
    a.arg_type(at).element_type().unwrap_or(&PgType::Unknown)
}

/// Formats one member of a JSON object, with the text `colon` between its key and its value.
fn format_key_value_pair(
    args: &CallArgs<'_>,
    key: &PgValue<'_>,
    key_type: &PgType,
    value: &PgValue<'_>,
    value_type: &PgType,
    colon: &str,
) -> Result<String> {
    const NULL_VALUE_NOT_ALLOWED: SqlState = SqlState("22004");

    if key.is_null() {
        return Err(pg_error(NULL_VALUE_NOT_ALLOWED, "null value not allowed for object key"));
    }
    if matches!(key_type, PgType::Json | PgType::Jsonb | PgType::List(_)) {
        return Err(pg_error(
            INVALID_VALUE,
            "key value must be scalar, not array, composite, or json",
        ));
    }

    // A JSON key is always a string, so a number or a boolean must be quoted.
    let mut key_json = json::from_pg_value(key, key_type, args.zone())?;
    if !key_json.starts_with('"') {
        key_json = json::quote_string(&key_json);
    }

    let value_json = json::from_pg_value(value, value_type, args.zone())?;
    Ok(format!("{key_json}{colon}{value_json}"))
}

fn build_object_from_args<'a>(a: &CallArgs<'a>, comma: &str, colon: &str) -> Result<PgValue<'a>> {
    if !a.values.len().is_multiple_of(2) {
        return Err(pg_error(INVALID_VALUE, "argument list must have even number of elements"));
    }
    let members = a.values.chunks(2).zip(a.kinds.chunks(2)).map(|(pair, kinds)| {
        format_key_value_pair(a, &pair[0], &kinds[0], &pair[1], &kinds[1], colon)
    });
    normalize_if_jsonb(a, format!("{{{}}}", a.join_strings(members, comma)?))
}

fn object_from_members<'a, 'j>(
    a: &CallArgs<'a>,
    members: impl Iterator<Item = (String, &'j str)>,
) -> Result<PgValue<'a>> {
    normalize_if_jsonb(
        a,
        format!(
            "{{{}}}",
            a.join_strings(
                members.map(|(name, value)| Ok(format!("{}:{value}", json::quote_string(&name)))),
                ","
            )?
        ),
    )
}

fn array_from_elements<'a, 'j>(
    a: &CallArgs<'a>,
    elements: impl Iterator<Item = &'j str>,
) -> Result<PgValue<'a>> {
    ok(format!("[{}]", a.join_strings(elements.map(Ok), ", ")?))
}

fn jsonb_concat<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let elements = |json, at| match json {
        ShallowJson::Array(elements) => elements,
        _ => vec![a.text(at)],
    };
    match (ShallowJson::parse(a.text(0))?, ShallowJson::parse(a.text(1))?) {
        (ShallowJson::Object(first), ShallowJson::Object(then)) => {
            object_from_members(a, first.into_iter().chain(then))
        }
        (first, then) => {
            array_from_elements(a, elements(first, 0).into_iter().chain(elements(then, 1)))
        }
    }
}

/// Returns true if `name` is an object key, a string element of an array, or the scalar string
/// itself.
fn has_key(json: &ShallowJson<'_>, name: &str) -> bool {
    match json {
        ShallowJson::Object(_) => json.member_by_key(name).is_some(),
        ShallowJson::Array(elements) => elements.contains(&json::quote_string(name).as_str()),
        ShallowJson::Scalar(text) => *text == json::quote_string(name),
    }
}

fn test_presence_of_each_key<'a>(a: &CallArgs<'a>) -> Result<impl Iterator<Item = bool> + use<'a>> {
    let json = ShallowJson::parse(a.text(0))?;
    Ok(a.items(1)
        .iter()
        .filter(|name| !name.is_null())
        .map(move |name| has_key(&json, name.text())))
}

/// Implements `@>`: returns true if the JSON text `whole` contains `part`. `is_top_level` is false
/// in recursive calls.
fn jsonb_contains(whole: &str, part: &str, is_top_level: bool) -> Result<bool> {
    /// The maximum number of element pairs to compare. Every element of one array is compared with
    /// every element of the other.
    const PAIRS_MAX: usize = 1_000_000;

    let whole = ShallowJson::parse(whole)?;
    let part = ShallowJson::parse(part)?;
    match (whole, part) {
        // Each wanted member must exist under the same key and contain the wanted value.
        (object @ ShallowJson::Object(_), ShallowJson::Object(wanted_members)) => {
            for (name, wanted) in &wanted_members {
                let Some(member) = object.member_by_key(name) else { return Ok(false) };
                let is_top_level = false;
                if !jsonb_contains(member, wanted, is_top_level)? {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        // Each wanted element must be contained in some element, in any order.
        (ShallowJson::Array(elements), ShallowJson::Array(wanted_elements)) => {
            if elements.len() * wanted_elements.len() > PAIRS_MAX {
                return Err(unsupported("@> between two arrays of this length"));
            }

            for wanted in &wanted_elements {
                if !any_element_contains(&elements, wanted)? {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        // An array can contain a bare scalar only at the top level.
        (ShallowJson::Array(elements), ShallowJson::Scalar(wanted)) if is_top_level => {
            any_element_contains(&elements, wanted)
        }
        (ShallowJson::Scalar(left), ShallowJson::Scalar(right)) => {
            Ok(left == right || are_equal_numbers(left, right))
        }
        _ => Ok(false),
    }
}

/// Returns whether one of an array's `elements` contains `part`.
fn any_element_contains(elements: &[&str], part: &str) -> Result<bool> {
    for element in elements {
        if jsonb_contains(element, part, false)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether two JSON scalars are numbers of the same value.
fn are_equal_numbers(one: &str, other: &str) -> bool {
    let is_number =
        |text: &str| text.starts_with(|first: char| first.is_ascii_digit() || first == '-');
    if !is_number(one) || !is_number(other) {
        return false;
    }

    match (Decimal::parse(one), Decimal::parse(other)) {
        (Ok(one), Ok(other)) => one.compare(other).is_eq(),
        _ => false,
    }
}
