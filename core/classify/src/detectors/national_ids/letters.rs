//! Identity numbers that are recognized by their letters or separators.

use super::IdentityScheme;
use crate::detectors::checksums;
use crate::detectors::digits::{DigitSequence, is_valid_month_day, weighted_sum};
use crate::detectors::pattern::pattern;

pattern!(NINO, r"^[A-CEGHJ-PR-TW-Z][A-CEGHJ-NPR-TW-Z] ?\d{2} ?\d{2} ?\d{2} ?[A-D]$");
// Where two people would have the same number, digits are replaced by L to V.
pattern!(
    CODICE_FISCALE,
    r"^[A-Z]{6}[0-9L-NP-V]{2}[A-EHLMPRST][0-9L-NP-V]{2}[A-Z][0-9L-NP-V]{3}[A-Z]$"
);
pattern!(HETU, r"^\d{6}[-+A-FU-Y]\d{3}[0-9A-FHJ-NPR-Y]$");
pattern!(DASHED_10, r"^\d{6}-\d{4}$");
pattern!(DASHED_13, r"^\d{6}-[1-8]\d{6}$");
pattern!(PPS, r"^\d{7}[A-W][A-IW]?$");
pattern!(NRIC, r"^[STFG]\d{7}[A-Z]$");
pattern!(TAIWANESE, r"^[A-Z][1289]\d{8}$");
pattern!(CURP, r"^[A-Z][AEIOUX][A-Z]{2}\d{6}[HMX][A-Z]{5}[0-9A-Z]\d$");
pattern!(RUT, r"^\d{1,2}\.\d{3}\.\d{3}-[0-9Kk]$");
pattern!(AHV, r"^756\.\d{4}\.\d{4}\.\d{2}$");
pattern!(STEUER_RVNR, r"^\d{2}(0[1-9]|[12]\d|3[01]|[4-9]\d)(0[1-9]|1[0-2])\d{2}[A-Z]\d{3}$");

pub(super) const SCHEMES: [IdentityScheme; 15] = [
    IdentityScheme::for_text("British NINO", |v| NINO.matches(v)),
    IdentityScheme::for_text("Italian codice fiscale", is_codice_fiscale),
    IdentityScheme::for_text("Finnish henkilötunnus", is_finnish_hetu),
    IdentityScheme::for_text("Danish CPR", is_dashed_danish_cpr),
    IdentityScheme::for_text("Korean registration number", is_korean_id),
    IdentityScheme::for_text("Irish PPS number", is_irish_pps),
    IdentityScheme::for_text("Singaporean NRIC", is_singapore_nric),
    IdentityScheme::for_text("Taiwanese identity number", is_taiwanese_id),
    IdentityScheme::for_text("Mexican CURP", |v| CURP.matches(v)),
    IdentityScheme::for_text("Chilean RUT", is_chilean_rut),
    IdentityScheme::for_text("Swiss AHV number", is_swiss_ahv),
    IdentityScheme::for_text("German pension number", |v| STEUER_RVNR.matches(v)),
    IdentityScheme::for_text("French NIR", checksums::is_french_nir),
    IdentityScheme::for_text("Spanish DNI or NIE", checksums::is_spanish_dni),
    IdentityScheme::for_text("Chinese identity number", checksums::is_chinese_resident_id),
];

/// Returns the base-36 value of a digit or letter.
fn base36_value(character: char) -> u32 {
    character.to_digit(36).unwrap_or(0)
}

/// Returns the digits in `text`, ignoring other characters.
fn extract_digits(text: &str) -> Option<DigitSequence> {
    let only: String = text.chars().filter(char::is_ascii_digit).collect();
    DigitSequence::parse(&only)
}

/// Returns true if `text` is an Italian tax code with a valid check letter.
fn is_codice_fiscale(text: &str) -> bool {
    /// The checksum value of a character at an odd position, indexed from `0` or `A`.
    const ODD_VALUES: [u32; 26] = [
        1, 0, 5, 7, 9, 13, 15, 17, 19, 21, 2, 4, 18, 20, 11, 3, 6, 8, 12, 14, 16, 10, 22, 25, 24,
        23,
    ];
    /// The number of characters before the check letter.
    const BODY_LENGTH: usize = 15;
    /// The value of `A` in base 36.
    const LETTER_A: u32 = 10;

    let code = text.to_ascii_uppercase();
    if !CODICE_FISCALE.matches(&code) {
        return false;
    }

    let mut sum: u32 = 0;
    for (index, character) in code.chars().take(BODY_LENGTH).enumerate() {
        // Digits count from `0`, and letters from `A`.
        let mut ordinal = base36_value(character);
        if !character.is_ascii_digit() {
            ordinal = ordinal.saturating_sub(LETTER_A);
        }

        // Positions are numbered from one.
        let is_odd_position = index.is_multiple_of(2);
        if is_odd_position {
            sum += ODD_VALUES.get(ordinal as usize).copied().unwrap_or(0);
        } else {
            sum += ordinal;
        }
    }

    let check_letter = code.chars().last().map(base36_value);
    check_letter == Some(LETTER_A + sum % 26)
}

