//! The list of people who left, as personnel systems and Excel write it: a line each with the person, the day on which they left, and, where they came
//! back, that day.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::moment::{DAY_US, Moment, day_of, parts};

/// The day before Excel's day 1 as far as its calendar is right: it believes that there was a 29 February 1900.
const EXCEL_DAY_0: (i64, i64, i64) = (1899, 12, 30);
/// Excel's numbers of the days from 1982 to 2119: other numbers are no dates.
const EXCEL_DAYS: std::ops::Range<f64> = 30_000.0..80_000.0;

/// Somebody who left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leaver {
    /// As the list has them.
    pub person: String,
    /// The first moment at which they were gone.
    pub left: Moment,
    /// When they came back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub returned: Option<Moment>,
}

/// What is wrong with a list.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeaversError {
    /// Not a text.
    #[error("the list of leavers is no text in UTF-8; save it as `CSV UTF-8`")]
    Encoding,
    /// A line without a person or a day.
    #[error("line {0} of the leavers has no person and day; write `dana,2026-06-10`")]
    Line(usize),
    /// A day that can be read in two ways, or in none.
    #[error(
        "`{text}` in line {line} of the leavers is no date that can be told for certain; write 2026-06-10"
    )]
    Date {
        /// Which line.
        line: usize,
        /// What it says.
        text: String,
    },
    /// A return before leaving.
    #[error("line {0} of the leavers has somebody come back before they left")]
    Order(usize),
}

/// Reads a list. Who is only said to have left on a day was there until its end.
pub fn parse(bytes: &[u8]) -> Result<Vec<Leaver>, LeaversError> {
    let text = std::str::from_utf8(bytes).map_err(|_| LeaversError::Encoding)?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let first = text.lines().next().unwrap_or_default();
    let separator = [';', '\t'].into_iter().find(|c| first.contains(*c)).unwrap_or(',');
    let mut leavers = Vec::new();
    for (line, row) in (1..).zip(text.lines()).filter(|(_, row)| !row.trim().is_empty()) {
        let cells = cells(row, separator);
        let cell = |at: usize| cells.get(at).map(|cell| cell.trim()).filter(|c| !c.is_empty());
        let date = |text: &str, ends: bool| {
            date(text, ends).ok_or_else(|| LeaversError::Date { line, text: text.to_owned() })
        };
        let (Some(person), Some(left)) = (cell(0), cell(1)) else {
            return Err(LeaversError::Line(line));
        };
        // Titles have no digits, and every date has.
        if line == 1 && !left.contains(|c: char| c.is_ascii_digit()) {
            continue;
        }
        let left = date(left, true)?;
        let returned = cell(2).map(|text| date(text, false)).transpose()?;
        if returned.is_some_and(|returned| returned < left) {
            return Err(LeaversError::Order(line));
        }
        leavers.push(Leaver { person: person.to_owned(), left, returned });
    }
    Ok(leavers)
}

/// The cells of a line of CSV; a quoted one may hold separators and doubled quotes.
fn cells(row: &str, separator: char) -> Vec<String> {
    let (mut cells, mut cell, mut quoted) = (Vec::new(), String::new(), false);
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

/// A date; `ends`: a day without a time means its end.
fn date(text: &str, ends: bool) -> Option<Moment> {
    let (day, clock) = parts(text).or_else(|| dotted(text)).or_else(|| of_excel(text))?;
    let rest = clock.unwrap_or(if ends { DAY_US } else { 0 });
    Some(Moment::at(day.saturating_add(rest)))
}

/// `10.06.2026`: with dots the day comes first everywhere. With slashes nobody can tell.
fn dotted(text: &str) -> Option<(i64, Option<i64>)> {
    let mut parts = text.split('.').map(|part| part.parse::<i64>().ok());
    let (day, month, year) = (parts.next()??, parts.next()??, parts.next()??);
    (parts.next().is_none() && year > 999).then(|| day_of(year, month, day))?.map(|at| (at, None))
}

/// `46183`, or `46183.375` with a time.
fn of_excel(text: &str) -> Option<(i64, Option<i64>)> {
    let days: f64 = text.parse().ok()?;
    if !EXCEL_DAYS.contains(&days) {
        return None;
    }
    let (year, month, day) = EXCEL_DAY_0;
    #[allow(clippy::cast_possible_truncation)] // within the range above
    let (whole, rest) = (days.trunc() as i64, (days.fract() * 86_400.0).round() as i64);
    let at = day_of(year, month, day)? + whole * DAY_US;
    Some((at, (rest > 0).then_some(rest * 1_000_000)))
}

/// What a person is known by, whoever writes it.
fn key(name: &str) -> String {
    let name = name.trim_matches(' ').to_lowercase();
    name.strip_prefix("user:").unwrap_or(&name).to_owned()
}

/// The leavers by person. Of somebody who left more than once the last time counts.
#[derive(Debug, Default)]
pub(crate) struct Gone<'l>(BTreeMap<String, &'l Leaver>);

