//! Masks that need no key: partial strings, and buckets of numbers and dates.

use writ_model::mask::{BucketSize, VisiblePart};

use crate::mask_sql::mask_expressions::{MaskInput, op, quote_literal};

/// The number of stars that replace the hidden part. It is fixed, so that the length is hidden too.
const ASTERISK_COUNT: usize = 4;
/// The characters of a host name. They are tried in this order, so frequent ones come first.
const HOST_CHARACTERS: &str = ".eaoincmtrslhdugpykfbwv-xzjq0123456789EAOINCMTRSLHDUGPYKFBWVXZJQ";
/// The largest magnitude of a floating-point number that is bucketed. Beyond it, adjacent values
/// are more than 1 apart.
const FLOAT_BUCKET_MAX: &str = "1e15";

/// Masks a string except for `part`.
pub(crate) fn partial_mask_sql(column: &MaskInput<'_>, part: VisiblePart) -> Option<String> {
    if !column.is_text() {
        return None;
    }
    match part {
        VisiblePart::Ends { first, last } => {
            mask_except_ends(column, usize::from(first), usize::from(last))
        }
        VisiblePart::Domain => Some(mask_except_email_domain(column)),
    }
}

/// Shows the first and last characters of a string. If that would reveal more than half of it, the
/// string is redacted.
fn mask_except_ends(column: &MaskInput<'_>, first: usize, last: usize) -> Option<String> {
    let MaskInput { type_name, .. } = column;
    let shown = first + last;
    let room = column
        .length_max()
        .map_or(ASTERISK_COUNT, |max| max.saturating_sub(shown).min(ASTERISK_COUNT));
    let mut parts = Vec::new();
    let text = column.cast_to_text();
    if first > 0 {
        parts.push(format!("pg_catalog.left({text}, {first})"));
    }
    parts.push(quote_literal(&"*".repeat(room)));
    if last > 0 {
        parts.push(format!("pg_catalog.right({text}, {last})"));
    }
    let joined = parts.into_iter().reduce(|one, two| op(&one, "||", &two))?;
    let short = op(&format!("pg_catalog.length({text})"), "<", &(shown * 2).to_string());
    let constant = column.redacted_sql();
    Some(format!("CASE WHEN {short} THEN {constant} ELSE {joined}::{type_name} END"))
}

/// Shows the part after the only `@`, if that part looks like a host name.
fn mask_except_email_domain(column: &MaskInput<'_>) -> String {
    let MaskInput { type_name, value, .. } = column;
    let text = column.cast_to_text();
    let part = |number: u8| format!("pg_catalog.split_part({text}, '@', {number})");
    let host = part(2);
    let rest = format!("pg_catalog.ltrim({host}, {})", quote_literal(HOST_CHARACTERS));
    let conditions = [op(&host, "<>", "''"), op(&rest, "=", "''"), op(&part(3), "=", "''")];
    format!(
        "CASE WHEN {value} IS NULL THEN NULL::{type_name} WHEN {} THEN {}::{type_name} ELSE {} END",
        conditions.join(" AND "),
        op("'***@'", "||", &host),
        column.redacted_sql()
    )
}

/// Masks a value with the start of its bucket.
pub(crate) fn bucket_mask_sql(column: &MaskInput<'_>, size: BucketSize) -> Option<String> {
    match (size, size.unit()) {
        (BucketSize::Multiple(multiple), _) => number_bucket_mask_sql(column, multiple),
        (_, Some(unit)) => date_bucket_mask_sql(column, unit),
        _ => None,
    }
}

/// Rounds a number towards zero, so that the result always fits the type.
fn number_bucket_mask_sql(column: &MaskInput<'_>, multiple: u32) -> Option<String> {
    let MaskInput { type_name, value, .. } = column;
    let max = match column.base {
        "smallint" => u32::from(i16::MAX.unsigned_abs()),
        "integer" => i32::MAX.unsigned_abs(),
        "bigint" | "numeric" => u32::MAX,
        "real" | "double precision" => return Some(float_bucket_mask_sql(column, multiple)),
        _ => return None,
    };
    if multiple > max {
        // The bucket is larger than any value of the type.
        return None;
    }
    let rest = op(value, "%", &format!("{multiple}::{}", column.base));
    Some(format!("{}::{type_name}", op(value, "-", &rest)))
}

