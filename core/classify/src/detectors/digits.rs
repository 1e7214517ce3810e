//! Digit sequences without separators, and checksums over them.

/// The maximum number of digits.
const DIGITS_MAX: usize = 19;

/// Up to nineteen digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DigitSequence {
    values: [u8; DIGITS_MAX],
    count: usize,
}

impl DigitSequence {
    /// Parses `text` if it consists of digits with single separators between them.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut digits = Self { values: [0; DIGITS_MAX], count: 0 };
        let mut separated = true;
        for byte in text.bytes() {
            if byte.is_ascii_digit() {
                *digits.values.get_mut(digits.count)? = byte - b'0';
                digits.count += 1;
                separated = false;
            } else if separated || !matches!(byte, b' ' | b'-' | b'.' | b'/' | b'+') {
                return None;
            } else {
                separated = true;
            }
        }
        (!separated).then_some(digits)
    }

    /// Pads with leading zeros to `count` digits. Numeric columns drop leading zeros.
    pub(crate) fn zero_pad(self, count: usize) -> Self {
        let missing = count.saturating_sub(self.count).min(DIGITS_MAX - self.count);
        let mut padded = Self { values: [0; DIGITS_MAX], count: self.count + missing };
        for (to, from) in padded.values.iter_mut().skip(missing).zip(self.as_slice()) {
            *to = *from;
        }
        padded
    }

    pub(crate) fn as_slice(&self) -> &[u8] {
        self.values.get(..self.count).unwrap_or_default()
    }

    /// Returns the digits if there are exactly `N`.
    pub(crate) fn as_array<const N: usize>(&self) -> Option<&[u8; N]> {
        self.as_slice().try_into().ok()
    }

    /// Returns the number formed by `count` digits at `start`, or 0 if there are too few.
    pub(crate) fn number_at(&self, start: usize, count: usize) -> u64 {
        digits_to_number(self.as_slice().get(start..start + count).unwrap_or_default())
    }
}

/// Returns the number formed by `digits`.
pub(crate) fn digits_to_number(digits: &[u8]) -> u64 {
    digits.iter().fold(0, |n, d| n * 10 + u64::from(*d))
}

/// Returns the weighted sum of the digits. Digits without a weight are ignored.
pub(crate) fn weighted_sum(digits: &[u8], weights: &[u32]) -> u32 {
    digits.iter().zip(weights).map(|(digit, weight)| u32::from(*digit) * weight).sum()
}

/// Returns true if the digits pass the Luhn check.
pub(crate) fn passes_luhn(digits: &[u8]) -> bool {
    let sum: u32 = digits
        .iter()
        .rev()
        .enumerate()
        .map(|(place, digit)| match (place % 2, u32::from(*digit)) {
            (0, digit) => digit,
            (_, digit) if digit > 4 => digit * 2 - 9,
            (_, digit) => digit * 2,
        })
        .sum();
    !digits.is_empty() && sum.is_multiple_of(10)
}

/// Returns true if the last digit is the ISO 7064 MOD 11,10 check digit.
pub(crate) fn passes_iso_7064(digits: &[u8]) -> bool {
    let Some((check, body)) = digits.split_last() else { return false };
    let product = body.iter().fold(10, |product, digit| {
        let sum = (product + u32::from(*digit)) % 10;
        (if sum == 0 { 10 } else { sum }) * 2 % 11
    });
    (11 - product) % 10 == u32::from(*check)
}

/// Returns true if `month` and `day` are in range.
pub(crate) fn is_valid_month_day(month: u64, day: u64) -> bool {
    (1..=12).contains(&month) && (1..=31).contains(&day)
}
