//! Invitations and login keys (C6).

use serde::{Deserialize, Serialize};
use writ_model::config::{TokenKey, login_key_fingerprint};
use writ_model::{DurationMs, PrincipalId, Timestamp};

use crate::types::actor::ActorName;
use crate::types::hash::EventHash;

/// The maximum lifetime of an invitation.
pub const INVITATION_LIFETIME_MAX: DurationMs = DurationMs::from_seconds(7 * 24 * 60 * 60);
/// The lifetime of a login key.
pub const LOGIN_KEY_LIFETIME: DurationMs = DurationMs::from_seconds(90 * 24 * 60 * 60);

/// A login renews its key if less than this is left of the key's lifetime.
pub const LOGIN_KEY_RENEWAL_PERIOD: DurationMs = DurationMs::from_seconds(60 * 24 * 60 * 60);
/// The time by which the expiry of a user's last login key is announced.
pub const LOGIN_KEY_NOTICE: DurationMs = DurationMs::from_seconds(14 * 24 * 60 * 60);
/// The number of a key's latest proofs that are remembered.
pub(crate) const USED_PROOFS_MAX: usize = 32;

/// An outstanding invitation. Only its hash is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// The invited user.
    pub principal: PrincipalId,
    /// The issuer.
    pub issued_by: ActorName,
    /// The expiry time.
    pub expires_at: Timestamp,
    /// True if a second administrator approved it.
    pub approved: bool,
    /// The people other than the invited user who may know the secret: the issuer, and the holders of the issuer's credentials.
    pub(crate) holders: Vec<PrincipalId>,
}

/// A key that logs a user in from one machine. The private key never leaves that machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginKey {
    /// The public key.
    pub key: TokenKey,
    /// The hash of the invitation that registered the key.
    pub invitation: EventHash,
    /// The expiry time.
    pub expires_at: Timestamp,
    /// The hashes of its latest proofs, with the times of their use, oldest first.
    pub(crate) used_proofs: Vec<(EventHash, Timestamp)>,
}

impl LoginKey {
    /// Returns the fingerprint that the key's owner can read out.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        login_key_fingerprint(&self.key.ed25519_public)
    }
}

/// Returns an invitation's display name, which reveals nothing about the secret.
#[must_use]
pub fn invitation_name(hash: &EventHash) -> String {
    format!("inv-{}", hex::encode(&hash.0[..8]))
}
