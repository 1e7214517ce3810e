//! JSON values. `json` keeps its input text. `jsonb` is normalized, so that equal documents have
//! equal text.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use datafusion::error::{DataFusionError, Result};
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use writ_model::sqlstate::TOO_LARGE;

use super::{Decimal, PgTimeZone, PgType, PgValue, text};
use crate::error::{pg_error, unsupported};

/// The maximum nesting depth when a whole document is processed.
const DEPTH_MAX: usize = 64;
/// The maximum number of members in an object or elements in an array.
const CONTAINER_ENTRIES_MAX: usize = 1_000_000;

/// The outermost level of a JSON document. Nested values remain unparsed text.
pub(crate) enum ShallowJson<'j> {
    /// The members in document order, including duplicate keys.
    Object(Vec<(String, &'j str)>),
    Array(Vec<&'j str>),
    Scalar(&'j str),
}

struct ShallowJsonVisitor;

impl<'j> Visitor<'j> for ShallowJsonVisitor {
    type Value = ShallowJson<'j>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'j>>(self, mut object: A) -> Result<ShallowJson<'j>, A::Error> {
        let members = std::iter::from_fn(|| object.next_entry::<String, &RawValue>().transpose())
            .take(CONTAINER_ENTRIES_MAX);
        members
            .map(|member| member.map(|(name, value)| (name, value.get())))
            .collect::<Result<_, _>>()
            .map(ShallowJson::Object)
    }

    fn visit_seq<A: serde::de::SeqAccess<'j>>(
        self,
        mut array: A,
    ) -> Result<ShallowJson<'j>, A::Error> {
        let elements = std::iter::from_fn(|| array.next_element::<&RawValue>().transpose())
            .take(CONTAINER_ENTRIES_MAX);
        elements
            .map(|element| element.map(RawValue::get))
            .collect::<Result<_, _>>()
            .map(ShallowJson::Array)
    }
}

fn invalid_json_error(text: &str) -> DataFusionError {
    text::invalid_input_error(text, &PgType::Json)
}

impl<'j> ShallowJson<'j> {
    /// Parses the outermost level of a string that [`validate`] has accepted.
    pub(crate) fn parse(text: &'j str) -> Result<Self> {
        let text = text.trim_ascii();
        if !text.starts_with(['{', '[']) {
            return Ok(Self::Scalar(text));
        }
        serde_json::Deserializer::from_str(text)
            .deserialize_any(ShallowJsonVisitor)
            .map_err(|_| invalid_json_error(text))
    }

    /// Returns the last member with this key.
    pub(crate) fn member_by_key(&self, name: &str) -> Option<&'j str> {
        let Self::Object(members) = self else { return None };
        members.iter().rfind(|(its, _)| its == name).map(|(_, value)| *value)
    }

    /// Returns an element by 0-based index. Negative indexes count from the end.
    pub(crate) fn element_at(&self, place: i64) -> Option<&'j str> {
        let Self::Array(elements) = self else { return None };
        let place = if place < 0 { place + elements.len() as i64 } else { place };
        elements.get(usize::try_from(place).ok()?).copied()
    }
}

pub(crate) fn validate(text: &str) -> Result<&str> {
    serde_json::from_str::<&RawValue>(text).map(|_| text).map_err(|_| invalid_json_error(text))
}

/// Converts a JSON value as `->>` does: a string loses its quotes, and `null` becomes `None`.
pub(crate) fn to_unquoted_text(json: &str) -> Result<Option<Cow<'_, str>>> {
    match json.trim_ascii() {
        "null" => Ok(None),
        text if text.starts_with('"') => serde_json::from_str::<String>(text)
            .map(|text| Some(text.into()))
            .map_err(|_| invalid_json_error(text)),
        other => Ok(Some(other.into())),
    }
}

pub(crate) fn quote_string(text: &str) -> String {
    serde_json::to_string(text).unwrap_or_default()
}

/// Normalizes a document as `jsonb` does: keys are deduplicated and sorted, shortest first.
pub(crate) fn normalize_as_jsonb(text: &str) -> Result<String> {
    normalize_at_depth(validate(text)?, DEPTH_MAX)
}

/// Rewrites valid JSON in the canonical form of `jsonb`. Fails if more than `levels_left` levels
/// are nested inside it.
fn normalize_at_depth(text: &str, levels_left: usize) -> Result<String> {
    let normalize_child = |child: &str| {
        if levels_left == 0 {
            let message = format!("jsonb may have at most {DEPTH_MAX} levels; read it as json");
            return Err(pg_error(TOO_LARGE, message));
        }
        normalize_at_depth(child, levels_left - 1)
    };

    match ShallowJson::parse(text)? {
        ShallowJson::Object(members) => {
            // Shorter keys come first, and the last of duplicate keys wins.
            let mut sorted = BTreeMap::new();
            for (name, value) in &members {
                sorted.insert((name.len(), name), *value);
            }

            let mut pairs = Vec::new();
            for ((_, name), value) in sorted {
                let normalized = normalize_child(value)?;
                pairs.push(format!("{}: {normalized}", quote_string(name)));
            }
            Ok(format!("{{{}}}", pairs.join(", ")))
        }
        ShallowJson::Array(elements) => {
            let mut normalized = Vec::new();
            for element in elements {
                normalized.push(normalize_child(element)?);
            }
            Ok(format!("[{}]", normalized.join(", ")))
        }
        ShallowJson::Scalar(word @ ("true" | "false" | "null")) => Ok(word.to_owned()),
        ShallowJson::Scalar(string) if string.starts_with('"') => {
            // Decoding and quoting again gives every character a single spelling.
            let unquoted = to_unquoted_text(string)?.unwrap_or_default();
            Ok(quote_string(&unquoted))
        }
        ShallowJson::Scalar(number) => Ok(Decimal::parse(number)?.to_string()),
    }
}

/// Converts any value to JSON.
pub(crate) fn from_pg_value(
    value: &PgValue<'_>,
    kind: &PgType,
    zone: PgTimeZone,
) -> Result<String> {
    let as_text = || text::format(value, kind, zone);
    Ok(match (value, kind) {
        (PgValue::Null, _) => "null".to_owned(),
        (PgValue::Bool(truth), _) => truth.to_string(),
        (_, PgType::Record) => return Err(unsupported("records as JSON; write json_build_object")),
        (PgValue::List(items), PgType::List(item_type)) => {
            let mut elements = Vec::new();
            for item in items.iter() {
                elements.push(from_pg_value(item, item_type, zone)?);
            }
            format!("[{}]", elements.join(","))
        }
        (_, PgType::Json | PgType::Jsonb) => value.text().to_owned(),
        // JSON has no NaN or infinity, so the last arm writes those as strings.
        _ if kind.is_number() && value.float().is_finite() => as_text()?.into_owned(),
        (_, PgType::Timestamp | PgType::Timestamptz) => {
            // JSON uses ISO 8601, with a `T` before the time. The text format writes a whole-hour
            // UTC offset as `+02`, which must become `+02:00`.
            let timestamp = as_text()?.replace(' ', "T");
            let last_three_chars = &timestamp[timestamp.len() - "+02".len()..];
            let offset_minutes = if last_three_chars.starts_with(['+', '-']) { ":00" } else { "" };
            format!("\"{timestamp}{offset_minutes}\"")
        }
        _ => quote_string(&as_text()?),
    })
}
