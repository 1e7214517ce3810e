//! Recognizes dates in text, and columns whose dates are distributed like birth dates.

use crate::detectors::pattern::pattern;

pattern!(ISO, r"^(\d{4})-\d{2}-\d{2}([ T]00:00(:00(\.0+)?)?([+-]\d{2}(:?\d{2})?|Z)?)?$");
pattern!(YEAR_LAST, r"^\d{1,2}[./-]\d{1,2}[./-](\d{4})$");
pattern!(MOMENT, r"^\d{4}-\d{2}-\d{2}[ T]\d{2}:\d{2}");

/// The earliest plausible birth year.
const BIRTH_YEAR_MIN: i32 = 1900;
/// The minimum range of a column of birth dates, in years. Business dates rarely span as many.
const BIRTH_SPREAD_YEARS_MIN: i32 = 20;
/// The latest median year of a column of birth dates. Business dates are more recent.
const BIRTH_MEDIAN_YEAR_MAX: i32 = 2002;
/// The minimum number of dates needed to assess their distribution.
const DATES_MIN: usize = 8;

/// Returns the year of `text` if it is a date without a time of day.
pub(crate) fn parse_date_year(text: &str) -> Option<i32> {
    let found = ISO.captures_iter(text).next().or_else(|| YEAR_LAST.captures_iter(text).next())?;
    found.get(1)?.as_str().parse().ok()
}

/// Returns true if `text` is a date or a timestamp.
pub(crate) fn is_date(text: &str) -> bool {
    parse_date_year(text).is_some() || MOMENT.matches(text)
}

/// Returns true if the dates are distributed like birth dates.
pub(crate) fn has_birth_date_distribution(values: &[&str]) -> bool {
    let mut years: Vec<i32> = values.iter().filter_map(|v| parse_date_year(v)).collect();
    years.sort_unstable();
    let (Some(first), Some(last)) = (years.first(), years.last()) else { return false };
    let median = years.get(years.len() / 2).copied().unwrap_or(i32::MAX);
    years.len() >= DATES_MIN
        && years.len() * 10 >= values.len() * 9
        && *first >= BIRTH_YEAR_MIN
        && last - first >= BIRTH_SPREAD_YEARS_MIN
        && median <= BIRTH_MEDIAN_YEAR_MAX
}