impl<'l> Gone<'l> {
    pub(crate) fn of(leavers: &'l [Leaver], before: Moment) -> Self {
        let mut gone = Self::default();
        for leaver in leavers.iter().filter(|leaver| leaver.left < before) {
            let known = gone.0.entry(key(&leaver.person)).or_insert(leaver);
            if leaver.left > known.left {
                *known = leaver;
            }
        }
        gone
    }

    /// When this principal left, if it is a person of the list.
    pub(crate) fn find(&self, principal: &str) -> Option<&'l Leaver> {
        principal.starts_with("user:").then(|| self.0.get(&key(principal)).copied())?
    }

    /// People of the list whom none of these principals is.
    pub(crate) fn unknown<'p>(&self, principals: impl Iterator<Item = &'p str>) -> Vec<String> {
        let known: Vec<String> = principals.map(key).collect();
        let is_unknown = |(name, _): &(&String, &&Leaver)| !known.contains(name);
        self.0.iter().filter(is_unknown).map(|(_, leaver)| leaver.person.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Vec<String> {
        let shown = |leaver: Leaver| {
            let back = leaver.returned.map(|at| format!(" back {}", at.short()));
            format!("{} {}{}", leaver.person, leaver.left.short(), back.unwrap_or_default())
        };
        parse(text.as_bytes()).expect("a list").into_iter().map(shown).collect()
    }

    #[test]
    fn lists_come_as_they_come() {
        let plain = "dana,2026-06-10\n\nadam,2026-06-10 09:00\n";
        assert_eq!(read(plain), ["dana 2026-06-11", "adam 2026-06-10 09:00"]);
        let excel =
            "\u{feff}Name;Left;Back\r\n\"Smith; Jo\";10.06.2026;\r\nuser:eve;46183;46200.5\r\n";
        assert_eq!(
            read(excel),
            ["Smith; Jo 2026-06-11", "user:eve 2026-06-11 back 2026-06-27 12:00"]
        );
        assert_eq!(read(""), [""; 0]);
    }

    #[test]
    fn what_cannot_be_told_is_refused() {
        for (text, error) in [
            ("dana,06/10/2026", "`06/10/2026` in line 1"),
            ("dana,2026-06-10\neve,soon2", "`soon2` in line 2"),
            ("dana", "line 1"),
            ("dana,2026-06-10,2026-06-01", "line 1 of the leavers has somebody come back"),
        ] {
            let refused = parse(text.as_bytes()).expect_err(text).to_string();
            assert!(refused.contains(error), "{refused}");
        }
        assert_eq!(parse(b"dana\xff"), Err(LeaversError::Encoding));
    }

    #[test]
    fn people_are_found_however_they_are_written() {
        let leavers =
            parse(b"DANA,2026-06-10\nuser:dana,2026-03-01\nnobody,2026-06-10").expect("a list");
        let gone = Gone::of(&leavers, Moment::at(i64::MAX));
        let dana = gone.find("user:dana").expect("known");
        assert_eq!(dana.left.short(), "2026-06-11", "the last time counts");
        assert_eq!(gone.find("agent:dana"), None, "another one");
        assert_eq!(gone.unknown(["user:dana"].into_iter()), ["nobody"]);
    }
}
