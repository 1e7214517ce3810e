//! Finds the harmless keys in a sensitive column of JSON documents.
//!
//! The values under each key are classified like a column of the table. A key is harmless only with evidence: its name is
//! that of a field and not itself data, and neither its path nor its values suggest anything sensitive.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::mem::discriminant;

use serde_json::Value;
use writ_model::ColumnRef;
use writ_model::mask::DocumentKeys;

use crate::column::{has_low_cardinality, non_empty_values, percent_matching};
use crate::detectors::{checksums, formats, person_names};
use crate::tags::DataCategory;
use crate::{ColumnFinding, ColumnSample, documents, embedded, name_hints};

/// The percentage of sampled documents that must be complete. The rest of a longer one can hold anything.
const COMPLETE_PERCENT_MIN: usize = 90;
/// The number of documents that must have a key. A rarer key could be data, such as a user's name.
const KEY_DOCUMENTS_MIN: usize = 3;
/// The percentage of objects that must have a key, if other keys of those objects are data.
const USUAL_KEY_PERCENT_MIN: usize = 80;
/// The number of keys that look like data from which all keys of an object are suspect.
const DATA_KEYS_MIN: usize = 3;
/// The number of values from which an uncertain key is remembered as sensitive.
const SETTLED_VALUES_MIN: usize = 20;
/// The maximum number of paths of one column that are classified.
const PATHS_MAX: usize = 400;
/// The maximum number of values of one path that are examined.
const VALUES_MAX: usize = 1_000;
/// Words in the name of an object whose keys are data, such as `votes_by_user`.
const MAP_WORDS: &str = "by per map users members accounts customers contacts people owners";
/// Words in the name of a key whose long numbers are IDs or amounts.
const COUNTED_WORDS: &str = "id ids ms duration count total amount cents price size bytes version";
/// Words in the name of a key whose long numbers are times, if they have the form of one.
const TIME_WORDS: &str = "at time timestamp ts date";
/// The standard names with a number in them. Any other number in a key may be an ID.
const WORDS_WITH_DIGITS: &str =
    "2fa 3ds b2b e2e i18n ipv4 ipv6 md5 oauth2 p50 p90 p95 p99 s3 sha1 sha256 utf8 v1 v2 v3";

/// A value with the position of its document in the sample.
type SampledValue<'v> = (usize, &'v Value);
/// The values under each key of the objects at one path.
type Entries<'v> = BTreeMap<&'v str, Vec<SampledValue<'v>>>;

/// The strings, numbers and Booleans at one path.
struct PathValues {
    path: String,
    sample: ColumnSample,
    /// True if every step of the path is common enough to be the name of a field.
    is_field: bool,
}

/// The state of a walk through the documents of one column.
struct KeyCollector<'s> {
    column: &'s ColumnRef,
    paths: Vec<PathValues>,
    keys: DocumentKeys,
}

/// Adds the keys of a JSON column to its `finding`, and the tags of the payment data and secrets under them.
/// `classify` returns one finding for each column that it gets.
pub(crate) fn classify_keys(
    sample: &ColumnSample,
    finding: &mut ColumnFinding,
    classify: impl FnOnce(&[ColumnSample]) -> Vec<ColumnFinding>,
) {
    let has_tag_from_values = finding.tag.as_ref().is_some_and(|tag| {
        [DataCategory::FreeText, DataCategory::Key].iter().any(|it| it.as_str() == tag.as_str())
    });
    if !has_tag_from_values || !matches!(sample.type_name.as_str(), "json" | "jsonb") {
        return;
    }

    let parsed: Vec<Value> =
        sample.values.iter().filter_map(|text| serde_json::from_str(text).ok()).collect();
    let documents: Vec<SampledValue<'_>> = parsed.iter().enumerate().collect();
    let mut collector =
        KeyCollector { column: &sample.column, paths: Vec::new(), keys: DocumentKeys::default() };
    collector.collect("", &documents, true);
    let KeyCollector { paths, mut keys, .. } = collector;

    let samples: Vec<ColumnSample> = paths.iter().map(|it| it.sample.clone()).collect();
    for (values, key_finding) in paths.into_iter().zip(classify(&samples)) {
        // These tags keep the whole document masked.
        if let Some(tag) = &key_finding.tag
            && ["payment.", "secret."].iter().any(|family| tag.as_str().starts_with(family))
            && finding.tag.as_ref() != Some(tag)
        {
            finding.other_tags.insert(tag.clone());
        }
        add_path(&mut keys, values, &key_finding);
    }

    if parsed.len() * 100 < sample.values.len() * COMPLETE_PERCENT_MIN {
        keys.harmless.clear();
    }
    finding.keys.merge(&keys);
}

