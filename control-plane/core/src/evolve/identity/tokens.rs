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
    let at = envelope.at;
    let issued_by = envelope.actor.clone();
    let given = &mut state.credentials.tokens.outstanding;
    given.retain(|_, known| known.token.expires_at > at);
    if given.size() >= OUTSTANDING_TOKENS_MAX {
        given.remove_first();
    }
    given.insert_mut(token.id.clone(), OutstandingToken { token: token.clone(), issued_by, at });
}

/// Applies a `TokenRevoked` event.
pub(crate) fn apply_revoked(
    state: &mut ControlState,
    at: Timestamp,
    id: &str,
    expires_at: Timestamp,
) {
    let TokenRegistry { outstanding, revoked } = &mut state.credentials.tokens;
    outstanding.remove_mut(id);
    revoked.retain(|_, expires_at| *expires_at > at);
    revoked.insert_mut(id.to_owned(), expires_at);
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
