//! Invitations and login keys (C6).
//!
//! An invitation is redeemed once, with a key generated on the user's own machine. That key then
//! logs the user in. Once there are two administrators, making someone an approver requires two.

use serde::{Deserialize, Serialize};
use writ_model::config::TokenKey;
use writ_model::ids::PrincipalKind;
use writ_model::{DurationMs, PrincipalId, Timestamp};

use super::credential_issuers::CredentialIssuers;
use super::tokens::TokenRegistry;
use super::{administrators, principals, tokens};
use crate::envelope::EventEnvelope;
use crate::event::{ActorName, Event, EventHash};
use crate::federation::Federation;
use crate::federation::vouching;
use crate::persistent_map::PersistentMap;
use crate::refusal::Refusal;
use crate::state::ControlState;

/// The maximum lifetime of an invitation.
pub const INVITATION_VALID_MAX: DurationMs = DurationMs::from_seconds(7 * 24 * 60 * 60);
/// The lifetime of a login key.
pub const LOGIN_KEY_VALID: DurationMs = DurationMs::from_seconds(90 * 24 * 60 * 60);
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
    pub by: ActorName,
    /// The expiry time.
    pub expires_at: Timestamp,
    /// True if a second person confirmed it, or if it needed no confirmation when it was issued.
    pub confirmed: bool,
    /// True if a second person explicitly confirmed it.
    #[serde(default)]
    pub stood_for: bool,
}

/// A key that logs a user in from one machine. The private key never leaves that machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginKey {
    /// The public key.
    pub key: TokenKey,
    /// The hash of the invitation that registered the key.
    pub invitation: EventHash,
    /// The issuer of that invitation.
    pub by: ActorName,
    /// The expiry time.
    pub expires_at: Timestamp,
    /// True if that invitation is confirmed.
    pub confirmed: bool,
}

/// The credentials that principals log in with: invitations, login keys, tokens and accounts at
/// trusted issuers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialRegistry {
    /// Outstanding invitations, by hash.
    pub invitations: PersistentMap<EventHash, Invitation>,
    /// Each person's keys, the oldest first.
    pub keys: PersistentMap<PrincipalId, Vec<LoginKey>>,
    /// The issuers of the credentials of services and agents.
    #[serde(default)]
    pub givers: CredentialIssuers,
    /// The tokens issued to services and agents.
    #[serde(default)]
    pub tokens: TokenRegistry,
    /// Identity providers, workload rules and users' external accounts.
    #[serde(default, skip_serializing_if = "Federation::is_empty")]
    pub federation: Federation,
    /// The enrollments of Kubernetes pods, by node name.
    #[serde(default, skip_serializing_if = "PersistentMap::is_empty")]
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
    pub fn login_keys(&self, id: &PrincipalId, at: Timestamp) -> Vec<&LoginKey> {
        let all = self.credentials.keys.get(id).map_or(&[][..], Vec::as_slice);
        all.iter().filter(|key| key.expires_at > at).collect()
    }

    /// Returns an error if `id` is in a privileged group but has an unconfirmed invitation.
    pub fn login_stands(&self, id: &PrincipalId, at: Timestamp) -> Result<(), Refusal> {
        if self.decides(id) { self.confirmed(id, at) } else { Ok(()) }
    }

    /// Returns an error if any of the user's login keys came from an unconfirmed invitation. An
    /// expired unconfirmed key still counts, unless the user has a valid confirmed key.
    pub(crate) fn confirmed(&self, id: &PrincipalId, at: Timestamp) -> Result<(), Refusal> {
        let all = self.credentials.keys.get(id).map_or(&[][..], Vec::as_slice);
        let is_proven = all.iter().any(|key| key.confirmed && key.expires_at > at);
        let mut doubtful = all.iter().filter(|key| !key.confirmed);
        match doubtful.find(|key| key.expires_at > at || !is_proven) {
            None => Ok(()),
            Some(key) => Err(unconfirmed(id, &key.by, &key.invitation)),
        }
    }
}

fn unconfirmed(id: &PrincipalId, by: &ActorName, invitation: &EventHash) -> Refusal {
    let invitation = invitation_name(invitation);
    Refusal::Unconfirmed { id: id.to_string(), by: by.to_string(), invitation }
}

