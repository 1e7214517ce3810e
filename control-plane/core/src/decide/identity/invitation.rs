//! Invitations and login keys (C6).
//!
//! An invitation is redeemed once, with a key generated on the user's own machine. That key then
//! logs the user in. While the two-administrator rule is on, every invitation needs approval.

use writ_model::config::TokenKey;
use writ_model::ids::PrincipalKind;
use writ_model::{DurationMs, PrincipalId, Timestamp};

use super::{principals, tokens};
use crate::command::CommandContext;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::require_human_admin;
use crate::types::actor::ActorName;
use crate::types::hash::EventHash;
use crate::types::identity::invitation::{
    INVITATION_LIFETIME_MAX, LOGIN_KEY_LIFETIME, LOGIN_KEY_RENEWAL_PERIOD, USED_PROOFS_MAX,
};
use crate::types::identity::tokens::IssuedToken;
use crate::types::refusal::Refusal;

/// The maximum number of outstanding invitations.
const INVITATIONS_MAX: usize = 10_000;
/// The longest time for which a proof is accepted: its lifetime, and the tolerance for the signer's clock.
const PROOF_VALIDITY_MAX: DurationMs = DurationMs::from_seconds(121);
/// The length of a login key, in bytes.
const KEY_BYTES: usize = 32;

/// Decides an invitation for user `id` to register a login key. `hash` is the hash of the
/// invitation's secret.
pub(super) fn invite(
    state: &ControlState,
    actor: &ActorName,
    at: Timestamp,
    hash: EventHash,
    id: &PrincipalId,
    expires_at: Timestamp,
) -> Result<Vec<Event>, Refusal> {
    // The system (the control plane's own host) may invite too. This is the recovery path when no
    // administrator has a key.
    if *actor != ActorName::System {
        require_human_admin(state, actor)?;
    }

    // The invited principal must exist, be enabled and be a user.
    principals::find_principal(state, id)?;
    state.resolve_actor_chain(id)?;
    if id.kind() != PrincipalKind::User {
        return Err(Refusal::Invalid(format!(
            "only users can be invited, and {id} is not a user; give it a token with `writ token issue {id}`"
        )));
    }

    if expires_at > at.plus(INVITATION_LIFETIME_MAX) {
        return Err(Refusal::Invalid("an invitation is valid for at most 7 days".to_owned()));
    }

    // Expired invitations do not count toward the limit.
    let invitations = state.credentials.invitations.values();
    let outstanding = invitations.filter(|invitation| invitation.expires_at > at).count();
    if outstanding >= INVITATIONS_MAX {
        return Err(Refusal::Conflict(format!(
            "the limit of {INVITATIONS_MAX} outstanding invitations is reached"
        )));
    }

    Ok(vec![Event::InvitationIssued { hash, principal: id.clone(), expires_at }])
}

/// Redeems the invitation whose secret has `hash`, and registers `key` as the key with which the
/// invited user logs in. `actor` must be that user.
pub(super) fn redeem(
    state: &ControlState,
    actor: &ActorName,
    at: Timestamp,
    hash: EventHash,
    key: &TokenKey,
) -> Result<Vec<Event>, Refusal> {
    // The invitation must still be valid, and must be for the caller.
    let Some(invitation) = state.credentials.invitations.get(&hash) else {
        return Err(Refusal::Invitation("is unknown or was already used"));
    };
    if invitation.expires_at <= at {
        return Err(Refusal::Invitation("has expired"));
    }
    if !state.is_system_or_current_admin(&invitation.issued_by) {
        return Err(Refusal::Invitation("was issued by someone who is no longer an administrator"));
    }
    if *actor != ActorName::Principal(invitation.principal.clone()) {
        return Err(Refusal::Invitation("is for another user"));
    }

    // The key must be a usable Ed25519 public key.
    if key.ed25519_public.len() != KEY_BYTES {
        return Err(Refusal::Invalid(format!("a login key must have {KEY_BYTES} bytes")));
    }
    if has_small_order(&key.ed25519_public) {
        return Err(Refusal::Invalid(
            "anybody can sign for this login key; generate a new one".to_owned(),
        ));
    }

    // The user must still be enabled.
    let user = &invitation.principal;
    state.resolve_actor_chain(user)?;

    // An invitation that another administrator issued alone may date from before the two-administrator
    // rule was turned on. It stays valid only for a user who has never logged in and is in no guarded group.
    let lacks_approval = state.needs_two_administrators()
        && !invitation.approved
        && invitation.issued_by != ActorName::System
        && invitation.issued_by != *actor;
    let needs_approval =
        state.has_ever_logged_in(user) || !state.are_all_groups_unguarded(&state.groups_of(user));
    if needs_approval && lacks_approval {
        return Err(Refusal::Invitation(
            "needs a second administrator's approval, because the two-administrator rule is now on",
        ));
    }

    let confirmed = invitation.holders.is_empty();
    let expires_at = at.plus(LOGIN_KEY_LIFETIME);
    Ok(vec![Event::InvitationUsed { hash, key: key.clone(), expires_at, confirmed }])
}

