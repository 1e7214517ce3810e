//! JSON functions and operators.

use datafusion::error::Result;
use writ_model::sqlstate::SqlState;

use super::{CallArgs, FunctionEntry, ok, rows};
use crate::error::{INVALID_VALUE, fault, unsupported};
use crate::values::json::ShallowJson;
use crate::values::{Decimal, PgType, PgValue, json};

pub(super) const ALL: &[FunctionEntry] = &[
    rows("->(JSON, text) JSON", |a| part(a, ShallowJson::of(a.text(0))?.member(a.text(1)))),
    rows("->>(JSON, text) text", |a| part(a, ShallowJson::of(a.text(0))?.member(a.text(1)))),
    rows("->(JSON, int4) JSON", element),
    rows("->>(JSON, int4) text", element),
    rows("#>(JSON, text[]) JSON", |a| below(a, a.items(1))),
    rows("#>>(JSON, text[]) text", |a| below(a, a.items(1))),
    rows("JSON_extract_path(JSON, text...) JSON", |a| below(a, &a.values[1..])),
    rows("JSON_extract_path_text(JSON, text...) text", |a| below(a, &a.values[1..])),
    rows("bare of(jsonb) text", bare),
    rows("rank of(jsonb) bytea", rank),
    rows("JSON_typeof(JSON) text", |a| {
        ok(match a.text(0).trim_ascii().bytes().next() {
            Some(b'{') => "object",
            Some(b'[') => "array",
            Some(b'"') => "string",
            Some(b't' | b'f') => "boolean",
            Some(b'n') => "null",
            _ => "number",
        })
    }),
    rows("JSON_array_length(JSON) int4", |a| ok(elements(a)?.len())),
    rows("JSON_array_elements(JSON) JSON[]", |a| {
        a.list(elements(a)?.into_iter().map(|element| part(a, Some(element))))
    })
    .growing(),
    rows("JSON_array_elements_text(JSON) text[]", |a| {
        a.list(elements(a)?.into_iter().map(|element| part(a, Some(element))))
    })
    .growing(),
    rows("JSON_object_keys(JSON) text[]", |a| {
        a.list(members(a)?.into_iter().map(|(name, _)| Ok(name)))
    })
    .growing(),
    rows("JSON_each(JSON) JSON[]", |a| {
        a.list(members(a)?.into_iter().map(|(_, value)| part(a, Some(value))))
    })
    .growing(),
    rows("JSON_each_text(JSON) text[]", |a| {
        a.list(members(a)?.into_iter().map(|(_, value)| part(a, Some(value))))
    })
    .growing(),
    rows("to_JSON(any) JSON", |a| made(a, json::of(a.value(0), a.kind(0), a.zone())?)).growing(),
    rows("array_to_json(list) json", |a| ok(json::of(a.value(0), a.kind(0), a.zone())?)).growing(),
    rows("JSON_build_array(any...) JSON", |a| {
        made(
            a,
            format!(
                "[{}]",
                a.joined(
                    a.values.iter().zip(a.kinds).map(|(value, kind)| json::of(
                        value,
                        kind,
                        a.zone()
                    )),
                    ", "
                )?
            ),
        )
    })
    .with_null()
    .growing(),
    rows("JSON_build_object(any...) JSON", |a| built(a, ", ", " : ")).with_null().growing(),
    rows("json of row(any...) json", |a| built(a, ",", ":")).with_null().growing(),
    rows("JSON_agg of(list) JSON", |a| {
        made(
            a,
            format!(
                "[{}]",
                a.joined(
                    a.items(0).iter().map(|item| json::of(item, item_kind(a, 0), a.zone())),
                    ", "
                )?
            ),
        )
    })
    .growing(),
    rows("JSON_object_agg of(any, any) JSON", |a| {
        let members = a.items(0).iter().zip(a.items(1)).map(|(name, value)| {
            member(a, (name, item_kind(a, 0)), (value, item_kind(a, 1)), " : ")
        });
        made(a, format!("{{ {} }}", a.joined(members, ", ")?))
    })
    .growing(),
    rows("jsonb_pretty(jsonb) text", |a| ok(pretty(a, a.text(0), "\n")?)).growing(),
    rows("jsonb_strip_nulls(jsonb) jsonb", |a| made(a, without_nulls(a, a.text(0))?)).growing(),
    rows("@>(jsonb, jsonb) bool", |a| ok(contains(a.text(0), a.text(1), true)?)),
    rows("<@(jsonb, jsonb) bool", |a| ok(contains(a.text(1), a.text(0), true)?)),
    rows("? jsonb_exists(jsonb, text) bool", |a| ok(has(&ShallowJson::of(a.text(0))?, a.text(1)))),
    rows("?| jsonb_exists_any(jsonb, text[]) bool", |a| ok(has_each(a)?.any(|is_there| is_there))),
    rows("?& jsonb_exists_all(jsonb, text[]) bool", |a| ok(has_each(a)?.all(|is_there| is_there))),
    rows("||(jsonb, jsonb) jsonb", merged).growing(),
    rows("-(jsonb, text) jsonb", |a| match ShallowJson::of(a.text(0))? {
        ShallowJson::Object(members) => {
            object(a, members.into_iter().filter(|(name, _)| name != a.text(1)))
        }
        ShallowJson::Array(all) => {
            array(a, all.into_iter().filter(|element| *element != json::string(a.text(1))))
        }
        ShallowJson::Scalar(_) => Err(fault(INVALID_VALUE, "cannot delete from scalar")),
    }),
];

