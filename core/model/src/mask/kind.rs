//! Masking methods and their syntax in policies.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The maximum number of characters that `partial` shows at each end.
const SHOWN_CHARACTERS_MAX: u8 = 32;
/// The minimum length of a `hash`, in hexadecimal characters. Shorter hashes would collide in
/// joins.
pub const HASH_CHARACTERS_MIN: u8 = 8;
/// The maximum length of a `hash`, in hexadecimal characters: a full HMAC-SHA-256.
pub const HASH_CHARACTERS_MAX: u8 = 64;
/// The default length of a `hash`, in hexadecimal characters. No common digest has it, so a stored hash is recognized.
const HASH_CHARACTERS_DEFAULT: u8 = 30;
/// The maximum `noise`, in percent.
const NOISE_PERCENT_MAX: u8 = 100;
/// The maximum `shift`, in days.
const SHIFT_DAYS_MAX: u16 = 3_660;
/// The maximum number of paths in a `json` mask.
const JSON_PATHS_MAX: usize = 16;
/// The maximum number of keys in one path of a `json` mask.
const JSON_DEPTH_MAX: usize = 8;
/// The maximum length of a key that a mask can show, in bytes.
const KEY_BYTES_MAX: usize = 48;
/// The maximum number of sensitive keys that are remembered for one column.
const SENSITIVE_KEYS_MAX: usize = 2_000;

/// The keys that the classifier has seen in the JSON documents of a sensitive column.
///
/// Each key is a path with dots between its steps, such as `items.*.sku`. The step `*` stands for the elements of an array.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DocumentKeys {
    /// The paths of the strings, numbers and Booleans that are harmless.
    pub harmless: BTreeSet<String>,
    /// The paths at or below which a sample had sensitive data. They can be data themselves, so they stay on the edge.
    #[serde(skip)]
    pub sensitive: BTreeSet<String>,
}

impl DocumentKeys {
    /// The step that stands for the elements of an array.
    pub const ELEMENT: &str = "*";
    /// The maximum number of harmless keys of one column.
    pub const HARMLESS_MAX: usize = 100;
    /// The maximum number of steps in a path.
    pub const STEPS_MAX: usize = 5;

    /// Returns true if no key is harmless.
    #[must_use]
    pub fn has_no_harmless_key(&self) -> bool {
        self.harmless.is_empty()
    }

    /// Returns true if `key` can be a step of a path.
    #[must_use]
    pub fn is_plain_key(key: &str) -> bool {
        key.len() <= KEY_BYTES_MAX
            && key.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
            && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-'))
    }

    /// Returns true if a mask can show `path`. At most one of its steps leads into an array, which bounds the mask's size.
    #[must_use]
    pub fn is_valid_path(path: &str) -> bool {
        path.split('.').count() <= Self::STEPS_MAX
            && path.matches(Self::ELEMENT).count() <= 1
            && path.split('.').all(|step| step == Self::ELEMENT || Self::is_plain_key(step))
    }

    /// Returns the path one `step` below `parent`. The path of the whole document is empty.
    #[must_use]
    pub fn child_path(parent: &str, step: &str) -> String {
        if parent.is_empty() { step.to_owned() } else { format!("{parent}.{step}") }
    }

    /// Returns the step that leads from `parent` towards `path`, or `None` if `path` is not below `parent`.
    #[must_use]
    pub fn step_below<'p>(parent: &str, path: &'p str) -> Option<&'p str> {
        let rest = match parent {
            "" => path,
            _ => path.strip_prefix(parent)?.strip_prefix('.')?,
        };
        rest.split('.').next()
    }

    /// Adds the keys of another sample. A key that was sensitive in either sample is not harmless, so that a writer
    /// cannot uncover it by adding harmless rows.
    pub fn merge(&mut self, other: &Self) {
        if self.sensitive.len() < SENSITIVE_KEYS_MAX {
            self.sensitive.extend(other.sensitive.iter().cloned());

            let room = Self::HARMLESS_MAX.saturating_sub(self.harmless.len());
            let added: Vec<String> =
                other.harmless.difference(&self.harmless).take(room).cloned().collect();
            self.harmless.extend(added);
        }

        for hidden in self.sensitive.iter().chain(&other.sensitive) {
            self.harmless.retain(|path| path != hidden && Self::step_below(hidden, path).is_none());
        }
    }
}

