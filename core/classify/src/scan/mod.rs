//! Finds sensitive values in bytes. This is the second layer of protection, for free text and
//! unclassified columns.
//!
//! The scanner makes one pass and does not allocate. It skips most bytes with a lookup table, and
//! runs a detector only at a trigger byte (`@`, a digit, `$`, …) or a known token prefix.

mod mail;
mod network;
mod number;
mod secret;
mod versions;

use std::ops::Range;

use aho_corasick::{AhoCorasick, MatchKind, packed};

use crate::detectors::tokens;
use crate::detectors::tokens::NO_SEPARATOR_FORMATS;
use crate::tags::DataCategory;

/// A sensitive value found in text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanMatch {
    /// The category of the value.
    pub kind: DataCategory,
    /// The byte range of the value.
    pub range: Range<usize>,
}

/// A scanner for sensitive values in text. Build it once and share it between threads.
#[derive(Debug)]
pub struct Scanner {
    literals: LiteralSearcher,
}

/// The searcher for token prefixes. It uses SIMD where available.
#[derive(Debug)]
enum LiteralSearcher {
    Vectors(packed::Searcher),
    Automaton(AhoCorasick),
    /// The fallback if neither searcher could be built: every position is tested.
    None,
}

/// Prefixes of secrets that contain no trigger byte and are not a specific service's tokens.
const GENERIC_SECRET_PREFIXES: [&str; 5] =
    ["eyJ", "{SSHA", "earer ", "assword is ", "assword was "];

/// Returns all literals in index order.
fn all_secret_prefixes() -> impl Iterator<Item = &'static str> {
    GENERIC_SECRET_PREFIXES.into_iter().chain(NO_SEPARATOR_FORMATS.iter().map(|token| token.prefix))
}

impl Default for Scanner {
    fn default() -> Self {
        Self::new()
    }
}

impl Scanner {
    /// Creates a scanner for all categories.
    #[must_use]
    pub fn new() -> Self {
        let vectors = packed::Config::new()
            .match_kind(packed::MatchKind::LeftmostFirst)
            .builder()
            .extend(all_secret_prefixes())
            .build();
        let literals = match vectors {
            Some(vectors) => LiteralSearcher::Vectors(vectors),
            None => AhoCorasick::builder()
                .match_kind(MatchKind::LeftmostFirst)
                .build(all_secret_prefixes())
                .map_or(LiteralSearcher::None, LiteralSearcher::Automaton),
        };
        Self { literals }
    }

    /// Returns the non-overlapping matches in `text`, in order.
    #[must_use]
    pub fn find<'a>(&'a self, text: &'a [u8]) -> ScanMatches<'a> {
        ScanMatches {
            scanner: self,
            text,
            offset: 0,
            literal: NextLiteral::Unknown,
            previous_end: 0,
        }
    }

    /// Returns the offset and index of the first literal at or after `from`.
    fn find_secret_prefix(&self, text: &[u8], from: usize) -> Option<(usize, usize)> {
        match &self.literals {
            LiteralSearcher::Vectors(searcher) => searcher
                .find_in(text, (from..text.len()).into())
                .map(|found| (found.start(), found.pattern().as_usize())),
            LiteralSearcher::Automaton(automaton) => automaton
                .find(aho_corasick::Input::new(text).range(from..text.len()))
                .map(|found| (found.start(), found.pattern().as_usize())),
            LiteralSearcher::None => (from..text.len()).find_map(|start| {
                let rest = text.get(start..)?;
                let number = all_secret_prefixes().position(|l| rest.starts_with(l.as_bytes()))?;
                Some((start, number))
            }),
        }
    }
}

/// The cached result of the search for the next literal.
#[derive(Debug, Clone, Copy)]
enum NextLiteral {
    Unknown,
    At(usize, usize),
    None,
}

/// An iterator over the matches in one text.
#[derive(Debug)]
pub struct ScanMatches<'a> {
    scanner: &'a Scanner,
    text: &'a [u8],
    /// The offset of the next byte to examine.
    offset: usize,
    literal: NextLiteral,
    /// The end of the previous match. The next match cannot start before it.
    previous_end: usize,
}

