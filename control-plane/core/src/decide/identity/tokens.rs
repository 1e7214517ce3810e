//! Tracks and revokes the tokens issued to services and agents (C6).
//!
//! Users' own tokens end with their sessions. `tokens_ended` revokes all of a principal's tokens at
//! once.

use serde::{Deserialize, Serialize};
use writ_model::ids::PrincipalKind;
use writ_model::principal::DELEGATION_DEPTH_MAX;
use writ_model::{PrincipalId, Timestamp};

use super::invitation::IssuedToken;
use super::principals;
use crate::GROUP_ADMINS;
use crate::decide::{CommandContext, require_group_member};
use crate::envelope::EventEnvelope;
use crate::event::{ActorName, Event};
use crate::persistent_map::{PersistentMap, PersistentMapExt};
use crate::refusal::Refusal;
use crate::state::ControlState;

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
}

/// The outstanding and revoked tokens, by id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRegistry {
    /// The outstanding tokens.
    pub outstanding: PersistentMap<String, OutstandingToken>,
    /// The revoked tokens, with their original expiry times.
    pub revoked: PersistentMap<String, Timestamp>,
}

impl ControlState {
    /// Returns true if `id` may list and revoke the token: it is the issuer, the token's principal,
    /// or a principal that the latter acts for.
    #[must_use]
    pub fn can_manage_token(&self, id: &PrincipalId, given: &OutstandingToken) -> bool {
        let acts_for = match given.token.delegation {
            // The agent's sponsor has no part in another person's delegation.
            Some(_) => given.token.principal == *id,
            None => self.is_or_acts_for(&given.token.principal, id),
        };
        given.issued_by == ActorName::Principal(id.clone()) || acts_for
    }

    /// Returns true if `id` is `behind` or acts for it, even if either is disabled.
    fn is_or_acts_for(&self, id: &PrincipalId, behind: &PrincipalId) -> bool {
        let next = |id: &&PrincipalId| self.principals.get(id)?.on_behalf_of.as_ref();
        let chain = std::iter::successors(Some(id), next).take(DELEGATION_DEPTH_MAX + 1);
        chain.into_iter().any(|one| one == behind)
    }
}

/// Revokes all tokens of `id`. If an administrator does this to another user, the user's login keys
/// are removed too.
pub(crate) fn revoke_all(
    state: &ControlState,
    actor: &ActorName,
    id: &PrincipalId,
) -> Result<Vec<Event>, Refusal> {
    let known = principals::find_principal(state, id)?;
    if *actor == ActorName::Principal(id.clone()) {
        return Ok(vec![Event::TokensEnded { id: id.clone() }]);
    }
    require_group_member(state, actor, &[GROUP_ADMINS])?;
    if known.disabled || id.kind() != PrincipalKind::User {
        return Ok(vec![Event::TokensEnded { id: id.clone() }]);
    }
    // A lost machine could log in again with its key. Disabling and re-enabling removes all keys,
    // so the user needs a new invitation.
    let mut events = principals::disable(state, id)?;
    events.push(Event::PrincipalEnabled { id: id.clone() });
    Ok(events)
}

pub(crate) fn revoke(
    state: &ControlState,
    actor: &ActorName,
    at: Timestamp,
    id: &str,
) -> Result<Vec<Event>, Refusal> {
    let TokenRegistry { outstanding, revoked } = &state.credentials.tokens;
    let id = id.to_owned();
    let unknown = || Refusal::NotFound { kind: "token", name: id.clone(), list: "writ token list" };
    let known = outstanding.get(&id).filter(|known| known.token.expires_at > at);
    let answers = |by: &PrincipalId| known.is_some_and(|known| state.can_manage_token(by, known));
    match actor {
        ActorName::Principal(by) if answers(by) => drop(state.resolve_actor_chain(by)?),
        _ => drop(require_group_member(state, actor, &[GROUP_ADMINS])?),
    }
    if revoked.contains_key(&id) {
        return Ok(Vec::new());
    }
    let expires_at = known.ok_or_else(unknown)?.token.expires_at;
    Ok(vec![Event::TokenRevoked { id, expires_at }])
}

/// C6: revokes the tokens that `person` could issue only as an administrator.
pub(super) fn revoke_admin_issued_tokens(
    state: &ControlState,
    at: Timestamp,
    person: &PrincipalId,
) -> Vec<Event> {
    let issuer = ActorName::Principal(person.clone());
    let issued = state
        .credentials
        .tokens
        .outstanding
        .values()
        .filter(|it| it.issued_by == issuer)
        .map(|it| &it.token);

    issued
        .filter(|it| {
            at < it.expires_at
                && it.delegation.is_none()
                && !state.is_or_acts_for(&it.principal, person)
        })
        .map(|it| Event::TokenRevoked { id: it.id.clone(), expires_at: it.expires_at })
        .collect()
}

/// Checks that `by` may issue another token within the limits.
pub(super) fn check_token_limits(
    state: &ControlState,
    (by, at): CommandContext<'_>,
) -> Result<(), Refusal> {
    let given = &state.credentials.tokens.outstanding;
    // Fast path: too few tokens to reach either limit.
    if given.size() < TOKENS_PER_ISSUER_MAX {
        return Ok(());
    }

    let out = given.values().filter(|known| known.token.expires_at > at);
    let (all, own) = out.fold((0, 0), |(all, own), known| {
        (all + 1_usize, own + usize::from(known.issued_by == *by))
    });
    if own >= TOKENS_PER_ISSUER_MAX {
        return Err(Refusal::Invalid(format!(
            "{by} has reached the limit of {TOKENS_PER_ISSUER_MAX} outstanding tokens; revoke some (`writ token list`, `writ token revoke`), or issue shorter-lived ones"
        )));
    }
    if all >= OUTSTANDING_TOKENS_MAX {
        return Err(Refusal::Invalid(format!(
            "the limit of {OUTSTANDING_TOKENS_MAX} outstanding tokens is reached; an administrator can revoke some (`writ token list`)"
        )));
    }

    Ok(())
}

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
pub(crate) fn remove_outstanding_tokens_of(state: &mut ControlState, id: &PrincipalId) {
    let tokens = state.credentials.tokens.outstanding.iter();
    let over = tokens.filter(|(_, known)| state.can_manage_token(id, known));
    let over: Vec<String> = over.map(|(token, _)| token.clone()).collect();
    for token in over {
        state.credentials.tokens.outstanding.remove_mut(&token);
    }
}
