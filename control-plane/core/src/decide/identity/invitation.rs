//! Invitations and login keys (C6).
//!
//! An invitation is redeemed once, with a key generated on the user's own machine. That key then
//! logs the user in. While the two-administrator rule is on, every invitation needs approval.

use serde::{Deserialize, Serialize};
use writ_model::config::TokenKey;
use writ_model::ids::PrincipalKind;
use writ_model::{DurationMs, PrincipalId, Timestamp};

use super::holders::CredentialHolders;
use super::tokens::TokenRegistry;
use super::{administrators, principals, tokens};
use crate::envelope::EventEnvelope;
use crate::event::{ActorName, Event, EventHash};
use crate::federation::Federation;
use crate::persistent_map::{PersistentMap, PersistentMapExt};
use crate::refusal::Refusal;
use crate::state::ControlState;

/// The maximum lifetime of an invitation.
pub const INVITATION_LIFETIME_MAX: DurationMs = DurationMs::from_seconds(7 * 24 * 60 * 60);
/// The lifetime of a login key.
pub const LOGIN_KEY_LIFETIME: DurationMs = DurationMs::from_seconds(90 * 24 * 60 * 60);
/// The maximum number of login keys (machines) per user. The oldest is evicted first.
pub const LOGIN_KEYS_MAX: usize = 8;
/// The maximum number of outstanding invitations.
pub const INVITATIONS_MAX: usize = 10_000;
/// The length of a login key, in bytes.
const KEY_BYTES: usize = 32;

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
}

/// The credentials that principals log in with: invitations, login keys, tokens and accounts at
/// trusted issuers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialRegistry {
    /// Outstanding invitations, by hash.
    pub invitations: PersistentMap<EventHash, Invitation>,
    /// Each person's keys, the oldest first.
    pub keys: PersistentMap<PrincipalId, Vec<LoginKey>>,
    /// The people who have held others' credentials.
    pub holders: CredentialHolders,
    /// The tokens issued to services and agents.
    pub tokens: TokenRegistry,
    /// Identity providers, workload rules and users' external accounts.
    pub federation: Federation,
    /// The enrollments of Kubernetes pods, by node name.
    pub workloads: PersistentMap<writ_model::EdgeId, crate::fleet::workloads::WorkloadHistory>,
}

/// Returns an invitation's display name, which reveals nothing about the secret.
#[must_use]
pub fn invitation_name(hash: &EventHash) -> String {
    format!("inv-{}", hex::encode(&hash.0[..8]))
}

impl ControlState {
    /// Returns the login keys of `id` that are valid at `at`. Access obtained with a key ends when
    /// the key expires.
    #[must_use]
    pub fn valid_login_keys(&self, id: &PrincipalId, at: Timestamp) -> Vec<&LoginKey> {
        let all = self.credentials.keys.get(id).map_or(&[][..], Vec::as_slice);
        all.iter().filter(|key| key.expires_at > at).collect()
    }
}

pub(crate) fn invite(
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
        administrators::require_human_admin(state, actor)?;
    }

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
    let out = state.credentials.invitations.values().filter(|known| known.expires_at > at);
    if out.count() >= INVITATIONS_MAX {
        return Err(Refusal::Conflict(format!(
            "the limit of {INVITATIONS_MAX} outstanding invitations is reached"
        )));
    }

    Ok(vec![Event::InvitationIssued { hash, principal: id.clone(), expires_at }])
}

/// Redeems an invitation and registers `key` as a login key. `actor` must be the invited user.
pub(crate) fn redeem(
    state: &ControlState,
    actor: &ActorName,
    at: Timestamp,
    hash: EventHash,
    key: &TokenKey,
) -> Result<Vec<Event>, Refusal> {
    let known = state.credentials.invitations.get(&hash);
    let known = known.ok_or(Refusal::Invitation("is unknown or was already used"))?;
    if known.expires_at <= at {
        return Err(Refusal::Invitation("has expired"));
    }
    if !state.is_system_or_current_admin(&known.issued_by) {
        return Err(Refusal::Invitation("was issued by someone who is no longer an administrator"));
    }
    if *actor != ActorName::Principal(known.principal.clone()) {
        return Err(Refusal::Invitation("is for another user"));
    }

    if key.ed25519_public.len() != KEY_BYTES {
        return Err(Refusal::Invalid(format!("a login key must have {KEY_BYTES} bytes")));
    }
    if has_small_order(&key.ed25519_public) {
        return Err(Refusal::Invalid(
            "anybody can sign for this login key; generate a new one".to_owned(),
        ));
    }

    state.resolve_actor_chain(&known.principal)?;
    // The issuer may have been the only administrator then, and must not keep a way to act as somebody else.
    let confirmed = known.approved
        || known.issued_by == ActorName::System
        || known.issued_by == *actor
        || !state.needs_two_administrators();
    let user = &known.principal;
    if !confirmed
        && (state.has_ever_logged_in(user)
            || !state.are_all_groups_unguarded(&state.groups_of(user)))
    {
        return Err(Refusal::Invitation(
            "needs a second administrator's approval, because the two-administrator rule is now on",
        ));
    }

    let expires_at = at.plus(LOGIN_KEY_LIFETIME);
    Ok(vec![Event::InvitationUsed { hash, key: key.clone(), expires_at, confirmed }])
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

/// Issues a token for a service or agent that the caller is responsible for. Users get their own
/// tokens by logging in.
pub(crate) fn issue_service_or_agent_token(
    state: &ControlState,
    actor: &ActorName,
    at: Timestamp,
    issued: &IssuedToken,
) -> Result<Vec<Event>, Refusal> {
    let id = &issued.principal;
    principals::find_principal(state, id)?;
    let chain = state.resolve_actor_chain(id)?.chain;

    match id.kind() {
        PrincipalKind::User => {
            return Err(Refusal::Invalid(format!(
                "only {id} can get a token for {id}; invite them with `writ identities invite {id}`"
            )));
        }
        PrincipalKind::Service => drop(administrators::require_human_admin(state, actor)?),
        PrincipalKind::Agent => {
            // An agent acts in the name of the principal at the end of its chain, however long the
            // chain is.
            let last = chain.last().map(|last| &last.id);
            match last.filter(|last| last.kind() == PrincipalKind::User) {
                // The chain does not end in a user, so an administrator is responsible.
                None => drop(administrators::require_human_admin(state, actor)?),
                Some(who) if ActorName::Principal(who.clone()) == *actor => {}
                Some(who) => {
                    let required = format!(
                        "the delegation chain of {id}: only {who}, whom it acts for, may issue its tokens"
                    );
                    return Err(Refusal::Forbidden { actor: actor.to_string(), required });
                }
            }
        }
    }

    tokens::check_token_limits(state, (actor, at))?;
    Ok(vec![Event::TokenIssued { token: issued.clone() }])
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
    pub delegation: Option<Box<super::delegations::IssuedDelegation>>,
}

/// Applies an `InvitationIssued` event.
pub(crate) fn apply_issued(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::InvitationIssued { hash, principal, expires_at } = &envelope.event else {
        return;
    };
    // The gate admits no other invitation while the rule is on.
    let approved = state.needs_two_administrators();
    let invitations = &mut state.credentials.invitations;
    invitations.retain(|_, known| known.expires_at > envelope.at);
    let principal = principal.clone();
    let issued_by = envelope.actor.clone();
    let expires_at = *expires_at;
    let known = Invitation { principal, issued_by, expires_at, approved };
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
        own.push(LoginKey { key, invitation: *hash, expires_at });
    });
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