/// Adds a path to the harmless or the sensitive keys, unless there is too little evidence for either.
fn add_path(keys: &mut DocumentKeys, values: PathValues, finding: &ColumnFinding) {
    let texts = non_empty_values(&values.sample);
    let tag = finding.tag.as_ref().map(|tag| tag.as_str());

    let is_sensitive = tag.is_some_and(|tag| tag != DataCategory::Unclassified.as_str())
        || has_sensitive_name(&values)
        || texts.iter().any(|text| is_sensitive_value(text))
        || percent_matching(&texts, checksums::is_card_number) >= 50;

    // Prose and names can hold anything, unless the same few values recur.
    let words = name_hints::split_words(&values.path);
    let may_be_prose = words.last().is_some_and(|word| name_hints::is_word_for_name(word))
        || name_hints::suggests_free_text(&values.path)
        || texts.iter().any(|text| text.split_whitespace().count() > 2);
    let is_uncertain = tag.is_some()
        || ((may_be_prose || may_identify_person(&words, &texts)) && !has_low_cardinality(&texts))
        || percent_matching(&texts, person_names::has_full_name_format) >= 50;

    if is_sensitive || (is_uncertain && texts.len() >= SETTLED_VALUES_MIN) {
        keys.sensitive.insert(values.path);
    } else if !is_uncertain && values.is_field {
        keys.harmless.insert(values.path);
    }
}

/// Returns true if the values under a key with these `words` can be coordinates, phone numbers, one-time codes or names.
fn may_identify_person(words: &[String], texts: &[&str]) -> bool {
    const CODE_DIGITS_MIN: usize = 6;
    const COORDINATE_DECIMALS_MIN: usize = 3;
    const DEGREES_MAX: f64 = 180.0;

    let is_counted = name_hints::has_listed_word(words, COUNTED_WORDS);
    let names_time = name_hints::has_listed_word(words, TIME_WORDS);
    let is_long_number = |text: &str| {
        let is_explained = is_counted || (names_time && has_time_format(text));
        !is_explained && text.len() >= CODE_DIGITS_MIN && text.bytes().all(|it| it.is_ascii_digit())
    };
    let is_coordinate = |text: &str| {
        let decimals = text.split_once('.').map_or(0, |(_, fraction)| fraction.len());
        let degrees = text.parse::<f64>().unwrap_or(f64::INFINITY);
        decimals >= COORDINATE_DECIMALS_MIN && degrees.abs() <= DEGREES_MAX
    };

    let may_identify = |text: &str| {
        is_long_number(text)
            || is_coordinate(text)
            || may_be_user_name(text)
            || is_capitalized_word(text)
    };
    words.last().is_some_and(|word| word == "pin") || percent_matching(texts, may_identify) >= 50
}

/// Returns true for the digits of a date such as 20270131, of a time of day, or of a Unix time between 2001 and 2033.
fn has_time_format(digits: &str) -> bool {
    match digits.len() {
        6 => true,
        8 | 14 => digits.starts_with("19") || digits.starts_with("20"),
        10 | 13 | 16 | 19 => digits.starts_with('1'),
        _ => false,
    }
}

/// Returns true for a word such as a surname that no list has.
fn is_capitalized_word(text: &str) -> bool {
    let mut letters = text.chars();
    letters.next().is_some_and(char::is_uppercase) && letters.all(char::is_lowercase)
}

/// Returns true if the last key of a path suggests sensitive data, alone or together with the keys above it.
fn has_sensitive_name(values: &PathValues) -> bool {
    let mut keys = values.path.rsplit('.').filter(|step| *step != DocumentKeys::ELEMENT);
    let key = keys.next().unwrap_or_default();

    if values.sample.type_category == 'B' {
        return documents::category_of_entry(key, "true").is_some();
    }
    [key, &values.path].into_iter().any(|name| documents::suggested_field_category(name).is_some())
}

fn is_sensitive_value(text: &str) -> bool {
    embedded::has_recognized_value(text)
        || person_names::is_known_name(text)
        || person_names::is_known_full_name(text)
        || formats::is_street_address(text)
        || documents::is_structured_document(text)
}

/// Returns true if a key has the form of a field's name, and not that of an address, an ID or a token.
fn has_field_name_format(key: &str) -> bool {
    let is_word = |word: &String| {
        word.bytes().all(|byte| byte.is_ascii_alphabetic())
            || WORDS_WITH_DIGITS.split(' ').any(|listed| listed == word)
    };
    let words = name_hints::split_words(key);

    DocumentKeys::is_plain_key(key)
        && words.iter().all(is_word)
        && !person_names::is_known_name(key)
        && !embedded::has_recognized_value(key)
}

/// Returns true if a key is a person's name in lowercase. Many ordinary words are that too.
fn may_be_user_name(key: &str) -> bool {
    let Some((initial, rest)) = key.split_at_checked(1) else { return false };
    person_names::is_known_name(&format!("{}{rest}", initial.to_ascii_uppercase()))
}

