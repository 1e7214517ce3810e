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
    let names_field = |part: DocumentPart<'_>| match part {
        DocumentPart::Key(key) => category_of_field(key).is_some(),
        DocumentPart::Value(_) => false,
    };
    // `{"field": "last_name"}` names a field too. `{"provider": "email"}` may, but then the text
    // scanner finds the address.
    let is_field_name = |part: DocumentPart<'_>| {
        matches!(part, DocumentPart::Value(value) if !value.contains(' ')
            && !matches!(category_of_field(value), None | Some(DataCategory::Email | DataCategory::Phone)))
    };
    let is_person = |part: DocumentPart<'_>| matches!(part, DocumentPart::Value(it) if person_names::is_known_full_name(it) || formats::is_street_address(it));
    let has = |test: &dyn Fn(DocumentPart<'_>) -> bool| {
        documents.iter().any(|document| split_keys_and_values(document).into_iter().any(test))
    };

    let reason = if has(&names_field) || has(&is_field_name) {
        "a key in a sampled document suggests personal data"
    } else if percent_matching(documents, |it| split_keys_and_values(it).into_iter().any(is_person))
        >= PERSONAL_PERCENT_MIN
    {
        "the sampled documents contain names or addresses"
    } else {
        return None;
    };

    Some(ColumnAssessment::Is(DataCategory::FreeText, 70, reason.to_owned()))
}

fn split_keys_and_values(document: &str) -> Vec<DocumentPart<'_>> {
    if document.starts_with("---") {
        return document.lines().skip(1).flat_map(parse_yaml_line).collect();
    }

    let mut parts = Vec::new();
    if document.starts_with('<') {
        for (tag, text) in document.split('<').filter_map(|it| it.split_once('>')) {
            parts.extend(tag.split_whitespace().next().map(DocumentPart::Key));
            parts.push(DocumentPart::Value(text.trim()));
        }
    }

    // A document can be inside a string of another, so the text between any two quotes may be a string.
    for quote in ['"', '\''] {
        let pieces = || document.split(quote).map(|piece| piece.trim_end_matches('\\'));
        for (string, after) in pieces().skip(1).zip(pieces().skip(2).chain([""])) {
            parts.push(match after.trim_start().starts_with([':', '=']) {
                true => DocumentPart::Key(string),
                false => DocumentPart::Value(string),
            });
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
