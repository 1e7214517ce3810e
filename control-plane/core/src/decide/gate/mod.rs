//! The check for a second administrator, which every command passes (C7, C9).
//!
//! The check is on events, so it covers every command that has a guarded effect.

mod classes;
mod effects;
mod exemptions;
pub(super) mod grants;
pub(super) mod options;

use writ_model::{BindingDigest, PrincipalId};

use self::classes::{is_reviewed_reduction, needs_second_admin};
use super::chain::chain_events;
use crate::command::Submission;
use crate::event::{ChainError, Event};
use crate::state::ControlState;
use crate::types::actor::ActorName;
use crate::types::federation::trust::Trust;
use crate::types::gate::{ConfigChange, Proposal, UnapprovedChange};
use crate::types::hash::EventHash;
use crate::types::refusal::Refusal;

/// Returns true if a principal needs a second administrator for `events`.
#[must_use]
pub fn needs_approval(state: &ControlState, events: &[Event]) -> bool {
    let is_guarded =
        |it| needs_second_admin(state, it) && !is_reviewed_reduction(state, events, it);
    events.iter().any(is_guarded) && state.needs_two_administrators()
}

/// Applies the two-administrator rule to the `events` of a command.
///
/// Returns `events`, with the use of their approval if they need one. Fails if they need an
/// approval and have none.
pub(super) fn enforce_approval(
    state: &ControlState,
    submission: &Submission,
    events: Vec<Event>,
) -> Result<Vec<Event>, Refusal> {
    let Submission { actor, at, command } = submission;
    if !needs_approval(state, &events) {
        return Ok(events);
    }

    match actor {
        // A principal needs a granted request for exactly this change.
        ActorName::Principal(_) => {
            let change = describe_change(state, submission, &events)?;
            grants::consume_grant(state, *at, change, events)
        }
        // Nobody can approve a command of the system or a node, so each guarded event must have
        // an exemption.
        ActorName::System | ActorName::Node(_) => {
            for event in &events {
                let is_guarded = needs_second_admin(state, event);
                if is_guarded && !exemptions::is_exempt(state, command, event) {
                    return Err(Refusal::NotExempt {
                        actor: actor.to_string(),
                        event: event.kind(),
                    });
                }
            }
            Ok(events)
        }
    }
}

/// Describes the change that `events` make, including the parts that need no approval.
pub(super) fn describe_change(
    state: &ControlState,
    submission: &Submission,
    events: &[Event],
) -> Result<UnapprovedChange, Refusal> {
    let effects = list_effects(state, submission, events)
        .map_err(|error| Refusal::Invalid(error.to_string()))?;
    let step_up = needs_step_up(state, events);

    // The digest binds an approval to this author and to exactly these effects.
    let digest_input = serde_json::json!([submission.actor, step_up, effects]).to_string();
    let digest = BindingDigest(EventHash::digest(digest_input.as_bytes()).0);

    let policies = events.iter().rev().find_map(|event| match event {
        Event::PoliciesApplied { files } => Some(files.clone()),
        _ => None,
    });
    let proposal = describe_secrets(events);
    let values = effects::all_changed_values(&effects);
    let actions = effects.into_iter().map(|effect| effect.action).collect();
    let change = ConfigChange { actions, policies, proposal, ..ConfigChange::default() };
    let excluded_voters = members_who_may_not_approve(state, &submission.actor, events);
    Ok(UnapprovedChange { change, values, step_up, excluded_voters, digest })
}

/// Describes each event on the state that the earlier ones leave, so that a step cannot silently
/// undo another.
fn list_effects(
    state: &ControlState,
    submission: &Submission,
    events: &[Event],
) -> Result<Vec<effects::Effect>, ChainError> {
    let mut current = state.clone();
    let mut effects = Vec::new();
    for envelope in chain_events(state, submission, events.to_vec())? {
        effects.extend(effects::event_effect(&current, submission.at, &envelope.event));
        current.apply(&envelope)?;
    }
    Ok(effects)
}

/// Returns true if the approvers of `events` must log in again (step-up). Turning step-up on needs
/// step-up, which proves that somebody will be able to approve later changes.
fn needs_step_up(state: &ControlState, events: &[Event]) -> bool {
    let turns_on_step_up = events.iter().any(
        |event| matches!(event, Event::TwoAdministratorOptionsSet { options } if options.step_up),
    );
    state.rule_options.step_up || turns_on_step_up
}

/// Returns a proposal that says whether `events` issue a secret, and lists their encrypted
/// settings.
fn describe_secrets(events: &[Event]) -> Proposal {
    let mut proposal = Proposal::default();
    for event in events {
        match event {
            Event::TokenIssued { .. }
            | Event::PasswordSet { .. }
            | Event::JoinTokenIssued { .. }
            | Event::InvitationIssued { .. } => proposal.issues_secret = true,
            Event::ChannelSet { channel } => {
                proposal.sealed_settings.push(channel.sealed_target.clone())
            }
            Event::TrustAdded { trust } => match &**trust {
                Trust::ScimToken { .. } => proposal.issues_secret = true,
                Trust::Provider { settings, .. } => {
                    proposal.sealed_settings.extend(settings.sealed_client_secret.clone())
                }
                Trust::Mapping { .. } | Trust::Workload { .. } | Trust::Link { .. } => {}
            },
            _ => {}
        }
    }
    proposal
}

/// Returns the members that a reviewer removes, unless the reviewer is an administrator. Otherwise one administrator could
/// have a restriction on themselves lifted.
fn members_who_may_not_approve(
    state: &ControlState,
    actor: &ActorName,
    events: &[Event],
) -> Vec<PrincipalId> {
    let is_admin =
        matches!(actor, ActorName::Principal(id) if state.is_member(id, &[crate::GROUP_ADMINS]));
    let member = |event: &Event| match event {
        Event::MembershipReviewed { id, .. } if !is_admin => Some(id.clone()),
        _ => None,
    };
    events.iter().filter_map(member).collect()
}
