//! Detects columns with check digits or a strict format: identity numbers, bank codes, MAC
//! addresses and coordinates.

use std::collections::BTreeSet;

use crate::column::{ColumnAssessment, assessment_from_match_rate, percent_matching};
use crate::detectors::{checksums, formats, national_ids};
use crate::tags::DataCategory;

/// The percentage of values that must have a distinctive format.
const FORMAT_PERCENT_MIN: usize = 80;
/// The percentage of values that must pass a checksum. It is high because 10% of random numbers
/// pass by chance.
const CHECKSUM_PERCENT_MIN: usize = 90;
/// The percentage of values that must pass the NHS checksum. ISBN-10 codes also pass it, except for
/// the one in eleven that ends in X.
const NHS_CHECKSUM_PERCENT_MIN: usize = 97;
/// The minimum number of distinct values for a check that 10% of random numbers pass.
const WEAK_CHECK_VALUES_MIN: usize = 8;

fn distinct_count(values: &[&str]) -> usize {
    values.iter().collect::<BTreeSet<_>>().len()
}

/// Detects identity numbers in a text column, using the scheme that matches the most values.
pub(crate) fn detect_national_ids_in_text(
    hint: Option<DataCategory>,
    values: &[&str],
) -> Option<ColumnAssessment> {
    let named = hint == Some(DataCategory::NationalId);
    let least = if named { FORMAT_PERCENT_MIN } else { CHECKSUM_PERCENT_MIN };
    if !named && distinct_count(values) < WEAK_CHECK_VALUES_MIN {
        return None;
    }
    best_matching_id_scheme(values, least, |scheme, v| scheme.matches_text(v, named))
        .map(|(scheme, found)| national_id_assessment(scheme, found, hint))
}

/// Detects identity numbers in a numeric column, which drops leading zeros.
pub(crate) fn detect_numeric_national_ids(
    hint: Option<DataCategory>,
    values: &[&str],
) -> Option<ColumnAssessment> {
    let named = hint == Some(DataCategory::NationalId);
    if !named && distinct_count(values) < WEAK_CHECK_VALUES_MIN {
        return None;
    }
    best_matching_id_scheme(values, CHECKSUM_PERCENT_MIN, |scheme, v| {
        scheme.matches_numeric(v, named)
    })
    .map(|(scheme, found)| national_id_assessment(scheme, found, hint))
}

fn national_id_assessment(
    scheme: &national_ids::IdentityScheme,
    found: usize,
    hint: Option<DataCategory>,
) -> ColumnAssessment {
    assessment_from_match_rate(
        DataCategory::NationalId,
        found,
        &format!("pass the check of a {}", scheme.name),
        hint,
    )
}

fn best_matching_id_scheme(
    values: &[&str],
    least: usize,
    fits: impl Fn(&national_ids::IdentityScheme, &str) -> bool,
) -> Option<(&'static national_ids::IdentityScheme, usize)> {
    national_ids::all_schemes()
        .filter(|scheme| any_first_values_match(values, |v| fits(scheme, v)))
        .map(|scheme| (scheme, percent_matching(values, |v| fits(scheme, v))))
        .filter(|(_, found)| *found >= least)
        .max_by_key(|(_, found)| *found)
}

/// Returns true if any of the first values match. This rules out most schemes cheaply.
fn any_first_values_match(values: &[&str], fits: impl Fn(&str) -> bool) -> bool {
    const FIRST: usize = 10;
    values.iter().take(FIRST).any(|v| fits(v))
}

/// Detects categories that have a distinctive format. `hint` is the category that the column name
/// suggests.
pub(crate) fn detect_by_format(
    hint: Option<DataCategory>,
    values: &[&str],
) -> Option<ColumnAssessment> {
    let assess_as = |kind, percent, reason| assessment_from_match_rate(kind, percent, reason, hint);

    let mac_percent = percent_matching(values, formats::is_mac_address);
    if mac_percent >= FORMAT_PERCENT_MIN {
        return Some(assess_as(DataCategory::Mac, mac_percent, "are MAC addresses"));
    }

    // A few values can have the remaining formats by chance. Those formats therefore count only if
    // the column name agrees, or if there are many distinct values.
    let has_many_values = distinct_count(values) >= WEAK_CHECK_VALUES_MIN;
    let has_evidence_for = |kind| hint == Some(kind) || has_many_values;

    let position_percent = percent_matching(values, formats::is_lat_long);
    if position_percent >= FORMAT_PERCENT_MIN && has_evidence_for(DataCategory::Location) {
        let reason = "are geographic positions";
        return Some(assess_as(DataCategory::Location, position_percent, reason));
    }

    let nhs_percent = percent_matching(values, checksums::is_nhs_number);
    if nhs_percent >= NHS_CHECKSUM_PERCENT_MIN && has_evidence_for(DataCategory::HealthRecord) {
        let reason = "pass the check of NHS numbers";
        return Some(assess_as(DataCategory::HealthRecord, nhs_percent, reason));
    }

    let bic_percent = percent_matching(values, formats::is_bic);
    if bic_percent >= CHECKSUM_PERCENT_MIN && has_evidence_for(DataCategory::BankAccount) {
        let reason = "are bank identifier codes";
        return Some(assess_as(DataCategory::BankAccount, bic_percent, reason));
    }

    None
}
