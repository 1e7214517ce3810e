//! European identity numbers that consist of digits only.

use super::IdentityScheme;
use crate::detectors::digits::{
    DigitSequence, digits_to_number, is_valid_month_day, passes_iso_7064, passes_luhn, weighted_sum,
};

pub(super) const SCHEMES: [IdentityScheme; 19] = [
    IdentityScheme::for_digits("German tax id", 11, is_german_tax_id),
    IdentityScheme::for_digits("Dutch BSN", 9, is_dutch_bsn),
    IdentityScheme::for_digits("Belgian national number", 11, is_belgian_id),
    IdentityScheme::for_digits("Polish PESEL", 11, is_polish_pesel),
    IdentityScheme::for_digits("Swedish personnummer", 10, is_swedish_id),
    IdentityScheme::for_digits("Swedish personnummer, long", 12, is_swedish_id),
    IdentityScheme::for_digits("Danish CPR", 10, passes_danish_checksum),
    IdentityScheme::for_digits("Portuguese NIF", 9, is_portuguese_nif),
    IdentityScheme::for_digits("Romanian CNP", 13, is_romanian_cnp),
    IdentityScheme::for_digits("Austrian insurance number", 10, is_austrian_id),
    IdentityScheme::for_digits("Bulgarian EGN", 10, is_bulgarian_egn),
    IdentityScheme::for_digits("Czech or Slovak birth number", 10, is_czech_id),
    IdentityScheme::for_digits("Croatian OIB", 11, |digits| passes_iso_7064(digits.as_slice())),
    IdentityScheme::for_digits("Estonian or Lithuanian personal code", 11, is_baltic_id),
    IdentityScheme::for_digits("Latvian personal code", 11, is_latvian_id),
    IdentityScheme::for_digits("Greek AMKA", 11, is_greek_id),
    IdentityScheme::for_digits("Yugoslav and Slovene EMŠO", 13, is_yugoslav_id),
    IdentityScheme::for_digits("Norwegian birth number", 11, is_norwegian_id),
    IdentityScheme::for_digits("Hungarian personal number", 11, is_hungarian_id),
];

/// Returns true if `text` is a valid number with its separators in the standard positions.
pub(super) fn is_formatted_id(text: &str) -> bool {
    let sign_at = |place: usize| text.as_bytes().get(place).copied();
    let Some(digits) = DigitSequence::parse(text) else { return false };
    match (text.len(), sign_at(6)) {
        (11, Some(b'-' | b'+')) => is_swedish_id(&digits) && digits.as_slice().len() == 10,
        (11, Some(b'/')) => is_czech_id(&digits) && digits.as_slice().len() == 10,
        (12, Some(b'-')) => is_latvian_id(&digits) && digits.as_slice().len() == 11,
        (15, _) => {
            let signs = (sign_at(2), sign_at(5), sign_at(8), sign_at(12));
            signs == (Some(b'.'), Some(b'.'), Some(b'-'), Some(b'.')) && is_belgian_id(&digits)
        }
        _ => false,
    }
}

fn is_german_tax_id(digits: &DigitSequence) -> bool {
    let Some([body @ .., _]) = digits.as_array::<11>() else { return false };
    // Among the first ten digits, exactly one is repeated, and it occurs two or three times.
    let mut counts = [0_u8; 10];
    for digit in body {
        if let Some(count) = counts.get_mut(usize::from(*digit)) {
            *count += 1;
        }
    }
    let repeated = counts.iter().filter(|count| **count > 1).count();
    let most = counts.iter().max().copied().unwrap_or(0);
    body.first() != Some(&0) && repeated == 1 && most <= 3 && passes_iso_7064(digits.as_slice())
}

fn is_dutch_bsn(digits: &DigitSequence) -> bool {
    // The last weight is -1; 10 is the same modulo 11.
    let sum = weighted_sum(digits.as_slice(), &[9, 8, 7, 6, 5, 4, 3, 2, 10]);
    sum > 0 && sum.is_multiple_of(11)
}

fn is_belgian_id(digits: &DigitSequence) -> bool {
    let body = digits.number_at(0, 9);
    let check = digits.number_at(9, 2);
    let month = digits.number_at(2, 2) % 20;
    // People born from 2000 on have a 2 before the number that is divided.
    let right = |body: u64| 97 - body % 97 == check;
    month <= 12 && digits.number_at(4, 2) <= 31 && (right(body) || right(2_000_000_000 + body))
}

fn is_polish_pesel(digits: &DigitSequence) -> bool {
    let sum = weighted_sum(digits.as_slice(), &[1, 3, 7, 9, 1, 3, 7, 9, 1, 3, 1]);
    is_valid_month_day(digits.number_at(2, 2) % 20, digits.number_at(4, 2))
        && sum.is_multiple_of(10)
}

fn is_swedish_id(digits: &DigitSequence) -> bool {
    let all = digits.as_slice();
    let century = all.len() == 10 || matches!(digits.number_at(0, 2), 18..=20);
    let ten = all.get(all.len().saturating_sub(10)..).unwrap_or_default();
    let part = |range: std::ops::Range<usize>| digits_to_number(ten.get(range).unwrap_or_default());
    // Coordination numbers add 60 to the day.
    century && is_valid_month_day(part(2..4), part(4..6) % 60) && passes_luhn(ten)
}

fn passes_danish_checksum(digits: &DigitSequence) -> bool {
    is_valid_month_day(digits.number_at(2, 2), digits.number_at(0, 2))
        && weighted_sum(digits.as_slice(), &[4, 3, 2, 7, 6, 5, 4, 3, 2, 1]).is_multiple_of(11)
}

