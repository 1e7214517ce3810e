//! Delegations: tokens with which a user lets an agent act for that user (C6).
//!
//! Any user may delegate to any agent. That grants nothing, because an agent has only the rights
//! that it shares with its person. The registered chain of an agent names its sponsor, and applies
//! only to tokens without a delegation.

use writ_model::delegation::{LIFETIME_MAX, PURPOSE_BYTES_MAX};
use writ_model::{Delegation, PrincipalKind, Timestamp};

use super::tokens;
use crate::command::CommandContext;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::actor::ActorName;
use crate::types::identity::tokens::IssuedToken;
use crate::types::refusal::Refusal;

/// The maximum number of active delegations per person.
const DELEGATIONS_PER_PERSON_MAX: usize = 100;

/// Decides the start of a delegation, in which `person` lets the agent that holds `token` act for
/// them.
pub(super) fn start(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    token: &IssuedToken,
    Delegation { person, purpose, budget, expires_at, .. }: &Delegation,
) -> Result<Vec<Event>, Refusal> {
    // Only a user can delegate, and only in their own name.
    let is_own_delegation = *actor == ActorName::Principal(person.clone());
    if !is_own_delegation || person.kind() != PrincipalKind::User {
        let required = "the users: only a person can delegate to an agent".to_owned();
        return Err(Refusal::Forbidden { actor: actor.to_string(), required });
    }

    // The agent and the person must both exist and be enabled.
    let agent = &token.principal;
    writ_model::config::resolve_delegated_actor(state, agent, Some(person))?;

    // Validate the terms of the delegation.
    let invalid = |problem: String| Err(Refusal::Invalid(problem));
    if agent.kind() != PrincipalKind::Agent {
        return invalid(format!("{agent} is not an agent; name one such as agent:assistant"));
    }
    if purpose.trim().is_empty() || purpose.len() > PURPOSE_BYTES_MAX {
        return invalid(format!("state the purpose in 1 to {PURPOSE_BYTES_MAX} bytes"));
    }
    if purpose.chars().any(char::is_control) {
        return invalid("the purpose must be one line of text".to_owned());
    }
    let is_valid_expiry = at < *expires_at && *expires_at <= at.plus(LIFETIME_MAX);
    if !is_valid_expiry {
        return invalid("a delegation lasts at most 24 hours; choose a shorter time".to_owned());
    }
    if [budget.rows, budget.bytes, budget.statements].contains(&0) {
        return invalid("the budgets for rows, bytes and statements must be at least 1".to_owned());
    }

    // Enforce the limits on the person's delegations and tokens.
    let delegations = state.active_delegations(at);
    let count = delegations.filter(|(_, active)| active.terms.person == *person).count();
    if count >= DELEGATIONS_PER_PERSON_MAX {
        return invalid(format!(
            "{person} has {count} active delegations, the limit; end some with `writ agent stop`"
        ));
    }

    tokens::check_token_limits(state, (actor, at))?;
    Ok(vec![Event::TokenIssued { token: token.clone() }])
}

/// Returns the events that end the delegations which were started with a single sign-on login.
pub(crate) fn end_delegations_of_login(
    state: &ControlState,
    at: Timestamp,
    login: &str,
) -> Vec<Event> {
    let started = state.active_delegations(at).filter(|(_, it)| it.login.as_deref() == Some(login));
    let revoked = |IssuedToken { id, expires_at, .. }: &IssuedToken| Event::TokenRevoked {
        id: id.clone(),
        expires_at: *expires_at,
    };
    started.map(|(given, _)| revoked(&given.token)).collect()
}
