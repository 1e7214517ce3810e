//! Validates phone numbers against libphonenumber's national numbering plans.

use std::collections::BTreeSet;

use phonenumber::metadata::{DATABASE, Descriptor, Metadata};

/// The percentage of values that must be valid in one country.
const VALID_PERCENT_MIN: usize = 90;
/// The percentage of the first [`PREFILTER_VALUES`] values that must be valid.
const PREFILTER_PERCENT_MIN: usize = 75;
/// The margin, in percentage points, by which the values must beat altered numbers with the same
/// first digit. A plan that accepts both is not evidence.
const MARGIN_OVER_CHANCE_MIN: usize = 25;
/// The number of values that are tested against each country before the rest.
const PREFILTER_VALUES: usize = 8;
/// The maximum number of values tested.
const VALUES_MAX: usize = 60;
/// The minimum number of distinct values.
const VALUES_MIN: usize = 20;
/// The minimum number of digits in a mobile number that lacks its leading zero.
const UNPREFIXED_DIGITS_MIN: usize = 11;
/// The minimum number of distinct prefixes. Values with fewer may be sequential, like order
/// numbers.
const DISTINCT_PREFIXES_MIN: usize = 10;
/// The length of a prefix, in digits.
const PREFIX_DIGITS: usize = 5;

/// Returns the percentage of `values` that are phone numbers, or `None` if the evidence is
/// insufficient. Values that `is_clear_phone` rejects must be valid in one and the same country.
pub(crate) fn national_phone_percent(
    values: &[&str],
    is_clear_phone: fn(&str) -> bool,
) -> Option<usize> {
    let sample: Vec<&str> = values.iter().copied().take(VALUES_MAX).collect();
    let (clear_phones, candidates): (Vec<&str>, Vec<&str>) =
        sample.iter().partition(|value| is_clear_phone(value));

    if !has_variety(&candidates) || !candidates.iter().all(|value| could_be_phone(value)) {
        return None;
    }

    let valid_percent = best_percent_in_one_country(&candidates)?;
    Some((valid_percent * candidates.len() + 100 * clear_phones.len()) / sample.len())
}

/// Returns true if `values` differ enough not to be sequential numbers, such as order numbers.
fn has_variety(values: &[&str]) -> bool {
    let distinct: BTreeSet<&str> = values.iter().copied().collect();
    let prefixes: BTreeSet<String> =
        values.iter().map(|value| extract_digits(value).take(PREFIX_DIGITS).collect()).collect();
    distinct.len() >= VALUES_MIN && prefixes.len() >= DISTINCT_PREFIXES_MIN
}

/// Tests whether `candidates` are phone numbers of one country, written without a country code.
///
/// Returns the highest percentage of them that any country's numbering plan accepts. Returns `None`
/// if no plan accepts enough of them, or if there are too few candidates to tell.
fn best_percent_in_one_country(candidates: &[&str]) -> Option<usize> {
    // Some plans accept almost any digits of the right length. Testing the same values with their
    // digits scrambled shows how many are valid by chance.
    let scrambled: Vec<String> = candidates.iter().map(|value| scramble_digits(value)).collect();
    let scrambled_values: Vec<&str> = scrambled.iter().map(String::as_str).collect();

    let first_candidates = candidates.get(..PREFILTER_VALUES)?;
    let mut best_percent: Option<usize> = None;
    for plan in DATABASE.iter() {
        // A few values are enough to rule out most countries.
        if percent_valid_in_numbering_plan(plan, first_candidates) < PREFILTER_PERCENT_MIN {
            continue;
        }

        let valid_percent = percent_valid_in_numbering_plan(plan, candidates);
        if valid_percent < VALID_PERCENT_MIN {
            continue;
        }

        // A plan that also accepts the scrambled numbers is not evidence.
        let chance_percent = percent_valid_in_numbering_plan(plan, &scrambled_values);
        if chance_percent + MARGIN_OVER_CHANCE_MIN <= valid_percent {
            best_percent = best_percent.max(Some(valid_percent));
        }
    }
    best_percent
}

/// Returns true if `text` could be a national phone number. This is a cheap filter before the
/// numbering plans are checked.
fn could_be_phone(text: &str) -> bool {
    text.len() <= 25
        && text.bytes().all(|b| b.is_ascii_digit() || b" ()+".contains(&b))
        && (7..=13).contains(&extract_digits(text).count())
}

fn extract_digits(text: &str) -> impl Iterator<Item = char> {
    text.chars().filter(char::is_ascii_digit)
}

/// Returns a control number with the same format and first digit, but different other digits. The
/// first digit is kept because all customer numbers may share it.
fn scramble_digits(text: &str) -> String {
    let first = text.find(|c: char| c.is_ascii_digit());
    let turned = |(at, c): (usize, char)| match c.to_digit(10) {
        Some(digit) if Some(at) != first => char::from_digit((digit + 4) % 10, 10),
        _ => Some(c),
    };
    text.char_indices().filter_map(turned).collect()
}

