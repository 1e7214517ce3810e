//! Decides changes to the options of the two-administrator rule.

use std::collections::BTreeSet;

use writ_model::GroupName;

use crate::GROUP_ADMINS;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::require_group_member;
use crate::types::actor::ActorName;
use crate::types::gate::{ALWAYS_GUARDED_GROUPS, RuleOptions};
use crate::types::refusal::Refusal;

/// Decides a change to the options of the two-administrator rule. An option that is `None` keeps
/// its value.
///
/// `open_groups` are the groups whose members one administrator may change. With `step_up`,
/// approvers must log in again.
pub(crate) fn set_options(
    state: &ControlState,
    actor: &ActorName,
    open_groups: Option<&BTreeSet<GroupName>>,
    step_up: Option<bool>,
) -> Result<Vec<Event>, Refusal> {
    require_group_member(state, actor, &[GROUP_ADMINS])?;

    let old = &state.rule_options;
    let options = RuleOptions {
        open_groups: open_groups.unwrap_or(&old.open_groups).clone(),
        step_up: step_up.unwrap_or(old.step_up),
    };

    let guarded_group =
        options.open_groups.iter().find(|group| ALWAYS_GUARDED_GROUPS.contains(&group.as_str()));
    if let Some(group) = guarded_group {
        return Err(Refusal::Invalid(format!(
            "{group} cannot be an open group, because it has rights in Writ itself"
        )));
    }

    let enables_step_up = options.step_up && !old.step_up;
    let has_single_sign_on = !state.credentials.federation.providers.is_empty();
    if enables_step_up && !has_single_sign_on {
        return Err(Refusal::Conflict(
            "step-up needs single sign-on; add a provider with `writ identity-providers add`"
                .to_owned(),
        ));
    }

    if options == *old {
        return Ok(Vec::new());
    }
    Ok(vec![Event::TwoAdministratorOptionsSet { options }])
}