/// Accepts a proof of the caller's key that was not used before, and renews the key if that is due.
pub(super) fn use_login_key(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    invitation: EventHash,
    proof: EventHash,
) -> Result<Vec<Event>, Refusal> {
    let no_key = || Refusal::Invalid("the login key is no longer valid".to_owned());
    let ActorName::Principal(id) = actor else { return Err(no_key()) };
    state.resolve_actor_chain(id)?;
    let mut keys = state.valid_login_keys(id, at).into_iter();
    let key = keys.find(|key| key.invitation == invitation).ok_or_else(no_key)?;

    if key.used_proofs.iter().any(|(used, _)| *used == proof) {
        let reason = "this login proof has already been used; log in again".to_owned();
        return Err(Refusal::NotPermitted(actor.to_string(), reason));
    }

    // No proof may be forgotten while it is still valid.
    let is_valid = |used_at: Timestamp| (used_at..used_at.plus(PROOF_VALIDITY_MAX)).contains(&at);
    if key.used_proofs.len() >= USED_PROOFS_MAX
        && key.used_proofs.first().is_some_and(|(_, used_at)| is_valid(*used_at))
    {
        return Err(Refusal::Conflict(
            "this machine has logged in too often; try again in two minutes".to_owned(),
        ));
    }

    let is_due = key.expires_at.since(at) < LOGIN_KEY_RENEWAL_PERIOD;
    let expires_at = if is_due { at.plus(LOGIN_KEY_LIFETIME) } else { key.expires_at };
    Ok(vec![Event::LoginKeyUsed { id: id.clone(), invitation, proof, expires_at }])
}

/// Returns true for the Ed25519 points of order 1, 2, 4 and 8, in any encoding. Such a key accepts forged signatures.
fn has_small_order(key: &[u8]) -> bool {
    const Y_COORDINATES: [&str; 7] = [
        "0000000000000000000000000000000000000000000000000000000000000000",
        "0100000000000000000000000000000000000000000000000000000000000000",
        "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
        "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
        "edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
        "eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    ];
    let mut y = key.to_vec();
    // The last bit is the sign of x.
    y.last_mut().into_iter().for_each(|byte| *byte &= 0x7f);
    Y_COORDINATES.contains(&hex::encode(y).as_str())
}

/// Decides whether `actor` may issue the token `issued` for a service or an agent, and returns the
/// event that records it. Users get their own tokens by logging in.
pub(super) fn issue_service_or_agent_token(
    state: &ControlState,
    actor: &ActorName,
    at: Timestamp,
    issued: &IssuedToken,
) -> Result<Vec<Event>, Refusal> {
    let id = &issued.principal;
    principals::find_principal(state, id)?;
    let chain = state.resolve_actor_chain(id)?.chain;

    // The kind of the principal determines who may issue its tokens.
    match id.kind() {
        PrincipalKind::User => {
            return Err(Refusal::Invalid(format!(
                "only {id} can get a token for {id}; invite them with `writ identities invite {id}`"
            )));
        }
        PrincipalKind::Service => {
            require_human_admin(state, actor)?;
        }
        PrincipalKind::Agent => {
            // An agent may act for another principal, which may in turn act for another. `chain`
            // lists them. The token acts in the name of the last one, so if that is a user, only
            // that user may issue it.
            let chain_end = chain.last().map(|principal| &principal.id);
            let responsible_user = chain_end.filter(|end| end.kind() == PrincipalKind::User);
            match responsible_user {
                // The chain does not end in a user, so an administrator is responsible.
                None => {
                    require_human_admin(state, actor)?;
                }
                // The caller is the user whom the agent acts for.
                Some(user) if ActorName::Principal(user.clone()) == *actor => {}
                Some(user) => {
                    let required = format!(
                        "the delegation chain of {id}: only {user}, whom it acts for, may issue its tokens"
                    );
                    return Err(Refusal::Forbidden { actor: actor.to_string(), required });
                }
            }
        }
    }

    tokens::check_token_limits(state, (actor, at))?;
    Ok(vec![Event::TokenIssued { token: issued.clone() }])
}
