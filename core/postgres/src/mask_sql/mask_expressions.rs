//! Builds the SQL expression for a masked value, using only built-in functions.
//!
//! - No value makes an expression fail, because an error would reveal something about the value
//!   (E3).
//! - No expression depends on a session setting such as `TimeZone` or `extra_float_digits`. A
//!   client could vary the setting to learn more.
//! - Functions and operators are schema-qualified, so a user-defined function of the same name
//!   never receives an unmasked value.
//! - A constant mask never names its column (E7), so no error, plan or index can involve the value.
//! - The SQL never contains a key. Keyed masks read [`MASK_KEY_SETTINGS`], which the edge sets when
//!   it connects.

use writ_model::mask::{ColumnMask, REDACTIONS_BY_TAG, is_email_tag, redaction_for_tag};
use writ_model::{Column, MaskKind};

use crate::mask_sql::{hmac_masks, json_masks, unkeyed_masks};

/// A column to mask: its type as PostgreSQL prints it, and the expression for its value.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MaskInput<'a> {
    /// The whole type, such as `character varying(11)`.
    pub(crate) type_name: &'a str,
    /// The type without its modifier.
    pub(crate) base: &'a str,
    /// The expression of the value.
    pub(crate) value: &'a str,
    /// What a redacted value of this type is, without quotes.
    pub(crate) redacted: &'a str,
}

impl MaskInput<'_> {
    /// The redacted value as an expression.
    pub(crate) fn redacted_sql(&self) -> String {
        format!("{}::{}", quote_literal(self.redacted), self.type_name)
    }

    /// The length that the type declares, in characters.
    pub(crate) fn length_max(&self) -> Option<usize> {
        match self.base {
            "name" => Some(NAME_BYTES_MAX),
            "character varying" | "character" => split_type_and_length(self.type_name).1,
            _ => None,
        }
    }

    /// Returns true if the column has a string type.
    pub(crate) fn is_text(&self) -> bool {
        is_text(self.base)
    }

    /// Returns the value cast to `text`. Only for string types.
    pub(crate) fn cast_to_text(&self) -> String {
        format!("({})::pg_catalog.text", self.value)
    }
}

/// Returns true for a string type.
pub(crate) fn is_text(type_name: &str) -> bool {
    let base = split_type_and_length(type_name).0;
    matches!(base, "text" | "character varying" | "character" | "bpchar" | "name" | "citext")
}

/// Returns true for `json` and `jsonb`.
pub(crate) fn is_json(type_name: &str) -> bool {
    matches!(type_name, "json" | "jsonb")
}

/// The redacted value of an array.
const EMPTY_ARRAY: &str = "{}";

/// The longest `name`, in bytes.
const NAME_BYTES_MAX: usize = 63;

/// Returns true if a mask from [`crate::mask_sql::mask::effective_column_masks`] is the same for every row.
pub(crate) fn is_constant(mask: &ColumnMask) -> bool {
    matches!(mask.kind, MaskKind::Redact | MaskKind::Null)
}

/// Returns true for a number that every row shows as 0.
pub(crate) fn is_masked_as_zero(column: &Column, mask: &ColumnMask) -> bool {
    mask.kind == MaskKind::Redact
        && column.type_category == 'N'
        && redacted_text(column, mask).is_some()
}

/// Returns the expression that computes a mask from the column `name`. The type is preserved, and NULL stays NULL.
///
/// Returns `None` for a constant mask, and if the kind of mask does not apply to the column's type.
pub(crate) fn computed_mask_sql(column: &Column, mask: &ColumnMask, name: &str) -> Option<String> {
    const ELEMENT: &str = "writ_elements.element";
    let Some(element_type) = column.type_name.strip_suffix("[]") else {
        return scalar_mask_sql(&column.type_name, mask, name);
    };

    let masked = scalar_mask_sql(element_type, mask, ELEMENT)?;
    let type_name = qualified_type(&column.type_name);
    Some(format!(
        "CASE WHEN {name} IS NULL THEN NULL::{type_name} ELSE COALESCE((SELECT \
         pg_catalog.array_agg({masked} ORDER BY writ_elements.place) FROM pg_catalog.unnest({name}) \
         WITH ORDINALITY AS writ_elements(element, place))::{type_name}, '{{}}'::{type_name}) END"
    ))
}

/// Returns a mask that does not read the column. `table` is the quoted, qualified name of the column's relation.
pub(crate) fn constant_mask_sql(column: &Column, mask: &ColumnMask, table: &str) -> String {
    match redacted_text(column, mask) {
        Some(text) if mask.kind != MaskKind::Null => {
            format!("{}::{}", quote_literal(&text), qualified_type(&column.type_name))
        }
        // A field of a NULL row has the column's type, and a domain does not check it.
        _ => format!("(NULL::{table}).{}", crate::mask_sql::mask::quote_ident(&column.name)),
    }
}

