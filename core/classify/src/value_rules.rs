//! Detects the category of a column from the format of its sampled values.

use std::collections::BTreeSet;

use crate::column::{
    CHECKSUM_PERCENT_MIN, CHECKSUM_VALUES_MIN, ColumnAssessment, HINTED_MATCH_PERCENT_MIN,
    MATCH_PERCENT_MIN, WEAK_CHECK_VALUES_MIN, WORD_HEURISTIC_VALUES_MIN,
    assessment_from_match_rate, percent_matching,
};
use crate::detectors::{checksums, formats, phones};
use crate::numbers;
use crate::tags::DataCategory;

/// A detector that needs only a column's values.
struct ValueRule {
    category: DataCategory,
    test: fn(&str) -> bool,
    /// The percentage of the values that must pass the test.
    percent_min: usize,
    reason: &'static str,
}

const SSN_REASON: &str = "are social security numbers";

/// The value detectors, in the order in which they are tried.
const VALUE_RULES: [ValueRule; 12] = [
    ValueRule {
        category: DataCategory::Password,
        test: formats::is_password_hash,
        percent_min: HINTED_MATCH_PERCENT_MIN,
        reason: "are password hashes",
    },
    ValueRule {
        category: DataCategory::Key,
        test: formats::has_known_credential_format,
        percent_min: HINTED_MATCH_PERCENT_MIN,
        reason: "are keys or tokens",
    },
    ValueRule {
        category: DataCategory::Email,
        test: formats::is_email,
        percent_min: HINTED_MATCH_PERCENT_MIN,
        reason: "are e-mail addresses",
    },
    ValueRule {
        category: DataCategory::Iban,
        test: checksums::is_iban,
        percent_min: MATCH_PERCENT_MIN,
        reason: "are IBANs with a valid checksum",
    },
    ValueRule {
        category: DataCategory::NationalId,
        test: formats::is_ssn,
        percent_min: MATCH_PERCENT_MIN,
        reason: SSN_REASON,
    },
    ValueRule {
        category: DataCategory::Phone,
        test: formats::is_phone,
        percent_min: MATCH_PERCENT_MIN,
        reason: "are telephone numbers",
    },
    ValueRule {
        category: DataCategory::Address,
        test: formats::is_street_address,
        percent_min: 60,
        reason: "are postal addresses",
    },
    ValueRule {
        category: DataCategory::Diagnosis,
        test: formats::is_icd_10_code,
        percent_min: CHECKSUM_PERCENT_MIN,
        reason: "are diagnosis codes",
    },
    ValueRule {
        category: DataCategory::Password,
        test: formats::is_plaintext_password,
        percent_min: 70,
        reason: "are plaintext passwords",
    },
    ValueRule {
        category: DataCategory::BankAccount,
        test: checksums::is_aba_routing_number,
        percent_min: CHECKSUM_PERCENT_MIN,
        reason: "are bank routing numbers",
    },
    ValueRule {
        category: DataCategory::Key,
        test: formats::is_random_token,
        percent_min: CHECKSUM_PERCENT_MIN,
        reason: "are long random tokens",
    },
    ValueRule {
        category: DataCategory::HealthRecord,
        test: formats::is_blood_group,
        percent_min: CHECKSUM_PERCENT_MIN,
        reason: "are blood groups",
    },
];

/// Detects categories that can be recognized from the values alone. `hint` is the category that the
/// column name suggests.
pub(crate) fn detect_by_value(
    hint: Option<DataCategory>,
    values: &[&str],
) -> Option<ColumnAssessment> {
    // The first detector that matches wins.
    detect_payment_cards(hint, values)
        .or_else(|| numbers::detect_by_format(hint, values))
        .or_else(|| numbers::detect_national_ids_in_text(hint, values))
        .or_else(|| detect_by_value_rules(hint, values))
        .or_else(|| detect_mixed_format_phones(hint, values))
        .or_else(|| detect_national_phones(hint, values))
        .or_else(|| detect_postal_addresses(hint, values))
        .or_else(|| detect_ip_addresses(hint, values))
}

