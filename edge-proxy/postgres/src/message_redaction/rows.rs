//! Parses rows and arrays in PostgreSQL's output format: `(1,"Ann Lee",t)`, `{a,b}`.

use std::ops::Range;

/// The maximum number of digits in an id or an amount. A longer number may be a personal
/// identifier.
const NUMBER_DIGITS_MAX: usize = 8;
/// The maximum length in bytes of a word that is treated as a status or as the name of a thing.
const WORD_BYTES_MAX: usize = 32;

/// A row or an array.
pub(super) struct RowLiteral {
    /// The range of each field, including its quotes.
    pub(super) fields: Vec<Range<usize>>,
    pub(super) end: usize,
}

/// Parses the row or array at `start`, if there is one. A single word in parentheses is treated as
/// prose.
pub(super) fn parse_row_literal(text: &str, start: usize) -> Option<RowLiteral> {
    let bytes = text.as_bytes();
    let (close, least) = match bytes.get(start)? {
        b'(' => (b')', 2),
        b'{' => (b'}', 1),
        _ => return None,
    };

    let mut fields = Vec::new();
    let mut at = start + 1;
    loop {
        let from = at;
        at = field_end(bytes, at)?;
        fields.push(from..at);
        match *bytes.get(at)? {
            b',' => at += 1,
            byte if byte == close && fields.len() >= least => {
                return Some(RowLiteral { fields, end: at + 1 });
            }
            _ => return None,
        }
    }
}

/// Returns the end of a field. PostgreSQL quotes fields that contain spaces, brackets, commas or
/// quotes.
fn field_end(bytes: &[u8], mut at: usize) -> Option<usize> {
    let mut quoted = false;
    loop {
        match *bytes.get(at)? {
            b'\\' => at += 1,
            b'"' => quoted = !quoted,
            _ if quoted => {}
            b',' | b')' | b'}' => return Some(at),
            b'(' | b'{' => return None,
            byte if byte.is_ascii_whitespace() => return None,
            _ => {}
        }
        at += 1;
    }
}

/// Returns true if a field looks impersonal: an id, an amount, a status or an empty value.
pub(super) fn looks_like_non_personal_data(field: &str) -> bool {
    let digits = field.bytes().filter(u8::is_ascii_digit).count();
    let number = field.bytes().all(|b| b.is_ascii_digit() || b == b'.')
        || field
            .strip_prefix('-')
            .is_some_and(|rest| rest.bytes().all(|b| b.is_ascii_digit() || b == b'.'));
    let word =
        field.len() <= WORD_BYTES_MAX && field.bytes().all(|b| b.is_ascii_lowercase() || b == b'_');
    word || (number && digits <= NUMBER_DIGITS_MAX) || field == "NULL" || is_uuid(field)
}

fn is_uuid(field: &str) -> bool {
    let lengths = field.split('-').map(str::len);
    lengths.eq([8, 4, 4, 4, 12]) && field.bytes().all(|b| b == b'-' || b.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(text: &str) -> Option<Vec<&str>> {
        let row = parse_row_literal(text, 0)?;
        Some(row.fields.into_iter().map(|range| text.get(range).expect("inside")).collect())
    }

    #[test]
    fn row_and_array_literals_are_parsed_but_prose_is_not() {
        let row = fields(r#"(1,"Ann ""A"" Lee",,"{""a"": 1}",t) and more"#).expect("a row");
        assert_eq!(row, ["1", r#""Ann ""A"" Lee""#, "", r#""{""a"": 1}""#, "t"]);
        assert_eq!(fields(r#"{1,"a \" b"}"#), Some(vec!["1", r#""a \" b""#]));
        for prose in ["(see page 3, please)", "(one)", "(a, b)", "(a", "()", "[1,2]"] {
            assert_eq!(fields(prose), None, "{prose}");
        }
    }

    #[test]
    fn ids_amounts_and_statuses_count_as_impersonal() {
        for plain in
            ["", "4711", "-12.50", "paid", "t", "NULL", "9b2fd2a2-0f6e-4b0e-a6a7-4b1b6e0c1f00"]
        {
            assert!(looks_like_non_personal_data(plain), "{plain}");
        }
        for personal in ["Ann", "123-45-6789", "123456789", "1987-04-12", "a@b", "\"Ann Lee\""] {
            assert!(!looks_like_non_personal_data(personal), "{personal}");
        }
    }
}