pub(crate) fn invite(
    state: &ControlState,
    (actor, at): (&ActorName, Timestamp),
    hash: EventHash,
    id: &PrincipalId,
    expires_at: Timestamp,
) -> Result<Vec<Event>, Refusal> {
    // The system (the control plane's own host) may invite too. This is the recovery path when no
    // administrator has a key.
    if *actor != ActorName::System {
        administrators::in_person(state, actor, at)?;
    }
    principals::principal(state, id)?;
    state.actor(id)?;
    if id.kind() != PrincipalKind::User {
        return Err(Refusal::Invalid(format!(
            "only users can be invited, and {id} is not a user; give it a token with `writ token issue {id}`"
        )));
    }
    if expires_at > at.plus(INVITATION_VALID_MAX) {
        return Err(Refusal::Invalid("an invitation is valid for at most 7 days".to_owned()));
    }
    let out = state.credentials.invitations.values().filter(|known| known.expires_at > at);
    if out.count() >= INVITATIONS_MAX {
        return Err(Refusal::Conflict(format!(
            "the limit of {INVITATIONS_MAX} outstanding invitations is reached"
        )));
    }
    let alone = *actor == ActorName::System || !state.has_another_administrator(actor, at);
    Ok(vec![Event::InvitationIssued { hash, principal: id.clone(), expires_at, confirmed: alone }])
}

/// Confirms an invitation, before or after it was used. The caller must be an administrator other
/// than the issuer, or the invited user, logged in with a confirmed key.
///
/// If `name` is a principal's ID, confirms that user's account at an identity provider instead.
pub(crate) fn confirm(
    state: &ControlState,
    (actor, at): (&ActorName, Timestamp),
    name: &str,
) -> Result<Vec<Event>, Refusal> {
    if let Ok(user) = name.parse() {
        return vouching::confirm(state, (actor, at), &user);
    }
    let CredentialRegistry { invitations, keys, .. } = &state.credentials;
    let out = invitations.iter().filter(|(_, known)| known.expires_at > at);
    let out = out.map(|(hash, i)| (hash, &i.principal, &i.by, i.stood_for));
    let used = keys.iter().flat_map(|(id, keys)| keys.iter().map(move |key| (id, key)));
    let used = used.map(|(id, key)| (&key.invitation, id, &key.by, key.confirmed));
    let found = out.chain(used).find(|(hash, ..)| invitation_name(hash) == name);
    let is_own = |id: &PrincipalId| {
        *actor == ActorName::Principal(id.clone())
            && !state.login_keys(id, at).is_empty()
            && state.confirmed(id, at).is_ok()
    };
    if !found.is_some_and(|(_, id, ..)| is_own(id)) {
        administrators::in_person(state, actor, at)?;
    }
    let (hash, _, by, confirmed) = found.ok_or_else(|| Refusal::NotFound {
        what: "invitation",
        name: name.to_owned(),
        list: "writ cluster events",
    })?;
    if confirmed {
        return Ok(Vec::new());
    }
    if state.may_be_same_actor(by, actor) {
        return Err(administrators::needs_someone_else(actor, by));
    }
    Ok(vec![Event::InvitationConfirmed { hash: *hash }])
}

/// Redeems an invitation and registers `key` as a login key. `actor` must be the invited user.
pub(crate) fn redeem(
    state: &ControlState,
    (actor, at): (&ActorName, Timestamp),
    hash: EventHash,
    key: &TokenKey,
) -> Result<Vec<Event>, Refusal> {
    let known = state.credentials.invitations.get(&hash);
    let known = known.ok_or(Refusal::Invitation("is unknown or was already used"))?;
    if known.expires_at <= at {
        return Err(Refusal::Invitation("has expired"));
    }
    if !state.answers_for_what_it_gave(&known.by) {
        return Err(Refusal::Invitation("was issued by someone who is no longer an administrator"));
    }
    if *actor != ActorName::Principal(known.principal.clone()) {
        return Err(Refusal::Invitation("is for another user"));
    }
    if key.ed25519_public.len() != KEY_BYTES {
        return Err(Refusal::Invalid(format!("a login key must have {KEY_BYTES} bytes")));
    }
    state.actor(&known.principal)?;
    let confirmed = is_confirmed(state, known, at);
    if !confirmed && state.takes_two(&known.principal) {
        return Err(unconfirmed(&known.principal, &known.by, &hash));
    }
    let expires_at = at.plus(LOGIN_KEY_VALID);
    Ok(vec![Event::InvitationUsed {
        hash,
        key: key.clone(),
        expires_at,
        confirmed: Some(confirmed),
    }])
}

