//! The signed head of the event log, which the lake stores with the events.
//!
//! Without it, anyone who can write to the lake could append events that a restore would recover,
//! and so make themselves an administrator.

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use writ_control_core::EventHash;
use writ_model::EventSeq;
use writ_proto::v1;

use crate::pki::key_files::SigningKey;

/// The domain separation prefix. The same key signs configurations, which use a different prefix.
const DOMAIN_SEPARATOR: &[u8] = b"writ event log head\0";

fn signing_input(event: EventSeq, hash: EventHash) -> Vec<u8> {
    [DOMAIN_SEPARATOR, &event.0.to_be_bytes(), &hash.0].concat()
}

/// Signs that the log contains `event` with this hash. The hash chain extends this to all earlier
/// events.
pub(crate) fn sign(
    source: &str,
    event: EventSeq,
    hash: EventHash,
    key: &SigningKey,
) -> v1::LogHead {
    v1::LogHead {
        source: source.to_owned(),
        event: event.0,
        hash: hash.0.to_vec(),
        signature: key.pair.sign(&signing_input(event, hash)).as_ref().to_vec(),
    }
}

/// Returns the event number and hash in `head` if `key` signed it.
pub(crate) fn verify(head: &v1::LogHead, key: &SigningKey) -> Option<(EventSeq, EventHash)> {
    let event = EventSeq(head.event);
    let hash = EventHash(head.hash.as_slice().try_into().ok()?);
    let key = UnparsedPublicKey::new(&ED25519, key.public_key());
    key.verify(&signing_input(event, hash), &head.signature).ok()?;
    Some((event, hash))
}
