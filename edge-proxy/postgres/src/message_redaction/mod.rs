//! Redacts sensitive values from notification payloads and from messages raised by functions and
//! triggers. The client's statements do not read these values, so query rewriting cannot mask them
//! (E3).
//!
//! The redactor parses JSON, hstore, XML, `key=value` pairs, and PostgreSQL's output format for
//! rows and arrays. It replaces values under the name of a masked column, and any value that a
//! detector recognizes. Ids, short words and plain prose are kept. Like result screening
//! ([`crate::rules_for_tags`]), this is best effort and not a guarantee.

mod documents;
mod encoded;
mod pairs;
mod rows;
mod similar_values;

use std::collections::BTreeSet;
use std::ops::Range;

use documents::{DocumentNode, DocumentValue};
use writ_model::{ColumnMasks, MaskKind};

use crate::screen::ValueDetector;

/// The replacement for a redacted value.
pub const REDACTION_MARKER: &str = "***";
/// The maximum length of a message to scan, in bytes. A longer message is redacted entirely.
const TEXT_BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of opening brackets in a message that fail to parse. A message with more is
/// redacted entirely.
const PARSE_FAILURES_MAX: usize = 64;
/// The maximum depth to which strings nested in strings are scanned.
const STRING_NESTING_MAX: usize = 4;
/// The tag of people's names.
const PERSON_NAME_TAG: &str = "pii.name";
/// A key used for both people and things. A single lower-case word under it is assumed not to be a
/// person's name.
const GENERIC_NAME_KEY: &str = "name";

/// The values to redact from messages for one principal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RedactionRules {
    /// The names of masked columns, normalized by [`normalize_name`].
    masked_names: BTreeSet<String>,
    /// The names of columns that are masked because they are unclassified. They are redacted only
    /// next to a key in `names`.
    unclassified_names: BTreeSet<String>,
    /// Indexes into [`ValueDetector::tags`].
    tags: BTreeSet<usize>,
    /// True if any column with people's names is masked.
    redacts_people: bool,
    /// True if the principal's access is unknown, so that everything is redacted.
    redacts_all: bool,
    /// True if a statement may read a masked column: to compute its mask, for a `Match`, or in a safe view.
    pub(crate) may_read_real_values: bool,
}

impl RedactionRules {
    /// Creates the rules for a principal who has these masks and may not see values with the
    /// detector's `tags`.
    #[must_use]
    pub fn new(masks: &ColumnMasks, tags: BTreeSet<usize>) -> Self {
        let may_read_real_values =
            masks.may_match_any_column() || masks.declared_views().next().is_some();
        let mut hidden = Self { tags, may_read_real_values, ..Self::default() };
        for (schema, _, column, mask) in masks.iter() {
            if matches!(schema, "pg_catalog" | "information_schema") {
                continue;
            }
            hidden.may_read_real_values |= !matches!(mask.kind, MaskKind::Redact | MaskKind::Null);
            hidden.redacts_people |= mask.tag.as_str() == PERSON_NAME_TAG;
            if mask.tag.as_str() == writ_decision::sensitivity::UNCLASSIFIED {
                hidden.unclassified_names.insert(normalize_name(column));
            } else {
                hidden.masked_names.insert(normalize_name(column));
            }
        }
        hidden
    }

    /// Returns rules that redact every message entirely.
    #[must_use]
    pub fn redact_all() -> Self {
        Self { redacts_all: true, ..Self::default() }
    }
}

/// Normalizes a name, so that `full_name`, `fullName` and `full-name` are equal.
fn normalize_name(name: &str) -> String {
    name.chars().filter(|c| !matches!(c, '_' | '-' | ' ')).flat_map(char::to_lowercase).collect()
}

/// Replaces the sensitive values in `text` with [`REDACTION_MARKER`]. Returns `None` if there are none.
#[must_use]
pub fn redact_message(
    text: &str,
    rules: &RedactionRules,
    detector: &dyn ValueDetector,
) -> Option<String> {
    if text.is_empty() {
        return None;
    }
    if rules.redacts_all || text.len() > TEXT_BYTES_MAX {
        return Some(REDACTION_MARKER.to_owned());
    }
    MessageRedactor { rules, detector, depth: 0 }.redact(text)
}

