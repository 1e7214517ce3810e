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
        let plain = match text.parse::<f64>() {
            Ok(value) if text.contains(['e', 'E']) => format!("{value:.places$}"),
            _ => text.to_owned(),
        };
        let digits = plain.trim_start_matches(['-', '+']);
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));

        let next = fraction.as_bytes().get(places).copied().unwrap_or(b'0');
        let kept: String = fraction.chars().chain(std::iter::repeat('0')).take(places).collect();
        let mut all = format!("0{whole}{kept}").into_bytes();
        if next >= b'5' {
            for digit in all.iter_mut().rev() {
                *digit = if *digit == b'9' { b'0' } else { *digit + 1 };
                if *digit != b'0' {
                    break;
                }
            }
        }

        let all = String::from_utf8(all).unwrap_or_default();
        let (whole, fraction) = all.split_at(all.len() - places);
        let negative = plain.starts_with('-') && all.contains(|digit| digit != '0');
        Self {
            negative,
            integer_part: whole.trim_start_matches('0').to_owned(),
            fraction: fraction.to_owned(),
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

    /// Parses the next element of a pattern and returns the rest. Returns `None` if the element is
    /// not supported at this position.
    fn parse_next_pattern_element<'p>(&mut self, text: &'p str) -> Option<&'p str> {
        let has_digits = !self.integer_part.is_empty() || self.fraction.is_some();
        let upper = text.get(..2).unwrap_or(text).to_uppercase();
        if upper == "FM" || upper == "MI" {
            match upper.as_str() {
                "FM" => self.is_padded = false,
                _ => self.sign = if has_digits { SignPosition::Last } else { SignPosition::First },
            }
            return text.get(2..);
        }

        let next = text.chars().next()?;
        let rest = text.get(next.len_utf8()..)?;
        match next {
            // No digit may follow the trailing literal text.
            '9' | '0' | ',' | 'G' | 'g' | '.' | 'D' | 'd' if !self.suffix.is_empty() => {
                return None;
            }
            '9' | '0' => self.fraction.as_mut().unwrap_or(&mut self.integer_part).push(next),
            ',' | 'G' | 'g' if self.fraction.is_none() => self.integer_part.push(','),
            '.' | 'D' | 'd' if self.fraction.is_none() => self.fraction = Some(Vec::new()),
            'S' | 's' => {
                self.sign = if has_digits { SignPosition::After } else { SignPosition::Before }
            }
            '"' => {
                let (quoted, rest) = rest.split_once('"')?;
                let literal = if has_digits { &mut self.suffix } else { &mut self.prefix };
                literal.push_str(quoted);
                return Some(rest);
            }
            letter if letter.is_ascii_alphanumeric() || letter == '\\' => return None,
            other if has_digits => self.suffix.push(other),
            other => self.prefix.push(other),
        }

        Some(rest)
    }

    pub(super) fn format(&self, number: &str) -> String {
        let places = self.fraction.as_ref().map_or(0, Vec::len);
        let decimal = DecimalDigits::parse_rounded(number, places);
        let room = self.integer_part.iter().filter(|place| **place != ',').count();
        let mut digits = if decimal.integer_part.len() > room {
            self.overflow_placeholder()
        } else {
            self.format_digits(&decimal, room)
        };

        let blank_count = digits.len() - digits.trim_start().len();
        let mut blanks = digits.drain(..blank_count).collect::<String>();
        if !self.is_padded {
            blanks.clear();
        }

        let space = if self.is_padded { " " } else { "" };
        let minus = if decimal.negative { "-" } else { space };
        let always = if decimal.negative { "-" } else { "+" };
        let number = match self.sign {
            SignPosition::Minus => format!("{blanks}{minus}{digits}"),
            SignPosition::Before => format!("{blanks}{always}{digits}"),
            SignPosition::After => format!("{blanks}{digits}{always}"),
            SignPosition::First => format!("{minus}{blanks}{digits}"),
            SignPosition::Last => format!("{blanks}{digits}{minus}"),
        };

        format!("{}{number}{}", self.prefix, self.suffix)
    }

    /// Returns the `#` placeholder for a number that has more digits than the pattern.
    fn overflow_placeholder(&self) -> String {
        let place = |place: &char| if *place == ',' { ',' } else { '#' };
        let whole: String = self.integer_part.iter().map(place).collect();
        let fraction = self.fraction.as_ref();
        whole + &fraction.map_or(String::new(), |places| format!(".{}", "#".repeat(places.len())))
    }

    fn format_digits(&self, decimal: &DecimalDigits, room: usize) -> String {
        let mut digits = decimal.integer_part.chars();
        let mut out = String::new();
        let mut left = room;
        let mut begun = false;
        for place in &self.integer_part {
            if *place == ',' {
                out.push(if begun { ',' } else { ' ' });
                continue;
            }
            begun |= *place == '0' || left <= decimal.integer_part.len();
            let digit = if left <= decimal.integer_part.len() { digits.next() } else { Some('0') };
            out.push(if begun { digit.unwrap_or('0') } else { ' ' });
            left -= 1;
        }

        let Some(places) = &self.fraction else {
            // Print 0 if there is no other digit.
            if !begun && out.pop().is_some() {
                out.push('0');
            }
            return out;
        };

        let mut fraction = decimal.fraction.clone();
        if !self.is_padded {
            while fraction.ends_with('0') && places.get(fraction.len() - 1) == Some(&'9') {
                fraction.pop();
            }
            if !begun && fraction.is_empty() {
                out.push('0');
            }
        }

        out + "." + &fraction
    }
}