fn float_bucket_mask_sql(column: &MaskInput<'_>, multiple: u32) -> String {
    let MaskInput { type_name, value, .. } = column;
    let wide = format!("({value})::pg_catalog.float8");
    let by = format!("{multiple}::pg_catalog.float8");
    let size = format!("pg_catalog.abs({wide})");
    // Below 1 there is only the bucket of 0, and a division could underflow.
    let small = format!("{} AND {}", op(&size, ">=", "1"), op(&size, "<", FLOAT_BUCKET_MAX));
    let whole = format!("pg_catalog.trunc({})", op(&wide, "/", &by));
    format!(
        "CASE WHEN {value} IS NULL THEN NULL::{type_name} WHEN {small} THEN {}::{type_name} ELSE {} END",
        op(&whole, "*", &by),
        column.redacted_sql()
    )
}

/// Truncates a date or timestamp to `unit`. Timestamps with a time zone are truncated in UTC,
/// because a client could otherwise move the bucket boundaries.
fn date_bucket_mask_sql(column: &MaskInput<'_>, unit: &str) -> Option<String> {
    let MaskInput { type_name, value, .. } = column;
    let unit = quote_literal(unit);
    let cut = match column.base {
        "date" | "timestamp" | "timestamp without time zone" => {
            format!("pg_catalog.date_trunc({unit}, ({value})::pg_catalog.timestamp)")
        }
        "timestamp with time zone" => format!("pg_catalog.date_trunc({unit}, {value}, 'UTC')"),
        _ => return None,
    };
    Some(redact_out_of_range_dates(column, &format!("({cut})::{type_name}")))
}

/// Returns SQL that yields `some` for dates in the years 1 to 9998, and the redacted value
/// otherwise. Dates near the limits of their type cannot be shifted.
pub(crate) fn redact_out_of_range_dates(column: &MaskInput<'_>, some: &str) -> String {
    let MaskInput { type_name, value, .. } = column;
    let zone = if column.base == "timestamp with time zone" { " 00:00:00+00" } else { "" };
    let bound = |year: &str, operator: &str| {
        let date = quote_literal(&format!("{year}-01-01{zone}"));
        op(value, operator, &format!("{date}::{type_name}"))
    };
    format!(
        "CASE WHEN {value} IS NULL THEN NULL::{type_name} WHEN {} AND {} THEN {some} ELSE {} END",
        bound("0001", ">="),
        bound("9999", "<"),
        column.redacted_sql()
    )
}

/// Matches a number that is not part of a name or a parameter.
const NUMBER_PATTERN: &str = r"(?<![\w$])\d[\w.]*";
/// The patterns of everything else that can hold a value. PostgreSQL takes the leftmost, longest match, and only the groups
/// are kept. Where the end of a string or a comment is in doubt, the rest of the text is dropped.
const QUOTED_PATTERNS: [&str; 7] = [
    // A quoted name is kept whole, so that a quote inside it starts no string.
    r#"("[^"]*")"#,
    r"(')(?:[^'\\]|'')*(')",
    // A string with a backslash, or without an end because the server truncated the text.
    r"(')(?:[^'\\]|'')*(?:\\.*|$)",
    r"(\$)(?!\d).*",
    r"--[^\n\r]*",
    r"/\*(?:[^*]*[^*/])?\*/",
    // A comment that may be nested.
    r"(/\*)(?!(?:[^*]*[^*/])?\*/).*",
];

/// Returns the expression for SQL text without its literals and comments.
pub(crate) fn sql_text_mask_sql(column: &MaskInput<'_>) -> Option<String> {
    // An escape string means the same whatever `standard_conforming_strings` is.
    let escaped = |text: &str| format!("E{}", quote_literal(&text.replace('\\', r"\\")));
    let replace = |value: &str, pattern: &str, with: &str| {
        format!("pg_catalog.regexp_replace({value}, {}, {}, 'g')", escaped(pattern), escaped(with))
    };
    // Numbers go first, because dropping a comment can join a number to the word before it.
    let without_numbers = replace(&column.cast_to_text(), NUMBER_PATTERN, "?");
    (column.base == "text")
        .then(|| replace(&without_numbers, &QUOTED_PATTERNS.join("|"), r"\1\2\3\4\5\6"))
}