/// A masking method. Every method preserves the column's type and leaves NULL as NULL. A method
/// that does not support the column's type falls back to redaction.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MaskKind {
    /// A placeholder of the column's type in the format of the real data (`***-**-****` for an
    /// SSN).
    Redact,
    /// NULL, whatever the value was.
    Null,
    /// Leaves part of a string visible.
    Partial(VisiblePart),
    /// A keyed hash: equal values stay equal, so that they can be joined and counted.
    Hash {
        /// The length of the hash of a string, in hexadecimal characters.
        characters: u8,
    },
    /// Replaces digits with digits and letters with letters, based on a key and the whole value.
    Token,
    /// The lower bound of the range that contains the value.
    Bucket(BucketSize),
    /// Changes a number by a fraction that is derived from a key and the value.
    Noise {
        /// The maximum change in either direction.
        percent: u8,
    },
    /// Shifts a date by an offset that is derived from a key and the value.
    Shift {
        /// The maximum offset in either direction.
        days: u16,
    },
    /// Some or all values inside a JSON document.
    Json {
        /// The paths to mask. If empty, every string, number and boolean is masked.
        paths: BTreeSet<Vec<String>>,
    },
    /// A JSON document with only its harmless keys.
    HarmlessKeys {
        /// The keys, as in [`DocumentKeys::harmless`]. A rule names none: they come from the column's classification.
        keys: BTreeSet<String>,
    },
    /// SQL text without its literals and comments. Policy cannot name this kind: Writ uses it for `pg_stat_activity.query`.
    SqlText,
}

/// The part of a string that a `partial` mask leaves visible.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VisiblePart {
    /// Characters at both ends.
    Ends {
        /// The number of leading characters.
        first: u8,
        /// The number of trailing characters.
        last: u8,
    },
    /// The domain of an e-mail address.
    Domain,
}

/// The size of the ranges of a `bucket` mask.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BucketSize {
    /// Numeric ranges of this width.
    Multiple(u32),
    /// Dates of one week.
    Week,
    /// Dates of one month.
    Month,
    /// Dates of one quarter.
    Quarter,
    /// Dates of one year.
    Year,
    /// Dates of one decade.
    Decade,
}

impl BucketSize {
    /// Returns the unit's name for `date_trunc`, or `None` for numeric ranges.
    #[must_use]
    pub fn unit(&self) -> Option<&'static str> {
        Some(match self {
            Self::Multiple(_) => return None,
            Self::Week => "week",
            Self::Month => "month",
            Self::Quarter => "quarter",
            Self::Year => "year",
            Self::Decade => "decade",
        })
    }
}

impl MaskKind {
    /// Returns a mask that hides everything that either mask hides. Different methods reveal
    /// different information, so their combination reveals nothing.
    #[must_use]
    pub fn combine(self, other: Self) -> Self {
        match (self, other) {
            (Self::Null, _) | (_, Self::Null) => Self::Null,
            (one, two) if one == two => one,
            (Self::HarmlessKeys { keys: one }, Self::HarmlessKeys { keys: two }) => {
                Self::showing_keys(&one & &two)
            }
            _ => Self::Redact,
        }
    }

    /// Returns the mask that shows only these harmless keys of a document. Without keys, it redacts.
    #[must_use]
    pub fn showing_keys(keys: BTreeSet<String>) -> Self {
        if keys.is_empty() { Self::Redact } else { Self::HarmlessKeys { keys } }
    }

    /// Whether the mask needs the mask key.
    #[must_use]
    pub fn needs_mask_key(&self) -> bool {
        match self {
            Self::Hash { .. } | Self::Token | Self::Noise { .. } | Self::Shift { .. } => true,
            Self::Redact
            | Self::Null
            | Self::Partial(_)
            | Self::Bucket(_)
            | Self::Json { .. }
            | Self::HarmlessKeys { .. }
            | Self::SqlText => false,
        }
    }
}

/// An error in the syntax of a mask.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MaskKindError {
    /// The mask kind is unknown.
    #[error(
        "{0:?} is not a mask kind; write \"redact\", \"null\", \"partial(F,L)\", \"partial(domain)\", \"hash\", \
         \"token\", \"bucket(N)\", \"bucket(year)\", \"noise(P)\", \"shift(D)\", \"json(a.b, c)\" or \"harmless-keys\""
    )]
    Unknown(String),
    /// The parameters are invalid for the mask kind.
    #[error("{kind} does not take ({parameters}); {expected}")]
    Parameters {
        /// The kind.
        kind: &'static str,
        /// The parameters as written.
        parameters: String,
        /// A hint that describes the valid syntax.
        expected: String,
    },
}

impl FromStr for MaskKind {
    type Err = MaskKindError;

