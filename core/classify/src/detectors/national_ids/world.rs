//! Non-European identity numbers that consist of digits only.

use super::IdentityScheme;
use crate::detectors::digits::{DigitSequence, is_valid_month_day, passes_luhn, weighted_sum};

pub(super) const SCHEMES: [IdentityScheme; 8] = [
    IdentityScheme::for_digits("Brazilian CPF", 11, is_brazilian_cpf),
    IdentityScheme::for_digits("Indian Aadhaar", 12, is_aadhaar),
    IdentityScheme::for_digits("Turkish identity number", 11, is_turkish_id),
    IdentityScheme::for_digits("South African identity number", 13, is_south_african_id),
    IdentityScheme::for_digits("Thai identity number", 13, is_thai_id),
    IdentityScheme::for_grouped_digits("Canadian SIN", 9, is_canadian_sin),
    IdentityScheme::for_grouped_digits("Australian tax file number", 9, is_australian_id),
    IdentityScheme::for_grouped_digits("Ukrainian tax number", 10, is_ukrainian_id),
];

/// Returns true if `text` is a valid Brazilian CPF, written as `000.000.000-00`.
pub(super) fn is_formatted_cpf(text: &str) -> bool {
    let sign_at = |place: usize| text.as_bytes().get(place).copied();
    text.len() == 14
        && (sign_at(3), sign_at(7), sign_at(11)) == (Some(b'.'), Some(b'.'), Some(b'-'))
        && DigitSequence::parse(text).is_some_and(|digits| is_brazilian_cpf(&digits))
}

fn is_brazilian_cpf(digits: &DigitSequence) -> bool {
    let Some([first, rest @ ..]) = digits.as_array::<11>() else { return false };
    let all = digits.as_slice();
    let check = |weights: &[u32]| weighted_sum(all, weights) * 10 % 11 % 10;
    let ninth = all.get(9).copied();
    let tenth = all.get(10).copied();
    // Eleven identical digits pass the checksum but are never issued.
    rest.iter().any(|digit| digit != first)
        && ninth.map(u32::from) == Some(check(&[10, 9, 8, 7, 6, 5, 4, 3, 2]))
        && tenth.map(u32::from) == Some(check(&[11, 10, 9, 8, 7, 6, 5, 4, 3, 2]))
}

/// Twelve digits with a Verhoeff check digit.
fn is_aadhaar(digits: &DigitSequence) -> bool {
    // The dihedral group of the pentagon: 0 to 4 are its turns, 5 to 9 its reflections.
    let product = |a: u32, b: u32| match (a < 5, b < 5) {
        (true, true) => (a + b) % 5,
        (true, false) => (a + b - 5) % 5 + 5,
        (false, true) => (a - 5 + 5 - b) % 5 + 5,
        (false, false) => (a + 5 - b) % 5,
    };
    // One step of the permutation that moves each place on.
    let moved =
        |digit: u32| [1, 5, 7, 6, 2, 8, 3, 0, 9, 4].get(digit as usize).copied().unwrap_or(0);
    let mut check = 0;
    for (place, digit) in digits.as_slice().iter().rev().enumerate() {
        let digit = (0..place % 8).fold(u32::from(*digit), |digit, _| moved(digit));
        check = product(check, digit);
    }
    check == 0 && digits.number_at(0, 1) > 1
}

fn is_turkish_id(digits: &DigitSequence) -> bool {
    let Some([first, .., tenth, eleventh]) = digits.as_array::<11>() else { return false };
    let all = digits.as_slice();
    let odd = weighted_sum(all, &[1, 0, 1, 0, 1, 0, 1, 0, 1]);
    let even = weighted_sum(all, &[0, 1, 0, 1, 0, 1, 0, 1]);
    let total = odd + even + u32::from(*tenth);
    // 9 is -1 modulo 10.
    *first > 0
        && (odd * 7 + even * 9) % 10 == u32::from(*tenth)
        && total % 10 == u32::from(*eleventh)
}

fn is_south_african_id(digits: &DigitSequence) -> bool {
    is_valid_month_day(digits.number_at(2, 2), digits.number_at(4, 2))
        && digits.number_at(10, 1) <= 2
        && passes_luhn(digits.as_slice())
}

fn is_thai_id(digits: &DigitSequence) -> bool {
    let Some([1..=8, .., check]) = digits.as_array::<13>() else { return false };
    let sum = weighted_sum(digits.as_slice(), &[13, 12, 11, 10, 9, 8, 7, 6, 5, 4, 3, 2]);
    (11 - sum % 11) % 10 == u32::from(*check)
}

fn is_canadian_sin(digits: &DigitSequence) -> bool {
    passes_luhn(digits.as_slice())
}

fn is_australian_id(digits: &DigitSequence) -> bool {
    weighted_sum(digits.as_slice(), &[1, 4, 3, 7, 5, 8, 6, 9, 10]).is_multiple_of(11)
}

fn is_ukrainian_id(digits: &DigitSequence) -> bool {
    let Some([.., check]) = digits.as_array::<10>() else { return false };
    // The first weight is -1; 10 is the same modulo 11.
    let sum = weighted_sum(digits.as_slice(), &[10, 5, 7, 9, 4, 6, 10, 5, 7]);
    sum % 11 % 10 == u32::from(*check)
}
