//! Classifies a single column by its name, type and sampled values.

use std::collections::BTreeSet;

use writ_model::ColumnRef;

use crate::detectors::{checksums, dates, formats, person_names, phones};
use crate::tags::DataCategory;
use crate::{ColumnFinding, ColumnSample, documents, embedded, encoded, name_hints, numbers};

/// The number of bytes of a value that are examined. The rest is ignored.
const VALUE_BYTES_MAX: usize = 64 * 1024;
/// The percentage of values that must match for a column to get a category.
const MOST_PERCENT: usize = 80;
/// The percentage of values that must pass a checksum. It is high because 10% of random numbers
/// pass by chance.
const CHECKED_PERCENT: usize = 90;
/// The percentage of values that must match if the column name also suggests the category.
const NAMED_PERCENT: usize = 30;
/// The minimum number of values for a checksum alone to count as evidence.
const CHECKED_VALUES_MIN: usize = 4;
/// The minimum number of distinct values for a check that 10% of random numbers pass.
const CHANCE_VALUES_MIN: usize = 8;
/// The minimum number of values for heuristics based on words.
const WORDS_VALUES_MIN: usize = 5;
/// The minimum number of clean samples needed to classify free text as harmless.
pub(crate) const PROSE_SAMPLES_MIN: usize = 20;

/// Classifies one column without considering the rest of its table.
#[must_use]
pub fn classify(sample: &ColumnSample) -> ColumnFinding {
    match judge(sample) {
        ColumnAssessment::Is(kind, confidence, reason) => {
            finding(&sample.column, Some(kind), confidence, reason)
        }
        ColumnAssessment::Harmless(confidence, reason) => {
            finding(&sample.column, None, confidence, reason.to_owned())
        }
        ColumnAssessment::Unsure(reason) => finding(&sample.column, None, 30, reason.to_owned()),
    }
}

