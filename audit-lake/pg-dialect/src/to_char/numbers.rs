//! Template patterns for numbers: digits, group separators, a decimal point, a sign, and literal
//! text before and after them.

use datafusion::error::Result;

use super::unsupported_error;

/// The position of the sign.
#[derive(Clone, Copy, PartialEq)]
enum SignPosition {
    /// Directly before the first digit, for negative numbers only.
    Minus,
    /// Plus or minus, directly before the first digit (`S`).
    Before,
    /// Plus or minus, after the last digit (`S`).
    After,
    /// Minus in a fixed position before the number (`MI`).
    First,
    /// Minus in a fixed position after the number (`MI`).
    Last,
}

/// A parsed number pattern.
pub(super) struct NumberPattern {
    prefix: String,
    suffix: String,
    /// True if unused digit positions are padded with spaces. `FM` turns this off.
    is_padded: bool,
    sign: SignPosition,
    /// `9`, `0` and `,` before the point.
    integer_part: Vec<char>,
    /// `9` and `0` after the point, where there is one.
    fraction: Option<Vec<char>>,
}

/// A number as decimal digits, without leading zeros.
struct DecimalDigits {
    negative: bool,
    integer_part: String,
    fraction: String,
}

impl DecimalDigits {
    /// Parses a formatted number and rounds it to `places` decimal places.
    fn parse_rounded(text: &str, places: usize) -> Self {
        // Scientific notation is first converted to plain digits.
        let plain = match text.parse::<f64>() {
            Ok(value) if text.contains(['e', 'E']) => format!("{value:.places$}"),
            _ => text.to_owned(),
        };
        let unsigned = plain.trim_start_matches(['-', '+']);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));

        // Cut or pad the fraction to `places` digits. The leading zero leaves room for a carry.
        let kept_fraction: String =
            fraction.chars().chain(std::iter::repeat('0')).take(places).collect();
        let mut digits = format!("0{whole}{kept_fraction}").into_bytes();

        // Round half away from zero, carrying through any trailing nines.
        let first_dropped = fraction.as_bytes().get(places).copied().unwrap_or(b'0');
        if first_dropped >= b'5' {
            for digit in digits.iter_mut().rev() {
                *digit = if *digit == b'9' { b'0' } else { *digit + 1 };
                if *digit != b'0' {
                    break;
                }
            }
        }

        let rounded = String::from_utf8(digits).unwrap_or_default();
        let (rounded_whole, rounded_fraction) = rounded.split_at(rounded.len() - places);
        // A number that rounds to zero loses its sign.
        let is_nonzero = rounded.contains(|digit| digit != '0');
        Self {
            negative: plain.starts_with('-') && is_nonzero,
            integer_part: rounded_whole.trim_start_matches('0').to_owned(),
            fraction: rounded_fraction.to_owned(),
        }
    }
}

