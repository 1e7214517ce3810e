//! Looks inside serialized documents: JSON, hstore, YAML, XML, and the formats of PHP and Python.
//!
//! Frameworks keep copies of rows in these, as history, sessions or the arguments of jobs. The text
//! scanner cannot find a name or an address in them, but a key or a whole value can show one. A
//! sampled value may be cut off, so the documents are not parsed.

use crate::column::{ColumnAssessment, is_plausible_value, percent_matching};
use crate::detectors::{formats, person_names};
use crate::tags::DataCategory;
use crate::{finances, name_hints};

/// The percentage of documents that must have a name or an address as a value. A few could be titles.
const PERSONAL_PERCENT_MIN: usize = 30;

/// The maximum length of an object of Boolean settings, in bytes.
const FLAGS_BYTES_MAX: usize = 1024;

/// A string in a document.
#[derive(Clone, Copy)]
enum DocumentPart<'a> {
    /// A key, and the text from the start of its value. That text may continue after the value.
    Key(&'a str, &'a str),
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
    suggested_field_category(name).filter(|kind| kind.marks_table_as_personal())
}

/// Returns any category that the name of a field suggests.
pub(crate) fn suggested_field_category(name: &str) -> Option<DataCategory> {
    name_hints::suggested_category(name)
        .or_else(|| finances::suggests_personal_finances(name).then_some(DataCategory::Financial))
}

/// Returns the personal category of the entry with this `key`, whose value starts `rest`.
pub(crate) fn category_of_entry(key: &str, rest: &str) -> Option<DataCategory> {
    let kind = suggested_field_category(key)?;
    let is_personal = match kind {
        // Keys such as `ip` and `lat` have other meanings, so the value must agree.
        DataCategory::Ip | DataCategory::Mac | DataCategory::Location => {
            is_plausible_value(kind, first_scalar(rest))
        }
        // Even a Boolean reveals these: `"bankrupt": true`.
        DataCategory::Financial
        | DataCategory::Special
        | DataCategory::Diagnosis
        | DataCategory::Medication
        | DataCategory::HealthRecord => true,
        // `"email": true` is a setting.
        _ => kind.marks_table_as_personal() && !starts_with_flags(rest),
    };
    is_personal.then_some(kind)
}

/// Returns the word or number that starts `text`, without quotes. For a list, returns the first.
fn first_scalar(text: &str) -> &str {
    let value = text.trim_start_matches([' ', '\\', '"', '\'', '[']);
    value.split([' ', '\n', '\\', '"', '\'', ',', '}', ']']).next().unwrap_or_default()
}

/// Returns true if `text` starts with a Boolean, or with an object that has only Booleans.
fn starts_with_flags(text: &str) -> bool {
    let Some(object) = text.strip_prefix('{') else { return starts_with_boolean(text) };

    let object = object.get(..object.floor_char_boundary(FLAGS_BYTES_MAX)).unwrap_or(object);
    let Some((entries, _)) = object.split_once('}') else { return false };
    entries
        .split(',')
        .all(|entry| entry.split_once(':').is_some_and(|(_, value)| starts_with_boolean(value)))
}

/// Returns true if the whole value at the start of `text` is a Boolean. "True Street" is not.
fn starts_with_boolean(text: &str) -> bool {
    let value = text.trim_start_matches([' ', '\\', '"', '\'']);
    let value = value.split(['\\', '"', '\'', ',', '}']).next().unwrap_or_default();
    matches!(value.trim(), "true" | "false" | "True" | "False")
}

/// Returns the categories that the keys of `text` suggest, if it is a document.
pub(crate) fn categories_of_keys(text: &str) -> Vec<DataCategory> {
    if !is_structured_document(text) {
        return Vec::new();
    }

    let category = |part| match part {
        DocumentPart::Key(key, rest) => category_of_entry(key, rest),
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

    // In XML, the name of each opening tag is a key, and the text after the tag is a value.
    let mut parts = Vec::new();
    if document.starts_with('<') {
        for element in document.split('<') {
            let Some((tag, text)) = element.split_once('>') else { continue };
            if let Some(tag_name) = tag.split_whitespace().next()
                && !tag_name.starts_with('/')
            {
                parts.push(DocumentPart::Key(tag_name, text.trim()));
            }
            parts.push(DocumentPart::Value(text.trim()));
        }
    }

    // Quoted strings occur in JSON and in XML attributes. A document can be nested in a string of
    // another, so opening and closing quotes look the same, and the text between any two
    // quotes counts as a string. It is a key if `:` or `=` follows it.
    for quote in ['"', '\''] {
        let Some((_, mut rest)) = document.split_once(quote) else { continue };
        while !rest.is_empty() {
            let (piece, after_quote) = rest.split_once(quote).unwrap_or((rest, ""));
            rest = after_quote;

            // In a nested document, the closing quote is escaped with backslashes.
            let string = piece.trim_end_matches('\\');
            match rest.trim_start().strip_prefix([':', '=']) {
                Some(value) => {
                    let value = value.trim_start_matches('>').trim_start();
                    parts.push(DocumentPart::Key(string, value));
                }
                None => parts.push(DocumentPart::Value(string)),
            }
        }
    }

    parts
}

/// Returns the key and the value of `key: value`, `key:` or `- value`.
fn parse_yaml_line(line: &str) -> Vec<DocumentPart<'_>> {
    let line = line.trim_start_matches([' ', '-', ':']);
    let (key, value) = line.split_once(':').unwrap_or(("", line));
    let value = value.trim_matches([' ', '"', '\'']);
    vec![DocumentPart::Key(key, value), DocumentPart::Value(value)]
}

/// Returns true if `part` is the name of a field with personal data.
fn is_personal_field_name(part: DocumentPart<'_>) -> bool {
    match part {
        DocumentPart::Key(key, rest) => category_of_entry(key, rest).is_some(),
        DocumentPart::Value(value) => names_personal_field(value),
    }
}

/// Returns true for a value that names a field with personal data, as in `{"field": "last_name"}`.
pub(crate) fn names_personal_field(value: &str) -> bool {
    // `{"provider": "email"}` may name one too, but then the text scanner finds the address.
    !value.contains(' ')
        && !matches!(
            category_of_field(value),
            None | Some(DataCategory::Email | DataCategory::Phone)
        )
}

/// Returns true if `part` is a value with a person's full name or a street address.
fn is_name_or_address_value(part: DocumentPart<'_>) -> bool {
    let DocumentPart::Value(value) = part else { return false };
    person_names::is_known_full_name(value) || formats::is_street_address(value)
}