/// Replaces everything between pairs of `quote` with [`REDACTION_MARKER`]. Returns `None` if nothing is
/// quoted.
///
/// This removes the literals from SQL (`'`) and the offending value from a server error (`"`).
#[must_use]
pub fn redact_quoted(text: &str, quote: char) -> Option<String> {
    let mut parts = text.split(quote);
    let mut out = parts.next()?.to_owned();
    let mut inside = true;
    for part in parts {
        out.push(quote);
        out.push_str(if inside && !part.is_empty() { REDACTION_MARKER } else { part });
        inside = !inside;
    }
    (out != text).then_some(out)
}

/// Returns true if a document could start at `at`. Only documents are expensive to try to parse.
fn may_start_document(text: &str, at: usize) -> bool {
    matches!(text.as_bytes().get(at), Some(b'{' | b'['))
}

/// Redacts one message and the strings nested in it.
#[derive(Clone, Copy)]
struct MessageRedactor<'a> {
    rules: &'a RedactionRules,
    detector: &'a dyn ValueDetector,
    depth: usize,
}

/// A range of a message, and the text that replaces it.
struct Replacement {
    range: Range<usize>,
    text: String,
}

impl Replacement {
    /// Replaces `range` with the redaction marker.
    fn marker(range: Range<usize>) -> Self {
        Self { range, text: REDACTION_MARKER.to_owned() }
    }
}

