//! Signs tokens.

use writ_model::{Actor, DurationMs, Epoch, Timestamp};
use writ_node::token;
use writ_node::token::{Audience, TokenClaims, TokenError};

use crate::ids::IdGenerator;
use crate::pki::key_files::SigningKey;
use crate::pki::keys::ControlPlaneKeys;

/// Maximum lifetime of a token.
pub const TOKEN_LIFETIME_MAX: DurationMs = DurationMs::from_seconds(7 * 24 * 60 * 60);
/// The lifetime of the console's token for database clients. Tools such as DBeaver keep opening connections with it.
pub(crate) const CONNECTION_TOKEN_LIFETIME: DurationMs = DurationMs::from_seconds(60 * 60);

/// Signs a token that `actor` requested for itself in `epoch`.
pub(crate) fn sign(
    keys: &ControlPlaneKeys,
    ids: &IdGenerator,
    actor: &Actor,
    audience: Audience,
    epoch: Epoch,
    now: Timestamp,
    expires_at: Timestamp,
) -> Result<String, TokenError> {
    let claims = TokenClaims::new(actor, None, audience, now, expires_at, ids.new_id("tok", now));
    sign_claims(&keys.current_key_set().current.token, &claims, epoch)
}

/// Signs `claims` as issued in `epoch`.
pub(crate) fn sign_claims(
    key: &SigningKey,
    claims: &TokenClaims,
    epoch: Epoch,
) -> Result<String, TokenError> {
    token::issue(&TokenClaims { epoch, ..claims.clone() }, &key.id, key.pkcs8.expose())
}
