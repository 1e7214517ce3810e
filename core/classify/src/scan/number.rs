//! Finds phone, card, account and identity numbers in text, starting at their first digit.

use super::{
    DetectorMatch, ScanStep, byte_before, has_keyword_before, is_word_byte, secret, versions,
};
use crate::detectors::{checksums, national_ids};
use crate::tags::DataCategory;

/// The maximum length of a run of digits that can match.
const DIGIT_RUN_MAX: usize = 19;
/// The maximum length of an identity number, in bytes.
const NATIONAL_ID_BYTES_MAX: usize = 18;

/// Returns the number of consecutive digits at `at`.
pub(super) fn digit_run_length(text: &[u8], at: usize) -> usize {
    text.get(at..).unwrap_or_default().iter().take_while(|b| b.is_ascii_digit()).count()
}

/// Returns the end offset if digit groups of the given `lengths` begin at `start`, with separators
/// that `sign` accepts.
fn match_digit_groups(
    text: &[u8],
    start: usize,
    lengths: &[usize],
    sign: impl Fn(usize, u8) -> bool,
) -> Option<usize> {
    let mut at = start;
    for (place, length) in lengths.iter().enumerate() {
        if place > 0 {
            if !sign(place - 1, *text.get(at)?) {
                return None;
            }
            at += 1;
        }
        if digit_run_length(text, at) != *length {
            return None;
        }
        at += length;
    }
    Some(at)
}

/// Returns true if `start..end` is not part of a longer token. Commas and slashes count as list
/// separators.
fn is_standalone_token(text: &[u8], start: usize, end: usize) -> bool {
    let joined = |sign: Option<u8>, next: Option<u8>| {
        matches!(sign, Some(b'-' | b'.')) && next.is_some_and(|b| b.is_ascii_digit())
    };
    let earlier = start.checked_sub(2).and_then(|at| text.get(at).copied());
    !is_word_byte(byte_before(text, start))
        && !is_word_byte(text.get(end).copied())
        && !joined(byte_before(text, start), earlier)
        && byte_before(text, start) != Some(b'-')
        && text.get(end) != Some(&b'-')
        && !joined(text.get(end).copied(), text.get(end + 1).copied())
}

fn slice_as_str(text: &[u8], start: usize, end: usize) -> Option<&str> {
    std::str::from_utf8(text.get(start..end)?).ok()
}

/// Returns true if a match could start with the `length` digits at `at`. The adjacent bytes rule
/// out most runs.
pub(super) fn can_digit_run_start_match(text: &[u8], at: usize, length: usize) -> bool {
    let after_letter =
        byte_before(text, at).map(|b| (b.is_ascii_uppercase(), b.is_ascii_lowercase()));
    match (after_letter, text.get(at + length)) {
        (Some((_, true)), _) => false,
        (Some((true, _)), _) => length >= 2,
        (_, Some(b'.')) => true,
        (_, Some(b'-' | b' ' | b')' | b'/')) if text.get(at) == Some(&b'0') => {
            length <= DIGIT_RUN_MAX
        }
        (_, Some(b'-' | b' ' | b')' | b'+' | b'/' | b'A'..=b'Z')) => {
            matches!(length, 3..=DIGIT_RUN_MAX)
        }
        _ => matches!(length, 8..=DIGIT_RUN_MAX),
    }
}

/// Looks for a value, such as a card number, that starts with the run of `length` digits at offset
/// `start`. A match may include letters before the digits, back to the offset `floor`.
///
/// Returns `Found` with the match, or `On` with the offset after the digits, where scanning
/// resumes.
pub(super) fn match_at_digits(text: &[u8], start: usize, length: usize, floor: usize) -> ScanStep {
    let end = start + length;
    let follows_letter = byte_before(text, start).is_some_and(|byte| byte.is_ascii_alphabetic());

    // The number of digits and the byte after them select the detectors.
    let detected = match (length, text.get(end)) {
        // Some identity numbers start with letters.
        _ if follows_letter => match_letter_prefixed_id(text, start, length, floor),

        // Many long numbers pass the card checksum by chance, so a keyword is also required.
        (13..=DIGIT_RUN_MAX, _) => {
            let card = match_card(text, start, end);
            if card.is_some() && secret::has_card_keyword_before(text, start) { card } else { None }
        }

        // A short run before a separator may be the first group of a longer number, as in
        // `123-45-6789` or `10.0.0.1`.
        (3..=7, Some(b'-' | b' ' | b'.' | b')' | b'+' | b'/' | b'A'..=b'F'))
        | (1..=2, Some(b'.')) => match_grouped_number(text, start, length)
            .or_else(|| match_national_phone(text, start, length)),
        (1..=2, _) => match_national_phone(text, start, length),

        // Some identity numbers end with a check letter.
        (8, Some(b'A'..=b'Z' | b'-')) => match_spanish_dni(text, start),
        (7, Some(b'A'..=b'W')) => match_national_id(text, start),

        // A bare run of this length counts as a phone number only near a keyword.
        (8..=12, _) => match_phone_by_keyword(text, start, end),
        _ => None,
    };

    match detected {
        Some((kind, range)) => ScanStep::Found(kind, range),
        None => ScanStep::On(end),
    }
}