    /// Parses `name` or `name(parameters)`, such as `redact` or `shift(30)`.
    fn from_str(text: &str) -> Result<Self, MaskKindError> {
        let unknown_mask = || MaskKindError::Unknown(text.to_owned());
        let (name, parenthesized) = match text.trim().split_once('(') {
            None => (text.trim(), None),
            Some((name, after_name)) => {
                let inside = after_name.strip_suffix(')').ok_or_else(unknown_mask)?;
                (name.trim_end(), Some(inside))
            }
        };
        let has_parameters = parenthesized.is_some();
        let parameters = parenthesized.unwrap_or_default();

        match name {
            // These masks take no parameters.
            "redact" | "null" | "token" | "harmless-keys" if has_parameters => {
                Err(MaskKindError::Parameters {
                    kind: if name == "token" { "token" } else { "this mask" },
                    parameters: parameters.to_owned(),
                    expected: format!("write {name:?} alone"),
                })
            }
            "redact" => Ok(Self::Redact),
            "null" => Ok(Self::Null),
            "token" => Ok(Self::Token),
            "harmless-keys" => Ok(Self::HarmlessKeys { keys: BTreeSet::new() }),

            // These masks have a default for their parameters.
            "hash" if has_parameters => {
                let characters = parse_bounded_number(
                    "hash",
                    parameters,
                    HASH_CHARACTERS_MIN,
                    HASH_CHARACTERS_MAX,
                    "characters",
                )?;
                Ok(Self::Hash { characters })
            }
            "hash" => Ok(Self::Hash { characters: HASH_CHARACTERS_DEFAULT }),
            "json" if has_parameters => parse_json_mask(parameters),
            "json" => Ok(Self::Json { paths: BTreeSet::new() }),

            // For these masks, missing parameters are the same as empty parentheses.
            "partial" => parse_partial_mask(parameters),
            "bucket" => parse_bucket_size(parameters).map(Self::Bucket),
            "noise" => {
                let percent =
                    parse_bounded_number("noise", parameters, 1, NOISE_PERCENT_MAX, "percent")?;
                Ok(Self::Noise { percent })
            }
            "shift" => {
                let days = parse_bounded_number("shift", parameters, 1, SHIFT_DAYS_MAX, "days")?;
                Ok(Self::Shift { days })
            }
            _ => Err(unknown_mask()),
        }
    }
}

fn parse_bounded_number<N: FromStr + PartialOrd + Copy + fmt::Display>(
    kind: &'static str,
    inside: &str,
    min: N,
    max: N,
    unit: &str,
) -> Result<N, MaskKindError> {
    let number = inside.trim().parse().ok().filter(|n: &N| *n >= min && *n <= max);
    number.ok_or_else(|| MaskKindError::Parameters {
        kind,
        parameters: inside.to_owned(),
        expected: format!("write {kind}(N) with N from {min} to {max} {unit}"),
    })
}

fn parse_partial_mask(inside: &str) -> Result<MaskKind, MaskKindError> {
    if inside.trim() == "domain" {
        return Ok(MaskKind::Partial(VisiblePart::Domain));
    }
    let ends = inside.split_once(',').and_then(|(first, last)| {
        let first = first.trim().parse::<u8>().ok()?;
        let last = last.trim().parse::<u8>().ok()?;
        let fits = first <= SHOWN_CHARACTERS_MAX && last <= SHOWN_CHARACTERS_MAX;
        (fits && first + last > 0).then_some(VisiblePart::Ends { first, last })
    });
    ends.map(MaskKind::Partial).ok_or_else(|| MaskKindError::Parameters {
        kind: "partial",
        parameters: inside.to_owned(),
        expected: format!(
            "write partial(F,L) with the number of leading and trailing characters to show (up to {SHOWN_CHARACTERS_MAX} each, not both 0), or partial(domain)"
        ),
    })
}

fn parse_bucket_size(inside: &str) -> Result<BucketSize, MaskKindError> {
    Ok(match inside.trim() {
        "week" => BucketSize::Week,
        "month" => BucketSize::Month,
        "quarter" => BucketSize::Quarter,
        "year" => BucketSize::Year,
        "decade" => BucketSize::Decade,
        other => match other.parse() {
            // A multiple of 1 would mask no whole number.
            Ok(multiple @ 2..) => BucketSize::Multiple(multiple),
            _ => {
                return Err(MaskKindError::Parameters {
                    kind: "bucket",
                    parameters: inside.to_owned(),
                    expected: "write bucket(N) with N from 2 for numbers, or bucket(week), bucket(month), \
                               bucket(quarter), bucket(year) or bucket(decade) for dates"
                        .to_owned(),
                });
            }
        },
    })
}

