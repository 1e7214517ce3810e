//! Looks inside serialized documents: JSON, hstore, YAML, XML, and the formats of PHP and Python.
//!
//! Frameworks keep copies of rows in these, as history, sessions or the arguments of jobs. The text
//! scanner cannot find a name or an address in them, but a key or a whole value can show one. A
//! sampled value may be cut off, so the documents are not parsed.

use crate::column::{ColumnAssessment, percent_matching};
use crate::detectors::{formats, person_names};
use crate::name_hints;
use crate::tags::DataCategory;

/// The percentage of documents that must have a name or an address as a value. A few could be titles.
const PERSONAL_PERCENT_MIN: usize = 30;

/// A string in a document.
#[derive(Clone, Copy)]
enum DocumentPart<'a> {
    Key(&'a str),
    Value(&'a str),
}

/// Returns true if a text starts like a document, or has a pair of hstore.
pub(crate) fn is_structured_document(text: &str) -> bool {
    let is_php =
        matches!(text.as_bytes(), [b'a' | b'O', b':', digit, ..] if digit.is_ascii_digit());
    is_php || text.contains("\"=>") || ["{", "[", "<", "---"].iter().any(|it| text.starts_with(it))
}

/// Returns the personal category that the name of a field suggests.
fn category_of_field(name: &str) -> Option<DataCategory> {
    name_hints::suggested_category(name).filter(|kind| kind.marks_table_as_personal())
}

/// Returns the categories that the keys of `text` suggest, if it is a document.
pub(crate) fn categories_of_keys(text: &str) -> Vec<DataCategory> {
    if !is_structured_document(text) {
        return Vec::new();
    }

    let category = |part| match part {
        DocumentPart::Key(key) => category_of_field(key),
        DocumentPart::Value(_) => None,
    };
    split_keys_and_values(text).into_iter().filter_map(category).collect()
}

/// Returns a verdict if the keys or the values of `documents` show personal data.
pub(crate) fn assess_documents(documents: &[&str]) -> Option<ColumnAssessment> {
    let names_personal_field =
        |document: &&str| split_keys_and_values(document).into_iter().any(is_personal_field_name);
    let contains_person =
        |document: &str| split_keys_and_values(document).into_iter().any(is_name_or_address_value);

    let reason = if documents.iter().any(names_personal_field) {
        "a key in a sampled document suggests personal data"
    } else if percent_matching(documents, contains_person) >= PERSONAL_PERCENT_MIN {
        "the sampled documents contain names or addresses"
    } else {
        return None;
    };

    Some(ColumnAssessment::Is(DataCategory::FreeText, 70, reason.to_owned()))
}

/// Returns the keys and values in a YAML, XML or JSON-like document, without fully parsing it. The
/// result is approximate, and may include text that is neither.
fn split_keys_and_values(document: &str) -> Vec<DocumentPart<'_>> {
    let is_yaml = document.starts_with("---");
    if is_yaml {
        return document.lines().skip(1).flat_map(parse_yaml_line).collect();
    }

    // In XML, the name of each tag is a key, and the text after the tag is a value.
    let mut parts = Vec::new();
    if document.starts_with('<') {
        for element in document.split('<') {
            let Some((tag, text)) = element.split_once('>') else { continue };
            if let Some(tag_name) = tag.split_whitespace().next() {
                parts.push(DocumentPart::Key(tag_name));
            }
            parts.push(DocumentPart::Value(text.trim()));
        }
    }

    // Quoted strings occur in JSON and in XML attributes. A document can be nested in a string of
    // another, so opening and closing quotes look the same, and the text between any two
    // quotes counts as a string. It is a key if `:` or `=` follows it.
    for quote in ['"', '\''] {
        let mut pieces = document.split(quote).skip(1).peekable();
        while let Some(piece) = pieces.next() {
            // In a nested document, the closing quote is escaped with backslashes.
            let string = piece.trim_end_matches('\\');
            let next_piece = pieces.peek().copied().unwrap_or_default();
            if next_piece.trim_start().starts_with([':', '=']) {
                parts.push(DocumentPart::Key(string));
            } else {
                parts.push(DocumentPart::Value(string));
            }
        }
    }

    parts
}

/// Returns the key and the value of `key: value`, `key:` or `- value`.
fn parse_yaml_line(line: &str) -> Vec<DocumentPart<'_>> {
    let line = line.trim_start_matches([' ', '-', ':']);
    let (key, value) = line.split_once(':').unwrap_or(("", line));
    vec![DocumentPart::Key(key), DocumentPart::Value(value.trim_matches([' ', '"', '\'']))]
}

/// Returns true if `part` is the name of a field with personal data.
fn is_personal_field_name(part: DocumentPart<'_>) -> bool {
    match part {
        DocumentPart::Key(key) => category_of_field(key).is_some(),
        DocumentPart::Value(value) if value.contains(' ') => false,
        // `{"field": "last_name"}` names a field too. `{"provider": "email"}` may, but then the text
        // scanner finds the address.
        DocumentPart::Value(value) => !matches!(
            category_of_field(value),
            None | Some(DataCategory::Email | DataCategory::Phone)
        ),
    }
}

/// Returns true if `part` is a value with a person's full name or a street address.
fn is_name_or_address_value(part: DocumentPart<'_>) -> bool {
    let DocumentPart::Value(value) = part else { return false };
    person_names::is_known_full_name(value) || formats::is_street_address(value)
}
