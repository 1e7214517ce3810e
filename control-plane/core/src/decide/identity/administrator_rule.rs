//! The two-administrator rule as a stored setting (C7).
//!
//! It turns on when a second person has logged in as an administrator. Nothing that happens to an administrator turns it
//! off.

use serde::{Deserialize, Serialize};
use writ_model::{PrincipalId, PrincipalKind, Timestamp};

use super::administrators::require_human_admin;
use crate::GROUP_ADMINS;
use crate::command::Submission;
use crate::decide::chain_events;
use crate::event::{ActorName, Event};
use crate::gate::options::RuleOptions;
use crate::persistent_map::PersistentMap;
use crate::refusal::Refusal;
use crate::state::ControlState;

/// The name of the first user if the installation names nobody. It stands for no person.
pub const BOOTSTRAP_USER: &str = "admin";

/// The reason for which the setting got its value. This is part of the log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RuleChangeCause {
    /// A second person became an administrator who has logged in.
    SecondAdministrator,
    /// An administrator's command.
    Command,
    /// A command on a control plane machine.
    Recovery,
}

/// The stored setting.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdministratorRule {
    /// True if guarded changes need two administrators.
    pub enabled: bool,
    /// The users who have logged in through an identity provider. SCIM alone does not add a user here.
    signed_in: PersistentMap<PrincipalId, ()>,
}

impl ControlState {
    /// Returns true if the two-administrator rule is on.
    #[must_use]
    pub fn needs_two_administrators(&self) -> bool {
        self.user_history.rule.enabled
    }

    /// Returns true if `id` stands for one person. Any administrator may hold the bootstrap account.
    #[must_use]
    pub fn is_individual_human(&self, id: &PrincipalId) -> bool {
        id.kind() == PrincipalKind::User
            && (id.name() != BOOTSTRAP_USER || !self.needs_two_administrators())
    }

    /// Iterates over the people in `admins` who can log in. This only informs users; the rule does not depend on it.
    pub fn admins_able_to_log_in(&self, at: Timestamp) -> impl Iterator<Item = &PrincipalId> {
        let can_log_in = move |id| {
            self.credentials.federation.accounts.contains_key(id)
                || !self.valid_login_keys(id, at).is_empty()
        };
        self.principals.keys().filter(move |id| {
            self.is_individual_human(id) && self.is_member(id, &[GROUP_ADMINS]) && can_log_in(id)
        })
    }

    /// Returns true if `id` has logged in through an identity provider.
    pub(crate) fn has_logged_in_with_sso(&self, id: &PrincipalId) -> bool {
        self.user_history.rule.signed_in.contains_key(id)
    }
}

/// Returns true for a person who is an administrator and has logged in.
fn is_logged_in_human_admin(state: &ControlState, id: &PrincipalId) -> bool {
    id.name() != BOOTSTRAP_USER
        && (state.has_logged_in_with_sso(id) || state.credentials.keys.contains_key(id))
        && state.is_member(id, &[GROUP_ADMINS])
}

fn is_one_of_two_admins(state: &ControlState, id: &PrincipalId) -> bool {
    is_logged_in_human_admin(state, id)
        && state.principals.keys().any(|other| {
            is_logged_in_human_admin(state, other) && !state.are_likely_same_user(id, other)
        })
}

/// Decides a command that sets the rule. An administrator who turns it off then needs an approval.
pub(crate) fn set_rule(
    state: &ControlState,
    actor: &ActorName,
    enabled: bool,
) -> Result<Vec<Event>, Refusal> {
    let person =
        (*actor != ActorName::System).then(|| require_human_admin(state, actor)).transpose()?;
    if state.needs_two_administrators() == enabled {
        return Ok(Vec::new());
    }
    if enabled && !person.is_some_and(|id| is_one_of_two_admins(state, id)) {
        return Err(Refusal::Conflict("the rule needs you and another person to have logged in as administrators; add one first".to_owned()));
    }
    let cause = person.map_or(RuleChangeCause::Recovery, |_| RuleChangeCause::Command);
    // The next administrator may have no single sign-on, and could then approve nothing.
    let options = RuleOptions { step_up: false, ..state.rule_options.clone() };
    let reset = (person.is_none() && state.rule_options.step_up)
        .then_some(Event::TwoAdministratorOptionsSet { options });
    Ok([Event::TwoAdministratorRuleSet { enabled, cause }].into_iter().chain(reset).collect())
}

/// Returns the event that turns the rule on, if `events` bring a second administrator.
pub(crate) fn auto_enable_event(
    state: &ControlState,
    submission: &Submission,
    events: &[Event],
) -> Option<Event> {
    if state.needs_two_administrators() {
        return None;
    }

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
    let mut new = users.filter(|id| !is_logged_in_human_admin(state, id)).peekable();
    new.peek()?;

    // If this fails, so does the command.
    let mut after = state.clone();
    chain_events(state, submission, events.to_vec())
        .ok()?
        .iter()
        .try_for_each(|it| after.apply(it))
        .ok()?;

    new.any(|id| is_one_of_two_admins(&after, id)).then_some(Event::TwoAdministratorRuleSet {
        enabled: true,
        cause: RuleChangeCause::SecondAdministrator,
    })
}

/// Applies a `TwoAdministratorRuleSet` event.
pub(crate) fn apply_rule_set(state: &mut ControlState, enabled: bool) {
    state.user_history.rule.enabled = enabled;
}

/// Applies a `LoggedIn` event.
pub(crate) fn apply_logged_in(state: &mut ControlState, id: &PrincipalId) {
    if id.kind() == PrincipalKind::User {
        state.user_history.rule.signed_in.insert_mut(id.clone(), ());
    }
}
