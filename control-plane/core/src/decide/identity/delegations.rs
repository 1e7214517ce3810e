//! Delegations: tokens with which a user lets an agent act for that user (C6).
//!
//! Any user may delegate to any agent. That grants nothing, because an agent has only the rights
//! that it shares with its person. The registered chain of an agent names its sponsor, and applies
//! only to tokens without a delegation.

use serde::{Deserialize, Serialize};
use writ_model::delegation::{LIFETIME_MAX, PURPOSE_BYTES_MAX};
use writ_model::{Delegation, DelegationId, PrincipalId, PrincipalKind, Timestamp};

use super::invitation::IssuedToken;
use super::tokens::{self, OutstandingToken};
use crate::decide::CommandContext;
use crate::event::{ActorName, Event};
use crate::refusal::Refusal;
use crate::state::ControlState;

/// The maximum number of active delegations per person.
pub const DELEGATIONS_PER_PERSON_MAX: usize = 100;

/// A delegation as the log stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedDelegation {
    /// The terms that the token carries.
    #[serde(flatten)]
    pub terms: Delegation,
    /// The id of the person's single sign-on login. The delegation ends when that login does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<String>,
}

impl ControlState {
    /// Returns the delegations that have neither expired nor been stopped, each with its token.
    pub fn active_delegations(
        &self,
        at: Timestamp,
    ) -> impl Iterator<Item = (&OutstandingToken, &IssuedDelegation)> {
        self.credentials
            .tokens
            .outstanding
            .values()
            .filter_map(move |given| delegation_if_unexpired(given, at))
    }

    /// Returns one active delegation, with its token.
    #[must_use]
    pub fn find_active_delegation(
        &self,
        id: &DelegationId,
        at: Timestamp,
    ) -> Option<(&OutstandingToken, &IssuedDelegation)> {
        delegation_if_unexpired(self.credentials.tokens.outstanding.get(&id.to_string())?, at)
    }

    /// Returns the enabled agents. The one that `person` gets by default is first, if there is one:
    /// the only agent, or the only one that the person sponsors.
    #[must_use]
    pub fn enabled_agents_default_first(&self, person: &PrincipalId) -> (Vec<&PrincipalId>, bool) {
        let is_agent = |id: &PrincipalId| id.kind() == PrincipalKind::Agent;
        let agents = self.principals.values().filter(|it| is_agent(&it.id) && !it.disabled);
        let (own, others): (Vec<_>, Vec<_>) =
            agents.partition(|it| it.on_behalf_of.as_ref() == Some(person));
        let has_default = own.len() == 1 || (own.is_empty() && others.len() == 1);
        (own.into_iter().chain(others).map(|it| &it.id).collect(), has_default)
    }
}

fn delegation_if_unexpired(
    given: &OutstandingToken,
    at: Timestamp,
) -> Option<(&OutstandingToken, &IssuedDelegation)> {
    let delegation = given.token.delegation.as_deref()?;
    (given.token.expires_at > at).then_some((given, delegation))
}

/// Decides the start of a delegation.
pub(super) fn start(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    token: &IssuedToken,
    Delegation { person, purpose, budget, expires_at, .. }: &Delegation,
) -> Result<Vec<Event>, Refusal> {
    if *actor != ActorName::Principal(person.clone()) || person.kind() != PrincipalKind::User {
        let required = "the users: only a person can delegate to an agent".to_owned();
        return Err(Refusal::Forbidden { actor: actor.to_string(), required });
    }

    let agent = &token.principal;
    writ_model::config::resolve_delegated_actor(state, agent, Some(person))?;

    let amounts = [budget.rows, budget.bytes, budget.statements];
    let own = state.active_delegations(at).filter(|(_, it)| it.terms.person == *person).count();
    let problem = if agent.kind() != PrincipalKind::Agent {
        format!("{agent} is not an agent; name one such as agent:assistant")
    } else if purpose.trim().is_empty() || purpose.len() > PURPOSE_BYTES_MAX {
        format!("state the purpose in 1 to {PURPOSE_BYTES_MAX} bytes")
    } else if purpose.chars().any(char::is_control) {
        "the purpose must be one line of text".to_owned()
    } else if *expires_at <= at || *expires_at > at.plus(LIFETIME_MAX) {
        "a delegation lasts at most 24 hours; choose a shorter time".to_owned()
    } else if amounts.contains(&0) {
        "the budgets for rows, bytes and statements must be at least 1".to_owned()
    } else if own >= DELEGATIONS_PER_PERSON_MAX {
        format!("{person} has {own} active delegations, the limit; end some with `writ agent stop`")
    } else {
        tokens::check_token_limits(state, (actor, at))?;
        return Ok(vec![Event::TokenIssued { token: token.clone() }]);
    };
    Err(Refusal::Invalid(problem))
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