impl MessageRedactor<'_> {
    fn redact(self, text: &str) -> Option<String> {
        let mut places = Vec::<Replacement>::new();
        if self.depth > STRING_NESTING_MAX || !self.collect_replacements(text, &mut places) {
            return Some(REDACTION_MARKER.to_owned());
        }
        places.sort_by_key(|it| (it.range.start, std::cmp::Reverse(it.range.end)));
        let mut out = String::with_capacity(text.len());
        let mut at = 0;
        for Replacement { range, text: instead } in places {
            // This range overlaps one that was already replaced.
            if range.start < at {
                continue;
            }
            out.push_str(text.get(at..range.start)?);
            out.push_str(&instead);
            at = range.end;
        }
        out.push_str(text.get(at..)?);
        (out != text).then_some(out)
    }

    /// Redacts a string that is nested in the current one.
    fn redact_nested(self, text: &str) -> Option<String> {
        Self { depth: self.depth + 1, ..self }.redact(text)
    }

    /// Finds the sensitive parts of a server message, and appends a replacement for each to
    /// `replacements`. `text` is prose that may embed structured values, such as JSON or a row.
    /// Those values are redacted field by field, and the prose between them is scanned as plain
    /// text.
    ///
    /// Returns false if it gives up because too many apparent documents fail to parse. The caller
    /// must then redact the whole message.
    fn collect_replacements(self, text: &str, replacements: &mut Vec<Replacement>) -> bool {
        /// The characters that can start JSON, an array, a row, an hstore or XML.
        const OPENING_CHARS: [char; 5] = ['{', '[', '(', '"', '<'];

        // `search_from` passes every opening character that has been tried. `prose_start` stays at
        // the end of the last structured value, so it marks the text that is not yet redacted.
        let mut search_from = 0;
        let mut prose_start = 0;
        let mut failure_count = 0;

        while let Some(unsearched) = text.get(search_from..)
            && let Some(offset) = unsearched.find(OPENING_CHARS)
        {
            let start = search_from + offset;
            let Some(end) = self.redact_structured(text, start, replacements) else {
                // No structured value starts here, so the character is part of the prose. Trying to
                // parse a document is expensive, so the number of failed attempts is limited.
                if may_start_document(text, start) {
                    failure_count += 1;
                }
                if failure_count > PARSE_FAILURES_MAX {
                    return false;
                }
                search_from = start + 1;
                continue;
            };

            // The text between two structured values is prose.
            self.redact_prose(text, prose_start..start, replacements);
            search_from = end;
            prose_start = end;
        }

        self.redact_prose(text, prose_start..text.len(), replacements);
        true
    }

    /// Tries to parse a structured value (hstore, XML, JSON, or a row or array literal) at byte
    /// `start` of the message `text`, and appends replacements for its sensitive parts to
    /// `replacements`.
    ///
    /// Returns the position after the value, or `None` if no known format starts there.
    fn redact_structured(
        self,
        text: &str,
        start: usize,
        replacements: &mut Vec<Replacement>,
    ) -> Option<usize> {
        // Formats with named values are tried first, because a name shows what is sensitive.
        let first_byte = *text.as_bytes().get(start)?;
        let document = match first_byte {
            b'"' => documents::parse_hstore(text, start),
            b'<' => return self.redact_xml_element(text, start, replacements),
            // A parenthesis can start only a row, which is handled below.
            b'(' => None,
            _ => documents::parse_json(text, start),
        };
        if let Some(root) = document {
            let redacts_all = false;
            self.redact_node(text, &root, redacts_all, replacements);
            return Some(root.range.end);
        }

        // The fields of a row have no names, so each is redacted unless it looks harmless.
        let row = rows::parse_row_literal(text, start)?;
        for field in &row.fields {
            let value = text.get(field.clone()).unwrap_or_default();
            if !rows::looks_like_non_personal_data(value) {
                replacements.push(Replacement::marker(field.clone()));
            }
        }
        Some(row.end)
    }

    /// Redacts the value of the XML leaf element `<name>value` at `start`. Returns the end of the
    /// value, or `None` if no element starts there.
    fn redact_xml_element(
        self,
        text: &str,
        start: usize,
        replacements: &mut Vec<Replacement>,
    ) -> Option<usize> {
        // The tag must close before another one opens. Its first word is the element's name.
        let after_bracket = text.get(start + 1..)?;
        let tag_length = after_bracket.find(['>', '<'])?;
        let (tag, from_delimiter) = after_bracket.split_at_checked(tag_length)?;
        let after_tag = from_delimiter.strip_prefix('>')?;
        let name = tag.split_whitespace().next()?;

        let is_name_char = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-' | '.' | ':');
        if !name.starts_with(char::is_alphabetic) || !name.chars().all(is_name_char) {
            return None;
        }

        // The value extends to the next tag. It is blank if the element has children.
        let (value, _) = after_tag.split_once('<')?;
        let value_start = text.len() - after_tag.len();
        let value_end = value_start + value.len();
        if value.trim().is_empty() {
            return Some(value_end);
        }

        // The neighboring elements are not examined, so they are assumed to be personal data.
        let is_beside_personal_data = true;
        if self.should_redact(name, value, is_beside_personal_data) {
            replacements.push(Replacement::marker(value_start..value_end));
        } else {
            self.redact_prose(text, value_start..value_end, replacements);
        }
        Some(value_end)
    }

    /// Returns true if a value under this name must be redacted. `personal` means that it is next
    /// to another redacted value.
    fn should_redact(self, name: &str, value: &str, personal: bool) -> bool {
        let name = normalize_name(name);
        let is_word = |c: char| {
            c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '_' | '.' | ':' | '-')
        };
        if name == GENERIC_NAME_KEY && value.chars().all(is_word) {
            return false;
        }
        self.rules.masked_names.contains(&name)
            || (personal && self.rules.unclassified_names.contains(&name))
    }

    /// Redacts one node of a document. With `redacts_all`, every value in the node is redacted.
    fn redact_node(
        self,
        text: &str,
        node: &DocumentNode,
        redacts_all: bool,
        replacements: &mut Vec<Replacement>,
    ) {
        // The marker is quoted, so that the document stays valid.
        let marker =
            || Replacement { range: node.range.clone(), text: format!("\"{REDACTION_MARKER}\"") };

        match &node.value {
            DocumentValue::Plain | DocumentValue::Text if redacts_all => {
                replacements.push(marker())
            }
            DocumentValue::Null | DocumentValue::Plain => {}
            // A string is scanned as a message of its own, or redacted if it cannot be decoded.
            DocumentValue::Text => {
                let source = text.get(node.range.clone()).unwrap_or_default();
                let Ok(unquoted) = serde_json::from_str::<String>(source) else {
                    replacements.push(marker());
                    return;
                };
                if let Some(redacted) = self.redact_nested(&unquoted) {
                    let quoted = serde_json::Value::String(redacted).to_string();
                    replacements.push(Replacement { range: node.range.clone(), text: quoted });
                }
            }
            DocumentValue::List(items) => {
                for item in items {
                    self.redact_node(text, item, redacts_all, replacements);
                }
            }
            DocumentValue::Object(fields) => {
                self.redact_fields(text, fields, redacts_all, replacements);
            }
        }
    }

    /// Appends replacements for the sensitive fields of an object in the message `text`. Each entry
    /// of `fields` has the range of a key in `text`, and the value under that key. With
    /// `redacts_all`, every field is redacted.
    fn redact_fields(
        self,
        text: &str,
        fields: &[(Range<usize>, DocumentNode)],
        redacts_all: bool,
        replacements: &mut Vec<Replacement>,
    ) {
        let is_sensitive = |key: &Range<usize>, field: &DocumentNode, is_beside_personal: bool| {
            let quoted_name = text.get(key.clone()).unwrap_or_default();
            let name = serde_json::from_str::<String>(quoted_name).unwrap_or_default();
            let value = text.get(field.range.clone()).unwrap_or_default();
            self.should_redact(&name, value.trim_matches('"'), is_beside_personal)
        };

        // Some names are sensitive only next to personal data. The first pass therefore finds out
        // whether any field is sensitive by itself, and the second one uses that answer.
        let has_personal_data = fields.iter().any(|(key, field)| is_sensitive(key, field, false));
        for (key, field) in fields {
            let is_hidden_by_name = redacts_all || is_sensitive(key, field, has_personal_data);

            // The content detector may recognize a value only together with its key, as in `"card":
            // 4111…`, so it scans the whole pair. A match that lies within the key is ignored.
            let pair = key.start..field.range.end;
            let overlaps_value = |detected: Range<usize>| detected.end > field.range.start;
            let is_detected =
                field.is_scalar() && self.find_sensitive_ranges(text, pair).any(overlaps_value);
            self.redact_node(text, field, is_hidden_by_name || is_detected, replacements);
        }
    }

    /// Returns the ranges of the hidden values that the detector finds in `part`, relative to
    /// `text`.
    fn find_sensitive_ranges(
        self,
        text: &str,
        part: Range<usize>,
    ) -> impl Iterator<Item = Range<usize>> {
        let mut found = Vec::new();
        let bytes = text.as_bytes().get(part.clone()).unwrap_or_default();
        self.detector.find(bytes, &mut |tag, range| {
            if self.rules.tags.contains(&tag) {
                found.push(part.start + range.start..part.start + range.end);
            }
        });
        found.into_iter()
    }

    /// Redacts unstructured text.
    fn redact_prose(self, text: &str, part: Range<usize>, places: &mut Vec<Replacement>) {
        let Some(prose) = text.get(part.clone()).filter(|prose| !prose.trim().is_empty()) else {
            return;
        };
        let mut hide = |range: Range<usize>| places.push(Replacement::marker(range));
        let found: Vec<_> = self.find_sensitive_ranges(text, part.clone()).collect();
        similar_values::find_words_with_same_format(text, part.clone(), &found).for_each(&mut hide);
        found.into_iter().for_each(&mut hide);
        let moved = |range: Range<usize>| part.start + range.start..part.start + range.end;
        if self.rules.redacts_people {
            self.detector.find_person_names(prose, &mut |range| hide(moved(range)));
        }
        pairs::find_name_value_pairs(prose)
            .filter(|(name, value)| {
                let value = prose.get(value.clone()).unwrap_or_default();
                self.should_redact(prose.get(name.clone()).unwrap_or_default(), value, true)
            })
            .for_each(|(_, value)| hide(moved(value)));
        encoded::find_encoded_text(prose).for_each(|range| hide(moved(range)));
    }
}

#[cfg(test)]
mod tests;
