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

/// Matches a MAC or IPv6 address around the `:` at offset `colon`. The match does not start before
/// the offset `floor`.
pub(super) fn match_mac_or_ipv6(text: &[u8], colon: usize, floor: usize) -> DetectorMatch {
    // Inside an address, a colon has a hexadecimal digit or another colon on each side.
    let is_hex_or_colon = |byte: u8| byte.is_ascii_hexdigit() || byte == b':';
    if !is_hex_or_colon(*text.get(colon + 1)?) || !is_hex_or_colon(byte_before(text, colon)?) {
        return None;
    }

    // The address must not be part of a longer word.
    let (start, end) = address_bounds(text, colon, floor)?;
    if is_word_byte(byte_before(text, start)) || is_word_byte(text.get(end).copied()) {
        return None;
    }

    if let Some(mac) = match_mac(text, start, b':') {
        return Some(mac);
    }

    // A code path such as `a::b` is also valid IPv6, so an address must be long and have a digit.
    let candidate = text.get(start..end)?;
    let colon_count = candidate.iter().filter(|byte| **byte == b':').count();
    let is_ipv6 = std::str::from_utf8(candidate).ok()?.parse::<Ipv6Addr>().is_ok();
    let is_distinctive =
        candidate.len() >= IPV6_BYTES_MIN && candidate.iter().any(u8::is_ascii_digit);
    if colon_count < 2 || !is_distinctive || !is_ipv6 {
        return None;
    }
    Some((DataCategory::Ip, start..end))
}

/// Returns the start and the end of the run of hexadecimal digits, colons and dots around `colon`.
fn address_bounds(text: &[u8], colon: usize, floor: usize) -> Option<(usize, usize)> {
    let is_address_byte = |byte: &&u8| byte.is_ascii_hexdigit() || matches!(**byte, b':' | b'.');

    let earliest_start = floor.max(colon.saturating_sub(IPV6_BYTES_MAX));
    let before = text.get(earliest_start..colon)?;
    let start = colon - before.iter().rev().take_while(is_address_byte).count();

    let from_start = text.get(start..)?;
    let length = from_start.iter().take(IPV6_BYTES_MAX).take_while(is_address_byte).count();

    // Trailing dots belong to the sentence.
    let run = from_start.get(..length)?;
    let trailing_dots = run.iter().rev().take_while(|byte| **byte == b'.').count();
    Some((start, start + length - trailing_dots))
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
