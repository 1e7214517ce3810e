//! Parses termination lists as exported by HR systems and Excel: one line per person, with the last day and an optional
//! return date.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::moment::{DAY_US, Moment, date_to_micros, parse_date_and_time};

/// Excel's day 0, adjusted for its nonexistent 29 February 1900.
const EXCEL_DAY_0: (i64, i64, i64) = (1899, 12, 30);
/// Excel's serial numbers for 1982 to 2119. Other numbers are not accepted as dates.
const EXCEL_SERIAL_RANGE: std::ops::Range<f64> = 30_000.0..80_000.0;

/// A terminated employee or contractor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leaver {
    /// The name as written in the list.
    pub person: String,
    /// The time from which the person should have no access.
    pub left_at: Moment,
    /// The time of rehiring, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub returned: Option<Moment>,
}

/// An error parsing a termination list.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeaversError {
    /// The file is not UTF-8.
    #[error("the termination list is not UTF-8; save it as `CSV UTF-8`")]
    Encoding,
    /// A line lacks a user or a date.
    #[error("line {0} of the termination list needs a user and a date, such as `dana,2026-06-10`")]
    Line(usize),
    /// A date is invalid or ambiguous.
    #[error(
        "`{text}` in line {line} of the termination list is invalid or ambiguous; use a date such as 2026-06-10"
    )]
    Date {
        /// The line number.
        line: usize,
        /// The date as written.
        text: String,
    },
    /// A return date precedes the termination.
    #[error("line {0} of the termination list has a return date before the termination")]
    Order(usize),
}

/// Parses a termination list in CSV format. Each line has a person, a termination date and an
/// optional return date. A termination date without a time means the end of that day.
pub fn parse(bytes: &[u8]) -> Result<Vec<Leaver>, LeaversError> {
    const BYTE_ORDER_MARK: char = '\u{feff}';

    let decoded = std::str::from_utf8(bytes).map_err(|_| LeaversError::Encoding)?;
    let text = decoded.strip_prefix(BYTE_ORDER_MARK).unwrap_or(decoded);

    // The first line shows which separator the file uses.
    let first_row = text.lines().next().unwrap_or_default();
    let separator = [';', '\t'].into_iter().find(|sign| first_row.contains(*sign)).unwrap_or(',');

    let mut leavers = Vec::new();
    for (line, row) in (1..).zip(text.lines()) {
        if row.trim().is_empty() {
            continue;
        }

        let cells = split_csv_line(row, separator);
        let mut values = cells.iter().map(|cell| cell.trim());
        let person = values.next().unwrap_or_default();
        let termination_date = values.next().unwrap_or_default();
        let return_date = values.next().unwrap_or_default();
        if person.is_empty() || termination_date.is_empty() {
            return Err(LeaversError::Line(line));
        }

        // Unlike a date, the title of a column has no digits.
        let is_header = line == 1 && !termination_date.contains(|c: char| c.is_ascii_digit());
        if !is_header {
            leavers.push(parse_leaver(line, person, termination_date, return_date)?);
        }
    }

    Ok(leavers)
}

/// Parses the cells of line number `line`. `return_date` is empty if the person has not returned.
fn parse_leaver(
    line: usize,
    person: &str,
    termination_date: &str,
    return_date: &str,
) -> Result<Leaver, LeaversError> {
    const END_OF_DAY: bool = true;
    const START_OF_DAY: bool = false;
    let invalid = |text: &str| LeaversError::Date { line, text: text.to_owned() };

    let left_at =
        parse_date(termination_date, END_OF_DAY).ok_or_else(|| invalid(termination_date))?;
    if return_date.is_empty() {
        return Ok(Leaver { person: person.to_owned(), left_at, returned: None });
    }

    let returned_at = parse_date(return_date, START_OF_DAY).ok_or_else(|| invalid(return_date))?;
    if returned_at < left_at {
        return Err(LeaversError::Order(line));
    }
    Ok(Leaver { person: person.to_owned(), left_at, returned: Some(returned_at) })
}

/// Splits a CSV line. Quoted cells may contain separators and doubled quotes.
fn split_csv_line(row: &str, separator: char) -> Vec<String> {
    let mut cells = Vec::new();
    let mut cell = String::new();
    let mut quoted = false;
    let mut letters = row.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '"' if quoted && letters.next_if_eq(&'"').is_some() => cell.push('"'),
            '"' => quoted = !quoted,
            c if c == separator && !quoted => cells.push(std::mem::take(&mut cell)),
            c => cell.push(c),
        }
    }
    cells.push(cell);
    cells
}

/// Parses a date. If `ends` is true, a date without a time means the end of the day.
fn parse_date(text: &str, ends: bool) -> Option<Moment> {
    let (day, clock) = parse_date_and_time(text)
        .or_else(|| parse_dotted_date(text))
        .or_else(|| parse_excel_date(text))?;
    let rest = clock.unwrap_or(if ends { DAY_US } else { 0 });
    Some(Moment::from_micros(day.saturating_add(rest)))
}

