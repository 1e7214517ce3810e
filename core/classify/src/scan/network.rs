//! Finds MAC and IPv6 addresses in text.

use std::net::Ipv6Addr;

use super::{DetectorMatch, byte_before, is_word_byte};
use crate::tags::DataCategory;

/// The maximum length of an IPv6 address, in bytes.
const IPV6_BYTES_MAX: usize = 45;
/// The minimum length of an IPv6 address, in bytes. Shorter strings may be code paths such as
/// `a::b`.
const IPV6_BYTES_MIN: usize = 8;
/// The length of a MAC address: six pairs of digits and their separators.
const MAC_BYTES: usize = 17;

/// Matches a MAC or IPv6 address around the `:` at `at`.
pub(super) fn match_mac_or_ipv6(text: &[u8], at: usize, floor: usize) -> DetectorMatch {
    let is_hex_or_colon = |b: Option<&u8>| b.is_some_and(|b| b.is_ascii_hexdigit() || *b == b':');
    if !is_hex_or_colon(text.get(at + 1)) || at == 0 || !is_hex_or_colon(text.get(at - 1)) {
        return None;
    }

    let is_address_byte = |b: &u8| b.is_ascii_hexdigit() || matches!(b, b':' | b'.');
    let earliest_start = floor.max(at.saturating_sub(IPV6_BYTES_MAX));
    let before = text.get(earliest_start..at)?;
    let length_before =
        before.iter().rev().position(|b| !is_address_byte(b)).unwrap_or(before.len());
    let start = at - length_before;

    let rest = text.get(start..)?;
    let rest = rest.get(..IPV6_BYTES_MAX).unwrap_or(rest);
    let run_length = rest.iter().position(|b| !is_address_byte(b)).unwrap_or(rest.len());
    let trailing_dots = rest.get(..run_length)?.iter().rev().take_while(|b| **b == b'.').count();
    let end = start + run_length - trailing_dots;
    if is_word_byte(byte_before(text, start)) || is_word_byte(text.get(end).copied()) {
        return None;
    }

    if let Some(mac) = match_mac(text, start, b':') {
        return Some(mac);
    }

    let candidate = text.get(start..end)?;
    let colon_count = candidate.iter().filter(|b| **b == b':').count();
    let is_ipv6 = std::str::from_utf8(candidate).ok()?.parse::<Ipv6Addr>().is_ok();
    let is_distinctive =
        candidate.len() >= IPV6_BYTES_MIN && candidate.iter().any(u8::is_ascii_digit);
    if colon_count < 2 || !is_distinctive || !is_ipv6 {
        return None;
    }
    Some((DataCategory::Ip, start..end))
}

/// Matches a MAC address whose first `-` is at `at`.
pub(super) fn match_dashed_mac(text: &[u8], at: usize, floor: usize) -> DetectorMatch {
    if text.get(at + 3) != Some(&b'-') {
        return None;
    }
    let start = at.checked_sub(2).filter(|start| *start >= floor)?;
    match_mac(text, start, b'-')
}

/// Matches a MAC address at `start` whose separator is `sign`.
fn match_mac(text: &[u8], start: usize, sign: u8) -> DetectorMatch {
    let whole = text.get(start..start + MAC_BYTES)?;
    let pairs = whole.chunks(3).all(|chunk| match chunk {
        [a, b, c] => a.is_ascii_hexdigit() && b.is_ascii_hexdigit() && *c == sign,
        [a, b] => a.is_ascii_hexdigit() && b.is_ascii_hexdigit(),
        _ => false,
    });
    let around = |byte: Option<u8>| is_word_byte(byte) || byte == Some(sign);
    let alone = !around(byte_before(text, start)) && !around(text.get(start + MAC_BYTES).copied());
    (pairs && alone).then(|| (DataCategory::Mac, start..start + MAC_BYTES))
}
