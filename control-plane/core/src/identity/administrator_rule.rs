//! The two-administrator rule as a stored setting (C7).
//!
//! It turns on when a second person has logged in as an administrator. Nothing that happens to an administrator turns it
//! off. A log from an earlier version has no setting yet, and its administrators are counted until the setting is stored.

use serde::{Deserialize, Serialize};
use writ_model::{PrincipalId, PrincipalKind, Timestamp};

use super::administrators::in_person;
use crate::GROUP_ADMINS;
use crate::command::Submission;
use crate::decide::{CommandContext, seal};
use crate::event::{ActorName, Event};
use crate::persistent_map::PersistentMap;
use crate::refusal::Refusal;
use crate::state::ControlState;

/// The name of the first user if the installation names nobody. It stands for no person.
pub const BOOTSTRAP_USER: &str = "admin";

/// The reason for which the setting got its value. This is part of the log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RuleChangeCause {
    /// The setting was first stored, with the state that the cluster had.
    Initial,
    /// A second person became an administrator who has logged in.
    SecondAdministrator,
    /// An administrator's command.
    Command,
    /// A command on a control plane machine.
    Recovery,
}

/// The stored setting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdministratorRule {
    /// True if guarded changes need two administrators.
    pub enabled: bool,
    /// The users who have logged in through an identity provider. SCIM alone does not add a user here.
    signed_in: PersistentMap<PrincipalId, ()>,
}

/// Returns true for a person who is an administrator and has logged in.
fn counts(state: &ControlState, id: &PrincipalId) -> bool {
    let has_signed_in =
        state.remembered.rule.as_ref().is_some_and(|it| it.signed_in.contains_key(id));
    id.name() != BOOTSTRAP_USER
        && (has_signed_in || state.credentials.keys.contains_key(id))
        && state.is_member(id, &[GROUP_ADMINS])
}

fn is_one_of_two(state: &ControlState, id: &PrincipalId) -> bool {
    counts(state, id)
        && state
            .principals
            .keys()
            .any(|other| counts(state, other) && !state.may_be_same_person(id, other))
}

/// Returns the event that stores the setting for the first time, unless it is stored.
pub(crate) fn initial(state: &ControlState, at: Timestamp) -> Option<Event> {
    let event = || Event::TwoAdministratorRuleSet {
        enabled: state.needs_two_administrators(at),
        cause: RuleChangeCause::Initial,
    };
    state.remembered.rule.is_none().then(event)
}

/// Decides a command that sets the rule. An administrator who turns it off then needs an approval.
pub(crate) fn set(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    enabled: bool,
) -> Result<Vec<Event>, Refusal> {
    let person = (*actor != ActorName::System).then(|| in_person(state, actor, at)).transpose()?;
    if state.needs_two_administrators(at) == enabled {
        return Ok(Vec::new());
    }
    if enabled && !person.is_some_and(|id| is_one_of_two(state, id)) {
        return Err(Refusal::Conflict("the rule needs you and another person to have logged in as administrators; add one first".to_owned()));
    }
    let cause = person.map_or(RuleChangeCause::Recovery, |_| RuleChangeCause::Command);
    Ok(vec![Event::TwoAdministratorRuleSet { enabled, cause }])
}

/// Returns the event that turns the rule on, if `events` bring a second administrator.
pub(crate) fn turned_on(
    state: &ControlState,
    submission: &Submission,
    events: &[Event],
) -> Option<Event> {
    state.remembered.rule.as_ref().filter(|it| !it.enabled)?;
    let users = events.iter().filter_map(|event| match event {
        Event::LoggedIn { id, .. } | Event::PrincipalEnabled { id } => Some(id),
        Event::PrincipalGroupsSet { id, groups } => {
            groups.iter().any(|it| it.as_str() == GROUP_ADMINS).then_some(id)
        }
        Event::InvitationUsed { hash, .. } => {
            state.credentials.invitations.get(hash).map(|it| &it.principal)
        }
        _ => None,
    });
    let mut new = users.filter(|id| !counts(state, id)).peekable();
    new.peek()?;
    // If this fails, so does the command.
    let mut after = state.clone();
    seal(state, submission, events.to_vec())
        .ok()?
        .iter()
        .try_for_each(|it| after.apply(it))
        .ok()?;
    new.any(|id| is_one_of_two(&after, id)).then_some(Event::TwoAdministratorRuleSet {
        enabled: true,
        cause: RuleChangeCause::SecondAdministrator,
    })
}

/// Applies a `TwoAdministratorRuleSet` event.
pub(crate) fn was_set(state: &mut ControlState, enabled: bool) {
    let accounts = &state.credentials.federation.accounts;
    let first = || AdministratorRule {
        enabled,
        signed_in: accounts.keys().map(|id| (id.clone(), ())).collect(),
    };
    state.remembered.rule.get_or_insert_with(first).enabled = enabled;
}

/// Applies a `LoggedIn` event.
pub(crate) fn logged_in(state: &mut ControlState, id: &PrincipalId) {
    if let Some(rule) = state.remembered.rule.as_mut().filter(|_| id.kind() == PrincipalKind::User)
    {
        rule.signed_in.insert(id.clone(), ());
    }
}
