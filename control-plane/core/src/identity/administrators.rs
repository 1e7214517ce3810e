//! Checks on administrators, and the past status of users (C6).

use serde::{Deserialize, Serialize};
use writ_model::PrincipalId;
use writ_model::ids::PrincipalKind;

use super::administrator_rule::AdministratorRule;
use crate::decide::require_group_member;
use crate::event::ActorName;
use crate::persistent_map::PersistentMap;
use crate::refusal::Refusal;
use crate::state::ControlState;
use crate::{GROUP_ADMINS, GROUP_DBA};

/// The groups whose members make decisions for others.
const PRIVILEGED_GROUPS: [&str; 2] = [GROUP_ADMINS, GROUP_DBA];

/// The past status of users, and the two-administrator rule that follows from it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserHistory {
    /// Users who could log in when their keys were removed. Entries are never removed, so that a
    /// single administrator cannot re-invite such a user and impersonate them.
    pub people: PersistentMap<PrincipalId, ()>,
    /// The two-administrator rule.
    pub rule: AdministratorRule,
}

impl ControlState {
    pub(crate) fn has_ever_logged_in(&self, id: &PrincipalId) -> bool {
        self.credentials.keys.contains_key(id)
            || self.credentials.federation.accounts.contains_key(id)
            || self.user_history.people.contains_key(id)
    }

    /// Returns true if `by` is the system or is still an administrator. Invitations and join tokens
    /// are valid only while this holds for their issuer, so a former administrator leaves no back
    /// door (C6).
    pub(crate) fn is_system_or_current_admin(&self, by: &ActorName) -> bool {
        match by {
            ActorName::Principal(id) => self.is_member(id, &[GROUP_ADMINS]),
            ActorName::System => true,
            ActorName::Node(_) => false,
        }
    }
}

/// Returns the caller, or an error unless it is an administrator and a user. A service's
/// or agent's token must not be enough to obtain users' credentials.
pub(crate) fn require_human_admin<'a>(
    state: &ControlState,
    actor: &'a ActorName,
) -> Result<&'a PrincipalId, Refusal> {
    let id = require_group_member(state, actor, &[GROUP_ADMINS])?;
    if id.kind() == PrincipalKind::User {
        return Ok(id);
    }
    let required = format!("{GROUP_ADMINS} as a user, not as a service or agent");
    Err(Refusal::Forbidden { actor: actor.to_string(), required })
}

/// Returns true if any of `groups` makes decisions for others.
pub(crate) fn has_privileged_group<'a>(mut groups: impl Iterator<Item = &'a str>) -> bool {
    groups.any(|group| PRIVILEGED_GROUPS.contains(&group))
}