/// Returns the percentage of `values` that are valid in `plan`.
fn percent_valid_in_numbering_plan(plan: &Metadata, values: &[&str]) -> usize {
    values.iter().filter(|text| is_valid_in_numbering_plan(plan, text)).count() * 100
        / values.len().max(1)
}

/// Returns true if `text` is a mobile or fixed-line number in national format, or a mobile number
/// with its country code.
fn is_valid_in_numbering_plan(plan: &Metadata, text: &str) -> bool {
    let descriptors = plan.descriptors();
    let is_mobile = |number: &str| matches_phone_type_pattern(descriptors.mobile(), number);
    let is_fixed_line = |number: &str| matches_phone_type_pattern(descriptors.fixed_line(), number);

    let digits: String = extract_digits(text).collect();
    let country_code = plan.country_code().to_string();
    if let Some(number) = digits.strip_prefix(&country_code)
        && is_mobile(number)
    {
        return true;
    }

    // In many countries, a national number is written with a leading zero.
    if plan.national_prefix() != Some("0") {
        return is_mobile(&digits) || is_fixed_line(&digits);
    }
    if let Some(number) = digits.strip_prefix('0') {
        return is_mobile(number) || is_fixed_line(number);
    }

    // Long mobile numbers may omit the zero. Shorter ones are too easily confused with Unix
    // timestamps and the like.
    digits.len() >= UNPREFIXED_DIGITS_MIN && is_mobile(&digits)
}

fn matches_phone_type_pattern(sort: Option<&Descriptor>, number: &str) -> bool {
    let length = u16::try_from(number.len()).unwrap_or(u16::MAX);
    let sort = sort.filter(|sort| sort.possible_length().contains(&length));
    let found = sort.and_then(|sort| sort.national_number().find(number));
    found.is_some_and(|found| found.range() == (0..number.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_phone_percent(make: impl Fn(u64) -> String) -> Option<usize> {
        let mut state = 7_u64;
        let values: Vec<String> = (0..60)
            .map(|_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695);
                make(state >> 33)
            })
            .collect();
        let values: Vec<&str> = values.iter().map(String::as_str).collect();
        national_phone_percent(&values, |v| v.starts_with('+'))
    }

    #[test]
    fn phone_numbers_are_detected_by_national_numbering_plan() {
        // France, Britain, China: mobile telephones; the last with a code in brackets here and there.
        assert!(sample_phone_percent(|n| format!("06{:08}", n % 100_000_000)).is_some());
        assert!(
            sample_phone_percent(|n| format!("07{:02}{:07}", 40 + n % 8, n % 10_000_000)).is_some()
        );
        assert!(
            sample_phone_percent(|n| format!("1{}{:08}", 58 + n % 2, n % 100_000_000)).is_some()
        );
        let mixed = |n: u64| {
            let from = ["", "(86) ", "+86 "];
            let from = from.get(usize::try_from(n % 3).unwrap_or(0)).copied().unwrap_or_default();
            format!("{from}1{}{:08}", 58 + n % 2, n % 100_000_000)
        };
        assert!(sample_phone_percent(mixed).is_some());
    }

    #[test]
    fn ids_counters_and_timestamps_are_not_detected_as_phone_numbers() {
        // With a beginning of their own, random, counted up, seconds, with zeros before them, of a part with its place.
        assert_eq!(sample_phone_percent(|n| format!("2{:08}", n % 100_000_000)), None);
        assert_eq!(sample_phone_percent(|n| format!("{}", 1_000_000_000 + n * 4)), None);
        assert_eq!(sample_phone_percent(|n| format!("{}", 6_105_550_000 + n % 9_999)), None);
        assert_eq!(sample_phone_percent(|n| format!("{}", 1_600_000_000 + n % 163_000_000)), None);
        assert_eq!(sample_phone_percent(|n| format!("{:010}", n % 1_000_000)), None);
        assert_eq!(
            sample_phone_percent(|n| format!("{:03}-{:03}-{:02}", n % 1_000, n % 997, n % 97)),
            None
        );
        assert_eq!(
            sample_phone_percent(|n| format!("{:03} {:03} {:02}", n % 1_000, n % 997, n % 97)),
            None
        );
        assert_eq!(sample_phone_percent(|n| format!("{}-{}", 10_000 + n % 90_000, n % 999)), None);
        assert_eq!(sample_phone_percent(|n| format!("{:08}", n % 100_000_000)), None);
        assert_eq!(sample_phone_percent(|n| format!("{:09}", n % 1_000_000_000)), None);
    }
}