fn is_portuguese_nif(digits: &DigitSequence) -> bool {
    let Some([first @ 1..=3, .., check]) = digits.as_array::<9>() else { return false };
    let sum = weighted_sum(digits.as_slice(), &[9, 8, 7, 6, 5, 4, 3, 2]);
    let expected = match 11 - sum % 11 {
        10 | 11 => 0,
        other => other,
    };
    *first > 0 && expected == u32::from(*check)
}

fn is_romanian_cnp(digits: &DigitSequence) -> bool {
    let Some([1..=9, .., check]) = digits.as_array::<13>() else { return false };
    let sum = weighted_sum(digits.as_slice(), &[2, 7, 9, 1, 4, 6, 3, 5, 8, 2, 7, 9]) % 11;
    let expected = if sum == 10 { 1 } else { sum };
    is_valid_month_day(digits.number_at(3, 2), digits.number_at(5, 2))
        && expected == u32::from(*check)
}

fn is_austrian_id(digits: &DigitSequence) -> bool {
    let Some([_, _, _, check, ..]) = digits.as_array::<10>() else { return false };
    let sum = weighted_sum(digits.as_slice(), &[3, 7, 9, 0, 5, 8, 4, 2, 1, 6]);
    // Months beyond twelve are given where a day's numbers are used up.
    let day = digits.number_at(4, 2);
    let month = digits.number_at(6, 2);
    (1..=31).contains(&day) && (1..=15).contains(&month) && sum % 11 == u32::from(*check)
}

fn is_bulgarian_egn(digits: &DigitSequence) -> bool {
    let Some([.., check]) = digits.as_array::<10>() else { return false };
    let sum = weighted_sum(digits.as_slice(), &[2, 4, 8, 5, 10, 9, 7, 3, 6]);
    is_valid_month_day(digits.number_at(2, 2) % 20, digits.number_at(4, 2))
        && sum % 11 % 10 == u32::from(*check)
}

fn is_czech_id(digits: &DigitSequence) -> bool {
    let whole = digits.number_at(0, 10);
    // Women have 50 added to the month, and 20 is added where a day's numbers are used up.
    let month = digits.number_at(2, 2) % 50;
    let month = if month > 20 { month - 20 } else { month };
    let early = digits.number_at(0, 9) % 11 == 10 && whole.is_multiple_of(10);
    is_valid_month_day(month, digits.number_at(4, 2)) && (whole.is_multiple_of(11) || early)
}

fn is_baltic_id(digits: &DigitSequence) -> bool {
    let Some([1..=8, .., check]) = digits.as_array::<11>() else { return false };
    let first = weighted_sum(digits.as_slice(), &[1, 2, 3, 4, 5, 6, 7, 8, 9, 1]) % 11;
    let second = weighted_sum(digits.as_slice(), &[3, 4, 5, 6, 7, 8, 9, 1, 2, 3]) % 11;
    let expected = if first < 10 { first } else { second % 10 };
    is_valid_month_day(digits.number_at(3, 2), digits.number_at(5, 2))
        && expected == u32::from(*check)
}

fn is_latvian_id(digits: &DigitSequence) -> bool {
    let Some([.., check]) = digits.as_array::<11>() else { return false };
    let sum = weighted_sum(digits.as_slice(), &[10, 5, 8, 4, 2, 1, 6, 3, 7, 9]);
    let day = digits.number_at(0, 2);
    let month = digits.number_at(2, 2);
    // Numbers that do not encode a birth date start with 32 to 39.
    (is_valid_month_day(month, day) || (32..=39).contains(&day))
        && (1 + sum) % 11 % 10 == u32::from(*check)
}

fn is_greek_id(digits: &DigitSequence) -> bool {
    is_valid_month_day(digits.number_at(2, 2), digits.number_at(0, 2))
        && passes_luhn(digits.as_slice())
}

fn is_yugoslav_id(digits: &DigitSequence) -> bool {
    let Some([.., check]) = digits.as_array::<13>() else { return false };
    let sum = weighted_sum(digits.as_slice(), &[7, 6, 5, 4, 3, 2, 7, 6, 5, 4, 3, 2]);
    let expected = (11 - sum % 11) % 11;
    // The year has three digits: 9.. or 0...
    is_valid_month_day(digits.number_at(2, 2), digits.number_at(0, 2))
        && matches!(digits.number_at(4, 1), 9 | 0)
        && expected == u32::from(*check)
}

fn is_norwegian_id(digits: &DigitSequence) -> bool {
    let all = digits.as_slice();
    let first = weighted_sum(all, &[3, 7, 6, 1, 8, 9, 4, 5, 2, 1]);
    let second = weighted_sum(all, &[5, 4, 3, 2, 7, 6, 5, 4, 3, 2, 1]);
    // Temporary numbers add 40 to the day. Some registers add 40 or 80 to the month.
    is_valid_month_day(digits.number_at(2, 2) % 40, digits.number_at(0, 2) % 40)
        && first.is_multiple_of(11)
        && second.is_multiple_of(11)
}

fn is_hungarian_id(digits: &DigitSequence) -> bool {
    let Some([1..=8, .., check]) = digits.as_array::<11>() else { return false };
    let older = weighted_sum(digits.as_slice(), &[1, 2, 3, 4, 5, 6, 7, 8, 9, 10]) % 11;
    let newer = weighted_sum(digits.as_slice(), &[10, 9, 8, 7, 6, 5, 4, 3, 2, 1]) % 11;
    let check = u32::from(*check);
    is_valid_month_day(digits.number_at(3, 2), digits.number_at(5, 2))
        && (older == check || newer == check)
}