/// Prints each member and element on its own line. `line` is a newline followed by the current
/// indentation.
fn pretty(a: &CallArgs<'_>, value: &str, line: &str) -> Result<String> {
    a.stop.check()?;
    let (open, close, parts): (_, _, Vec<_>) = match ShallowJson::of(value)? {
        ShallowJson::Scalar(alone) => return Ok(alone.to_owned()),
        ShallowJson::Array(all) => {
            ('[', ']', all.into_iter().map(|it| (String::new(), it)).collect())
        }
        ShallowJson::Object(all) => {
            ('{', '}', all.into_iter().map(|(name, it)| (json::string(&name) + ": ", it)).collect())
        }
    };
    let inner = format!("{line}    ");
    let lines =
        parts.into_iter().map(|(name, it)| Ok(format!("{inner}{name}{}", pretty(a, it, &inner)?)));
    Ok(format!("{open}{}{line}{close}", a.joined(lines, ",")?))
}

/// Recursively removes object members that are null. Null array elements are kept.
fn without_nulls(a: &CallArgs<'_>, value: &str) -> Result<String> {
    a.stop.check()?;
    Ok(match ShallowJson::of(value)? {
        ShallowJson::Scalar(alone) => alone.to_owned(),
        ShallowJson::Array(all) => {
            format!("[{}]", a.joined(all.into_iter().map(|it| without_nulls(a, it)), ",")?)
        }
        ShallowJson::Object(all) => {
            let known = all.into_iter().filter(|(_, it)| *it != "null");
            let members =
                known.map(|(name, it)| Ok(json::string(&name) + ":" + &without_nulls(a, it)?));
            format!("{{{}}}", a.joined(members, ",")?)
        }
    })
}

/// Returns `found` as JSON or as text, depending on the function's result type.
fn part<'a>(a: &CallArgs<'a>, found: Option<&'a str>) -> Result<PgValue<'a>> {
    match (found, a.gives().item().unwrap_or(a.gives())) {
        (Some(found), PgType::Text) => ok(json::unquoted(found)?),
        _ => ok(found),
    }
}

/// Returns an array element by index. `jsonb` treats a scalar as an array of one element.
fn element<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    match ShallowJson::of(a.text(0))? {
        ShallowJson::Scalar(alone) if *a.kind(0) == PgType::Jsonb => {
            part(a, ShallowJson::Array(vec![alone]).element(a.int(1)))
        }
        json => part(a, json.element(a.int(1))),
    }
}

fn below<'a>(a: &CallArgs<'a>, path: &[PgValue<'_>]) -> Result<PgValue<'a>> {
    let mut found = Some(a.text(0).trim_ascii());
    for step in path {
        a.stop.check()?;
        let Some(level) = found.filter(|_| !step.is_null()).map(ShallowJson::of).transpose()?
        else {
            return Ok(PgValue::Null);
        };
        found = level
            .member(step.text())
            .or_else(|| level.element(step.text().parse::<i32>().ok()?.into()));
    }
    part(a, found)
}

/// Strips trailing fractional zeros from numbers, so that equal values have identical text.
fn bare<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let (mut out, mut in_text, mut is_escaped, mut in_fraction) =
        (String::new(), false, false, false);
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
fn rank<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let text = a.text(0);
    ok(match (text.bytes().next(), text.parse::<f64>()) {
        (Some(b'{' | b'['), _) => {
            return Err(unsupported("ORDER BY of objects and arrays in jsonb; write ::text"));
        }
        (Some(b'n'), _) => vec![0],
        (Some(b'"'), _) => [&[1], json::unquoted(text)?.unwrap_or_default().as_bytes()].concat(),
        (_, Ok(number)) => {
            let bits = if number < 0.0 { !number.to_bits() } else { number.to_bits() | 1 << 63 };
            [&[2], &bits.to_be_bytes()[..]].concat()
        }
        _ => vec![3, u8::from(text == "true")],
    })
}

fn elements<'a>(a: &CallArgs<'a>) -> Result<Vec<&'a str>> {
    match ShallowJson::of(a.text(0))? {
        ShallowJson::Array(elements) => Ok(elements),
        _ => Err(fault(INVALID_VALUE, format!("cannot call {} on a non-array", a.name()))),
    }
}

fn members<'a>(a: &CallArgs<'a>) -> Result<Vec<(String, &'a str)>> {
    match ShallowJson::of(a.text(0))? {
        ShallowJson::Object(members) => Ok(members),
        _ => Err(fault(INVALID_VALUE, format!("cannot call {} on a non-object", a.name()))),
    }
}

fn made<'a>(a: &CallArgs<'a>, text: String) -> Result<PgValue<'a>> {
    ok(if *a.gives() == PgType::Jsonb { json::normal(&text)? } else { text })
}

