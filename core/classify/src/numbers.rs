//! Detects columns with check digits or a strict format: identity numbers, bank codes, MAC
//! addresses and coordinates.

use std::collections::BTreeSet;

use crate::column::{ColumnAssessment, percent, valued};
use crate::detectors::{checksums, formats, national_ids};
use crate::tags::DataCategory;

/// The percentage of values that must have a distinctive format.
const FORM_PERCENT: usize = 80;
/// The percentage of values that must pass a checksum. It is high because 10% of random numbers
/// pass by chance.
const CHECKED_PERCENT: usize = 90;
/// The percentage of values that must pass the NHS checksum. ISBN-10 codes also pass it, except for
/// the one in eleven that ends in X.
const HEALTH_PERCENT: usize = 97;
/// The minimum number of distinct values for a check that 10% of random numbers pass.
const CHANCE_VALUES_MIN: usize = 8;

fn distinct(values: &[&str]) -> usize {
    values.iter().collect::<BTreeSet<_>>().len()
}

/// Detects identity numbers in a text column, using the scheme that matches the most values.
pub(crate) fn identities(hint: Option<DataCategory>, values: &[&str]) -> Option<ColumnAssessment> {
    let named = hint == Some(DataCategory::NationalId);
    let least = if named { FORM_PERCENT } else { CHECKED_PERCENT };
    if !named && distinct(values) < CHANCE_VALUES_MIN {
        return None;
    }
    best(values, least, |scheme, v| scheme.fits(v, named))
        .map(|(scheme, found)| told(scheme, found, hint))
}

/// Detects identity numbers in a numeric column, which drops leading zeros.
pub(crate) fn identity_numbers(
    hint: Option<DataCategory>,
    values: &[&str],
) -> Option<ColumnAssessment> {
    let named = hint == Some(DataCategory::NationalId);
    if !named && distinct(values) < CHANCE_VALUES_MIN {
        return None;
    }
    best(values, CHECKED_PERCENT, |scheme, v| scheme.fits_number(v, named))
        .map(|(scheme, found)| told(scheme, found, hint))
}

fn told(
    scheme: &national_ids::IdentityScheme,
    found: usize,
    hint: Option<DataCategory>,
) -> ColumnAssessment {
    valued(DataCategory::NationalId, found, &format!("pass the check of a {}", scheme.name), hint)
}

fn best(
    values: &[&str],
    least: usize,
    fits: impl Fn(&national_ids::IdentityScheme, &str) -> bool,
) -> Option<(&'static national_ids::IdentityScheme, usize)> {
    national_ids::schemes()
        .filter(|scheme| possible(values, |v| fits(scheme, v)))
        .map(|scheme| (scheme, percent(values, |v| fits(scheme, v))))
        .filter(|(_, found)| *found >= least)
        .max_by_key(|(_, found)| *found)
}

/// Returns true if any of the first values match. This rules out most schemes cheaply.
fn possible(values: &[&str], fits: impl Fn(&str) -> bool) -> bool {
    const FIRST: usize = 10;
    values.iter().take(FIRST).any(|v| fits(v))
}

/// Detects categories that have a distinctive format.
pub(crate) fn forms(hint: Option<DataCategory>, values: &[&str]) -> Option<ColumnAssessment> {
    let different = distinct(values);
    let proven = |kind| hint == Some(kind) || different >= CHANCE_VALUES_MIN;
    let found = percent(values, formats::mac);
    if found >= FORM_PERCENT {
        return Some(valued(DataCategory::Mac, found, "are MAC addresses", hint));
    }
    let found = percent(values, formats::position);
    if found >= FORM_PERCENT
        && (hint == Some(DataCategory::Location) || different >= CHANCE_VALUES_MIN)
    {
        return Some(valued(DataCategory::Location, found, "are geographic positions", hint));
    }
    let found = percent(values, checksums::nhs_number);
    if found >= HEALTH_PERCENT && proven(DataCategory::HealthRecord) {
        return Some(valued(
            DataCategory::HealthRecord,
            found,
            "pass the check of NHS numbers",
            hint,
        ));
    }
    let found = percent(values, formats::bic);
    (found >= CHECKED_PERCENT && proven(DataCategory::BankAccount))
        .then(|| valued(DataCategory::BankAccount, found, "are bank identifier codes", hint))
}
