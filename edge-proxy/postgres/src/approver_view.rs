//! Builds the view of a held statement for approvers. They see everything that would run, or the
//! statement is refused (C4).

use std::fmt::Write;

use writ_enforcement::ApproverView;

use crate::wire::binary;
use crate::wire::frame::{self, BindParameters};

/// The separator between a statement and the prepared statements that it executes.
pub(crate) const PREPARED_SQL_SEPARATOR: &str = "\n\n-- prepared before, and run by it:\n";

/// Builds the view. `executes` is the SQL of the prepared statements that `text` runs, and
/// `bind` has the values of its Bind message.
#[must_use]
pub fn approver_view(
    text: &[u8],
    executes: &[&[u8]],
    bind: BindParameters<'_>,
    redacts: bool,
) -> ApproverView {
    let mut statement = String::from_utf8_lossy(text).into_owned();
    for prepared in executes {
        statement.push_str(PREPARED_SQL_SEPARATOR);
        statement.push_str(&String::from_utf8_lossy(prepared));
    }
    ApproverView { statement, values: render_bind_values(bind, redacts) }
}

/// Renders bind values in full for people to read, as in `$1 = "a", $2 = NULL`. With `redacts`,
/// only their number is shown.
fn render_bind_values(bind: BindParameters<'_>, redacts: bool) -> String {
    if bind.tail.is_empty() {
        return String::new();
    }

    let mut assignments = Vec::new();
    let mut index = 0;
    let count = frame::for_each_bind_value(bind.tail, |is_binary, value| {
        let type_oid = bind.type_at(index);
        let rendered = match value {
            None => "NULL".to_owned(),
            Some(bytes) if is_binary => match binary::to_text(type_oid, bytes) {
                Some(text) => format!("{text:?}"),
                None => render_binary_value(bytes),
            },
            Some(bytes) => format!("{:?}", String::from_utf8_lossy(bytes)),
        };
        assignments.push(format!("${} = {rendered}", index + 1));
        index += 1;
    });

    if redacts {
        let count = count.unwrap_or(0);
        return format!("{count} {}", writ_model::approval::HIDDEN_VALUES_NOTE);
    }
    assignments.join(", ")
}

/// Renders a binary value of unknown type as hex, and also as an integer if it has the size of one.
fn render_binary_value(bytes: &[u8]) -> String {
    let mut hex = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        // Writing to a string cannot fail.
        let _ = write!(hex, "{byte:02x}");
    }
    let integer = match *bytes {
        [a, b] => Some(i64::from(i16::from_be_bytes([a, b]))),
        [a, b, c, d] => Some(i64::from(i32::from_be_bytes([a, b, c, d]))),
        [a, b, c, d, e, f, g, h] => Some(i64::from_be_bytes([a, b, c, d, e, f, g, h])),
        _ => None,
    };
    match integer {
        Some(number) => format!("\\x{hex} ({number} as an integer)"),
        None => format!("\\x{hex}"),
    }
}

#[cfg(test)]
mod tests {
    use writ_model::approval::SHOWN_TEXT_BYTES_MAX;

    use super::*;

    /// Encodes a Bind tail with one format code for all values.
    fn encode_bind_tail(binary: bool, values: &[&[u8]]) -> Vec<u8> {
        let mut bytes = vec![0, 1, 0, u8::from(binary)];
        bytes.extend(u16::try_from(values.len()).expect("few").to_be_bytes());
        for value in values {
            bytes.extend(u32::try_from(value.len()).expect("short").to_be_bytes());
            bytes.extend(*value);
        }
        bytes.extend([0, 0]);
        bytes
    }

    fn untyped_bind(tail: &[u8]) -> BindParameters<'_> {
        BindParameters { tail, types: &[] }
    }

    #[test]
    fn bind_values_are_shown_in_full_unless_redacted() {
        let long = [vec![b'x'; 500], b"' OR true".to_vec()].concat();
        let shown = approver_view(
            b"DELETE",
            &[],
            untyped_bind(&encode_bind_tail(false, &[&long, b"7"])),
            false,
        );
        assert!(shown.values.contains("xx' OR true\", $2 = \"7\""), "{}", shown.values);
        let shown = approver_view(
            b"DELETE",
            &[],
            untyped_bind(&encode_bind_tail(true, &[&[0, 0, 0, 42], b"a"])),
            false,
        );
        assert_eq!(shown.values, "$1 = \\x0000002a (42 as an integer), $2 = \\x61");
        let shown = approver_view(
            b"DELETE",
            &[],
            untyped_bind(&encode_bind_tail(false, &[b"secret"])),
            true,
        );
        assert!(!shown.values.contains("secret"));
    }

    #[test]
    fn statement_too_long_to_show_approvers_is_refused() {
        let just = vec![b' '; SHOWN_TEXT_BYTES_MAX];
        assert_eq!(
            approver_view(&just, &[], BindParameters::default(), false).too_long_refusal(),
            None
        );
        let over = [just.as_slice(), b"x"].concat();
        let refused = approver_view(&over, &[], BindParameters::default(), false)
            .too_long_refusal()
            .expect("refused");
        assert!(refused.message.contains("65537 bytes"), "{}", refused.message);
        assert!(
            approver_view(b"EXECUTE p", &[&just], BindParameters::default(), false)
                .too_long_refusal()
                .is_some()
        );
        assert!(
            approver_view(b"DELETE", &[], untyped_bind(&encode_bind_tail(false, &[&just])), false)
                .too_long_refusal()
                .is_some()
        );
    }
}
