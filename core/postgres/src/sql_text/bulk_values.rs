//! Shortens the VALUES list of a bulk INSERT before analysis. The list can have megabytes of rows,
//! but a few of them determine the facts.
//!
//! A row is removed only if it differs from a retained row in numbers and strings alone, on which
//! no fact depends. All rows must be unambiguous: plain values, each followed by a comma or the end
//! of the row. With anything else (calls, names, comments, backslashes, multi-part strings), the
//! whole statement is analysed.

use std::collections::HashSet;

use crate::mask_sql::mask_expressions::is_redacted_constant;

/// The length in bytes below which a statement is always analysed in full.
const FULL_ANALYSIS_BYTES_MAX: usize = 256 << 10;
/// The number of rows that are always retained. It exceeds the row limit of a bounded write.
const RETAINED_ROWS_MIN: usize = 128;
/// The maximum length of a statement that can be shortened, in bytes.
pub(crate) const TEXT_BYTES_MAX: usize = 64 << 20;
/// The built-in types that drivers cast string literals to.
const LITERAL_CAST_TYPES: [&str; 16] = [
    "bool",
    "date",
    "float8",
    "int4",
    "int8",
    "inet",
    "interval",
    "json",
    "jsonb",
    "numeric",
    "text",
    "time",
    "timestamp",
    "timestamptz",
    "uuid",
    "varchar",
];

/// The class of a value, regardless of its contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum BulkValueClass<'t> {
    Number,
    Text {
        cast: Option<&'static str>,
        /// The string, if it is the mask of some column. The check for stored masks must see it.
        mask: Option<&'t str>,
    },
    Word(&'static str),
}

/// Shortens a large `INSERT … VALUES` for analysis, by dropping each row that has the same shape as
/// an earlier one. Rows of one shape differ only in numbers and strings, so they would add nothing
/// to the analysis.
///
/// Returns `None` if no row can be dropped, or if a row holds more than plain values.
pub(crate) fn dedup_values_rows_by_shape(text: &str) -> Option<String> {
    // A short statement is analysed in full, and a very long one exceeds the limit.
    if !(FULL_ANALYSIS_BYTES_MAX..=TEXT_BYTES_MAX).contains(&text.len()) {
        return None;
    }

    let bytes = text.as_bytes();
    let list_start = first_row_offset(bytes)?;
    let mut out = text.get(..list_start)?.to_owned();
    let mut row_start = list_start;
    let mut kept_rows = 0;
    let mut seen_shapes = HashSet::new();

    loop {
        // An INSERT of only a few rows is treated as a small (bounded) write. The first rows are
        // always kept, so that the shortened statement is not mistaken for one.
        let (row_end, shape) = scan_row(bytes, row_start)?;
        let is_new_shape = seen_shapes.insert(shape);
        if is_new_shape || kept_rows < RETAINED_ROWS_MIN {
            if kept_rows > 0 {
                out.push(',');
            }
            out.push_str(text.get(row_start..row_end)?);
            kept_rows += 1;
        }

        // The list ends at a row without a comma after it. The remaining text is copied unchanged.
        let separator_offset = skip_space(bytes, row_end);
        if bytes.get(separator_offset) != Some(&b',') {
            out.push_str(text.get(row_end..)?);
            break;
        }
        row_start = skip_space(bytes, separator_offset + 1);
    }

    let is_shorter = out.len() < text.len();
    is_shorter.then_some(out)
}

fn skip_space(text: &[u8], from: usize) -> usize {
    let rest = text.get(from..).unwrap_or_default();
    from + rest.iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')).count()
}

/// The letters, digits and underscores from `at` on.
fn word_at(text: &[u8], at: usize) -> &[u8] {
    let rest = text.get(at..).unwrap_or_default();
    let length = rest.iter().take_while(|b| b.is_ascii_alphanumeric() || **b == b'_').count();
    rest.get(..length).unwrap_or_default()
}