/// The class of a byte, which selects the detectors to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TriggerByte {
    Nothing,
    Digit,
    At,
    Dollar,
    Colon,
    Equals,
    Dash,
    Plus,
    Dot,
    Underscore,
}

const fn build_trigger_table() -> [TriggerByte; 256] {
    let mut table = [TriggerByte::Nothing; 256];
    let mut digit = b'0' as usize;
    while digit <= b'9' as usize {
        table[digit] = TriggerByte::Digit;
        digit += 1;
    }
    table[b'@' as usize] = TriggerByte::At;
    table[b'$' as usize] = TriggerByte::Dollar;
    table[b':' as usize] = TriggerByte::Colon;
    table[b'=' as usize] = TriggerByte::Equals;
    table[b'-' as usize] = TriggerByte::Dash;
    table[b'+' as usize] = TriggerByte::Plus;
    table[b'.' as usize] = TriggerByte::Dot;
    table[b'_' as usize] = TriggerByte::Underscore;
    table
}

static TRIGGER_BYTE_TABLE: [TriggerByte; 256] = build_trigger_table();

fn trigger_for_byte(byte: u8) -> TriggerByte {
    TRIGGER_BYTE_TABLE.get(usize::from(byte)).copied().unwrap_or(TriggerByte::Nothing)
}

/// The number of bytes tested at once.
const STEP_BYTES: usize = 8;

/// Returns a word in which every byte is `byte`.
const fn repeat_byte_in_u64(byte: u8) -> u64 {
    u64::from_ne_bytes([byte; STEP_BYTES])
}

/// Sets the high bit of each byte of `word` that is in `$`..=`@` or is `_`. This covers all trigger
/// bytes and little ordinary text.
fn trigger_candidate_mask(word: u64) -> u64 {
    let low = word & repeat_byte_in_u64(0x7f);
    let from_dollar = low + repeat_byte_in_u64(0x80 - b'$');
    let beyond_at = low + repeat_byte_in_u64(0x7f - b'@');
    let no_underscore = (low ^ repeat_byte_in_u64(b'_')) + repeat_byte_in_u64(0x7f);
    ((from_dollar & !beyond_at) | !no_underscore) & !word & repeat_byte_in_u64(0x80)
}

/// Returns the offset of the first trigger byte at or after `from`.
fn find_next_trigger_byte(text: &[u8], from: usize) -> Option<usize> {
    let mut at = from;
    while let Some(step) = text.get(at..).and_then(|rest| rest.first_chunk::<STEP_BYTES>()) {
        let mut mask = trigger_candidate_mask(u64::from_le_bytes(*step));
        while mask != 0 {
            let place = mask.trailing_zeros() as usize / 8;
            if step.get(place).is_some_and(|b| trigger_for_byte(*b) != TriggerByte::Nothing) {
                return Some(at + place);
            }
            mask &= mask - 1;
        }
        at += STEP_BYTES;
    }
    let rest = text.get(at..)?;
    rest.iter().position(|b| trigger_for_byte(*b) != TriggerByte::Nothing).map(|place| at + place)
}

/// The result of running the detectors at one position.
enum ScanStep {
    /// No match. Scanning resumes at this offset.
    On(usize),
    Found(DataCategory, Range<usize>),
}

impl Iterator for ScanMatches<'_> {
    type Item = ScanMatch;

    fn next(&mut self) -> Option<ScanMatch> {
        loop {
            let literal = self.next_secret_prefix();
            let limit = literal.map_or(self.text.len(), |(start, _)| start);
            let ahead = self.text.get(..limit).unwrap_or_default();
            let look = match find_next_trigger_byte(ahead, self.offset) {
                Some(at) => self.match_at_trigger_byte(at),
                None => {
                    let (start, number) = literal?;
                    self.literal = NextLiteral::Unknown;
                    self.match_at_secret_prefix(start, number)
                }
            };

            match look {
                ScanStep::On(at) => self.offset = at,
                ScanStep::Found(kind, range) => {
                    self.offset = range.end;
                    self.previous_end = range.end;
                    return Some(ScanMatch { kind, range });
                }
            }
        }
    }
}