fn parse_json_mask(inside: &str) -> Result<MaskKind, MaskKindError> {
    let name = |n: &str| {
        let plain = |b: u8| b.is_ascii_alphanumeric() || b == b'_' || b == b'-';
        (!n.is_empty() && n.bytes().all(plain)).then(|| n.to_owned())
    };
    let path = |p: &str| p.trim().split('.').map(name).collect::<Option<Vec<_>>>();
    let paths: Option<BTreeSet<Vec<String>>> = inside.split(',').map(path).collect();
    paths
        .filter(|paths| {
            paths.len() <= JSON_PATHS_MAX && paths.iter().all(|p| p.len() <= JSON_DEPTH_MAX)
        })
        .map(|paths| MaskKind::Json { paths })
        .ok_or_else(|| MaskKindError::Parameters {
            kind: "json",
            parameters: inside.to_owned(),
            expected: format!(
                "write json(a.b, c) with up to {JSON_PATHS_MAX} paths of up to {JSON_DEPTH_MAX} names of \
                 letters, digits, _ and -, or json for every value"
            ),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mask_kinds_parse_from_policy_syntax() {
        let ends = |first, last| MaskKind::Partial(VisiblePart::Ends { first, last });
        let paths = |p: &[&[&str]]| MaskKind::Json {
            paths: p.iter().map(|p| p.iter().map(|n| (*n).to_owned()).collect()).collect(),
        };
        for (text, kind) in [
            ("redact", MaskKind::Redact),
            (" null ", MaskKind::Null),
            ("partial(0,4)", ends(0, 4)),
            ("partial( 2 , 0 )", ends(2, 0)),
            ("partial(domain)", MaskKind::Partial(VisiblePart::Domain)),
            ("hash", MaskKind::Hash { characters: 30 }),
            ("hash(11)", MaskKind::Hash { characters: 11 }),
            ("token", MaskKind::Token),
            ("bucket(10)", MaskKind::Bucket(BucketSize::Multiple(10))),
            ("bucket(decade)", MaskKind::Bucket(BucketSize::Decade)),
            ("noise(5)", MaskKind::Noise { percent: 5 }),
            ("shift(30)", MaskKind::Shift { days: 30 }),
            ("json", paths(&[])),
            ("json(a.b, c)", paths(&[&["a", "b"], &["c"]])),
        ] {
            assert_eq!(text.parse(), Ok(kind), "{text}");
        }
    }

    #[test]
    fn invalid_mask_kinds_are_rejected_with_a_syntax_hint() {
        let deep = format!("json({})", ["a"; JSON_DEPTH_MAX + 1].join("."));
        for text in [
            "",
            "blur",
            "partial",
            "partial(0,0)",
            "partial(4)",
            "partial(-1,4)",
            "partial(33,0)",
            "partial(0,4",
            "hash(7)",
            "hash(65)",
            "hash()",
            "token(3)",
            "null()",
            "bucket",
            "bucket(1)",
            "bucket(0)",
            "bucket(day)",
            "noise",
            "noise(0)",
            "noise(101)",
            "shift(0)",
            "shift(99999)",
            "json()",
            "json(a..b)",
            "json(a.'b')",
            &deep,
        ] {
            let error = text.parse::<MaskKind>().expect_err(text).to_string();
            assert!(error.contains("write"), "{error}");
        }
    }

    #[test]
    fn a_key_that_was_sensitive_in_any_sample_is_not_harmless() {
        let paths = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        let mut keys = DocumentKeys { harmless: paths("a b.c bc"), sensitive: paths("to") };
        keys.merge(&DocumentKeys { harmless: paths("a new to"), sensitive: paths("b") });
        assert_eq!(keys.harmless, paths("a bc new"));

        let stored = serde_json::to_string(&keys).expect("JSON");
        assert_eq!(stored, r#"{"harmless":["a","bc","new"]}"#);
    }

    #[test]
    fn combining_different_mask_kinds_gives_redact_or_null() {
        let kind = |text: &str| text.parse::<MaskKind>().expect("a kind");
        for (one, two, both) in [
            ("hash", "hash", "hash"),
            ("hash", "null", "null"),
            ("redact", "token", "redact"),
            ("partial(0,4)", "partial(4,0)", "redact"),
            ("partial(0,4)", "partial(0,2)", "redact"),
        ] {
            assert_eq!(kind(one).combine(kind(two)), kind(both), "{one} {two}");
            assert_eq!(kind(two).combine(kind(one)), kind(both), "{two} {one}");
        }
    }
}
