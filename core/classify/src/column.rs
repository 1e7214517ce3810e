//! Classifies a single column by its name, type and sampled values.

use std::collections::BTreeSet;

use writ_model::{ColumnRef, Tag};

use crate::detectors::{checksums, dates, formats, person_names};
use crate::tags::DataCategory;
use crate::value_rules::{detect_by_value, detect_payment_cards};
use crate::{ColumnFinding, ColumnSample, documents, embedded, encoded, name_hints, numbers};

/// The number of bytes of a value that are examined. The rest is ignored.
const VALUE_BYTES_MAX: usize = 64 * 1024;
/// The percentage of values that must match for a column to get a category.
pub(crate) const MATCH_PERCENT_MIN: usize = 80;
/// The percentage of values that must pass a checksum. It is high because 10% of random numbers
/// pass by chance.
pub(crate) const CHECKSUM_PERCENT_MIN: usize = 90;
/// The percentage of values that must match if the column name also suggests the category.
pub(crate) const HINTED_MATCH_PERCENT_MIN: usize = 30;
/// The minimum number of values for a checksum alone to count as evidence.
pub(crate) const CHECKSUM_VALUES_MIN: usize = 4;
/// The minimum number of distinct values for a check that 10% of random numbers pass.
pub(crate) const WEAK_CHECK_VALUES_MIN: usize = 8;
/// The minimum number of values for heuristics based on words.
pub(crate) const WORD_HEURISTIC_VALUES_MIN: usize = 5;
/// The minimum number of clean samples needed to classify free text as harmless.
pub(crate) const FREE_TEXT_SAMPLES_MIN: usize = 20;

/// Classifies one column without considering the rest of its table.
#[must_use]
pub fn classify(sample: &ColumnSample) -> ColumnFinding {
    match assess_column(sample) {
        ColumnAssessment::Is(kind, confidence, reason) => {
            build_finding(&sample.column, Some(kind), confidence, reason)
        }
        ColumnAssessment::Harmless(confidence, reason) => {
            build_finding(&sample.column, None, confidence, reason.to_owned())
        }
        ColumnAssessment::Unsure(reason) => {
            build_finding(&sample.column, None, 30, reason.to_owned())
        }
    }
}