/// Returns the offset of the first row in `INSERT INTO name (names) VALUES (`.
fn first_row_offset(text: &[u8]) -> Option<usize> {
    let mut at = skip_space(text, 0);
    if !word_at(text, at).eq_ignore_ascii_case(b"insert") {
        return None;
    }

    loop {
        at = skip_space(text, at);
        match *text.get(at)? {
            b'"' => at += 2 + text.get(at + 1..)?.iter().position(|byte| *byte == b'"')?,
            b'(' | b')' | b',' | b'.' => at += 1,
            byte if byte.is_ascii_alphabetic() || byte == b'_' => {
                let word = word_at(text, at);
                at += word.len();
                if word.eq_ignore_ascii_case(b"values") {
                    let row = skip_space(text, at);
                    return (text.get(row) == Some(&b'(')).then_some(row);
                }
            }
            _ => return None,
        }
    }
}

/// Scans the row at `at`. Returns its end and the classes of its values.
fn scan_row(text: &[u8], at: usize) -> Option<(usize, Vec<BulkValueClass<'_>>)> {
    if text.get(at) != Some(&b'(') {
        return None;
    }
    let mut at = at + 1;
    let mut looks = Vec::new();
    loop {
        let (end, look) = scan_value(text, skip_space(text, at))?;
        looks.push(look);
        at = skip_space(text, end);
        match text.get(at)? {
            b',' => at += 1,
            b')' => return Some((at + 1, looks)),
            _ => return None,
        }
    }
}

/// Scans one value: a number, a plain string without a backslash, or a keyword such as NULL.
/// Returns its end and its class.
fn scan_value(text: &[u8], start: usize) -> Option<(usize, BulkValueClass<'_>)> {
    match *text.get(start)? {
        b'\'' => scan_string(text, start),
        b'-' => scan_unsigned_number(text, start + 1),
        b'0'..=b'9' => scan_unsigned_number(text, start),
        _ => {
            let word = word_at(text, start);
            let keyword = ["null", "true", "false", "default"]
                .into_iter()
                .find(|keyword| word.eq_ignore_ascii_case(keyword.as_bytes()))?;
            Some((start + word.len(), BulkValueClass::Word(keyword)))
        }
    }
}

/// Scans a plain string, which may have a cast to one of [`LITERAL_CAST_TYPES`].
fn scan_string(text: &[u8], start: usize) -> Option<(usize, BulkValueClass<'_>)> {
    let end = string_end(text, start + 1)?;
    let value = std::str::from_utf8(text.get(start + 1..end - 1)?).ok()?;
    let mask = is_redacted_constant(value).then_some(value);

    let type_start = end + "::".len();
    if text.get(end..type_start) != Some(b"::") {
        return Some((end, BulkValueClass::Text { cast: None, mask }));
    }

    let type_name = word_at(text, type_start);
    let cast = LITERAL_CAST_TYPES.into_iter().find(|name| name.as_bytes() == type_name)?;
    Some((type_start + type_name.len(), BulkValueClass::Text { cast: Some(cast), mask }))
}

/// Scans a number that starts with a digit and has at most one decimal point.
fn scan_unsigned_number(text: &[u8], start: usize) -> Option<(usize, BulkValueClass<'_>)> {
    let remainder = text.get(start..)?;
    let length = remainder.iter().take_while(|byte| matches!(byte, b'0'..=b'9' | b'.')).count();
    let number = remainder.get(..length)?;

    let point_count = number.iter().filter(|byte| **byte == b'.').count();
    let is_plain = number.first().is_some_and(u8::is_ascii_digit) && point_count <= 1;
    is_plain.then_some((start + length, BulkValueClass::Number))
}