/// The kind of value that a hash is. Hashes of different forms are never equal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HashForm {
    /// This number of hexadecimal digits.
    Text(usize),
    /// A value of the type with this name.
    Other(String),
}

/// Returns the form of a column's hashes, or `None` if its mask is not a hash.
pub(crate) fn hash_form(column: &Column, mask: &ColumnMask) -> Option<HashForm> {
    let MaskKind::Hash { characters } = mask.kind else { return None };
    let type_name = column.type_name.trim_end_matches("[]");
    let (base, _) = split_type_and_length(type_name);

    let input = MaskInput { type_name, base, value: "", redacted: "" };
    if !input.is_text() {
        return Some(HashForm::Other(base.to_owned()));
    }
    Some(HashForm::Text(usize::from(characters).min(input.length_max().unwrap_or(usize::MAX))))
}

/// Returns true for a number, a date, a time or a Boolean. Its redacted constant, such as 0, looks like data.
pub(crate) fn has_plausible_constant(column: &Column) -> bool {
    let (base, length) = split_type_and_length(&column.type_name);
    let is_plausible = |constant: String| {
        ["0", "false"].contains(&constant.as_str())
            || ["1900-01-01", "00:00:00"].iter().any(|it| constant.starts_with(it))
    };
    let is_scalar = !column.type_name.ends_with("[]");
    is_scalar && base != "macaddr" && redacted_constant(base, length, "").is_some_and(is_plausible)
}

/// Returns the redacted value of a column as text, or `None` if it is NULL.
pub(crate) fn redacted_text(column: &Column, mask: &ColumnMask) -> Option<String> {
    let element_type = column.type_name.strip_suffix("[]");
    let (base, length) = split_type_and_length(element_type.unwrap_or(&column.type_name));
    let constant = redacted_constant(base, length, mask.tag.as_str())?;

    // The length of an array is data too.
    Some(if element_type.is_some() { EMPTY_ARRAY.to_owned() } else { constant })
}

/// Returns true if a column's mask is NULL exactly when its value is.
pub(crate) fn preserves_null(column: &Column, mask: &ColumnMask) -> bool {
    if !is_constant(mask) {
        return true;
    }
    column.not_null && mask.kind != MaskKind::Null && redacted_text(column, mask).is_some()
}

/// Returns a type's name in a form that no search path or temporary table can give another meaning.
///
/// The catalog has the schema of every type outside `pg_catalog`, and the grammar adds it to keywords.
pub(crate) fn qualified_type(type_name: &str) -> String {
    const KEYWORD_TYPES: [&str; 12] = [
        "bigint",
        "bit",
        "boolean",
        "character",
        "double",
        "integer",
        "interval",
        "numeric",
        "real",
        "smallint",
        "time",
        "timestamp",
    ];
    let first_word = type_name.split([' ', '(', '[']).next().unwrap_or_default();

    // The printer would turn a qualified `bpchar` into `char`, which has a length of 1.
    if type_name.contains('.') || KEYWORD_TYPES.contains(&first_word) || first_word == "bpchar" {
        return type_name.to_owned();
    }
    format!("pg_catalog.{type_name}")
}

fn scalar_mask_sql(type_name: &str, mask: &ColumnMask, value: &str) -> Option<String> {
    let (base, length) = split_type_and_length(type_name);
    let redacted = redacted_constant(base, length, mask.tag.as_str())?;

    // Nobody distinguishes e-mail addresses by case, so their hashes must join. The collation "C" is the same on every server.
    let ignores_case = matches!(mask.kind, MaskKind::Hash { .. })
        && is_text(base)
        && is_email_tag(mask.tag.as_str());
    let value = match ignores_case {
        true => &format!("pg_catalog.lower(({value})::pg_catalog.text COLLATE pg_catalog.\"C\")"),
        false => value,
    };

    let type_name = qualified_type(type_name);
    let column = MaskInput { type_name: &type_name, base, value, redacted: &redacted };
    mask_sql_for_kind(&column, &mask.kind)
}