/// Classifies a column by the format of its sampled `values`. Each of [`VALUE_RULES`] tests for one
/// format, and the first that enough values pass decides. `hint` is the category that the column's
/// name suggests. Returns `None` if no rule applies.
fn detect_by_value_rules(hint: Option<DataCategory>, values: &[&str]) -> Option<ColumnAssessment> {
    let distinct_count = values.iter().collect::<BTreeSet<_>>().len();
    for ValueRule { category, test, percent_min, reason } in VALUE_RULES {
        let percent = percent_matching(values, test);
        if percent < percent_min {
            continue;
        }

        // A few values can have some formats by chance. Such a format needs either enough distinct
        // values or a column name that agrees.
        let is_conclusive = match category {
            // The dashes of a social security number are distinctive. That rule shares its category
            // with weaker ones, so it is recognized by its reason.
            _ if reason == SSN_REASON => true,
            // This rule detects blood groups. Only a few exist, so fewer distinct values suffice.
            DataCategory::HealthRecord => distinct_count > 2 && values.len() >= CHECKSUM_VALUES_MIN,
            DataCategory::Diagnosis | DataCategory::BankAccount | DataCategory::NationalId => {
                distinct_count >= WEAK_CHECK_VALUES_MIN
            }
            _ => true,
        };
        if is_conclusive || hint == Some(category) {
            return Some(assessment_from_match_rate(category, percent, reason, hint));
        }
    }
    None
}

/// Detects phone numbers in mixed formats: some values are unambiguous, and nearly all are
/// plausible.
fn detect_mixed_format_phones(
    hint: Option<DataCategory>,
    values: &[&str],
) -> Option<ColumnAssessment> {
    let clear = percent_matching(values, formats::is_phone);
    let possible = percent_matching(values, formats::is_plausible_phone);
    (values.len() >= WORD_HEURISTIC_VALUES_MIN
        && clear >= HINTED_MATCH_PERCENT_MIN
        && possible >= CHECKSUM_PERCENT_MIN)
        .then(|| {
            assessment_from_match_rate(
                DataCategory::Phone,
                possible,
                "are or may be telephone numbers",
                hint,
            )
        })
}

/// Detects phone numbers that have no distinctive format but are valid in one country's numbering
/// plan.
fn detect_national_phones(hint: Option<DataCategory>, values: &[&str]) -> Option<ColumnAssessment> {
    let found = phones::national_phone_percent(values, formats::is_phone)?;
    Some(assessment_from_match_rate(
        DataCategory::Phone,
        found,
        "are valid telephone numbers of one country",
        hint,
    ))
}

/// Detects postal addresses: some values are unambiguous, and nearly all have the form of an
/// address.
fn detect_postal_addresses(
    hint: Option<DataCategory>,
    values: &[&str],
) -> Option<ColumnAssessment> {
    let clear = percent_matching(values, formats::is_street_address);
    let form = percent_matching(values, |v| {
        formats::is_street_address(v) || formats::has_address_format(v)
    });
    (values.len() >= WORD_HEURISTIC_VALUES_MIN && clear >= 20 && form >= CHECKSUM_PERCENT_MIN).then(
        || {
            assessment_from_match_rate(
                DataCategory::Address,
                form,
                "have the form of postal addresses",
                hint,
            )
        },
    )
}

pub(crate) fn detect_payment_cards(
    hint: Option<DataCategory>,
    values: &[&str],
) -> Option<ColumnAssessment> {
    let valid = percent_matching(values, checksums::is_card_number);
    let distinct = values.iter().collect::<BTreeSet<_>>().len();
    let checked = percent_matching(values, checksums::passes_card_luhn);
    // Rare schemes have their own prefixes, but most numbers in a real column belong to common
    // schemes.
    let proven = checked >= CHECKSUM_PERCENT_MIN && valid >= 60 && distinct >= CHECKSUM_VALUES_MIN;
    // A few values prove less, but masking a harmless column by chance costs less than showing a card.
    let has_only_cards =
        values.iter().all(|value| checksums::is_card_number(value)) && distinct > 0;
    if proven
        || has_only_cards
        || (hint == Some(DataCategory::Card) && valid >= HINTED_MATCH_PERCENT_MIN)
    {
        return Some(assessment_from_match_rate(
            DataCategory::Card,
            checked,
            "are card numbers with a valid checksum",
            hint,
        ));
    }
    None
}

fn detect_ip_addresses(hint: Option<DataCategory>, values: &[&str]) -> Option<ColumnAssessment> {
    let found = percent_matching(values, |v| formats::largest_ip_octet(v).is_some());
    // `10.2.14.0` could be a version number. The parts of a version are usually small.
    let large = values.iter().filter_map(|v| formats::largest_ip_octet(v)).any(|octet| octet > 99);
    let networks = percent_matching(values, formats::is_network_range) >= MATCH_PERCENT_MIN;
    (found >= CHECKSUM_PERCENT_MIN && !networks && (large || hint == Some(DataCategory::Ip)))
        .then(|| assessment_from_match_rate(DataCategory::Ip, found, "are IP addresses", hint))
}