/// Returns the offset after the closing quote of a string.
fn string_end(text: &[u8], from: usize) -> Option<usize> {
    let mut at = from;
    loop {
        match *text.get(at)? {
            b'\\' => return None,
            b'\'' if text.get(at + 1) == Some(&b'\'') => at += 2,
            b'\'' => return Some(at + 1),
            _ => at += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn insert_sql(rows: impl Iterator<Item = String>) -> String {
        format!(
            "INSERT INTO \"r\" (id, note) VALUES {} ON CONFLICT DO NOTHING",
            rows.collect::<Vec<_>>().join(", ")
        )
    }

    #[test]
    fn bulk_inserts_are_shortened_by_dropping_similar_rows() {
        let text = insert_sql(
            (0..40_000)
                .map(|n| format!("({n}, 'it''s, (no. {n}', -1.5, NULL, '2025-01-01'::date)")),
        );
        let short = dedup_values_rows_by_shape(&text).expect("shorter");
        assert!(short.len() < 12_000 && short.ends_with(") ON CONFLICT DO NOTHING"), "{short}");
        assert_eq!(short.matches("it''s").count(), RETAINED_ROWS_MIN);
        assert!(writ_postgres_tree::parse(&short).is_ok());
        // The one that looks otherwise stays.
        let other =
            |n: u32| if n == 30_000 { "(DEFAULT, 'x')".to_owned() } else { format!("({n}, 'b')") };
        let short =
            dedup_values_rows_by_shape(&insert_sql((0..60_000).map(other))).expect("shorter");
        assert!(short.contains("DEFAULT") && short.len() < 12_000);
        let masked =
            |n: u32| if n == 30_000 { "(1, '***')".to_owned() } else { format!("({n}, 'b')") };
        assert!(
            dedup_values_rows_by_shape(&insert_sql((0..60_000).map(masked)))
                .expect("shorter")
                .contains("***")
        );
        // As do a few of each kind, wherever NULLs are.
        let word = |null: bool| if null { "NULL" } else { "'a''b'" };
        let mixed =
            |n: u32| format!("({n}, {}, {})", word(n.is_multiple_of(3)), word(n.is_multiple_of(7)));
        let short =
            dedup_values_rows_by_shape(&insert_sql((0..60_000).map(mixed))).expect("shorter");
        assert!(short.contains("(0, NULL, NULL)") && short.len() < 12_000);
    }

    #[test]
    fn inserts_with_ambiguous_or_complex_rows_are_not_shortened() {
        for row in [
            "(1, $$x$$)",
            "(1, 'x' /* , */)",
            "(1, \"a\")",
            "(1, 'x' -- )\n)",
            "(1, 'x'",
            "(1, name'\\', now() -- '\n)",
            "(1, E'a'\n'\\', ', now() -- '\n)",
            "(1, 'a'\n'b')",
            "(1, 'a\\'')",
            "(1, (SELECT t1.f FROM orders t1(f)))",
            "(1, set_config('a.b', 'c', false))",
            "(1, 'x'::mine)",
            "(1, 1e5)",
            "(1, u&'x')",
        ] {
            let text = insert_sql((0..60_000).map(|_| row.to_owned()));
            assert_eq!(dedup_values_rows_by_shape(&text), None, "{row}");
        }
        assert_eq!(dedup_values_rows_by_shape("INSERT INTO r VALUES (1), (2)"), None);
        let text = format!("SELECT '{}'", "x".repeat(300_000));
        assert_eq!(dedup_values_rows_by_shape(&text), None);
    }

    #[test]
    fn shortening_retains_rows_that_contain_a_mask() {
        for (usual, mask) in [
            ("'900-00-0000'::text", "'***-**-****'::text"),
            ("'5 * 3'", "'***'"),
            ("'***'", "'***@***.***'"),
            ("'2025-01-01 10:00:00'::timestamp", "'1900-01-01 00:00:00'::timestamp"),
            ("'10.0.0.1'", "'0.0.0.0'"),
        ] {
            let row = |n: u32| format!("({n}, {})", if n == 20_000 { mask } else { usual });
            let short =
                dedup_values_rows_by_shape(&insert_sql((0..30_000).map(row))).expect("shorter");
            assert!(short.contains(&row(20_000)) && !short.contains(&row(20_001)), "{mask}");
        }
    }
}