/// Returns the masked expression, or `None` if the kind of mask does not apply to the type.
fn mask_sql_for_kind(column: &MaskInput<'_>, kind: &MaskKind) -> Option<String> {
    match kind {
        MaskKind::Redact | MaskKind::Null => None,
        MaskKind::Partial(part) => unkeyed_masks::partial_mask_sql(column, *part),
        MaskKind::Bucket(size) => unkeyed_masks::bucket_mask_sql(column, *size),
        MaskKind::Hash { characters } => hmac_masks::hash_mask_sql(column, *characters),
        MaskKind::Token => hmac_masks::token_mask_sql(column),
        MaskKind::Noise { percent } => hmac_masks::noise_mask_sql(column, *percent),
        MaskKind::Shift { days } => hmac_masks::date_shift_mask_sql(column, *days),
        MaskKind::Json { paths } => json_masks::json_mask_sql(column, paths),
        MaskKind::HarmlessKeys { keys } => json_masks::harmless_keys_mask_sql(column, keys),
        MaskKind::SqlText => unkeyed_masks::sql_text_mask_sql(column),
    }
}

/// Applies a built-in operator to `one` and `two`. The result is parenthesised, because all
/// `OPERATOR(…)` forms have the same precedence.
pub(crate) fn op(one: &str, operator: &str, two: &str) -> String {
    format!("({one} OPERATOR(pg_catalog.{operator}) {two})")
}

/// Quotes `text` as an SQL string literal.
pub(crate) fn quote_literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// The redacted constants of the types that are not strings.
const REDACTIONS_BY_TYPE: [(&[&str], &str); 16] = [
    (&["\"char\""], "*"),
    (
        &[
            "smallint",
            "integer",
            "bigint",
            "real",
            "double precision",
            "numeric",
            "money",
            "oid",
            "interval",
        ],
        "0",
    ),
    (&["boolean"], "false"),
    (&["date"], "1900-01-01"),
    (&["timestamp", "timestamp without time zone"], "1900-01-01 00:00:00"),
    (&["timestamp with time zone"], "1900-01-01 00:00:00+00"),
    (&["time", "time without time zone"], "00:00:00"),
    (&["time with time zone"], "00:00:00+00"),
    (&["uuid"], "00000000-0000-0000-0000-000000000000"),
    (&["bytea", "tsvector"], ""),
    (&["json", "jsonb"], "\"***\""),
    (&["inet"], "0.0.0.0"),
    (&["cidr"], "0.0.0.0/0"),
    (&["macaddr"], "00:00:00:00:00:00"),
    (&["point"], "(0,0)"),
    (&["xml"], "<masked/>"),
];

/// Returns the redacted constant for a type, or `None` if no constant is certain to be valid.
fn redacted_constant(base: &str, length: Option<usize>, tag: &str) -> Option<String> {
    if matches!(base, "text" | "character varying" | "character" | "bpchar" | "name" | "citext") {
        return Some(redaction_for_tag(tag).chars().take(length.unwrap_or(usize::MAX)).collect());
    }
    REDACTIONS_BY_TYPE
        .iter()
        .find(|(types, _)| types.contains(&base))
        .map(|(_, text)| (*text).to_owned())
}

/// Returns true if a redacted constant is also an ordinary value, such as 0.
pub(crate) fn could_be_real_value(text: &str) -> bool {
    matches!(text, "" | "0" | "false" | EMPTY_ARRAY | "00:00:00" | "00:00:00+00" | "(0,0)")
}

/// Returns true if `text` is the redacted constant of some column, and no ordinary value. A short
/// string column has only the beginning of its tag's string.
pub(crate) fn is_redacted_constant(text: &str) -> bool {
    let text = trim_padding(text);
    let is_constant = REDACTIONS_BY_TYPE.iter().any(|(_, constant)| *constant == text);
    (is_constant || REDACTIONS_BY_TAG.iter().any(|(_, look)| look.starts_with(text)))
        && !could_be_real_value(text)
}

/// Removes the spaces with which PostgreSQL pads a value of the type `character(n)`.
pub(crate) fn trim_padding(text: &str) -> &str {
    text.trim_end_matches(' ')
}

/// Splits a type such as `character varying(11)` into its base name and its length.
pub(crate) fn split_type_and_length(type_name: &str) -> (&str, Option<usize>) {
    // `citext` is a string type, in whichever schema the extension is installed.
    if type_name.ends_with(".citext") {
        return ("citext", None);
    }
    let Some((base, rest)) = type_name.split_once('(') else {
        let length = if type_name == "character" { Some(1) } else { None };
        return (type_name, length);
    };
    let Some((inside, after)) = rest.split_once(')') else { return (type_name, None) };
    let base = match (base.trim_end(), after.trim()) {
        ("timestamp", "with time zone") => "timestamp with time zone",
        ("time", "with time zone") => "time with time zone",
        (base, _) => base,
    };
    (base, inside.parse().ok())
}
