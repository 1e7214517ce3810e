//! Applies the events of invitations and login keys.

use writ_model::PrincipalId;

use crate::event::{Event, EventEnvelope};
use crate::persistent_map::PersistentMapExt;
use crate::state::ControlState;
use crate::types::actor::ActorName;
use crate::types::identity::invitation::{Invitation, LoginKey, USED_PROOFS_MAX};

/// The maximum number of login keys (machines) per user. The oldest is evicted first.
const LOGIN_KEYS_MAX: usize = 8;

/// Applies an `InvitationIssued` event.
pub(crate) fn apply_issued(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::InvitationIssued { hash, principal, expires_at } = &envelope.event else {
        return;
    };
    // The gate admits no other invitation while the rule is on.
    let approved = state.needs_two_administrators();

    // The issuer's holders are recorded now, because they keep the secret when they lose the issuer's account.
    let mut holders = Vec::new();
    if let ActorName::Principal(issuer) = &envelope.actor {
        let all = state.transitive_holders(issuer, envelope.at);
        holders.extend(all.into_iter().filter(|it| *it != principal).cloned());
    }

    let invitations = &mut state.credentials.invitations;
    invitations.retain(|_, known| known.expires_at > envelope.at);
    let principal = principal.clone();
    let issued_by = envelope.actor.clone();
    let expires_at = *expires_at;
    let known = Invitation { principal, issued_by, expires_at, approved, holders };
    invitations.insert_mut(*hash, known);
}

/// Applies an `InvitationUsed` event: replaces the invitation with a login key.
pub(crate) fn apply_used(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::InvitationUsed { hash, key, expires_at, .. } = &envelope.event else {
        return;
    };
    let at = envelope.at;
    let Some(Invitation { principal, .. }) = state.credentials.invitations.get(hash).cloned()
    else {
        return;
    };
    state.credentials.invitations.remove_mut(hash);
    let key = key.clone();
    let expires_at = *expires_at;
    state.credentials.keys.update(&principal, |own| {
        own.retain(|known| known.expires_at > at);
        if own.len() >= LOGIN_KEYS_MAX {
            own.remove(0);
        }
        own.push(LoginKey { key, invitation: *hash, expires_at, used_proofs: Vec::new() });
    });
}

/// Applies a `LoginKeyUsed` event.
pub(crate) fn apply_key_used(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::LoginKeyUsed { id, invitation, proof, expires_at } = &envelope.event else { return };
    let mut keys = state.credentials.keys.get_mut(id).into_iter().flatten();
    let Some(key) = keys.find(|key| key.invitation == *invitation) else { return };

    key.expires_at = *expires_at;
    if key.used_proofs.len() >= USED_PROOFS_MAX {
        key.used_proofs.remove(0);
    }
    key.used_proofs.push((*proof, envelope.at));
}

/// Removes the login keys and invitations of a disabled user, who needs a new invitation to return
/// (C6).
pub(crate) fn remove_login_credentials(state: &mut ControlState, id: &PrincipalId) {
    if state.has_ever_logged_in(id) {
        state.user_history.people.insert_mut(id.clone(), ());
    }

    state.credentials.keys.remove_mut(id);
    state.credentials.invitations.retain(|_, known| known.principal != *id);
}
