//! Hides recognizable sensitive values in free text, and recognizes the result when a client writes it back.
//!
//! Letters and digits are replaced in place, so a value keeps its length.

use std::collections::BTreeSet;
use std::ops::Range;

use writ_model::{ColumnRef, Denial, Tag};
use writ_policy::{ColumnSensitivity, Policies, PolicySubject, RequestContext};

/// The length in bytes of the shortest value that a detector can recognize.
const VALUE_BYTES_MIN: usize = 6;
/// Finds sensitive values in a byte string.
pub trait ValueDetector: Send + Sync {
    /// The tags that it can find.
    fn tags(&self) -> &[Tag];
    /// Calls `each` for every match in `text`, in order, with the tag's index in [`ValueDetector::tags`]
    /// and the byte range. Matches do not overlap.
    fn find(&self, text: &[u8], each: &mut dyn FnMut(usize, Range<usize>));
    /// Calls `each` with the range of every recognized personal name, in order.
    fn find_person_names(&self, _text: &str, _each: &mut dyn FnMut(Range<usize>)) {}
}

/// Returns the tags that policy would mask in any of these columns, as indexes into [`ValueDetector::tags`].
pub fn masked_detector_tags(
    policies: &Policies,
    subject: &PolicySubject<'_>,
    context: &RequestContext,
    columns: &[ColumnRef],
    detect: &dyn ValueDetector,
) -> BTreeSet<usize> {
    let is_masked = |tag: &Tag| {
        let tagged =
            columns.iter().map(|column| ColumnSensitivity::new(column.clone(), tag.clone()));
        // C5: if a rule cannot be evaluated, hide the value.
        policies
            .masks(subject, context, &tagged.collect::<Vec<_>>())
            .map_or(true, |masks| !masks.is_empty())
    };
    detect.tags().iter().enumerate().filter(|(_, tag)| is_masked(tag)).map(|(at, _)| at).collect()
}

/// Hides the values with one of `masked_tags` in a text or a JSON document. Returns true if there
/// were any.
pub fn redact_found_values(
    value: &mut [u8],
    is_json: bool,
    masked_tags: &BTreeSet<usize>,
    detect: &dyn ValueDetector,
) -> bool {
    // No detector recognizes anything this short.
    if value.len() < VALUE_BYTES_MIN {
        return false;
    }

    let mut masked_ranges: Vec<Range<usize>> = Vec::new();
    let mut note_match = |tag, range| {
        if masked_tags.contains(&tag) {
            masked_ranges.push(range);
        }
    };
    detect.find(value, &mut note_match);
    // In JSON and in COPY's text, the letter of `\n` would join the value that follows it. Any
    // column can hold such text.
    if value.contains(&b'\\') {
        detect.find(&without_escapes(value), &mut note_match);
    }

    // Each match is overwritten in place, so the value keeps its length.
    for range in &masked_ranges {
        if is_json {
            let start = start_of_json_escape(value, range.start);
            redact_json_match(value.get_mut(start..range.end).unwrap_or_default());
        } else {
            // The text may be JSON too, which needs the letter of its escape.
            let before_start = value.get(range.start.wrapping_sub(1)..).unwrap_or_default();
            let follows_backslash =
                matches!(before_start, [b'\\', b'b' | b'f' | b'n' | b'r' | b't', ..]);
            let start = range.start + usize::from(follows_backslash);
            for byte in value.get_mut(start..range.end).unwrap_or_default() {
                *byte = redact_byte(*byte, b'*');
            }
        }
    }

    !masked_ranges.is_empty()
}

/// Returns a copy of `text` in which each byte of an escape such as `\n` or `\u00a0` is a line break.
fn without_escapes(text: &[u8]) -> Vec<u8> {
    let mut copy = text.to_vec();
    for start in 0..text.len() {
        let length = match text.get(start..).unwrap_or_default() {
            [b'\\', b'b' | b'f' | b'n' | b'r' | b't' | b'v', ..] => 2,
            [b'\\', b'u', a, b, c, d, ..]
                if [a, b, c, d].iter().all(|it| it.is_ascii_hexdigit()) =>
            {
                6
            }
            _ => continue,
        };
        copy.get_mut(start..start + length).unwrap_or_default().fill(b'\n');
    }
    copy
}