fn item_kind<'a>(a: &CallArgs<'a>, at: usize) -> &'a PgType {
    a.kind(at).item().unwrap_or(&PgType::Unknown)
}

fn member(
    a: &CallArgs<'_>,
    (name, of_name): (&PgValue<'_>, &PgType),
    (value, kind): (&PgValue<'_>, &PgType),
    colon: &str,
) -> Result<String> {
    if name.is_null() {
        return Err(fault(SqlState("22004"), "null value not allowed for object key"));
    }
    if matches!(of_name, PgType::Json | PgType::Jsonb | PgType::List(_)) {
        return Err(fault(
            INVALID_VALUE,
            "key value must be scalar, not array, composite, or json",
        ));
    }
    let name = json::of(name, of_name, a.zone())?;
    Ok(format!(
        "{}{colon}{}",
        if name.starts_with('"') { name } else { json::string(&name) },
        json::of(value, kind, a.zone())?
    ))
}

fn built<'a>(a: &CallArgs<'a>, comma: &str, colon: &str) -> Result<PgValue<'a>> {
    if !a.values.len().is_multiple_of(2) {
        return Err(fault(INVALID_VALUE, "argument list must have even number of elements"));
    }
    let members = a
        .values
        .chunks(2)
        .zip(a.kinds.chunks(2))
        .map(|(pair, kinds)| member(a, (&pair[0], &kinds[0]), (&pair[1], &kinds[1]), colon));
    made(a, format!("{{{}}}", a.joined(members, comma)?))
}

fn object<'a, 'j>(
    a: &CallArgs<'a>,
    members: impl Iterator<Item = (String, &'j str)>,
) -> Result<PgValue<'a>> {
    made(
        a,
        format!(
            "{{{}}}",
            a.joined(
                members.map(|(name, value)| Ok(format!("{}:{value}", json::string(&name)))),
                ","
            )?
        ),
    )
}

fn array<'a, 'j>(a: &CallArgs<'a>, elements: impl Iterator<Item = &'j str>) -> Result<PgValue<'a>> {
    ok(format!("[{}]", a.joined(elements.map(Ok), ", ")?))
}

fn merged<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let elements = |json, at| match json {
        ShallowJson::Array(elements) => elements,
        _ => vec![a.text(at)],
    };
    match (ShallowJson::of(a.text(0))?, ShallowJson::of(a.text(1))?) {
        (ShallowJson::Object(first), ShallowJson::Object(then)) => {
            object(a, first.into_iter().chain(then))
        }
        (first, then) => array(a, elements(first, 0).into_iter().chain(elements(then, 1))),
    }
}

/// Returns true if `name` is an object key, a string element of an array, or the scalar string
/// itself.
fn has(json: &ShallowJson<'_>, name: &str) -> bool {
    match json {
        ShallowJson::Object(_) => json.member(name).is_some(),
        ShallowJson::Array(elements) => elements.contains(&json::string(name).as_str()),
        ShallowJson::Scalar(text) => *text == json::string(name),
    }
}

fn has_each<'a>(a: &CallArgs<'a>) -> Result<impl Iterator<Item = bool> + use<'a>> {
    let json = ShallowJson::of(a.text(0))?;
    Ok(a.items(1).iter().filter(|name| !name.is_null()).map(move |name| has(&json, name.text())))
}

/// Implements `@>`. An array can contain a bare scalar only at the top level.
fn contains(whole: &str, part: &str, is_top: bool) -> Result<bool> {
    /// The maximum number of element pairs to compare. Every element of one array is compared with
    /// every element of the other.
    const PAIRS_MAX: usize = 1_000_000;
    let among = |all: &[&str], part| {
        all.iter().try_fold(false, |is_there, whole| {
            Result::<_>::Ok(is_there || contains(whole, part, false)?)
        })
    };
    match (ShallowJson::of(whole)?, ShallowJson::of(part)?) {
        (whole @ ShallowJson::Object(_), ShallowJson::Object(members)) => {
            members.iter().try_fold(true, |all, (name, part)| {
                Ok(all
                    && whole
                        .member(name)
                        .map_or(Ok(false), |whole| contains(whole, part, false))?)
            })
        }
        (ShallowJson::Array(all), ShallowJson::Array(parts))
            if all.len() * parts.len() > PAIRS_MAX =>
        {
            Err(unsupported("@> between two arrays of this length"))
        }
        (ShallowJson::Array(all), ShallowJson::Array(parts)) => {
            parts.iter().try_fold(true, |are_there, part| Ok(are_there && among(&all, part)?))
        }
        (ShallowJson::Array(all), ShallowJson::Scalar(part)) if is_top => among(&all, part),
        (ShallowJson::Scalar(one), ShallowJson::Scalar(other)) => {
            let number = |text: &str| {
                text.starts_with(|first: char| first.is_ascii_digit() || first == '-')
                    .then(|| Decimal::read(text).ok())
                    .flatten()
            };
            Ok(one == other
                || number(one)
                    .zip(number(other))
                    .is_some_and(|(one, other)| one.compare(other).is_eq()))
        }
        _ => Ok(false),
    }
}