/// Matches a number that is written in groups of digits.
fn match_grouped_number(text: &[u8], at: usize, length: usize) -> DetectorMatch {
    match length {
        1..=3 if text.get(at + length) == Some(&b'.') => {
            match_ipv4(text, at).or_else(|| match_national_id(text, at))
        }
        3 => match_ssn(text, at).or_else(|| match_american_phone(text, at)),
        4 => match_grouped_card(text, at),
        6 => match_national_id(text, at),
        _ => None,
    }
}

fn match_ssn(text: &[u8], at: usize) -> DetectorMatch {
    let end = match_digit_groups(text, at, &[3, 2, 4], |_, sign| sign == b'-')?;
    let number = slice_as_str(text, at, end)?;
    (is_standalone_token(text, at, end) && crate::detectors::formats::is_ssn(number))
        .then_some((DataCategory::NationalId, at..end))
}

/// Matches a North American phone number whose three-digit area code is at offset `area_code`.
fn match_american_phone(text: &[u8], area_code: usize) -> DetectorMatch {
    // An area code never starts with 0 or 1.
    if !matches!(text.get(area_code), Some(b'2'..=b'9')) {
        return None;
    }

    let has_bracket = byte_before(text, area_code) == Some(b'(');
    let (start, end) = if has_bracket {
        (area_code - 1, end_of_bracketed_phone(text, area_code)?)
    } else {
        (area_code, end_of_punctuated_phone(text, area_code)?)
    };

    // The number must not be part of a longer token. A hyphen may precede it, as in `1-415-…`.
    let has_clean_start = has_bracket
        || is_standalone_token(text, area_code, end)
        || byte_before(text, area_code) == Some(b'-');
    let next_byte = text.get(end).copied();
    let has_clean_end = !is_word_byte(next_byte) && next_byte != Some(b'-');
    if !has_clean_start || !has_clean_end {
        return None;
    }

    Some((DataCategory::Phone, start..end))
}

/// Returns the end offset of a number of the form `(415) 555-2671`.
fn end_of_bracketed_phone(text: &[u8], area_code: usize) -> Option<usize> {
    let bracket = area_code + 3;
    if text.get(bracket) != Some(&b')') {
        return None;
    }

    let gap = byte_run_length(text, bracket, b") ").min(2);
    match_digit_groups(text, bracket + gap, &[3, 4], |_, separator| {
        matches!(separator, b'-' | b'.' | b' ')
    })
}

/// Returns the end offset of a number of the form `415-555-2671`, `415.555.2671` or `415 555-2671`.
fn end_of_punctuated_phone(text: &[u8], area_code: usize) -> Option<usize> {
    let first_separator = text.get(area_code + 3).copied()?;
    let end = match_digit_groups(text, area_code, &[3, 3, 4], |index, separator| {
        separator == first_separator || (index == 1 && separator == b'-')
    })?;

    // Three groups with spaces are as likely something else.
    let second_separator = text.get(area_code + 7).copied();
    let is_punctuated = matches!(first_separator, b'-' | b'.') || second_separator == Some(b'-');
    is_punctuated.then_some(end)
}

/// Returns the number of consecutive bytes at `at` that are in `of`.
fn byte_run_length(text: &[u8], at: usize, of: &[u8]) -> usize {
    text.get(at..).unwrap_or_default().iter().take_while(|b| of.contains(b)).count()
}

/// Keywords that precede a phone number.
const PHONE_WORDS: [&str; 9] =
    ["phone", "tel", "mobile", "cell", "call", "telefon", "handy", "fax", "whatsapp"];
/// The maximum distance between the keyword and the number, in bytes.
const PHONE_WORD_DISTANCE: usize = 14;

/// Matches a grouped phone number without a `+`, whose first group has `length` digits and is at
/// offset `start`. It needs either a keyword or a distinctive format.
fn match_national_phone(text: &[u8], start: usize, length: usize) -> DetectorMatch {
    let (end, digit_count) = scan_separated_digits(text, start);
    if !(9..=17).contains(&digit_count) || !is_standalone_token(text, start, end) {
        return None;
    }
    if is_grouped_like_date(text, start, digit_count) {
        return None;
    }

    let is_phone = has_national_phone_format(text, start, length, digit_count)
        || (digit_count <= 13
            && has_keyword_before(text, start, PHONE_WORD_DISTANCE, &PHONE_WORDS));
    if !is_phone {
        return None;
    }

    // An opening bracket is part of the number.
    let match_start = if byte_before(text, start) == Some(b'(') { start - 1 } else { start };
    Some((DataCategory::Phone, match_start..end))
}