fn count_documents(values: &[SampledValue<'_>]) -> usize {
    values.chunk_by(|left, right| left.0 == right.0).count()
}

impl KeyCollector<'_> {
    /// Collects the `values` at `path`, and everything below them.
    fn collect(&mut self, path: &str, values: &[SampledValue<'_>], is_field: bool) {
        if !path.is_empty() {
            // Keys that are data must leave room for the fields.
            let paths_max = if is_field { PATHS_MAX } else { PATHS_MAX / 2 };
            if self.paths.len() >= paths_max || !DocumentKeys::is_valid_path(path) {
                return;
            }
            self.collect_scalars(path, values, is_field);
        }

        let mut elements = Vec::new();
        for &(document, value) in values {
            elements.extend(value.as_array().into_iter().flatten().map(|it| (document, it)));
        }
        if !elements.is_empty() {
            // The values of an array without a key have no name that could say what they are.
            let has_scalars = elements.iter().any(|(_, it)| !it.is_object());
            let is_unnamed = path.is_empty() && has_scalars;
            let element_path = DocumentKeys::child_path(path, DocumentKeys::ELEMENT);
            self.collect(&element_path, &elements, is_field && !is_unnamed);
        }

        self.collect_entries(path, values, is_field);
    }

    fn collect_scalars(&mut self, path: &str, values: &[SampledValue<'_>], is_field: bool) {
        let mut scalars = Vec::new();
        let mut texts = Vec::new();
        for &(document, value) in values.iter().take(VALUES_MAX) {
            match value {
                Value::String(text) => texts.push(text.clone()),
                Value::Bool(_) | Value::Number(_) => texts.push(value.to_string()),
                Value::Null | Value::Array(_) | Value::Object(_) => continue,
            }
            scalars.push((document, value));
        }
        if scalars.is_empty() {
            return;
        }

        let (type_name, type_category) = if scalars.iter().all(|(_, it)| it.is_boolean()) {
            ("boolean", 'B')
        } else if scalars.iter().all(|(_, it)| it.is_number()) {
            ("numeric", 'N')
        } else {
            ("text", 'S')
        };
        let sample = ColumnSample {
            column: ColumnRef { column: path.to_owned(), ..self.column.clone() },
            type_name: type_name.to_owned(),
            type_category,
            values: texts,
            null_fraction: 0.0,
        };

        let is_field = is_field && count_documents(&scalars) >= KEY_DOCUMENTS_MIN;
        self.paths.push(PathValues { path: path.to_owned(), sample, is_field });
    }

    /// Collects the entries of those `values` at `path` that are objects.
    fn collect_entries(&mut self, path: &str, values: &[SampledValue<'_>], is_field: bool) {
        let mut object_count = 0;
        let mut entries = Entries::new();
        for &(document, value) in values {
            let Some(object) = value.as_object() else { continue };
            object_count += 1;
            for (key, entry) in object {
                entries.entry(key.as_str()).or_default().push((document, entry));
            }
        }
        if entries.is_empty() {
            return;
        }

        // Everything in `address` is sensitive, and so is everything beside `"field": "salary"`.
        let mut strings = entries.values().flatten().filter_map(|(_, value)| value.as_str());
        if documents::suggested_field_category(path).is_some()
            || strings.any(documents::names_personal_field)
        {
            self.keys.sensitive.insert(path.to_owned());
        }

        let own_name = match path.rsplit('.').next() {
            None | Some("") => self.column.column.as_str(),
            Some(key) => key,
        };
        let fields = find_field_names(own_name, &entries, object_count);
        for (key, found) in &entries {
            if DocumentKeys::is_plain_key(key) {
                let child_path = DocumentKeys::child_path(path, key);
                self.collect(&child_path, found, is_field && fields.contains(key));
            }
        }
    }
}

/// Returns the keys of `object_count` objects that name fields. Any other key may be data. `name` is the key or the column
/// that holds the objects.
fn find_field_names<'v>(
    name: &str,
    entries: &Entries<'v>,
    object_count: usize,
) -> BTreeSet<&'v str> {
    let is_usual =
        |found: &[SampledValue<'_>]| found.len() * 100 >= object_count * USUAL_KEY_PERCENT_MIN;

    // A map has the name of one, or the names of people, or changing keys with values of one type.
    let name_count = entries.keys().filter(|key| may_be_user_name(key)).count();
    let types: HashSet<_> = entries.values().flatten().map(|(_, it)| discriminant(*it)).collect();
    let has_changing_keys =
        entries.len() > DATA_KEYS_MIN && !entries.values().any(|found| is_usual(found));
    if name_hints::has_listed_word(&name_hints::split_words(name), MAP_WORDS)
        || (name_count > 1 && name_count * 3 >= entries.len())
        || (has_changing_keys && types.len() == 1)
    {
        return BTreeSet::new();
    }

    // If some keys are data, so may be those that look like fields.
    let rare = entries.values().filter(|found| count_documents(found) < KEY_DOCUMENTS_MIN);
    let odd = entries.keys().filter(|key| !has_field_name_format(key));
    let has_data_keys = odd.count() >= DATA_KEYS_MIN || rare.count() * 2 > entries.len();

    let mut fields = BTreeSet::new();
    for (key, found) in entries {
        if has_field_name_format(key) && (!has_data_keys || is_usual(found)) {
            fields.insert(*key);
        }
    }
    fields
}
