//! The options of the two-administrator rule.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use writ_model::approval::access::OBSERVE_GROUP;
use writ_model::{GroupName, PrincipalId};

use crate::decide::require_group_member;
use crate::event::{ActorName, Event};
use crate::refusal::Refusal;
use crate::state::ControlState;
use crate::{GROUP_ADMINS, GROUP_AUDITORS, GROUP_DBA};

/// The groups that have rights in Writ itself, whatever the policy says.
pub(crate) const ALWAYS_GUARDED_GROUPS: [&str; 4] =
    [GROUP_ADMINS, GROUP_AUDITORS, GROUP_DBA, OBSERVE_GROUP];

/// The options. This is part of the log format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RuleOptions {
    /// The groups whose members one administrator may change. All others are guarded.
    pub open_groups: BTreeSet<GroupName>,
    /// True if requests for changes have `@step_up`.
    pub step_up: bool,
}

impl Default for RuleOptions {
    fn default() -> Self {
        Self {
            open_groups: ["analysts", "developers"].into_iter().flat_map(str::parse).collect(),
            step_up: false,
        }
    }
}

impl ControlState {
    /// Returns true if none of `groups` is guarded.
    pub(crate) fn are_all_groups_unguarded<'g>(
        &self,
        groups: impl IntoIterator<Item = &'g GroupName>,
    ) -> bool {
        groups.into_iter().all(|it| self.rule_options.open_groups.contains(it))
    }

    /// Returns the permanent groups of `id`. An unknown principal has none.
    pub(crate) fn groups_of(&self, id: &PrincipalId) -> BTreeSet<GroupName> {
        self.principals.get(id).map(|it| it.groups.clone()).unwrap_or_default()
    }
}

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

    if let Some(group) =
        options.open_groups.iter().find(|it| ALWAYS_GUARDED_GROUPS.contains(&it.as_str()))
    {
        return Err(Refusal::Invalid(format!(
            "{group} cannot be an open group, because it has rights in Writ itself"
        )));
    }
    if options.step_up && !old.step_up && state.credentials.federation.providers.is_empty() {
        return Err(Refusal::Conflict(
            "step-up needs single sign-on; add a provider with `writ identity-providers add`"
                .to_owned(),
        ));
    }

    Ok((options != *old)
        .then_some(Event::TwoAdministratorOptionsSet { options })
        .into_iter()
        .collect())
}
