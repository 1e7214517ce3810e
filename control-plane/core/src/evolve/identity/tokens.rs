//! Applies the issue and the revocation of tokens.

use writ_model::{PrincipalId, Timestamp};

use crate::event::EventEnvelope;
use crate::persistent_map::PersistentMapExt;
use crate::state::ControlState;
use crate::types::identity::tokens::{
    IssuedToken, OUTSTANDING_TOKENS_MAX, OutstandingToken, TokenRegistry,
};

/// Applies a `TokenIssued` event.
pub(crate) fn apply_issued(
    state: &mut ControlState,
    envelope: &EventEnvelope,
    token: &IssuedToken,
) {
    let clock = &state.log.clock;
    let given = &mut state.credentials.tokens.outstanding;
    given.retain(|_, known| clock.must_keep(known.retention));
    if given.size() >= OUTSTANDING_TOKENS_MAX {
        given.retain(|_, known| known.token.expires_at > clock.at);
    }
    if given.size() >= OUTSTANDING_TOKENS_MAX {
        given.remove_first();
    }

    let listed = OutstandingToken {
        token: token.clone(),
        issued_by: envelope.actor.clone(),
        at: envelope.at,
        retention: clock.retention_until(token.expires_at),
    };
    given.insert_mut(token.id.clone(), listed);
}

/// Applies a `TokenRevoked` event.
pub(crate) fn apply_revoked(state: &mut ControlState, id: &str, expires_at: Timestamp) {
    let clock = &state.log.clock;
    let TokenRegistry { outstanding, revoked } = &mut state.credentials.tokens;

    // If the clock has jumped since the token's issue, only the retention from then is long enough.
    let mut retention = clock.retention_until(expires_at);
    if let Some(known) = outstanding.get(id) {
        retention = retention.longer(known.retention);
    }

    outstanding.remove_mut(id);
    revoked.retain(|_, retention| clock.must_keep(*retention));
    revoked.insert_mut(id.to_owned(), retention);
}

/// Unlists all tokens that `id` is responsible for. Call this before the event changes the
/// principals.
pub(super) fn remove_outstanding_tokens_of(state: &mut ControlState, id: &PrincipalId) {
    let tokens = state.credentials.tokens.outstanding.iter();
    let over = tokens.filter(|(_, known)| state.can_manage_token(id, known));
    let over: Vec<String> = over.map(|(token, _)| token.clone()).collect();
    for token in over {
        state.credentials.tokens.outstanding.remove_mut(&token);
    }
}
