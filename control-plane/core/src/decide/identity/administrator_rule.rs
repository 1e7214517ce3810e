//! The two-administrator rule as a stored setting (C7).
//!
//! It turns on when a second person has logged in as an administrator, with single sign-on or a confirmed key. Nothing
//! that happens to an administrator turns it off.

use std::collections::{BTreeMap, BTreeSet};

use writ_model::{GroupName, PrincipalId, Timestamp};

use crate::GROUP_ADMINS;
use crate::command::{CommandContext, Submission};
use crate::decide::chain::chain_events;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::require_human_admin;
use crate::types::actor::ActorName;
use crate::types::gate::RuleOptions;
use crate::types::identity::administrator_rule::{AdministratorChange, RuleChangeCause};
use crate::types::refusal::Refusal;

fn is_one_of_two_admins(state: &ControlState, id: &PrincipalId, at: Timestamp) -> bool {
    state.is_confirmed_administrator(id, at)
        && state.principals.keys().any(|other| {
            state.is_confirmed_administrator(other, at) && !state.are_likely_same_user(id, other)
        })
}

/// Decides a command that sets the rule. An administrator who turns it off then needs an approval.
pub(crate) fn set_rule(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    enabled: bool,
) -> Result<Vec<Event>, Refusal> {
    let person =
        (*actor != ActorName::System).then(|| require_human_admin(state, actor)).transpose()?;
    if state.needs_two_administrators() == enabled {
        return Ok(Vec::new());
    }
    if enabled && !person.is_some_and(|id| is_one_of_two_admins(state, id, at)) {
        return Err(Refusal::Conflict("the rule needs you and another person to have logged in as administrators, with single sign-on or confirmed keys; add one first, or see `writ identities confirm --help`".to_owned()));
    }
    let cause = person.map_or(RuleChangeCause::Recovery, |_| RuleChangeCause::Command);
    // The next administrator may have no single sign-on, and could then approve nothing.
    let options = RuleOptions { step_up: false, ..state.rule_options.clone() };
    let reset = (person.is_none() && state.rule_options.step_up)
        .then_some(Event::TwoAdministratorOptionsSet { options });
    Ok([Event::TwoAdministratorRuleSet { enabled, cause }].into_iter().chain(reset).collect())
}

/// Returns the event that turns on the two-administrator rule, if the `events` of `submission` give
/// the cluster its second administrator. Returns `None` otherwise.
///
/// The rule makes sensitive changes need another administrator's approval. Only a person in the
/// administrators' group who has logged in, and has no unconfirmed key, counts as an administrator here.
pub(crate) fn auto_enable_event(
    state: &ControlState,
    submission: &Submission,
    events: &[Event],
) -> Option<Event> {
    // The rule is already on.
    if state.needs_two_administrators() {
        return None;
    }

    // A candidate is a principal that does not count as an administrator yet, but may after
    // `events`.
    let mut candidates = Vec::new();
    for event in events {
        match event {
            Event::LoggedIn { id, .. }
            | Event::LoginKeyConfirmed { id, .. }
            | Event::PrincipalEnabled { id } => candidates.push(id),
            Event::PrincipalGroupsSet { id, groups }
                if groups.iter().any(|group| group.as_str() == GROUP_ADMINS) =>
            {
                candidates.push(id);
            }
            Event::InvitationUsed { hash, .. } => {
                if let Some(invitation) = state.credentials.invitations.get(hash) {
                    candidates.push(&invitation.principal);
                }
            }
            _ => {}
        }
    }
    let at = submission.at;
    candidates.retain(|id| !state.is_confirmed_administrator(id, at));
    if candidates.is_empty() {
        return None;
    }

    // Apply the events to a copy of the state. An error can be ignored here, because the command
    // itself then fails too.
    let mut state_after = state.clone();
    let envelopes = chain_events(state, submission, events.to_vec()).ok()?;
    for envelope in &envelopes {
        state_after.apply(envelope).ok()?;
    }

    let has_second_admin = candidates.iter().any(|id| is_one_of_two_admins(&state_after, id, at));
    if !has_second_admin {
        return None;
    }
    Some(Event::TwoAdministratorRuleSet {
        enabled: true,
        cause: RuleChangeCause::SecondAdministrator,
    })
}

/// Returns an event for each change that `events` make to the administrators. A detection rule then needs no earlier events.
pub(crate) fn administrator_changes(state: &ControlState, events: &[Event]) -> Vec<Event> {
    if state.principals.is_empty() {
        return Vec::new();
    }
    let has_admins =
        |groups: &BTreeSet<GroupName>| groups.iter().any(|it| it.as_str() == GROUP_ADMINS);

    let mut memberships: BTreeMap<&PrincipalId, bool> = BTreeMap::new();
    let mut changes = Vec::new();
    for event in events {
        let (id, groups) = match event {
            Event::PrincipalAdded { principal } => (&principal.id, Some(&principal.groups)),
            Event::PrincipalGroupsSet { id, groups } => (id, Some(groups)),
            Event::PrincipalDisabled { id } | Event::PrincipalEnabled { id } => (id, None),
            _ => continue,
        };
        let is_admin = memberships.entry(id).or_insert_with(|| has_admins(&state.groups_of(id)));

        let change = match groups.map(has_admins) {
            Some(true) if !*is_admin => AdministratorChange::Joined,
            Some(false) if *is_admin => AdministratorChange::Left,
            None if *is_admin && matches!(event, Event::PrincipalEnabled { .. }) => {
                AdministratorChange::Enabled
            }
            None if *is_admin => AdministratorChange::Disabled,
            Some(_) | None => continue,
        };
        *is_admin = change != AdministratorChange::Left;
        changes.push(Event::AdministratorChanged { id: id.clone(), change });
    }
    changes
}