/// Parses `10.06.2026`. Dotted dates always start with the day; dates with slashes are ambiguous.
fn parse_dotted_date(text: &str) -> Option<(i64, Option<i64>)> {
    let mut parts = text.split('.').map(|part| part.parse::<i64>().ok());
    let day = parts.next()??;
    let month = parts.next()??;
    let year = parts.next()??;
    (parts.next().is_none() && year > 999)
        .then(|| date_to_micros(year, month, day))?
        .map(|at| (at, None))
}

/// Parses an Excel serial number such as `46183` or `46183.375`.
fn parse_excel_date(text: &str) -> Option<(i64, Option<i64>)> {
    let days: f64 = text.parse().ok()?;
    if !EXCEL_SERIAL_RANGE.contains(&days) {
        return None;
    }
    let (year, month, day) = EXCEL_DAY_0;
    #[allow(clippy::cast_possible_truncation)] // within the range above
    let whole = days.trunc() as i64;
    let rest = (days.fract() * 86_400.0).round() as i64;
    let at = date_to_micros(year, month, day)? + whole * DAY_US;
    Some((at, (rest > 0).then_some(rest * 1_000_000)))
}

/// Normalizes a user name for comparison.
fn normalize_user_name(name: &str) -> String {
    let name = name.trim_matches(' ').to_lowercase();
    name.strip_prefix("user:").unwrap_or(&name).to_owned()
}

/// Terminations by user name. Only a person's latest termination counts.
#[derive(Debug, Default)]
pub(crate) struct LeaverIndex<'l>(BTreeMap<String, &'l Leaver>);

impl<'l> LeaverIndex<'l> {
    pub(crate) fn from_leavers(leavers: &'l [Leaver], before: Moment) -> Self {
        let mut gone = Self::default();
        for leaver in leavers.iter().filter(|leaver| leaver.left_at < before) {
            let known = gone.0.entry(normalize_user_name(&leaver.person)).or_insert(leaver);
            if leaver.left_at > known.left_at {
                *known = leaver;
            }
        }
        gone
    }

    /// Returns the termination of this principal, if any.
    pub(crate) fn find(&self, principal: &str) -> Option<&'l Leaver> {
        principal
            .starts_with("user:")
            .then(|| self.0.get(&normalize_user_name(principal)).copied())?
    }

    /// Returns the listed people who match none of these principals.
    pub(crate) fn leavers_without_principal<'p>(
        &self,
        principals: impl Iterator<Item = &'p str>,
    ) -> Vec<String> {
        let known: Vec<String> = principals.map(normalize_user_name).collect();
        let is_unknown = |(name, _): &(&String, &&Leaver)| !known.contains(name);
        self.0.iter().filter(is_unknown).map(|(_, leaver)| leaver.person.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_and_format(text: &str) -> Vec<String> {
        let shown = |leaver: Leaver| {
            let back = leaver.returned.map(|at| format!(" back {}", at.short()));
            format!("{} {}{}", leaver.person, leaver.left_at.short(), back.unwrap_or_default())
        };
        parse(text.as_bytes()).expect("a list").into_iter().map(shown).collect()
    }

    #[test]
    fn leaver_lists_parse_from_plain_and_excel_csv() {
        let plain = "dana,2026-06-10\n\nadam,2026-06-10 09:00\n";
        assert_eq!(parse_and_format(plain), ["dana 2026-06-11", "adam 2026-06-10 09:00"]);
        let excel =
            "\u{feff}Name;Left;Back\r\n\"Smith; Jo\";10.06.2026;\r\nuser:eve;46183;46200.5\r\n";
        assert_eq!(
            parse_and_format(excel),
            ["Smith; Jo 2026-06-11", "user:eve 2026-06-11 back 2026-06-27 12:00"]
        );
        assert_eq!(parse_and_format(""), [""; 0]);
    }

    #[test]
    fn leaver_lists_with_ambiguous_dates_or_bad_rows_are_rejected() {
        for (text, error) in [
            ("dana,06/10/2026", "`06/10/2026` in line 1"),
            ("dana,2026-06-10\neve,soon2", "`soon2` in line 2"),
            ("dana", "line 1"),
            ("dana,2026-06-10,2026-06-01", "line 1 of the termination list has a return date"),
        ] {
            let refused = parse(text.as_bytes()).expect_err(text).to_string();
            assert!(refused.contains(error), "{refused}");
        }
        assert_eq!(parse(b"dana\xff"), Err(LeaversError::Encoding));
    }

    #[test]
    fn leaver_lookup_ignores_case_and_user_prefix_and_uses_the_latest_date() {
        let leavers =
            parse(b"DANA,2026-06-10\nuser:dana,2026-03-01\nnobody,2026-06-10").expect("a list");
        let gone = LeaverIndex::from_leavers(&leavers, Moment::from_micros(i64::MAX));
        let dana = gone.find("user:dana").expect("known");
        assert_eq!(dana.left_at.short(), "2026-06-11", "the last time counts");
        assert_eq!(gone.find("agent:dana"), None, "another one");
        assert_eq!(gone.leavers_without_principal(["user:dana"].into_iter()), ["nobody"]);
    }
}
