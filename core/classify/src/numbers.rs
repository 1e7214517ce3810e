//! Detects columns with check digits or a strict format: identity numbers, bank codes, MAC
//! addresses and coordinates.

use std::collections::BTreeSet;

use crate::column::{Judged, percent, valued};
use crate::tags::Kind;
use crate::{checks, identity, shapes};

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
pub(crate) fn identities(hint: Option<Kind>, values: &[&str]) -> Option<Judged> {
    let named = hint == Some(Kind::NationalId);
    let least = if named { FORM_PERCENT } else { CHECKED_PERCENT };
    if !named && distinct(values) < CHANCE_VALUES_MIN {
        return None;
    }
    best(values, least, |scheme, v| scheme.fits(v, named))
        .map(|(scheme, found)| told(scheme, found, hint))
}

/// Detects identity numbers in a numeric column, which drops leading zeros.
pub(crate) fn identity_numbers(hint: Option<Kind>, values: &[&str]) -> Option<Judged> {
    let named = hint == Some(Kind::NationalId);
    if !named && distinct(values) < CHANCE_VALUES_MIN {
        return None;
    }
    best(values, CHECKED_PERCENT, |scheme, v| scheme.fits_number(v, named))
        .map(|(scheme, found)| told(scheme, found, hint))
}

fn told(scheme: &identity::Scheme, found: usize, hint: Option<Kind>) -> Judged {
    valued(Kind::NationalId, found, &format!("pass the check of a {}", scheme.name), hint)
}

fn best(
    values: &[&str],
    least: usize,
    fits: impl Fn(&identity::Scheme, &str) -> bool,
) -> Option<(&'static identity::Scheme, usize)> {
    identity::schemes()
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
pub(crate) fn forms(hint: Option<Kind>, values: &[&str]) -> Option<Judged> {
    let different = distinct(values);
    let proven = |kind| hint == Some(kind) || different >= CHANCE_VALUES_MIN;
    let found = percent(values, shapes::mac);
    if found >= FORM_PERCENT {
        return Some(valued(Kind::Mac, found, "are MAC addresses", hint));
    }
    let found = percent(values, shapes::position);
    if found >= FORM_PERCENT && (hint == Some(Kind::Location) || different >= CHANCE_VALUES_MIN) {
        return Some(valued(Kind::Location, found, "are geographic positions", hint));
    }
    let found = percent(values, checks::nhs_number);
    if found >= HEALTH_PERCENT && proven(Kind::HealthRecord) {
        return Some(valued(Kind::HealthRecord, found, "pass the check of NHS numbers", hint));
    }
    let found = percent(values, shapes::bic);
    (found >= CHECKED_PERCENT && proven(Kind::BankAccount))
        .then(|| valued(Kind::BankAccount, found, "are bank identifier codes", hint))
}
