//! Tracks and revokes the tokens issued to services and agents (C6).
//!
//! Users' own tokens end with their sessions. `tokens_ended` revokes all of a principal's tokens at
//! once.

use std::collections::BTreeSet;

use writ_model::ids::PrincipalKind;
use writ_model::{DurationMs, PrincipalId, Timestamp};

use super::principals;
use crate::GROUP_ADMINS;
use crate::command::CommandContext;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::require_group_member;
use crate::types::actor::ActorName;
use crate::types::identity::tokens::{
    IssuedToken, OUTSTANDING_TOKENS_MAX, TOKENS_PER_ISSUER_MAX, TokenRegistry,
};
use crate::types::refusal::Refusal;

/// Revokes all tokens of `id`. If an administrator does this to another user, the user's login keys
/// are removed too.
pub(super) fn revoke_all(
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

pub(super) fn revoke(
    state: &ControlState,
    actor: &ActorName,
    id: &str,
) -> Result<Vec<Event>, Refusal> {
    let TokenRegistry { outstanding, revoked } = &state.credentials.tokens;
    let id = id.to_owned();
    let unknown = || Refusal::NotFound { kind: "token", name: id.clone(), list: "writ token list" };
    // A token that seems to have expired may be valid again once the clock is corrected.
    let known = outstanding.get(&id);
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

/// Returns the events that end the runs and delegations which were started with a token or a login that `events` revoke.
pub(crate) fn revoke_dependents(
    state: &ControlState,
    at: Timestamp,
    events: &[Event],
) -> Vec<Event> {
    let mut revoked = BTreeSet::new();
    for event in events {
        if let Event::TokenRevoked { id, .. } = event {
            revoked.insert(id);
        }
    }
    if revoked.is_empty() {
        return Vec::new();
    }

    let mut dependents = Vec::new();
    for (given, delegation) in state.active_delegations(at) {
        let IssuedToken { id, expires_at, .. } = &given.token;
        if delegation.login.as_ref().is_some_and(|login| revoked.contains(login))
            && !revoked.contains(id)
        {
            dependents.push(Event::TokenRevoked { id: id.clone(), expires_at: *expires_at });
        }
    }
    dependents
}

/// The shortest time for which a token counts toward its issuer's limit.
const ISSUER_LIMIT_WINDOW: DurationMs = DurationMs::from_seconds(60 * 60);

/// Checks that the issuer `by` may issue another token. One limit applies to each issuer, and one
/// to the whole cluster.
pub(super) fn check_token_limits(
    state: &ControlState,
    (by, at): CommandContext<'_>,
) -> Result<(), Refusal> {
    let outstanding = &state.credentials.tokens.outstanding;
    // Fast path: too few tokens to reach either limit.
    if outstanding.size() < TOKENS_PER_ISSUER_MAX {
        return Ok(());
    }

    // An expired token still counts for its issuer for a while. Tokens that last a second could otherwise flood the log.
    let mut total_count: usize = 0;
    let mut issuer_count: usize = 0;
    for entry in outstanding.values() {
        let is_valid = entry.token.expires_at > at;
        let is_recent = entry.at.plus(ISSUER_LIMIT_WINDOW) > at;
        total_count += usize::from(is_valid);
        issuer_count += usize::from(entry.issued_by == *by && (is_valid || is_recent));
    }
    if issuer_count >= TOKENS_PER_ISSUER_MAX {
        return Err(Refusal::Invalid(format!(
            "{by} has reached the limit of {TOKENS_PER_ISSUER_MAX} tokens that are outstanding or less than an hour old; reuse tokens, or revoke some (`writ token list`, `writ token revoke`)"
        )));
    }
    if total_count >= OUTSTANDING_TOKENS_MAX {
        return Err(Refusal::Invalid(format!(
            "the limit of {OUTSTANDING_TOKENS_MAX} outstanding tokens is reached; an administrator can revoke some (`writ token list`)"
        )));
    }

    Ok(())
}