fn is_finnish_hetu(text: &str) -> bool {
    const CHECKS: &str = "0123456789ABCDEFHJKLMNPRSTUVWXY";
    let Some(digits) = text.get(..10).and_then(extract_digits) else { return false };
    let expected = CHECKS.chars().nth((digits.number_at(0, 9) % 31) as usize);
    HETU.matches(text)
        && is_valid_month_day(digits.number_at(2, 2), digits.number_at(0, 2))
        && text.chars().last() == expected
}

/// Checks only the date and the dash, because new numbers have no check digit.
fn is_dashed_danish_cpr(text: &str) -> bool {
    DASHED_10.matches(text)
        && extract_digits(text)
            .is_some_and(|d| is_valid_month_day(d.number_at(2, 2), d.number_at(0, 2)))
}

/// Checks only the date, the dash and the sex digit, because new numbers have no check digit.
fn is_korean_id(text: &str) -> bool {
    DASHED_13.matches(text)
        && extract_digits(text).is_some_and(|d| d.number_at(2, 2) <= 12 && d.number_at(4, 2) <= 31)
}

fn is_irish_pps(text: &str) -> bool {
    let Some(number) = text.get(..7).and_then(DigitSequence::parse) else { return false };
    let mut tail = text.chars().skip(7);
    let check = tail.next().map(base36_value);
    let second = tail.next();
    let second = match second {
        None | Some('W') => 0,
        Some(letter) => base36_value(letter).saturating_sub(9),
    };
    let sum = weighted_sum(number.as_slice(), &[8, 7, 6, 5, 4, 3, 2]) + second * 9;
    // W stands for 0, A for 1.
    let expected = if sum.is_multiple_of(23) { base36_value('W') } else { 9 + sum % 23 };
    PPS.matches(text) && check == Some(expected)
}

fn is_singapore_nric(text: &str) -> bool {
    let Some(number) = text.get(1..8).and_then(DigitSequence::parse) else { return false };
    if !NRIC.matches(text) {
        return false;
    }
    let offset = if text.starts_with(['T', 'G']) { 4 } else { 0 };
    let letters = if text.starts_with(['S', 'T']) { "JZIHGFEDCBA" } else { "XWUTRQPNMLK" };
    let sum = weighted_sum(number.as_slice(), &[2, 7, 6, 5, 4, 3, 2]) + offset;
    text.chars().last() == letters.chars().nth((sum % 11) as usize)
}

fn is_taiwanese_id(text: &str) -> bool {
    /// The letters, ordered by their numeric values, which start at 10.
    const LETTERS: &str = "ABCDEFGHJKLMNPQRSTUVXYWZIO";
    let Some(number) = text.get(1..).and_then(DigitSequence::parse) else { return false };
    let Some(letter) = text.chars().next().and_then(|c| LETTERS.find(c)) else { return false };
    let Ok(letter) = u32::try_from(letter + 10) else { return false };
    let sum = letter / 10
        + letter % 10 * 9
        + weighted_sum(number.as_slice(), &[8, 7, 6, 5, 4, 3, 2, 1, 1]);
    TAIWANESE.matches(text) && sum.is_multiple_of(10)
}

fn is_chilean_rut(text: &str) -> bool {
    let Some((body, check)) = text.rsplit_once('-') else { return false };
    let sum: u32 = body
        .chars()
        .rev()
        .filter_map(|c| c.to_digit(10))
        .zip([2, 3, 4, 5, 6, 7].into_iter().cycle())
        .map(|(digit, weight)| digit * weight)
        .sum();
    let expected = match 11 - sum % 11 {
        11 => "0".to_owned(),
        10 => "K".to_owned(),
        other => other.to_string(),
    };
    RUT.matches(text) && check.to_uppercase() == expected
}

/// Checks thirteen digits with an EAN-13 check digit. The dots distinguish the number from a
/// product code.
fn is_swiss_ahv(text: &str) -> bool {
    let sum = extract_digits(text).map(|d| {
        weighted_sum(d.as_slice(), &[1, 3, 1, 3, 1, 3, 1, 3, 1, 3, 1, 3, 1]).is_multiple_of(10)
    });
    AHV.matches(text) && sum == Some(true)
}

#[cfg(test)]
mod tests {
    #[test]
    fn all_patterns_compile() {
        for pattern in [
            &super::NINO,
            &super::CODICE_FISCALE,
            &super::HETU,
            &super::DASHED_10,
            &super::DASHED_13,
            &super::PPS,
            &super::NRIC,
            &super::TAIWANESE,
            &super::CURP,
            &super::RUT,
            &super::AHV,
            &super::STEUER_RVNR,
        ] {
            assert_eq!(pattern.source_if_invalid(), None);
        }
    }
}
