//! The tokens issued to services and agents, and their limits (C6).

use serde::{Deserialize, Serialize};
use writ_model::{PrincipalId, Timestamp};

use super::delegations::IssuedDelegation;
use crate::persistent_map::PersistentMap;
use crate::types::actor::ActorName;
use crate::types::clock::Retention;

/// The maximum number of outstanding tokens. Each stays listed until it ends, because evicting a
/// token would hide it.
pub const OUTSTANDING_TOKENS_MAX: usize = 100_000;
/// The maximum number of outstanding tokens that one principal may have issued.
pub const TOKENS_PER_ISSUER_MAX: usize = 5_000;

/// A token issued to a service or agent, with its issuer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutstandingToken {
    /// The token.
    pub token: IssuedToken,
    /// The issuer.
    pub issued_by: ActorName,
    /// The time of issue.
    pub at: Timestamp,
    /// The condition on which it is unlisted.
    pub retention: Retention,
}

/// The outstanding and revoked tokens, by id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRegistry {
    /// The outstanding tokens.
    pub outstanding: PersistentMap<String, OutstandingToken>,
    /// The revoked tokens, until they have certainly expired.
    pub revoked: PersistentMap<String, Retention>,
}

/// An issued token's metadata, as stored in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedToken {
    /// The token's id.
    pub id: String,
    /// The principal that it authenticates.
    pub principal: PrincipalId,
    /// The audience that accepts it.
    pub audience: String,
    /// The expiry time.
    pub expires_at: Timestamp,
    /// The delegation, if the token is for one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delegation: Option<Box<IssuedDelegation>>,
}