impl NumberPattern {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let mut pattern = Self {
            prefix: String::new(),
            suffix: String::new(),
            is_padded: true,
            sign: SignPosition::Minus,
            integer_part: Vec::new(),
            fraction: None,
        };
        let mut rest = text;
        while !rest.is_empty() {
            rest = pattern.parse_next_pattern_element(rest).ok_or_else(|| {
                unsupported_error(format!(
                    "to_char does not support the number pattern `{text}`; use 9, 0, D, G, S, MI and FM, with literal text only before or after the number"
                ))
            })?;
        }
        Ok(pattern)
    }

    /// Parses the next element of a `to_char` number pattern such as `FM9,990.00`, and records it
    /// in `self`. Returns the rest of `text`, or `None` if the element is not supported here.
    ///
    /// `9` and `0` are digit positions, `,` or `G` is a group separator, `.` or `D` is the decimal
    /// point, and `S` is a plus or minus sign. Other text is printed before or after the number.
    fn parse_next_pattern_element<'p>(&mut self, text: &'p str) -> Option<&'p str> {
        // Signs and literal text go before the number until the first digit has been seen.
        let has_digits = !self.integer_part.is_empty() || self.fraction.is_some();

        // `FM` turns padding off, and `MI` puts a minus sign in a fixed position.
        let two_letters = text.get(..2).unwrap_or(text).to_uppercase();
        if two_letters == "FM" {
            self.is_padded = false;
            return text.get(2..);
        }
        if two_letters == "MI" {
            self.sign = if has_digits { SignPosition::Last } else { SignPosition::First };
            return text.get(2..);
        }

        let symbol = text.chars().next()?;
        let remaining = text.get(symbol.len_utf8()..)?;
        match symbol {
            // No digit may follow the trailing literal text.
            '9' | '0' | ',' | 'G' | 'g' | '.' | 'D' | 'd' if !self.suffix.is_empty() => {
                return None;
            }
            '9' | '0' => match &mut self.fraction {
                Some(fraction) => fraction.push(symbol),
                None => self.integer_part.push(symbol),
            },
            // Group separators and the decimal point are recognized only before the fraction.
            ',' | 'G' | 'g' if self.fraction.is_none() => self.integer_part.push(','),
            '.' | 'D' | 'd' if self.fraction.is_none() => self.fraction = Some(Vec::new()),
            'S' | 's' => {
                self.sign = if has_digits { SignPosition::After } else { SignPosition::Before }
            }
            '"' => {
                let (quoted, after_quote) = remaining.split_once('"')?;
                let literal = if has_digits { &mut self.suffix } else { &mut self.prefix };
                literal.push_str(quoted);
                return Some(after_quote);
            }
            // Any other letter or digit may be a pattern that is not implemented here.
            letter if letter.is_ascii_alphanumeric() || letter == '\\' => return None,
            other if has_digits => self.suffix.push(other),
            other => self.prefix.push(other),
        }

        Some(remaining)
    }

    /// Formats the decimal text `number` with this pattern.
    pub(super) fn format(&self, number: &str) -> String {
        // Round to the pattern's decimal places. A number that does not fit is shown as `#` signs.
        let places = self.fraction.as_ref().map_or(0, Vec::len);
        let decimal = DecimalDigits::parse_rounded(number, places);
        let digit_positions = self.integer_part.iter().filter(|place| **place != ',').count();
        let mut digits = if decimal.integer_part.len() > digit_positions {
            self.overflow_placeholder()
        } else {
            self.format_digits(&decimal, digit_positions)
        };

        // Split off the leading blanks, because a sign can go on either side of them.
        let blank_count = digits.len() - digits.trim_start().len();
        let mut blanks = digits.drain(..blank_count).collect::<String>();
        if !self.is_padded {
            blanks.clear();
        }

        let space = if self.is_padded { " " } else { "" };
        let minus_or_space = if decimal.negative { "-" } else { space };
        let plus_or_minus = if decimal.negative { "-" } else { "+" };
        // `Minus` is the default, which marks only negative numbers. `Before` and `After` come from
        // the pattern `S`, which always prints a sign. `First` and `Last` come from `MI`, which
        // prints a minus in a fixed position.
        let signed_number = match self.sign {
            SignPosition::Minus => format!("{blanks}{minus_or_space}{digits}"),
            SignPosition::Before => format!("{blanks}{plus_or_minus}{digits}"),
            SignPosition::After => format!("{blanks}{digits}{plus_or_minus}"),
            SignPosition::First => format!("{minus_or_space}{blanks}{digits}"),
            SignPosition::Last => format!("{blanks}{digits}{minus_or_space}"),
        };

        format!("{}{signed_number}{}", self.prefix, self.suffix)
    }

    /// Returns the `#` placeholder for a number that has more digits than the pattern.
    fn overflow_placeholder(&self) -> String {
        let place = |place: &char| if *place == ',' { ',' } else { '#' };
        let whole: String = self.integer_part.iter().map(place).collect();
        let fraction = self.fraction.as_ref();
        whole + &fraction.map_or(String::new(), |places| format!(".{}", "#".repeat(places.len())))
    }

    /// Writes the digits of `decimal` into the pattern's positions, without a sign.
    /// `digit_positions` is the number of positions before the decimal point, and must be enough
    /// for the number.
    ///
    /// In a `to_char` pattern, `0` always prints a digit, while `9` may omit an insignificant zero.
    /// Padding is on unless the pattern has `FM`.
    fn format_digits(&self, decimal: &DecimalDigits, digit_positions: usize) -> String {
        let (mut out, has_integer_digit) = self.format_integer_part(decimal, digit_positions);

        let Some(fraction_pattern) = &self.fraction else {
            // The pattern has no decimal point. Zero in a pattern such as `999` has given only
            // blanks, so the last blank becomes a 0.
            if !has_integer_digit && !out.is_empty() {
                out.pop();
                out.push('0');
            }
            return out;
        };

        // Without padding, trailing zeros are dropped where the pattern has a `9`.
        let mut fraction = decimal.fraction.clone();
        if !self.is_padded {
            while fraction.ends_with('0') && fraction_pattern.get(fraction.len() - 1) == Some(&'9')
            {
                fraction.pop();
            }
            // Zero would now print as a bare point, so it becomes `0.`.
            if !has_integer_digit && fraction.is_empty() {
                out.push('0');
            }
        }

        out + "." + &fraction
    }

    /// Fills the pattern's `digit_positions` before the decimal point, and its group separators.
    /// Returns the text, and whether it has any digit.
    ///
    /// The number is right-aligned. A position to the left of it is blank, unless the pattern has a
    /// `0` at or before that position. For example, 42 in `9099` gives ` 042`.
    fn format_integer_part(
        &self,
        decimal: &DecimalDigits,
        digit_positions: usize,
    ) -> (String, bool) {
        let mut digits = decimal.integer_part.chars();
        let mut out = String::new();
        let mut positions_left = digit_positions;
        let mut has_digit = false;

        // A separator is printed only after a digit.
        for place in &self.integer_part {
            if *place == ',' {
                out.push(if has_digit { ',' } else { ' ' });
                continue;
            }

            let is_inside_number = positions_left <= decimal.integer_part.len();
            has_digit |= is_inside_number || *place == '0';
            if is_inside_number {
                out.push(digits.next().unwrap_or('0'));
            } else if has_digit {
                out.push('0');
            } else {
                out.push(' ');
            }
            positions_left -= 1;
        }
        (out, has_digit)
    }
}
