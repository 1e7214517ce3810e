//! The text form of invitations and join tokens: `SECRET.DETAILS`. `DETAILS` is a `TokenDetails` message and a checksum, in
//! Base64.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use prost::Message;
use writ_model::crypto::Sha256;
use writ_proto::v1;

/// The length of the checksum, in bytes. It detects a token that was truncated or mistyped.
const CHECKSUM_BYTES: usize = 4;

fn checksum(secret: &str, details: &[u8]) -> Vec<u8> {
    Sha256::new()
        .chain_update(secret)
        .chain_update(details)
        .finalize()
        .into_iter()
        .take(CHECKSUM_BYTES)
        .collect()
}

/// Appends `details` to `secret`.
#[must_use]
pub fn encode(secret: &str, details: &v1::TokenDetails) -> String {
    let bytes = details.encode_to_vec();
    format!("{secret}.{}", URL_SAFE_NO_PAD.encode([&*bytes, &checksum(secret, &bytes)].concat()))
}

/// Returns a token's secret and details, or `None` if it is malformed.
#[must_use]
pub fn decode(text: &str) -> Option<(&str, v1::TokenDetails)> {
    let (secret, rest) = text.trim().split_once('.')?;
    let bytes = URL_SAFE_NO_PAD.decode(rest).ok()?;
    let (details, sum) = bytes.split_at_checked(bytes.len().checked_sub(CHECKSUM_BYTES)?)?;
    let decoded = v1::TokenDetails::decode(details).ok()?;
    (checksum(secret, details) == sum).then_some((secret, decoded))
}