/// The assessment of a column before its table is considered.
pub(crate) enum ColumnAssessment {
    Is(DataCategory, u8, String),
    Harmless(u8, &'static str),
    /// Nothing sensitive was found, but there is no evidence that the column is harmless.
    Unsure(&'static str),
}

pub(crate) fn build_finding(
    column: &ColumnRef,
    kind: Option<DataCategory>,
    confidence_percent: u8,
    reason: String,
) -> ColumnFinding {
    let tag = kind.and_then(|k| k.as_str().parse().ok());
    ColumnFinding {
        column: column.clone(),
        tag,
        other_tags: BTreeSet::new(),
        keys: Default::default(),
        confidence_percent,
        reason,
    }
}

/// Returns the further kinds of sensitive data, as tags, in a column whose main tag is `tag`.
///
/// A column of text or documents can mix kinds, such as notes that contain phone numbers. Columns
/// of other types have no further tags.
pub(crate) fn find_other_tags(sample: &ColumnSample, tag: &Tag) -> BTreeSet<Tag> {
    if !is_text_or_document(sample) {
        return BTreeSet::new();
    }

    // Some formats, such as that of an e-mail address, are distinctive in any column.
    let values = non_empty_values(sample);
    let mut categories: BTreeSet<_> =
        values.iter().filter_map(|value| distinctive_category(value)).collect();
    if has_card_numbers(&values) {
        categories.insert(DataCategory::Card);
    }

    // Search inside prose and documents only. In a column of codes or addresses, the scanner would
    // mistake parts of values for other data.
    let is_free_text = tag.as_str() == DataCategory::FreeText.as_str()
        || tag.as_str() == DataCategory::Key.as_str();
    let is_document = matches!(classify_column_type(sample), TypeClass::Document);
    for value in values {
        // Skip the values that cannot have other data inside them.
        if !may_embed_values(value) {
            continue;
        }
        let is_prose_or_document = is_free_text
            || is_document
            || has_several_words(value)
            || documents::is_structured_document(value);
        if is_prose_or_document {
            categories.extend(embedded::categories_in(value));
            categories.extend(documents::categories_of_keys(value));
        }
    }

    let mut other_tags: BTreeSet<Tag> =
        categories.into_iter().filter_map(|category| category.as_str().parse().ok()).collect();
    other_tags.remove(tag);
    other_tags
}

/// Returns the category of a whole value whose format no other data has.
fn distinctive_category(value: &str) -> Option<DataCategory> {
    if formats::is_email(value) {
        Some(DataCategory::Email)
    } else if formats::is_ssn(value) {
        Some(DataCategory::NationalId)
    } else {
        checksums::is_iban(value).then_some(DataCategory::Iban)
    }
}

/// Returns true if the long numbers in `values` are card numbers. Without a keyword, one such number proves nothing,
/// because a tenth of all numbers pass the checksum.
fn has_card_numbers(values: &[&str]) -> bool {
    let words = values.iter().flat_map(|it| it.split(|it: char| !it.is_ascii_alphanumeric()));
    let candidates =
        words.chain(values.iter().copied()).filter(|it| checksums::has_card_format(it));
    let (valid, other): (BTreeSet<_>, BTreeSet<_>) =
        candidates.partition(|it| checksums::is_card_number(it));

    let valid_min = if other.is_empty() { 2 } else { CHECKSUM_VALUES_MIN };
    valid.len() >= valid_min && valid.len() >= other.len()
}

/// Returns true if `value` is more than a single word or number.
fn may_embed_values(value: &str) -> bool {
    value.contains(char::is_whitespace) || value.contains(['{', '=', '@']) || value.contains("://")
}

/// Returns the non-empty values, trimmed. Arrays are split into their elements.
pub(crate) fn non_empty_values(sample: &ColumnSample) -> Vec<&str> {
    let array = sample.type_category == 'A';
    sample
        .values
        .iter()
        .flat_map(|v| {
            let v = v.get(..v.floor_char_boundary(VALUE_BYTES_MAX)).unwrap_or(v);
            let inner = if array { v.trim_start_matches('{').trim_end_matches('}') } else { v };
            let separator = if array { ',' } else { '\0' };
            inner.split(separator).map(move |v| if array { v.trim_matches('"') } else { v })
        })
        .map(str::trim)
        .filter(|v| !v.is_empty() && (!array || *v != "NULL"))
        .collect()
}

/// Returns the percentage of `values` that pass `test`, or 0 if there are no values.
pub(crate) fn percent_matching(values: &[&str], test: impl Fn(&str) -> bool) -> usize {
    let passing = values.iter().filter(|v| test(v)).count();
    (passing * 100).checked_div(values.len()).unwrap_or(0)
}

/// The kind of data that a column type can hold.
enum TypeClass {
    Text,
    Number,
    Date,
    Network,
    /// MAC addresses.
    Hardware,
    /// Points and shapes, planar or geographic.
    Geometry,
    /// Structured text: JSON, XML, hstore.
    Document,
    /// Values that cannot be decoded, such as `bytea` or `tsvector`.
    Blob,
    Nothing,
}

/// The tables in which dlt keeps its state and its schemas. They look like tokens and personal documents, and dlt must read them back.
const LOADER_TABLES: [&str; 2] = ["_dlt_pipeline_state", "_dlt_version"];

/// Extension types that are recognized by name, because their type category is too vague.
const EXTENSION_TYPES: [&str; 4] = ["citext", "hstore", "geometry", "geography"];

/// Returns the type name without its schema and type modifier.
pub(crate) fn base_type_name(sample: &ColumnSample) -> String {
    let name = sample.type_name.trim_start_matches('_').trim_end_matches("[]").to_lowercase();
    let name = name.split('(').next().unwrap_or_default();
    name.rsplit('.').next().unwrap_or_default().trim_matches('"').to_owned()
}

/// Returns the category suggested by the column name, or else by the name of its user-defined type.
pub(crate) fn category_hint_from_name(sample: &ColumnSample) -> Option<DataCategory> {
    let of_type = || {
        sample
            .type_name
            .contains('.')
            .then(|| name_hints::suggested_category(&base_type_name(sample)))
    };
    name_hints::suggested_category(&sample.column.column).or_else(|| of_type().flatten())
}

/// Returns the kind of data that the column's type can hold. An array counts as its element type.
fn classify_column_type(sample: &ColumnSample) -> TypeClass {
    let full_name = sample.type_name.trim_start_matches('_').trim_end_matches("[]").to_lowercase();
    let base_name = base_type_name(sample);
    let name = if EXTENSION_TYPES.contains(&base_name.as_str()) {
        // Extension types are recognized in any schema.
        base_name.as_str()
    } else if full_name.contains('.') {
        // The name of a user-defined type is not reliable, so it is ignored.
        ""
    } else {
        full_name.as_str()
    };

    match name {
        "uuid" | "oid" | "money" | "interval" | "bit" | "varbit" => TypeClass::Nothing,
        "json" | "jsonb" | "xml" | "hstore" => TypeClass::Document,
        "bytea" | "tsvector" => TypeClass::Blob,
        "inet" | "cidr" => TypeClass::Network,
        "macaddr" | "macaddr8" => TypeClass::Hardware,
        "point" | "geometry" | "geography" => TypeClass::Geometry,
        "citext" => TypeClass::Text,
        "bigint" => TypeClass::Number,
        _ if name.starts_with("time") || name.starts_with("date") => TypeClass::Date,
        _ if name.starts_with("int") || name.starts_with("numeric") => TypeClass::Number,
        _ if name.starts_with("text") || name.contains("char") => TypeClass::Text,

        // Any other type is classified by its `pg_type.typcategory`.
        _ => match sample.type_category {
            'S' | 'A' => TypeClass::Text, // string or array
            'N' => TypeClass::Number,
            'D' => TypeClass::Date,
            'I' => TypeClass::Network,
            'U' | 'C' | 'X' => TypeClass::Blob, // user-defined, composite or unknown
            _ => TypeClass::Nothing,
        },
    }
}

/// Returns true if the column holds text or documents, which can contain any kind of data.
pub(crate) fn is_text_or_document(sample: &ColumnSample) -> bool {
    matches!(classify_column_type(sample), TypeClass::Text | TypeClass::Document)
}

/// Returns the category suggested by the column name if it is a personal name or a national ID. The
/// values alone may not reveal these two.
pub(crate) fn person_name_or_id_hint(sample: &ColumnSample) -> Option<DataCategory> {
    category_hint_from_name(sample)
        .filter(|kind| matches!(kind, DataCategory::Name | DataCategory::NationalId))
}

/// Assesses a column by its type, name and values, without considering the rest of its table. The
/// number in each assessment is its confidence, in percent.
pub(crate) fn assess_column(sample: &ColumnSample) -> ColumnAssessment {
    let values = non_empty_values(sample);
    let name = sample.column.column.as_str();
    let hint = category_hint_from_name(sample);

    match classify_column_type(sample) {
        TypeClass::Text if LOADER_TABLES.contains(&sample.column.relation.as_str()) => {
            detect_embedded_sensitive_data(&values)
                .or_else(|| encoded::assess_encoded_parts(&values))
                .unwrap_or(ColumnAssessment::Harmless(70, "the state of a data loader"))
        }
        TypeClass::Text => assess_text(name, hint, &values),
        TypeClass::Number => assess_numeric(hint, &values),
        TypeClass::Geometry => assess_geometry(hint, &sample.type_name, &values),
        TypeClass::Document => assess_document(hint, &values),
        TypeClass::Blob => assess_blob(sample, hint, &values),
        TypeClass::Network => assess_network(&values),
        TypeClass::Hardware => assessed_as(DataCategory::Mac, 90, "the type holds MAC addresses"),
        TypeClass::Date if hint == Some(DataCategory::BirthDate) => {
            assessment_from_column_name(DataCategory::BirthDate, 95)
        }
        TypeClass::Date => ColumnAssessment::Harmless(80, "dates and times"),
        // Tokens are often UUIDs, and only the column name can tell them from other UUIDs.
        TypeClass::Nothing if hint == Some(DataCategory::Key) && sample.type_name == "uuid" => {
            assessment_from_column_name(DataCategory::Key, 75)
        }
        TypeClass::Nothing => ColumnAssessment::Harmless(95, "the type cannot hold personal data"),
    }
}

/// Assesses a column of a network type, such as `inet`.
fn assess_network(values: &[&str]) -> ColumnAssessment {
    if percent_matching(values, formats::is_network_range) >= MATCH_PERCENT_MIN {
        return ColumnAssessment::Harmless(80, "network ranges, not host addresses");
    }
    assessed_as(DataCategory::Ip, 90, "the type holds IP addresses")
}

/// Assesses a column whose values cannot be decoded.
fn assess_blob(
    sample: &ColumnSample,
    hint: Option<DataCategory>,
    values: &[&str],
) -> ColumnAssessment {
    if let Some(kind) = hint {
        return assessment_from_column_name(kind, 70);
    }

    // Results of these types cannot be screened either.
    let is_opaque = matches!(base_type_name(sample).as_str(), "bytea" | "tsvector")
        || values.iter().any(|value| encoded::has_bytea_or_tsvector_text(value));
    if is_opaque {
        let reason = "values of this type cannot be decoded";
        return assessed_as(DataCategory::Unclassified, 70, reason);
    }

    detect_embedded_sensitive_data(values)
        .or_else(|| encoded::assess_encoded_parts(values))
        .unwrap_or(ColumnAssessment::Unsure("the values cannot be decoded"))
}

fn assessed_as(kind: DataCategory, confidence: u8, reason: &str) -> ColumnAssessment {
    ColumnAssessment::Is(kind, confidence, reason.to_owned())
}

fn assessment_from_column_name(kind: DataCategory, confidence: u8) -> ColumnAssessment {
    assessed_as(kind, confidence, "suggested by the column name")
}

pub(crate) fn assessment_from_match_rate(
    kind: DataCategory,
    percent: usize,
    what: &str,
    hint: Option<DataCategory>,
) -> ColumnAssessment {
    let bonus = if hint == Some(kind) { 5 } else { 0 };
    let confidence = u8::try_from(percent.min(94)).unwrap_or(94) + bonus;
    ColumnAssessment::Is(kind, confidence, format!("{percent} % of the sampled values {what}"))
}

fn assess_text(name: &str, hint: Option<DataCategory>, values: &[&str]) -> ColumnAssessment {
    if values.is_empty() {
        return match hint {
            Some(kind) => assessment_from_column_name(kind, 75),
            None if name_hints::suggests_harmless(name) => {
                ColumnAssessment::Harmless(50, "the column name suggests nothing sensitive")
            }
            None => ColumnAssessment::Unsure("no values were sampled"),
        };
    }

    let by_value = match detect_by_value(hint, values) {
        Some(ColumnAssessment::Is(DataCategory::Ip, ..)) if name_hints::suggests_version(name) => {
            return ColumnAssessment::Harmless(70, "version numbers");
        }
        other => other,
    };
    by_value
        .or_else(|| detect_by_column_name(hint, values))
        .or_else(|| detect_embedded_sensitive_data(values))
        .or_else(|| encoded::assess_encoded(values))
        .or_else(|| {
            let serialized =
                values.iter().copied().filter(|it| documents::is_structured_document(it));
            documents::assess_documents(&serialized.collect::<Vec<_>>())
        })
        .or_else(|| detect_person_names(name, hint, values))
        .unwrap_or_else(|| assess_unmatched_text(name, values))
}

/// Detects the category that the column name suggests, unless the values contradict it.
fn detect_by_column_name(hint: Option<DataCategory>, values: &[&str]) -> Option<ColumnAssessment> {
    let kind = hint?;
    let percent = percent_matching(values, |value| is_plausible_value(kind, value));
    if percent < HINTED_MATCH_PERCENT_MIN {
        return None;
    }

    let confidence = u8::try_from(60 + percent / 3).unwrap_or(93);
    let reason =
        format!("suggested by the column name, and {percent} % of the sampled values match");
    Some(ColumnAssessment::Is(kind, confidence, reason))
}

/// Returns true if `value` could belong to the category `kind`. The tests are loose, because they
/// only confirm what the column name suggests.
pub(crate) fn is_plausible_value(kind: DataCategory, value: &str) -> bool {
    let has_number = || value.chars().any(char::is_numeric);

    match kind {
        DataCategory::Email => value.contains('@'),
        DataCategory::Phone => formats::is_plausible_phone(value),
        DataCategory::NationalId => formats::is_plausible_national_id(value),
        DataCategory::Card => {
            let is_security_code =
                matches!(value.len(), 3 | 4) && formats::is_code_with_digit(value);
            is_security_code || checksums::has_card_format(value)
        }
        // The shortest IBAN has 15 characters.
        DataCategory::Iban => value.len() >= 15 && formats::is_code_with_digit(value),
        DataCategory::BankAccount => value.chars().filter(char::is_ascii_digit).count() >= 5,
        DataCategory::BirthDate => dates::is_date(value),
        DataCategory::Ip => formats::largest_ip_octet(value).is_some(),
        DataCategory::Mac => formats::is_mac_address(value),
        DataCategory::Location => formats::is_lat_long(value) || formats::is_decimal_degrees(value),
        DataCategory::Address => is_plausible_address(value),
        // The German `Kennzeichen` means both a license plate and a flag.
        DataCategory::Vehicle => (4..=24).contains(&value.chars().count()) && has_number(),
        DataCategory::Salary => has_number(),
        DataCategory::Name => !formats::is_url(value) && value.chars().any(char::is_alphabetic),
        DataCategory::Key => value.chars().count() >= 8 && !value.contains(' '),
        _ => !value.is_empty(),
    }
}

/// Returns true if `value` could be a postal address or a part of one.
fn is_plausible_address(value: &str) -> bool {
    if formats::is_street_address(value) || formats::is_post_code(value) || value.contains(' ') {
        return true;
    }

    // In scripts without spaces, a number among letters is taken to be a house number.
    let has_non_ascii_letter = value.chars().any(|c| c.is_alphabetic() && !c.is_ascii());
    has_non_ascii_letter && value.chars().any(char::is_numeric)
}

/// Detects sensitive data embedded in text. A single match is enough.
fn detect_embedded_sensitive_data(values: &[&str]) -> Option<ColumnAssessment> {
    let phrases: Vec<_> = values.iter().copied().filter(|value| may_embed_values(value)).collect();
    let categories: BTreeSet<DataCategory> =
        phrases.iter().filter_map(|phrase| embedded::most_sensitive_category(phrase)).collect();
    if categories.contains(&DataCategory::Key)
        || values.iter().any(|value| formats::has_known_credential_format(value))
    {
        let reason = "a sampled value contains a password, a key or a token";
        return Some(assessed_as(DataCategory::Key, 85, reason));
    }

    // A single match could be a part number.
    let phone_count = values.iter().filter(|value| formats::contains_national_phone(value)).count();
    let has_phones = phone_count >= WORD_HEURISTIC_VALUES_MIN && phone_count * 20 >= values.len();
    if categories.contains(&DataCategory::FreeText) || has_card_numbers(&phrases) || has_phones {
        let reason =
            "a sampled value contains an e-mail address, a telephone number or an account number";
        return Some(assessed_as(DataCategory::FreeText, 80, reason));
    }

    None
}

/// Detects a column of personal names by its values. `hint` is the category that the column name
/// suggests, and only affects the confidence.
fn detect_person_names(
    column_name: &str,
    hint: Option<DataCategory>,
    values: &[&str],
) -> Option<ColumnAssessment> {
    // Cities, firms and streets are often named after people.
    if name_hints::suggests_non_person(column_name) {
        return None;
    }

    let value_set: BTreeSet<&str> = values.iter().copied().collect();
    let distinct: Vec<&str> = value_set.into_iter().collect();
    let (percent, reason) = if distinct.len() < WORD_HEURISTIC_VALUES_MIN {
        match_few_names(&distinct)?
    } else {
        match_many_names(&distinct, values.len())?
    };
    Some(assessment_from_match_rate(DataCategory::Name, percent, reason, hint))
}

/// Returns the match rate and the reason if a few distinct values are names, as when a few people
/// answer many tickets. All of them must look like full names, and most must be known names.
fn match_few_names(distinct: &[&str]) -> Option<(usize, &'static str)> {
    let known_percent = percent_matching(distinct, person_names::is_known_full_name);
    let are_all_full_names = distinct.len() > 1
        && distinct.iter().all(|value| person_names::has_full_name_format(value));
    let are_names = are_all_full_names && known_percent >= 60;
    are_names.then_some((known_percent, "are common personal names"))
}

/// Returns the match rate and the reason if the `distinct` values of a sample are names.
fn match_many_names(distinct: &[&str], sample_size: usize) -> Option<(usize, &'static str)> {
    // The more values have the form of a full name, the fewer need to be known names. The lower
    // threshold does not apply to a small set of repeated values.
    let known_percent = percent_matching(distinct, person_names::is_known_full_name);
    let format_percent = percent_matching(distinct, person_names::has_full_name_format);
    let is_repetitive = distinct.len() * 4 < sample_size && distinct.len() < 20;
    let has_many_known_names = format_percent >= MATCH_PERCENT_MIN && known_percent >= 40;
    let has_uniform_format = format_percent >= 90 && known_percent >= 20 && !is_repetitive;
    if has_many_known_names || has_uniform_format {
        return Some((format_percent, "have the form of a person's name"));
    }

    let east_asian_percent = percent_matching(distinct, person_names::is_east_asian_name);
    if east_asian_percent >= 60 {
        return Some((east_asian_percent, "have the form of a person's name"));
    }

    // The column may hold only given names, or only family names.
    let single_name_percent = percent_matching(distinct, person_names::is_known_name);
    (single_name_percent >= 50).then_some((single_name_percent, "are common personal names"))
}

/// Returns true if the values come from a small set, such as states, types or plans.
pub(crate) fn has_low_cardinality(values: &[&str]) -> bool {
    let distinct = values.iter().collect::<BTreeSet<_>>().len();
    values.len() >= 8 && distinct <= 12 && distinct * 2 <= values.len()
}

/// Looks for evidence that a text column in which no detector found anything is harmless. The
/// number in each assessment is its confidence, in percent.
fn assess_unmatched_text(column_name: &str, values: &[&str]) -> ColumnAssessment {
    let is_machine_generated = |value: &str| {
        formats::is_code_with_digit(value)
            || formats::is_url(value)
            || formats::is_technical_identifier(value)
            || dates::is_date(value)
    };
    if percent_matching(values, is_machine_generated) >= MATCH_PERCENT_MIN {
        return ColumnAssessment::Harmless(70, "codes, ids, dates or links");
    }

    // User names can also look like slugs, so some values must be clearly machine-generated.
    let are_slugs = percent_matching(values, formats::is_slug) >= MATCH_PERCENT_MIN;
    if are_slugs && percent_matching(values, formats::is_technical_identifier) >= 20 {
        return ColumnAssessment::Harmless(60, "machine-readable identifiers");
    }

    if has_low_cardinality(values) {
        return ColumnAssessment::Harmless(75, "a small set of repeated values");
    }
    if name_hints::suggests_harmless(column_name) {
        let reason = "neither the column name nor the values suggest anything sensitive";
        return ColumnAssessment::Harmless(60, reason);
    }

    // Prose can contain anything, so it counts as harmless only if the sample is large enough.
    let is_sentence = |value: &str| value.split_whitespace().count() >= 4;
    let is_prose =
        name_hints::suggests_free_text(column_name) || percent_matching(values, is_sentence) >= 50;
    if is_prose && values.len() >= FREE_TEXT_SAMPLES_MIN {
        return ColumnAssessment::Harmless(55, "text with no personal data in the sampled values");
    }

    ColumnAssessment::Unsure("unrecognized text")
}

/// Decides from its sampled `values` whether a numeric column holds sensitive data. `hint` is the
/// category that the column's name suggests. The numbers below are confidences, in percent.
fn assess_numeric(hint: Option<DataCategory>, values: &[&str]) -> ColumnAssessment {
    // Card numbers and identity numbers can be recognized by their values.
    if let Some(assessment) = detect_payment_cards(hint, values) {
        return assessment;
    }
    if let Some(assessment) = numbers::detect_numeric_national_ids(hint, values) {
        return assessment;
    }

    // Other sensitive numbers look like any number. They count only if the column's name suggests
    // them and the values, if there are any, do not contradict it.
    let harmless = ColumnAssessment::Harmless(85, "numbers with no sign of personal data");
    let Some(kind) = hint else { return harmless };

    let values_fit = |test: fn(&str) -> bool| {
        values.is_empty() || percent_matching(values, test) >= HINTED_MATCH_PERCENT_MIN
    };
    let confidence_percent = match kind {
        DataCategory::Card if values_fit(checksums::has_card_format) => 75,
        DataCategory::Card if values_fit(has_security_code_length) => 70,
        DataCategory::NationalId | DataCategory::Phone | DataCategory::BankAccount
            if values_fit(is_long_number) =>
        {
            85
        }
        DataCategory::Salary | DataCategory::Vehicle => 80,
        DataCategory::Password | DataCategory::Special | DataCategory::HealthRecord => 70,
        DataCategory::Location if values_fit(formats::is_decimal_degrees) => 85,
        DataCategory::Address if values_fit(formats::is_post_code) => 70,
        _ => return harmless,
    };
    assessment_from_column_name(kind, confidence_percent)
}

/// Returns true if `value` is as long as the security code of a payment card.
fn has_security_code_length(value: &str) -> bool {
    matches!(value.len(), 3 | 4)
}

/// Returns true if `value` consists of at least six digits.
fn is_long_number(value: &str) -> bool {
    value.len() >= 6 && value.bytes().all(|byte| byte.is_ascii_digit())
}

fn assess_geometry(
    hint: Option<DataCategory>,
    type_name: &str,
    values: &[&str],
) -> ColumnAssessment {
    let found = percent_matching(values, formats::is_lat_long);
    match hint {
        Some(DataCategory::Location) => assessment_from_column_name(DataCategory::Location, 85),
        _ if type_name != "point" => {
            assessed_as(DataCategory::Location, 80, "the type holds geographic locations")
        }
        _ if found >= MATCH_PERCENT_MIN => assessment_from_match_rate(
            DataCategory::Location,
            found,
            "could be geographic coordinates",
            hint,
        ),
        _ => ColumnAssessment::Harmless(60, "points that are not geographic coordinates"),
    }
}

fn assess_document(hint: Option<DataCategory>, values: &[&str]) -> ColumnAssessment {
    if let Some(kind) = hint {
        return assessment_from_column_name(kind, 70);
    }
    if values.is_empty() {
        return ColumnAssessment::Unsure("no values were sampled");
    }
    let found =
        detect_embedded_sensitive_data(values).or_else(|| encoded::assess_encoded_parts(values));
    let found = found.or_else(|| documents::assess_documents(values));
    found.unwrap_or(ColumnAssessment::Harmless(
        50,
        "documents with no personal data in the sampled values",
    ))
}

/// Returns true if `value` has at least two words that consist only of letters.
fn has_several_words(value: &str) -> bool {
    value.split_whitespace().filter(|word| word.chars().all(char::is_alphabetic)).count() >= 2
}