/// The assessment of a column before its table is considered.
pub(crate) enum ColumnAssessment {
    Is(DataCategory, u8, String),
    Harmless(u8, &'static str),
    /// Nothing sensitive was found, but there is no evidence that the column is harmless.
    Unsure(&'static str),
}

pub(crate) fn finding(
    column: &ColumnRef,
    kind: Option<DataCategory>,
    confidence_percent: u8,
    reason: String,
) -> ColumnFinding {
    let tag = kind.and_then(|k| k.as_str().parse().ok());
    ColumnFinding { column: column.clone(), tag, confidence_percent, reason }
}

/// Returns the non-empty values, trimmed. Arrays are split into their elements.
pub(crate) fn values(sample: &ColumnSample) -> Vec<&str> {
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
pub(crate) fn percent(values: &[&str], test: impl Fn(&str) -> bool) -> usize {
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

/// Extension types that are recognized by name, because their type category is too vague.
const EXTENSION_TYPES: [&str; 4] = ["citext", "hstore", "geometry", "geography"];

/// Returns the type name without its schema and type modifier.
pub(crate) fn type_name(sample: &ColumnSample) -> String {
    let name = sample.type_name.trim_start_matches('_').trim_end_matches("[]").to_lowercase();
    let name = name.split('(').next().unwrap_or_default();
    name.rsplit('.').next().unwrap_or_default().trim_matches('"').to_owned()
}

/// Returns the category suggested by the column name, or else by the name of its user-defined type.
fn hint(sample: &ColumnSample) -> Option<DataCategory> {
    let of_type = || sample.type_name.contains('.').then(|| name_hints::tag(&type_name(sample)));
    name_hints::tag(&sample.column.column).or_else(|| of_type().flatten())
}

fn sort(sample: &ColumnSample) -> TypeClass {
    let name = sample.type_name.trim_start_matches('_').trim_end_matches("[]").to_lowercase();
    // The name of a user-defined type is not reliable. Extension types are recognized in any
    // schema.
    let name = match type_name(sample) {
        own if EXTENSION_TYPES.contains(&own.as_str()) => own,
        _ if name.contains('.') => String::new(),
        _ => name,
    };
    match name.as_str() {
        "uuid" | "oid" | "money" | "interval" | "bit" | "varbit" => TypeClass::Nothing,
        "json" | "jsonb" | "xml" | "hstore" => TypeClass::Document,
        "bytea" | "tsvector" => TypeClass::Blob,
        "inet" | "cidr" => TypeClass::Network,
        "macaddr" | "macaddr8" => TypeClass::Hardware,
        "point" | "geometry" | "geography" => TypeClass::Geometry,
        "citext" => TypeClass::Text,
        _ if name.starts_with("time") || name.starts_with("date") => TypeClass::Date,
        _ if name.starts_with("int") || name.starts_with("numeric") || name == "bigint" => {
            TypeClass::Number
        }
        _ if name.starts_with("text") || name.contains("char") => TypeClass::Text,
        _ => match sample.type_category {
            'S' | 'A' => TypeClass::Text,
            'N' => TypeClass::Number,
            'D' => TypeClass::Date,
            'I' => TypeClass::Network,
            'U' | 'C' | 'X' => TypeClass::Blob,
            _ => TypeClass::Nothing,
        },
    }
}

/// Returns true if the column holds text or documents, which can contain any kind of data.
pub(crate) fn can_be_read(sample: &ColumnSample) -> bool {
    matches!(sort(sample), TypeClass::Text | TypeClass::Document)
}

/// Returns the category suggested by the column name if it is a personal name or a national ID. The
/// values alone may not reveal these two.
pub(crate) fn suggests_a_person(sample: &ColumnSample) -> Option<DataCategory> {
    hint(sample).filter(|kind| matches!(kind, DataCategory::Name | DataCategory::NationalId))
}

pub(crate) fn judge(sample: &ColumnSample) -> ColumnAssessment {
    let values = values(sample);
    let name = sample.column.column.as_str();
    let hint = hint(sample);
    match sort(sample) {
        TypeClass::Text => text(name, hint, &values),
        TypeClass::Number => number(hint, &values),
        TypeClass::Date => match hint {
            Some(DataCategory::BirthDate) => named(DataCategory::BirthDate, 95),
            _ => ColumnAssessment::Harmless(80, "dates and times"),
        },
        TypeClass::Network if percent(&values, formats::network) >= MOST_PERCENT => {
            ColumnAssessment::Harmless(80, "network ranges, not host addresses")
        }
        TypeClass::Network => is(DataCategory::Ip, 90, "the type holds IP addresses"),
        TypeClass::Hardware => is(DataCategory::Mac, 90, "the type holds MAC addresses"),
        TypeClass::Geometry => geometry(hint, &sample.type_name, &values),
        TypeClass::Document => document(hint, &values),
        TypeClass::Blob => match hint {
            Some(kind) => named(kind, 70),
            // Results of these types cannot be screened either.
            None if matches!(type_name(sample).as_str(), "bytea" | "tsvector")
                || values.iter().any(|value| encoded::is_undecodable(value)) =>
            {
                is(DataCategory::Unclassified, 70, "values of this type cannot be decoded")
            }
            None => hidden(&values)
                .or_else(|| encoded::embedded(&values))
                .unwrap_or(ColumnAssessment::Unsure("the values cannot be decoded")),
        },
        // Tokens are often UUIDs, and nothing about them shows it.
        TypeClass::Nothing if hint == Some(DataCategory::Key) && sample.type_name == "uuid" => {
            named(DataCategory::Key, 75)
        }
        TypeClass::Nothing => ColumnAssessment::Harmless(95, "the type cannot hold personal data"),
    }
}

fn is(kind: DataCategory, confidence: u8, reason: &str) -> ColumnAssessment {
    ColumnAssessment::Is(kind, confidence, reason.to_owned())
}

fn named(kind: DataCategory, confidence: u8) -> ColumnAssessment {
    is(kind, confidence, "suggested by the column name")
}

pub(crate) fn valued(
    kind: DataCategory,
    percent: usize,
    what: &str,
    hint: Option<DataCategory>,
) -> ColumnAssessment {
    let bonus = if hint == Some(kind) { 5 } else { 0 };
    let confidence = u8::try_from(percent.min(94)).unwrap_or(94) + bonus;
    ColumnAssessment::Is(kind, confidence, format!("{percent} % of the sampled values {what}"))
}

fn text(name: &str, hint: Option<DataCategory>, values: &[&str]) -> ColumnAssessment {
    if values.is_empty() {
        return match hint {
            Some(kind) => named(kind, 75),
            None if name_hints::harmless(name) => {
                ColumnAssessment::Harmless(50, "the column name suggests nothing sensitive")
            }
            None => ColumnAssessment::Unsure("no values were sampled"),
        };
    }
    by_value(hint, values)
        .or_else(|| by_name(hint, values))
        .or_else(|| hidden(values))
        .or_else(|| encoded::judge(values))
        .or_else(|| {
            let serialized = values.iter().copied().filter(|it| documents::is_document(it));
            documents::judge(&serialized.collect::<Vec<_>>())
        })
        .or_else(|| names_of_people(name, hint, values))
        .unwrap_or_else(|| nothing_found(name, values))
}

/// A value detector: the category, the test, the percentage of values that must pass, and the
/// wording of the reason.
type ValueRule = (DataCategory, fn(&str) -> bool, usize, &'static str);

const SSNS: &str = "are social security numbers";

/// Detects categories that can be recognized from the values alone.
fn by_value(hint: Option<DataCategory>, values: &[&str]) -> Option<ColumnAssessment> {
    let distinct = values.iter().collect::<BTreeSet<_>>().len();
    let most: [ValueRule; 12] = [
        (DataCategory::Password, formats::password_hash, NAMED_PERCENT, "are password hashes"),
        (DataCategory::Key, formats::known_key, NAMED_PERCENT, "are keys or tokens"),
        (DataCategory::Email, formats::email, NAMED_PERCENT, "are e-mail addresses"),
        (DataCategory::Iban, checksums::iban, MOST_PERCENT, "are IBANs with a valid checksum"),
        (DataCategory::NationalId, formats::ssn, MOST_PERCENT, SSNS),
        (DataCategory::Phone, formats::phone, MOST_PERCENT, "are telephone numbers"),
        (DataCategory::Address, formats::street, 60, "are postal addresses"),
        (DataCategory::Diagnosis, formats::icd_10, CHECKED_PERCENT, "are diagnosis codes"),
        (DataCategory::Password, formats::chosen_password, 70, "are plaintext passwords"),
        (
            DataCategory::BankAccount,
            checksums::aba_routing,
            CHECKED_PERCENT,
            "are bank routing numbers",
        ),
        (DataCategory::Key, formats::random_token, CHECKED_PERCENT, "are long random tokens"),
        (DataCategory::HealthRecord, formats::blood_group, CHECKED_PERCENT, "are blood groups"),
    ];
    let checked = cards(hint, values)
        .or_else(|| numbers::forms(hint, values))
        .or_else(|| numbers::identities(hint, values));
    if checked.is_some() {
        return checked;
    }
    for (kind, test, least, what) in most {
        let found = percent(values, test);
        // The dashes of a social security number are distinctive. The other formats need enough
        // distinct values.
        let weak = what != SSNS
            && matches!(
                kind,
                DataCategory::Diagnosis
                    | DataCategory::HealthRecord
                    | DataCategory::BankAccount
                    | DataCategory::NationalId
            );
        let proven = match kind {
            DataCategory::HealthRecord => distinct > 2 && values.len() >= CHECKED_VALUES_MIN,
            _ => distinct >= CHANCE_VALUES_MIN,
        };
        if found >= least && (!weak || hint == Some(kind) || proven) {
            return Some(valued(kind, found, what, hint));
        }
    }
    phones(hint, values)
        .or_else(|| phones_of_a_country(hint, values))
        .or_else(|| addresses_of_people(hint, values))
        .or_else(|| addresses_of_machines(hint, values))
}

/// Detects phone numbers in mixed formats: some values are unambiguous, and nearly all are
/// plausible.
fn phones(hint: Option<DataCategory>, values: &[&str]) -> Option<ColumnAssessment> {
    let clear = percent(values, formats::phone);
    let possible = percent(values, formats::phone_ish);
    (values.len() >= WORDS_VALUES_MIN && clear >= NAMED_PERCENT && possible >= CHECKED_PERCENT)
        .then(|| valued(DataCategory::Phone, possible, "are or may be telephone numbers", hint))
}

/// Detects phone numbers that have no distinctive format but are valid in one country's numbering
/// plan.
fn phones_of_a_country(hint: Option<DataCategory>, values: &[&str]) -> Option<ColumnAssessment> {
    let found = phones::percent_of_one_country(values, formats::phone)?;
    Some(valued(DataCategory::Phone, found, "are valid telephone numbers of one country", hint))
}

/// Detects postal addresses: some values are unambiguous, and nearly all have the form of an
/// address.
fn addresses_of_people(hint: Option<DataCategory>, values: &[&str]) -> Option<ColumnAssessment> {
    let clear = percent(values, formats::street);
    let form = percent(values, |v| formats::street(v) || formats::number_and_words(v));
    (values.len() >= WORDS_VALUES_MIN && clear >= 20 && form >= CHECKED_PERCENT)
        .then(|| valued(DataCategory::Address, form, "have the form of postal addresses", hint))
}

fn cards(hint: Option<DataCategory>, values: &[&str]) -> Option<ColumnAssessment> {
    let valid = percent(values, checksums::card);
    let distinct = values.iter().collect::<BTreeSet<_>>().len();
    let checked = percent(values, checksums::card_luhn);
    // Rare schemes have their own prefixes, but most numbers in a real column belong to common
    // schemes.
    let proven = checked >= CHECKED_PERCENT && valid >= 60 && distinct >= CHECKED_VALUES_MIN;
    if proven || (hint == Some(DataCategory::Card) && valid >= NAMED_PERCENT) {
        return Some(valued(
            DataCategory::Card,
            checked,
            "are card numbers with a valid checksum",
            hint,
        ));
    }
    None
}

fn addresses_of_machines(hint: Option<DataCategory>, values: &[&str]) -> Option<ColumnAssessment> {
    let found = percent(values, |v| formats::ip(v).is_some());
    // `10.2.14.0` could be a version number. The parts of a version are usually small.
    let large = values.iter().filter_map(|v| formats::ip(v)).any(|octet| octet > 99);
    let networks = percent(values, formats::network) >= MOST_PERCENT;
    (found >= CHECKED_PERCENT && !networks && (large || hint == Some(DataCategory::Ip)))
        .then(|| valued(DataCategory::Ip, found, "are IP addresses", hint))
}

/// Detects the category that the column name suggests, unless the values contradict it.
fn by_name(hint: Option<DataCategory>, values: &[&str]) -> Option<ColumnAssessment> {
    let kind = hint?;
    let fits: fn(&str) -> bool = match kind {
        DataCategory::Email => |v| v.contains('@'),
        DataCategory::Phone => formats::phone_ish,
        DataCategory::NationalId => formats::national_id_ish,
        DataCategory::Card => {
            |v| checksums::card_shape(v) || (matches!(v.len(), 3 | 4) && formats::code(v))
        }
        DataCategory::Iban => |v| v.len() >= 15 && formats::code(v),
        DataCategory::BankAccount => |v| v.chars().filter(char::is_ascii_digit).count() >= 5,
        DataCategory::BirthDate => dates::is_date,
        DataCategory::Ip => |v| formats::ip(v).is_some(),
        DataCategory::Mac => formats::mac,
        DataCategory::Location => |v| formats::position(v) || formats::degrees(v),
        // In scripts without spaces, a number among letters is taken to be a house number.
        DataCategory::Address => |v| {
            let native = |v: &str| v.chars().any(|c| c.is_alphabetic() && !c.is_ascii());
            let house = |v: &str| native(v) && v.chars().any(char::is_numeric);
            formats::street(v) || formats::post_code(v) || v.contains(' ') || house(v)
        },
        // The German `Kennzeichen` means both a license plate and a flag.
        DataCategory::Vehicle => {
            |v| (4..=24).contains(&v.chars().count()) && v.chars().any(char::is_numeric)
        }
        DataCategory::Salary => |v| v.chars().any(char::is_numeric),
        DataCategory::Name => |v| !formats::url(v) && v.chars().any(char::is_alphabetic),
        DataCategory::Key => |v| v.chars().count() >= 8 && !v.contains(' '),
        _ => |v| !v.is_empty(),
    };
    let found = percent(values, fits);
    (found >= NAMED_PERCENT).then(|| {
        let confidence = u8::try_from(60 + found / 3).unwrap_or(93);
        let reason =
            format!("suggested by the column name, and {found} % of the sampled values match");
        ColumnAssessment::Is(kind, confidence, reason)
    })
}

/// Detects sensitive data embedded in text. A single match is enough.
fn hidden(values: &[&str]) -> Option<ColumnAssessment> {
    let in_text = |v: &&&str| {
        v.contains(char::is_whitespace) || v.contains(['{', '=', '@']) || v.contains("://")
    };
    let found: BTreeSet<DataCategory> =
        values.iter().filter(in_text).filter_map(|v| embedded::find(v)).collect();
    if found.contains(&DataCategory::Key) || values.iter().any(|v| formats::known_key(v)) {
        return Some(is(
            DataCategory::Key,
            85,
            "a sampled value contains a password, a key or a token",
        ));
    }
    // A single match could be a part number.
    let called = values.iter().filter(|v| formats::phone_within(v)).count();
    let is_personal = found.contains(&DataCategory::FreeText)
        || called >= WORDS_VALUES_MIN && called * 20 >= values.len();
    is_personal.then(|| {
        is(
            DataCategory::FreeText,
            80,
            "a sampled value contains an e-mail address, a telephone number or an account number",
        )
    })
}

fn names_of_people(
    name: &str,
    hint: Option<DataCategory>,
    values: &[&str],
) -> Option<ColumnAssessment> {
    if name_hints::not_people(name) {
        return None; // cities, firms and streets are named after people
    }
    let distinct: BTreeSet<&str> = values.iter().copied().collect();
    let distinct: Vec<&str> = distinct.into_iter().collect();
    if distinct.len() < WORDS_VALUES_MIN {
        // A few people answer many tickets.
        let known = percent(&distinct, person_names::whole_name);
        let all = distinct.len() > 1 && distinct.iter().all(|v| person_names::whole_name_form(v));
        return (all && known >= 60)
            .then(|| valued(DataCategory::Name, known, "are common personal names", hint));
    }
    let form = percent(&distinct, person_names::whole_name_form);
    let known = percent(&distinct, person_names::whole_name);
    let repeated = distinct.len() * 4 < values.len() && distinct.len() < 20;
    if form >= MOST_PERCENT && known >= 40 || form >= 90 && known >= 20 && !repeated {
        return Some(valued(DataCategory::Name, form, "have the form of a person's name", hint));
    }
    let east_asian = percent(&distinct, person_names::east_asian_name);
    if east_asian >= 60 {
        return Some(valued(
            DataCategory::Name,
            east_asian,
            "have the form of a person's name",
            hint,
        ));
    }
    let single = percent(&distinct, person_names::name_word);
    (single >= 50).then(|| valued(DataCategory::Name, single, "are common personal names", hint))
}

/// Returns true if the values come from a small set, such as states, types or plans.
pub(crate) fn from_a_short_list(values: &[&str]) -> bool {
    let distinct = values.iter().collect::<BTreeSet<_>>().len();
    values.len() >= 8 && distinct <= 12 && distinct * 2 <= values.len()
}

fn nothing_found(name: &str, values: &[&str]) -> ColumnAssessment {
    let machine = |v: &str| {
        formats::code(v) || formats::url(v) || formats::machine_word(v) || dates::is_date(v)
    };
    if percent(values, machine) >= MOST_PERCENT {
        return ColumnAssessment::Harmless(70, "codes, ids, dates or links");
    }
    // User names can also contain one separator, so some values must be clearly machine-generated.
    if percent(values, formats::joined_words) >= MOST_PERCENT
        && percent(values, formats::machine_word) >= 20
    {
        return ColumnAssessment::Harmless(60, "machine-readable identifiers");
    }
    if from_a_short_list(values) {
        return ColumnAssessment::Harmless(75, "a small set of repeated values");
    }
    if name_hints::harmless(name) {
        return ColumnAssessment::Harmless(
            60,
            "neither the column name nor the values suggest anything sensitive",
        );
    }
    let prose =
        name_hints::prose(name) || percent(values, |v| v.split_whitespace().count() >= 4) >= 50;
    if prose && values.len() >= PROSE_SAMPLES_MIN {
        return ColumnAssessment::Harmless(55, "text with no personal data in the sampled values");
    }
    ColumnAssessment::Unsure("unrecognized text")
}

fn number(hint: Option<DataCategory>, values: &[&str]) -> ColumnAssessment {
    let fits = |test: fn(&str) -> bool| values.is_empty() || percent(values, test) >= NAMED_PERCENT;
    let checked = cards(hint, values).or_else(|| numbers::identity_numbers(hint, values));
    if let Some(checked) = checked {
        return checked;
    }
    let digits =
        |least: usize| move |v: &str| v.len() >= least && v.bytes().all(|b| b.is_ascii_digit());
    let long = percent(values, digits(6)) >= NAMED_PERCENT || values.is_empty();
    match hint {
        Some(DataCategory::Card) if fits(checksums::card_shape) => named(DataCategory::Card, 75),
        Some(DataCategory::Card) if fits(|v| matches!(v.len(), 3 | 4)) => {
            named(DataCategory::Card, 70)
        }
        Some(
            kind @ (DataCategory::NationalId | DataCategory::Phone | DataCategory::BankAccount),
        ) if long => named(kind, 85),
        Some(kind @ (DataCategory::Salary | DataCategory::Vehicle)) => named(kind, 80),
        Some(
            kind @ (DataCategory::Password | DataCategory::Special | DataCategory::HealthRecord),
        ) => named(kind, 70),
        Some(DataCategory::Location) if fits(formats::degrees) => named(DataCategory::Location, 85),
        Some(DataCategory::Address) if fits(formats::post_code) => named(DataCategory::Address, 70),
        _ => ColumnAssessment::Harmless(85, "numbers with no sign of personal data"),
    }
}

fn geometry(hint: Option<DataCategory>, type_name: &str, values: &[&str]) -> ColumnAssessment {
    let found = percent(values, formats::position);
    match hint {
        Some(DataCategory::Location) => named(DataCategory::Location, 85),
        _ if type_name != "point" => {
            is(DataCategory::Location, 80, "the type holds geographic locations")
        }
        _ if found >= MOST_PERCENT => {
            valued(DataCategory::Location, found, "could be geographic coordinates", hint)
        }
        _ => ColumnAssessment::Harmless(60, "points that are not geographic coordinates"),
    }
}

fn document(hint: Option<DataCategory>, values: &[&str]) -> ColumnAssessment {
    if let Some(kind) = hint {
        return named(kind, 70);
    }
    if values.is_empty() {
        return ColumnAssessment::Unsure("no values were sampled");
    }
    let found = hidden(values).or_else(|| encoded::embedded(values));
    let found = found.or_else(|| documents::judge(values));
    found.unwrap_or(ColumnAssessment::Harmless(
        50,
        "documents with no personal data in the sampled values",
    ))
}