/// Returns the position of the backslash if `position` is within an escape of the JSON `text`, and otherwise `position`.
fn start_of_json_escape(text: &[u8], position: usize) -> usize {
    for start in position.saturating_sub(5)..position {
        let (before, rest) = text.split_at_checked(start).unwrap_or_default();
        let length = match rest {
            [b'\\', b'u', ..] => 6,
            [b'\\', ..] => 2,
            _ => continue,
        };

        let backslashes_before = before.iter().rev().take_while(|it| **it == b'\\').count();
        if backslashes_before.is_multiple_of(2) && position < start + length {
            return start;
        }
    }
    position
}

fn redact_byte(byte: u8, digit: u8) -> u8 {
    match byte {
        b'0'..=b'9' => digit,
        b'a'..=b'z' | b'A'..=b'Z' | 0x80.. => b'*',
        other => other,
    }
}

/// Hides a match but keeps the JSON valid. Digits stay digits, escapes are kept, and redaction
/// stops at the end of the string.
fn redact_json_match(found: &mut [u8]) {
    let mut kept = 0;
    let mut escapes = false;
    for byte in found {
        match *byte {
            // Keep the four hex digits of `\uXXXX`.
            b'u' if escapes => kept = 4,
            _ if escapes => {}
            b'"' => return,
            _ if kept > 0 => kept -= 1,
            b'\\' => {
                escapes = true;
                continue;
            }
            other => *byte = redact_byte(other, b'1'),
        }
        escapes = false;
    }
}

/// The comment with which a client says that it means the text as it is.
pub const VERBATIM_COMMENT: &str = "/* writ:verbatim */";
/// The number of hidden characters from which a run is not ordinary text, such as Markdown's `** **`.
const REDACTED_CHARS_MIN: usize = 6;
/// The punctuation that recognized values have between their words.
const SEPARATORS: &[u8] = b" -.@+()_/:=%!$#&";

/// Returns true if `value` has a run of words that screening may have hidden.
#[must_use]
pub fn looks_redacted(value: &[u8]) -> bool {
    // In JSON, screening replaces each digit with 1.
    let is_json = value.iter().take(4).any(|byte| b"{[\"".contains(byte));
    let is_hidden = |byte: &u8| *byte == b'*' || (is_json && *byte == b'1');
    let mut runs = value.split(|byte| !is_hidden(byte) && !SEPARATORS.contains(byte));
    runs.any(|run| {
        let count = |byte| run.iter().filter(|it| **it == byte).count();
        let hidden = count(b'*') + count(b'1');
        let is_address = hidden >= 4 && count(b'.') >= 3 || run.windows(3).any(|it| it == b"*@*");
        // Dates, times and IDs can have several ones.
        let is_number =
            count(b'1') >= 9 && run.trim_ascii().iter().skip(1).all(|byte| *byte != b':');
        is_address || is_number || (count(b'*') > 0 && hidden >= REDACTED_CHARS_MIN)
    })
}

/// Returns the refusal of a statement that would store screened text over the real text (E3).
#[must_use]
pub fn redacted_write_back_denial() -> Denial {
    Denial {
        reason: "the statement would overwrite real text with what looks like a copy in which Writ hid sensitive values".to_owned(),
        next_step: format!("save only the columns that you changed; to store that text on purpose, add {VERBATIM_COMMENT} to the statement"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redaction_keeps_json_valid() {
        let mut text = *br#"9991\n9\u00e92 "a": true"#;
        redact_json_match(&mut text);
        assert_eq!(String::from_utf8_lossy(&text), r#"1111\n1\u00e91 "a": true"#);
    }
}