/// Returns true if the digits at offset `start` begin with groups of these lengths.
fn starts_with_groups(text: &[u8], start: usize, lengths: &[usize]) -> bool {
    let any_separator = |_, _| true;
    match_digit_groups(text, start, lengths, any_separator).is_some()
}

/// Returns true if the number at offset `start` is five pairs of digits, as in `01 23 45 67 89`.
fn is_five_pairs(text: &[u8], start: usize, digit_count: usize) -> bool {
    digit_count == 10 && starts_with_groups(text, start, &[2; 5])
}

/// Returns true if the number at offset `start` begins like `2026-07-01` or `01.07.2026`.
fn is_grouped_like_date(text: &[u8], start: usize, digit_count: usize) -> bool {
    !is_five_pairs(text, start, digit_count)
        && (starts_with_groups(text, start, &[4, 2, 2])
            || starts_with_groups(text, start, &[2, 2, 4]))
}

/// Returns true if the number at offset `start` has a dialing prefix, and is grouped like a phone
/// number.
fn has_national_phone_format(
    text: &[u8],
    start: usize,
    first_group_length: usize,
    digit_count: usize,
) -> bool {
    // A hyphen after the first group is not distinctive, because part and lot numbers have one.
    let is_spaced = matches!(text.get(start + first_group_length), Some(b' ' | b'/' | b')'));
    match text.get(start..).unwrap_or_default() {
        // These digits continue an earlier number.
        _ if follows_digit_group(text, start) => false,
        // The international prefix, as in `0049 30 123456`.
        [b'0', b'0', b'1'..=b'9', ..] => is_spaced && digit_count >= 11,
        // A national prefix in brackets, as in `(0)30 123456`.
        [b'0', b')', ..] => digit_count <= 12,
        // A national prefix, as in `01 23 45 67 89` or `030 1234567`.
        [b'0', b'1'..=b'9', ..] => {
            is_five_pairs(text, start, digit_count)
                || (is_spaced && first_group_length >= 3 && matches!(digit_count, 10 | 11))
        }
        _ => false,
    }
}

/// Returns true if only one byte separates `start` from an earlier digit.
fn follows_digit_group(text: &[u8], start: usize) -> bool {
    start.checked_sub(2).and_then(|offset| text.get(offset)).is_some_and(u8::is_ascii_digit)
}

fn match_phone_by_keyword(text: &[u8], at: usize, end: usize) -> DetectorMatch {
    let named = has_keyword_before(text, at, PHONE_WORD_DISTANCE, &PHONE_WORDS);
    (named && is_standalone_token(text, at, end)).then_some((DataCategory::Phone, at..end))
}

/// Returns the end offset and digit count of a sequence of digits and separators.
fn scan_separated_digits(text: &[u8], start: usize) -> (usize, usize) {
    let mut at = start;
    let mut digits = 0;
    let mut end = start;
    while let Some(byte) = text.get(at) {
        if byte.is_ascii_digit() {
            digits += 1;
            end = at + 1;
        } else if !matches!(byte, b' ' | b'-' | b'.' | b'/' | b'(' | b')') || at > end + 1 {
            break;
        }
        at += 1;
    }
    (end, digits)
}

/// Matches an international phone number that starts with the `+` at `at`.
pub(super) fn match_international_phone(text: &[u8], at: usize) -> DetectorMatch {
    if !text.get(at + 1).is_some_and(|b| matches!(b, b'1'..=b'9'))
        || is_word_byte(byte_before(text, at))
    {
        return None;
    }
    // A phone number has at most fifteen digits. Digits after a space may belong to the next number
    // in the text.
    let (end, digits) = scan_separated_digits(text, at + 1);
    if (8..=15).contains(&digits) && !is_word_byte(text.get(end).copied()) {
        return Some((DataCategory::Phone, at..end));
    }
    let single = at + 1 + digit_run_length(text, at + 1);
    ((9..=16).contains(&(single - at)) && !is_word_byte(text.get(single).copied()))
        .then_some((DataCategory::Phone, at..single))
}

fn match_card(text: &[u8], start: usize, end: usize) -> DetectorMatch {
    let number = slice_as_str(text, start, end)?;
    (is_standalone_token(text, start, end) && checksums::is_card_number(number))
        .then_some((DataCategory::Card, start..end))
}

