//! The steps of a key rotation.

use writ_model::DurationMs;
use writ_model::config::TokenKey;

use crate::types::hash::EventHash;

/// A step of a key rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyCommand {
    /// Announces new keys. It replaces keys that were staged and never activated.
    Stage {
        /// The key that will verify new tokens.
        token_key: TokenKey,
        /// The SHA-256 of the new CA certificate, in DER format.
        ca: EventHash,
        /// The overlap that will follow. It is checked here, before any key is distributed.
        overlap: DurationMs,
    },
    /// Starts signing with the staged keys.
    Activate {
        /// The id of the staged token key.
        token_key_id: String,
        /// The time for which the previous keys stay trusted.
        overlap: DurationMs,
    },
    /// Ends the overlap. An administrator may do this at any time, and the system once it is due.
    /// Ending it early also voids all unused invitations and join tokens.
    Retire,
}
