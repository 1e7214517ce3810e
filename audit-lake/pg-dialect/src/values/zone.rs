//! Time zones, with PostgreSQL's names and rules.

use chrono::{DateTime, MappedLocalTime, Offset, TimeZone};
use chrono_tz::{TZ_VARIANTS, Tz};
use datafusion::error::Result;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::time::{DAY, HOUR, MINUTE, SECOND};
use crate::error::{INVALID_VALUE, pg_error, quote_for_error};

/// Time zone abbreviations accepted in input, each with its fixed UTC offset in hours.
const ABBREVIATIONS: [(&str, i64); 23] = [
    ("z", 0),
    ("zulu", 0),
    ("utc", 0),
    ("gmt", 0),
    ("wet", 0),
    ("bst", 1),
    ("cet", 1),
    ("met", 1),
    ("cest", 2),
    ("eet", 2),
    ("eest", 3),
    ("jst", 9),
    ("aest", 10),
    ("aedt", 11),
    ("est", -5),
    ("edt", -4),
    ("cst", -6),
    ("cdt", -5),
    ("mst", -7),
    ("mdt", -6),
    ("pst", -8),
    ("pdt", -7),
    ("hst", -10),
];
/// The exclusive upper bound on a UTC offset, in microseconds.
const UTC_OFFSET_MICROS_MAX: i64 = 16 * HOUR;

/// A time zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PgTimeZone {
    /// A zone of the IANA time zone database, such as `Europe/Berlin`.
    Named(#[serde(serialize_with = "write_name", deserialize_with = "read_name")] Tz),
    /// A fixed offset, in microseconds ahead of UTC.
    Fixed(i64),
}

fn write_name<S: Serializer>(zone: &Tz, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(zone.name())
}

fn read_name<'de, D: Deserializer<'de>>(from: D) -> Result<Tz, D::Error> {
    String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
}

impl PgTimeZone {
    /// Coordinated Universal Time.
    pub const UTC: Self = Self::Fixed(0);

    /// Parses a value of the `TimeZone` setting: a name such as `Europe/Berlin`, or a POSIX
    /// specification, where `UTC+2` is two hours behind UTC.
    pub fn from_setting(name: &str) -> Option<Self> {
        if name.eq_ignore_ascii_case("utc") {
            return Some(Self::UTC);
        }
        let alike =
            || TZ_VARIANTS.into_iter().find(|known| known.name().eq_ignore_ascii_case(name));
        if let Some(known) = name.parse().ok().or_else(alike) {
            return Some(Self::Named(known));
        }
        let behind = match name.strip_prefix('<') {
            Some(rest) => rest.split_once('>')?.1,
            None => name.trim_start_matches(|letter: char| letter.is_ascii_alphabetic()),
        };
        if behind.len() > 3 && !behind.contains(':') {
            return None;
        }
        parse_utc_offset(behind).map(|behind| Self::Fixed(-behind))
    }

    /// Parses a zone as `AT TIME ZONE` does, including abbreviations.
    pub(crate) fn parse(name: &str) -> Result<Self> {
        let short = ABBREVIATIONS.iter().find(|(short, _)| short.eq_ignore_ascii_case(name));
        let zone =
            short.map(|(_, hours)| Self::Fixed(hours * HOUR)).or_else(|| Self::from_setting(name));
        zone.ok_or_else(|| {
            pg_error(INVALID_VALUE, format!("time zone {} not recognized", quote_for_error(name)))
        })
    }

    /// Returns the name that DataFusion uses for this zone.
    pub fn datafusion_name(self) -> String {
        match self {
            Self::Named(zone) => zone.name().to_owned(),
            Self::UTC => "UTC".to_owned(),
            Self::Fixed(ahead) => {
                let sign = if ahead < 0 { '-' } else { '+' };
                format!("{sign}{:02}:{:02}", ahead.abs() / HOUR, ahead.abs() % HOUR / MINUTE)
            }
        }
    }

    /// Parses the result of [`Self::datafusion_name`].
    pub(crate) fn from_datafusion_name(name: &str) -> Option<Self> {
        parse_utc_offset(name).map(Self::Fixed).or_else(|| Self::from_setting(name))
    }

    /// Returns the UTC offset at an instant, in microseconds.
    pub(crate) fn utc_offset_at(self, moment: i64) -> i64 {
        match self {
            Self::Fixed(ahead) => ahead,
            Self::Named(zone) => {
                let moment =
                    DateTime::from_timestamp_micros(moment).unwrap_or_default().naive_utc();
                i64::from(zone.offset_from_utc_datetime(&moment).fix().local_minus_utc()) * SECOND
            }
        }
    }

    /// Returns the UTC offset if it is certain to be constant between the two `ends`. Relies on no
    /// zone changing its offset and changing it back within one day.
    pub(crate) fn utc_offset_if_constant_between(
        self,
        ends: impl FnOnce() -> Option<(i64, i64)>,
    ) -> Option<i64> {
        if let Self::Fixed(ahead) = self {
            return Some(ahead);
        }
        let (first, last) = ends().filter(|(first, last)| last.saturating_sub(*first) < DAY)?;
        Some(self.utc_offset_at(first)).filter(|ahead| *ahead == self.utc_offset_at(last))
    }

    /// Converts an instant to local time.
    pub(crate) fn to_local(self, moment: i64) -> i64 {
        moment.saturating_add(self.utc_offset_at(moment))
    }

    /// Converts local time to an instant. An ambiguous time resolves to its second occurrence. A
    /// skipped time uses the offset from before the transition.
    pub(crate) fn to_utc(self, local: i64) -> i64 {
        let Self::Named(zone) = self else { return local.saturating_sub(self.utc_offset_at(0)) };
        let shown = DateTime::from_timestamp_micros(local).unwrap_or_default().naive_utc();
        local.saturating_sub(match zone.offset_from_local_datetime(&shown) {
            MappedLocalTime::Single(offset) | MappedLocalTime::Ambiguous(_, offset) => {
                i64::from(offset.fix().local_minus_utc()) * SECOND
            }
            MappedLocalTime::None => self.utc_offset_at(local.saturating_sub(DAY)),
        })
    }
}

/// Parses an offset such as `+02`, `-0330` or `5:45:30` into microseconds.
pub(super) fn parse_utc_offset(text: &str) -> Option<i64> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    let parts: Vec<&str> = match digits.len() {
        3 | 4 if !digits.contains(':') => {
            <[&str; 2]>::from(digits.split_at_checked(digits.len() - 2)?).into()
        }
        _ => digits.split(':').collect(),
    };
    let part = |(part, unit): (&&str, i64)| {
        let number =
            part.parse::<u8>().ok().filter(|number| *number < 60 && !part.starts_with('+'))?;
        Some(i64::from(number) * unit)
    };
    let micros: i64 = parts.iter().zip([HOUR, MINUTE, SECOND]).map(part).sum::<Option<_>>()?;
    (parts.len() <= 3 && micros < UTC_OFFSET_MICROS_MAX).then_some(if text.starts_with('-') {
        -micros
    } else {
        micros
    })
}
