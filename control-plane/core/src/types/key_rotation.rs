//! Rotation of the CA and the signing keys (C6).
//!
//! The log holds only public facts about keys.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use writ_model::{DurationMs, Timestamp};

use super::hash::EventHash;

/// The shortest overlap. Edges and lakes need this time to renew their certificates.
pub const OVERLAP_MIN: DurationMs = DurationMs::from_seconds(60);
/// The longest overlap.
pub const OVERLAP_MAX: DurationMs = DurationMs::from_seconds(30 * 24 * 60 * 60);

/// Keys that were announced and do not sign yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedKeys {
    /// The id of the token key.
    pub token_key_id: String,
    /// The SHA-256 of the CA certificate, in DER format.
    pub ca: EventHash,
}

/// The progress of key rotation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRotation {
    /// The number of activations and retirements so far. An edge or a lake renews its certificate
    /// when this changes.
    pub version: u64,
    /// The id of the token key that signs. `None` until the first rotation.
    pub current: Option<String>,
    /// The time of the latest activation.
    pub rotated_at: Option<Timestamp>,
    /// The keys of a rotation that has not been activated.
    pub staged: Option<StagedKeys>,
    /// The time at which the previous keys are retired, while they are still trusted.
    pub overlap_ends: Option<Timestamp>,
    /// The previous keys that an earlier rotation has given a sooner end, by the id of their token key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier_ends: BTreeMap<String, Timestamp>,
    /// The removed control plane nodes whose disks hold the current keys.
    pub exposed_to: BTreeSet<u64>,
}

impl KeyRotation {
    /// Returns the next time at which any previous keys are retired.
    #[must_use]
    pub fn next_retirement(&self) -> Option<Timestamp> {
        self.earlier_ends.values().copied().chain(self.overlap_ends).min()
    }
}
