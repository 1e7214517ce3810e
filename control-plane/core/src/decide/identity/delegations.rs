//! Delegations: tokens with which a user lets an agent act for that user (C6).
//!
//! Any user may delegate to any agent. That grants nothing, because an agent has only the rights
//! that it shares with its person. The registered chain of an agent names its sponsor, and applies
//! only to tokens without a delegation.

use std::collections::BTreeMap;

use writ_model::delegation::{LIFETIME_MAX, PURPOSE_BYTES_MAX};
use writ_model::{Delegation, DelegationId, PrincipalId, PrincipalKind};

use super::tokens;
use crate::command::CommandContext;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::actor::ActorName;
use crate::types::identity::delegations::IssuedDelegation;
use crate::types::identity::tokens::IssuedToken;
use crate::types::refusal::Refusal;

/// The maximum number of active delegations per person.
const DELEGATIONS_PER_PERSON_MAX: usize = 100;

/// The most labels of a run, and the most bytes in a label's name or value.
const LABELS_MAX: usize = 16;
const LABEL_BYTES_MAX: usize = 256;

/// Checks that `person` may let `holder` act under a delegation, and starts it in their own name.
fn check_parties(
    state: &ControlState,
    actor: &ActorName,
    holder: &PrincipalId,
    terms: &Delegation,
) -> Result<(), Refusal> {
    let person = &terms.person;
    let is_own = *actor == ActorName::Principal(person.clone());
    let forbidden = |required: &str| Refusal::Forbidden {
        actor: actor.to_string(),
        required: required.to_owned(),
    };

    if terms.job.is_some() {
        if !is_own || holder != person || person.kind() == PrincipalKind::Agent {
            return Err(forbidden("the users and services: an agent cannot start a run"));
        }
        state.resolve_actor_chain(person)?;
        return Ok(());
    }

    if !is_own || person.kind() != PrincipalKind::User {
        return Err(forbidden("the users: only a person can delegate to an agent"));
    }
    writ_model::config::resolve_delegated_actor(state, holder, Some(person))?;
    if holder.kind() != PrincipalKind::Agent {
        return Err(Refusal::Invalid(format!(
            "{holder} is not an agent; name one such as agent:assistant"
        )));
    }
    Ok(())
}

fn check_labels(labels: &BTreeMap<String, String>) -> Result<(), Refusal> {
    let is_valid = |text: &String| {
        !text.is_empty() && text.len() <= LABEL_BYTES_MAX && !text.chars().any(char::is_control)
    };
    if labels.len() <= LABELS_MAX && labels.keys().chain(labels.values()).all(is_valid) {
        return Ok(());
    }
    Err(Refusal::Invalid(format!(
        "a run can have {LABELS_MAX} labels, whose names and values are one line of 1 to {LABEL_BYTES_MAX} bytes"
    )))
}

/// Decides the start of a delegation, in which a person lets the agent that holds `token` act for
/// them, or of a run.
pub(super) fn start(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    token: &IssuedToken,
    IssuedDelegation { terms, labels, .. }: &IssuedDelegation,
) -> Result<Vec<Event>, Refusal> {
    check_parties(state, actor, &token.principal, terms)?;
    check_labels(labels)?;

    // Validate the terms of the delegation.
    let Delegation { person, purpose, budget, expires_at, .. } = terms;
    let invalid = |problem: String| Err(Refusal::Invalid(problem));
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
    if terms.job.is_none() && [budget.rows, budget.bytes, budget.statements].contains(&0) {
        return invalid("the budgets for rows, bytes and statements must be at least 1".to_owned());
    }

    // Enforce the limits on the person's delegations and tokens.
    let delegations = state.active_delegations(at);
    let count = delegations.filter(|(_, active)| active.terms.person == *person).count();
    if count >= DELEGATIONS_PER_PERSON_MAX {
        return invalid(format!(
            "{person} has {count} active delegations and runs, the limit; end some with `writ agent stop` or `writ jobs stop`"
        ));
    }

    tokens::check_token_limits(state, (actor, at))?;
    Ok(vec![Event::TokenIssued { token: token.clone() }])
}

/// Decides the end of a run whose program has exited. A run that was stopped or has expired stays as it is.
pub(super) fn end_run(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    id: &DelegationId,
    exit_status: i32,
) -> Result<Vec<Event>, Refusal> {
    let Some((_, run)) = state.find_active_delegation(id, at) else { return Ok(Vec::new()) };
    if run.terms.job.is_none() || *actor != ActorName::Principal(run.terms.person.clone()) {
        let required = "the starter of this run".to_owned();
        return Err(Refusal::Forbidden { actor: actor.to_string(), required });
    }

    let mut events = vec![Event::RunEnded { id: id.clone(), exit_status }];
    events.extend(tokens::revoke(state, actor, id.as_str())?);
    Ok(events)
}
