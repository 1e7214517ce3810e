//! Applies the events of principals and their groups.

use std::collections::BTreeSet;

use writ_model::config::TokenKey;
use writ_model::{GroupName, Principal, PrincipalId};

use super::{invitation, tokens};
use crate::state::ControlState;

/// Applies a `PrincipalAdded` event.
pub(crate) fn apply_added(state: &mut ControlState, principal: &Principal) {
    state.principals.insert_mut(principal.id.clone(), principal.clone());
}

pub(crate) fn apply_disabled(state: &mut ControlState, id: &PrincipalId) {
    invitation::remove_login_credentials(state, id);
    // C6: outstanding tokens are revoked for good, even if the principal is re-enabled.
    apply_all_tokens_revoked(state, id);
    if let Some(principal) = state.principals.get_mut(id) {
        principal.disabled = true;
        principal.temporary.clear();
    }
}

pub(crate) fn apply_enabled(state: &mut ControlState, id: &PrincipalId) {
    if let Some(principal) = state.principals.get_mut(id) {
        principal.disabled = false;
    }
}

pub(crate) fn apply_groups_set(
    state: &mut ControlState,
    id: &PrincipalId,
    groups: &BTreeSet<GroupName>,
) {
    if let Some(principal) = state.principals.get_mut(id) {
        principal.groups.clone_from(groups);
    }
}

pub(crate) fn apply_all_tokens_revoked(state: &mut ControlState, id: &PrincipalId) {
    tokens::remove_outstanding_tokens_of(state, id);
    if let Some(principal) = state.principals.get_mut(id) {
        principal.token_generation = principal.token_generation.saturating_add(1);
    }
}

pub(crate) fn apply_token_key_added(state: &mut ControlState, key: &TokenKey) {
    state.token_keys.retain(|known| known.id != key.id);
    state.token_keys.push(key.clone());
}