impl ScanMatches<'_> {
    fn next_secret_prefix(&mut self) -> Option<(usize, usize)> {
        let stale = matches!(self.literal, NextLiteral::At(start, _) if start < self.offset);
        if stale || matches!(self.literal, NextLiteral::Unknown) {
            self.literal = match self
                .scanner
                .find_secret_prefix(self.text, self.offset.min(self.text.len()))
            {
                Some((start, number)) => NextLiteral::At(start, number),
                None => NextLiteral::None,
            };
        }
        match self.literal {
            NextLiteral::At(start, number) => Some((start, number)),
            _ => None,
        }
    }

    /// Looks for sensitive data around the byte at offset `at`.
    ///
    /// The scan stops only at "trigger" bytes that such data must contain, such as the `@` of an
    /// e-mail address. The byte selects which detectors run. Returns `Found` with the first match,
    /// or `On` with the offset at which scanning resumes.
    fn match_at_trigger_byte(&self, at: usize) -> ScanStep {
        let text = self.text;
        let byte = text.get(at).copied().unwrap_or(0);

        // A match can start before its trigger byte, but it must not overlap the previous match.
        let earliest_start = self.previous_end;
        let detected = match trigger_for_byte(byte) {
            // A run of digits is examined, or skipped, as a whole.
            TriggerByte::Digit => {
                let length = number::digit_run_length(text, at);
                if number::can_digit_run_start_match(text, at, length) {
                    return number::match_at_digits(text, at, length, earliest_start);
                }
                return ScanStep::On(at + length);
            }
            TriggerByte::At => secret::match_url_password(text, at, earliest_start)
                .or_else(|| mail::match_email(text, at, earliest_start)),
            TriggerByte::Dollar => secret::match_password_hash(text, at),
            TriggerByte::Colon => network::match_mac_or_ipv6(text, at, earliest_start)
                .or_else(|| secret::match_assigned_secret(text, at)),
            TriggerByte::Equals => {
                secret::match_token(text, at, earliest_start, &tokens::EQUALS_SIGN_FORMATS)
                    .or_else(|| secret::match_assigned_secret(text, at))
            }
            TriggerByte::Dash => network::match_dashed_mac(text, at, earliest_start)
                .or_else(|| secret::match_secret_at_dash(text, at, earliest_start)),
            TriggerByte::Dot => secret::match_token(text, at, earliest_start, &tokens::DOT_FORMATS),
            TriggerByte::Underscore => secret::match_secret_at_underscore(text, at, earliest_start),
            TriggerByte::Plus => number::match_international_phone(text, at),
            TriggerByte::Nothing => None,
        };

        match detected {
            Some((kind, range)) => ScanStep::Found(kind, range),
            None => ScanStep::On(at + 1),
        }
    }

    fn match_at_secret_prefix(&self, start: usize, number: usize) -> ScanStep {
        let found = secret::match_secret_at_prefix(self.text, start, number);
        found.map_or(ScanStep::On(start + 1), |(kind, range)| ScanStep::Found(kind, range))
    }
}

/// Returns the byte before `at`, if any.
fn byte_before(text: &[u8], at: usize) -> Option<u8> {
    text.get(at.checked_sub(1)?).copied()
}

/// Returns true if `byte` is an ASCII word character. Other scripts are excluded because many put
/// no space between a word and a number.
fn is_word_byte(byte: Option<u8>) -> bool {
    byte.is_some_and(|b| b.is_ascii_alphanumeric() || b == b'_')
}

/// Returns true if a word in the `distance` bytes before `at` starts with one of `words`, ignoring
/// case.
fn has_keyword_before(text: &[u8], at: usize, distance: usize, words: &[&str]) -> bool {
    let first = at.saturating_sub(distance);
    let ahead = text.get(first..at).unwrap_or_default();
    let mut inside = byte_before(text, first).is_some_and(|b| b.is_ascii_alphabetic());
    ahead.iter().enumerate().any(|(place, byte)| {
        let starts = byte.is_ascii_alphabetic() && !inside;
        inside = byte.is_ascii_alphabetic();
        let rest = ahead.get(place..).unwrap_or_default();
        starts
            && words.iter().any(|word| {
                rest.get(..word.len()).is_some_and(|w| w.eq_ignore_ascii_case(word.as_bytes()))
            })
    })
}

type DetectorMatch = Option<(DataCategory, Range<usize>)>;
