//! The canonical form in which host names are stored and compared. TLS ignores case and a trailing
//! dot, so `CP.example` and `cp.example.` both match `cp.example`.

use std::net::IpAddr;

use crate::types::refusal::Refusal;

/// The maximum number of host names in a node's certificate.
pub const HOST_NAMES_MAX: usize = 32;
/// The longest host name in one node's certificate, in bytes.
pub const HOST_NAME_BYTES_MAX: usize = 253;

/// Returns the canonical form of `name`: lower case without a trailing dot, or the standard
/// notation of an IP address.
#[must_use]
pub fn canonicalize(name: &str) -> String {
    let name = name.trim_end_matches('.');
    match name.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().to_string(),
        Err(_) => name.to_ascii_lowercase(),
    }
}

/// Returns true for `localhost` and loopback addresses, which identify no particular machine.
#[must_use]
pub fn is_loopback(canonical: &str) -> bool {
    canonical == "localhost"
        || canonical.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Validates the host names for a node's certificate, and returns them in canonical form without
/// duplicates.
pub fn validate_and_canonicalize(names: &[String]) -> Result<Vec<String>, Refusal> {
    if names.is_empty() || names.len() > HOST_NAMES_MAX {
        return Err(Refusal::Invalid(format!("a node must have 1 to {HOST_NAMES_MAX} host names")));
    }
    let mut all = Vec::with_capacity(names.len());
    for name in names {
        let canonical = canonicalize(name);
        if !is_valid_host(&canonical) {
            let shown: String = name.chars().take(HOST_NAME_BYTES_MAX).collect();
            return Err(Refusal::Invalid(format!(
                "invalid host name `{shown}`: expected an IP address, or letters, digits, hyphens and dots, \
                 at most {HOST_NAME_BYTES_MAX} bytes; write international names in Punycode (xn--…)"
            )));
        }
        if !all.contains(&canonical) {
            all.push(canonical);
        }
    }
    Ok(all)
}

fn is_valid_host(canonical: &str) -> bool {
    let letter = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let is_name = !canonical.is_empty() && canonical.chars().all(letter);
    canonical.len() <= HOST_NAME_BYTES_MAX && (is_name || canonical.parse::<IpAddr>().is_ok())
}