/// Returns true if an invitation counts as confirmed at the time it is used.
///
/// The issuer may have been the only administrator then, but not now. The issuer must not keep a
/// way to impersonate the second administrator.
fn is_confirmed(state: &ControlState, known: &Invitation, at: Timestamp) -> bool {
    let alone = known.by == ActorName::System || !state.has_another_administrator(&known.by, at);
    known.stood_for || (known.confirmed && alone)
}

/// Issues a token for a service or agent that the caller is responsible for. Users get their own
/// tokens by logging in.
pub(crate) fn issue_token(
    state: &ControlState,
    (actor, at): (&ActorName, Timestamp),
    issued: &IssuedToken,
) -> Result<Vec<Event>, Refusal> {
    let id = &issued.principal;
    principals::principal(state, id)?;
    let chain = state.actor(id)?.chain;
    match id.kind() {
        PrincipalKind::User => {
            return Err(Refusal::Invalid(format!(
                "only {id} can get a token for {id}; invite them with `writ identities invite {id}`"
            )));
        }
        PrincipalKind::Service => drop(administrators::in_person(state, actor, at)?),
        PrincipalKind::Agent => {
            // An agent acts in the name of the principal at the end of its chain, however long the
            // chain is.
            let last = chain.last().map(|last| &last.id);
            match last.filter(|last| last.kind() == PrincipalKind::User) {
                // The chain does not end in a user, so an administrator is responsible.
                None => drop(administrators::in_person(state, actor, at)?),
                Some(who) if ActorName::Principal(who.clone()) == *actor => {}
                Some(who) => {
                    let needs = format!(
                        "the delegation chain of {id}: only {who}, whom it acts for, may issue its tokens"
                    );
                    return Err(Refusal::Forbidden { actor: actor.to_string(), needs });
                }
            }
        }
    }
    tokens::check_room(state, (actor, at))?;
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
pub(crate) fn issued(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::InvitationIssued { hash, principal, expires_at, confirmed } = &envelope.event else {
        return;
    };
    let invitations = &mut state.credentials.invitations;
    invitations.retain(|_, known| known.expires_at > envelope.at);
    let (principal, by) = (principal.clone(), envelope.actor.clone());
    let (expires_at, confirmed) = (*expires_at, *confirmed);
    let known = Invitation { principal, by, expires_at, confirmed, stood_for: false };
    invitations.insert(*hash, known);
}

/// Marks an invitation as confirmed, or its login key if it was already used.
pub(crate) fn confirmed(state: &mut ControlState, hash: &EventHash) {
    let CredentialRegistry { invitations, keys, .. } = &mut state.credentials;
    if let Some(known) = invitations.get_mut(hash) {
        (known.confirmed, known.stood_for) = (true, true);
    }
    let has_it = |(_, own): &(_, &Vec<LoginKey>)| own.iter().any(|k| k.invitation == *hash);
    let Some(id) = keys.iter().find(has_it).map(|(id, _)| id.clone()) else { return };
    keys.update(&id, |own| {
        let used = own.iter_mut().filter(|key| key.invitation == *hash);
        used.for_each(|key| key.confirmed = true);
    });
}

/// Applies an `InvitationUsed` event: replaces the invitation with a login key.
pub(crate) fn used(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::InvitationUsed { hash, key, expires_at, confirmed } = &envelope.event else {
        return;
    };
    let at = envelope.at;
    let Some(known) = state.credentials.invitations.get(hash).cloned() else { return };
    let Invitation { principal, by, .. } = known;
    // An unconfirmed key makes the user unconfirmed, so record their status first.
    administrators::remember(state, at, &principal, false);
    state.credentials.invitations.remove(hash);
    let confirmed = confirmed.unwrap_or(known.confirmed);
    let (key, expires_at) = (key.clone(), *expires_at);
    state.credentials.keys.update(&principal, |own| {
        own.retain(|known| known.expires_at > at || !known.confirmed);
        if own.len() >= LOGIN_KEYS_MAX {
            own.remove(0);
        }
        own.push(LoginKey { key, invitation: *hash, by, expires_at, confirmed });
    });
}

/// Removes the login keys and invitations of a disabled user, who needs a new invitation to return
/// (C6).
pub(crate) fn shut_out(state: &mut ControlState, id: &PrincipalId) {
    state.credentials.keys.remove(id);
    state.credentials.invitations.retain(|_, known| known.principal != *id);
}
