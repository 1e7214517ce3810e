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

use documents::DocumentNode;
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
    /// True if a statement may read a masked column: to compute its mask, or for a `Match`.
    pub(crate) may_read_real_values: bool,
}

impl RedactionRules {
    /// Creates the rules for a principal who has these masks and may not see values with the
    /// detector's `tags`.
    #[must_use]
    pub fn new(masks: &ColumnMasks, tags: BTreeSet<usize>) -> Self {
        let may_read_real_values = masks.may_match_any_column();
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

    /// Collects the replacements for `text`. Returns false if it cannot be parsed.
    fn collect_replacements(self, text: &str, places: &mut Vec<Replacement>) -> bool {
        let mut search_from = 0;
        let mut prose_start = 0;
        let mut failure_count = 0;

        while let Some(rest) = text.get(search_from..)
            && let Some(offset) = rest.find(['{', '[', '(', '"', '<'])
        {
            let start = search_from + offset;
            let Some(end) = self.redact_structured(text, start, places) else {
                failure_count += usize::from(may_start_document(text, start));
                if failure_count > PARSE_FAILURES_MAX {
                    return false;
                }
                search_from = start + 1;
                continue;
            };

            self.redact_prose(text, prose_start..start, places);
            search_from = end;
            prose_start = end;
        }

        self.redact_prose(text, prose_start..text.len(), places);
        true
    }

    /// Redacts the structured value at `start` and returns its end, or returns `None` if no known
    /// format starts there.
    fn redact_structured(
        self,
        text: &str,
        start: usize,
        places: &mut Vec<Replacement>,
    ) -> Option<usize> {
        let first = *text.as_bytes().get(start)?;
        let node = match first {
            b'"' => documents::parse_hstore(text, start),
            b'<' => return self.redact_xml_element(text, start, places),
            b'(' => None,
            _ => documents::parse_json(text, start),
        };
        if let Some(node) = node {
            self.redact_node(text, &node, false, places);
            return Some(node.range.end);
        }

        let row = rows::parse_row_literal(text, start)?;
        let masked = row.fields.iter().filter(|field| {
            let value = text.get((*field).clone()).unwrap_or_default();
            !rows::looks_like_non_personal_data(value)
        });
        places.extend(masked.map(|field| Replacement::marker(field.clone())));
        Some(row.end)
    }

    /// Redacts the value of an XML leaf element, `<name>value`.
    fn redact_xml_element(
        self,
        text: &str,
        start: usize,
        places: &mut Vec<Replacement>,
    ) -> Option<usize> {
        let rest = text.get(start + 1..)?;
        let (name, after) = rest.split_at_checked(rest.find(['>', '<'])?)?;
        let after = after.strip_prefix('>')?;
        let name = name.split_whitespace().next()?;

        let is_name = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-' | '.' | ':');
        if !name.starts_with(char::is_alphabetic) || !name.chars().all(is_name) {
            return None;
        }

        let from = text.len() - after.len();
        let (value, _) = after.split_once('<')?;
        let range = from..from + value.len();
        if value.trim().is_empty() {
            return Some(range.end);
        }

        if self.should_redact(name, value, true) {
            places.push(Replacement::marker(range.clone()));
        } else {
            self.redact_prose(text, range.clone(), places);
        }
        Some(range.end)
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

    /// Redacts one node of a document. With `all`, every value in the node is redacted.
    fn redact_node(
        self,
        text: &str,
        node: &DocumentNode,
        all: bool,
        places: &mut Vec<Replacement>,
    ) {
        let source_of = |range: &Range<usize>| text.get(range.clone()).unwrap_or_default();
        let marker =
            || Replacement { range: node.range.clone(), text: format!("\"{REDACTION_MARKER}\"") };

        match &node.value {
            documents::DocumentValue::Null => {}
            _ if all && node.is_scalar() => places.push(marker()),
            documents::DocumentValue::Plain => {}
            documents::DocumentValue::Text => {
                let Ok(unquoted) = serde_json::from_str::<String>(source_of(&node.range)) else {
                    places.push(marker());
                    return;
                };
                if let Some(redacted) = self.redact_nested(&unquoted) {
                    let quoted = serde_json::Value::String(redacted).to_string();
                    places.push(Replacement { range: node.range.clone(), text: quoted });
                }
            }
            documents::DocumentValue::List(items) => {
                for item in items {
                    self.redact_node(text, item, all, places);
                }
            }
            documents::DocumentValue::Object(fields) => {
                let is_sensitive = |key: &Range<usize>,
                                    field: &DocumentNode,
                                    is_beside_personal: bool| {
                    let name = serde_json::from_str::<String>(source_of(key)).unwrap_or_default();
                    let value = source_of(&field.range).trim_matches('"');
                    self.should_redact(&name, value, is_beside_personal)
                };

                // As in classification, an unclassified field next to personal data is treated as
                // sensitive.
                let has_personal_data =
                    fields.iter().any(|(key, field)| is_sensitive(key, field, false));
                for (key, field) in fields {
                    let hides_field = all || is_sensitive(key, field, has_personal_data);
                    // A detector may recognize a value only together with its key, as in `"card":
                    // 4111…`.
                    let pair = key.start..field.range.end;
                    let is_detected = field.is_scalar()
                        && self
                            .find_sensitive_ranges(text, pair)
                            .any(|found| found.end > field.range.start);
                    self.redact_node(text, field, hides_field || is_detected, places);
                }
            }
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