/// Matches a card number written in groups. The format is distinctive, so no keyword is required.
fn match_grouped_card(text: &[u8], at: usize) -> DetectorMatch {
    let sign = text.get(at + 4).copied().filter(|sign| matches!(sign, b' ' | b'-'))?;
    let same = |_: usize, s: u8| s == sign;
    let lengths: [&[usize]; 3] = [&[4, 4, 4, 4], &[4, 6, 5], &[4, 6, 4]];
    lengths.iter().find_map(|lengths| {
        let end = match_digit_groups(text, at, lengths, same)?;
        match_card(text, at, end)
    })
}

/// Matches an IPv4 address. One octet must exceed 99, which excludes most version numbers.
fn match_ipv4(text: &[u8], at: usize) -> DetectorMatch {
    let mut end = at;
    let mut largest = 0_u32;
    for place in 0..4 {
        if place > 0 {
            if text.get(end) != Some(&b'.') {
                return None;
            }
            end += 1;
        }
        let length = digit_run_length(text, end);
        let octet: u32 =
            slice_as_str(text, end, end + length)?.parse().ok().filter(|octet| *octet < 256)?;
        if length > 3 {
            return None;
        }
        largest = largest.max(octet);
        end += length;
    }

    let is_address =
        largest > 99 && is_standalone_token(text, at, end) && !versions::is_version(text, at..end);
    is_address.then_some((DataCategory::Ip, at..end))
}

/// Matches a Spanish DNI: eight digits and a check letter.
fn match_spanish_dni(text: &[u8], at: usize) -> DetectorMatch {
    let end = at + 8 + usize::from(text.get(at + 8) == Some(&b'-')) + 1;
    let number = slice_as_str(text, at, end)?;
    let letter = number.ends_with(|c: char| c.is_ascii_uppercase());
    (letter && is_standalone_token(text, at, end) && checksums::is_spanish_dni(number))
        .then_some((DataCategory::NationalId, at..end))
}

/// Matches an identity number with distinctive separators or letters.
fn match_national_id(text: &[u8], at: usize) -> DetectorMatch {
    let rest = text.get(at..)?;
    let rest = rest.get(..NATIONAL_ID_BYTES_MAX).unwrap_or(rest);
    let part = |b: &u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'+');
    let length = rest.iter().position(|b| !part(b)).unwrap_or(rest.len());
    let length = length
        - rest.get(..length)?.iter().rev().take_while(|b| !b.is_ascii_alphanumeric()).count();
    let end = at + length;
    let number = slice_as_str(text, at, end)?;
    let marked = number.contains(|c: char| !c.is_ascii_digit());
    (marked
        && is_standalone_token(text, at, end)
        && national_ids::is_distinctive_national_id(number))
    .then_some((DataCategory::NationalId, at..end))
}

/// Matches a value with letters before its digits, such as an IBAN or a British or Italian identity
/// number.
fn match_letter_prefixed_id(text: &[u8], at: usize, length: usize, floor: usize) -> DetectorMatch {
    let ahead = text.get(floor..at)?;
    let letters = ahead.iter().rev().take_while(|b| b.is_ascii_uppercase()).count();
    let start = at - letters;
    if is_word_byte(byte_before(text, start)) {
        return None;
    }
    match (letters, length) {
        (2, 2..) => match_iban(text, start).or_else(|| match_british_nino(text, start)),
        (6, 2) => match_fixed_length_id(text, start, 16),
        (1, 7) => match_fixed_length_id(text, start, 9),
        (1, 9) => match_fixed_length_id(text, start, 10),
        (4, 6) => match_fixed_length_id(text, start, 18),
        _ => None,
    }
}

fn match_british_nino(text: &[u8], start: usize) -> DetectorMatch {
    [9, 13].into_iter().find_map(|length| match_fixed_length_id(text, start, length))
}

fn match_fixed_length_id(text: &[u8], start: usize, length: usize) -> DetectorMatch {
    let number = slice_as_str(text, start, start + length)?;
    let ends = !is_word_byte(text.get(start + length).copied());
    (ends && national_ids::is_distinctive_national_id(number))
        .then_some((DataCategory::NationalId, start..start + length))
}

/// Matches an IBAN, with or without spaces.
fn match_iban(text: &[u8], start: usize) -> DetectorMatch {
    let length = checksums::iban_length(text.get(start..start + 2)?)?;
    let mut at = start;
    let mut taken = 0;
    let mut compact = [0_u8; checksums::IBAN_BYTES_MAX];
    while taken < length {
        match text.get(at) {
            Some(byte) if byte.is_ascii_alphanumeric() => {
                *compact.get_mut(taken)? = *byte;
                taken += 1;
            }
            Some(b' ') if taken > 0 && taken % 4 == 0 => {}
            _ => return None,
        }
        at += 1;
    }
    let right = checksums::passes_iban_checksum(compact.get(..length)?);
    (right && !is_word_byte(text.get(at).copied())).then_some((DataCategory::Iban, start..at))
}
