//! Checks on administrators, and the past status of users (C6).

use serde::{Deserialize, Serialize};
use writ_model::ids::PrincipalKind;
use writ_model::{DurationMs, PrincipalId, Timestamp};

use crate::decide::require_group_member;
use crate::event::ActorName;
use crate::persistent_map::PersistentMap;
use crate::refusal::Refusal;
use crate::state::ControlState;
use crate::{GROUP_ADMINS, GROUP_DBA};

/// How long earlier versions counted a user as an administrator after the loss of the group or of all keys.
pub const LEGACY_ADMIN_GRACE_PERIOD: DurationMs = DurationMs::from_seconds(24 * 60 * 60);
/// The groups whose members make decisions for others.
const PRIVILEGED_GROUPS: [&str; 2] = [GROUP_ADMINS, GROUP_DBA];

/// The past status of users, with the time of the last event that may have reduced it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserHistory {
    /// Users who were administrators. This is kept only until the log stores the rule.
    pub administrators: PersistentMap<PrincipalId, Timestamp>,
    /// Users who could once log in. Entries are never removed, so that a single administrator
    /// cannot re-invite such a user and impersonate them.
    pub people: PersistentMap<PrincipalId, Timestamp>,
    /// The two-administrator rule, once the log stores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<super::administrator_rule::AdministratorRule>,
}

fn is_within_admin_grace_period(since: Timestamp, at: Timestamp) -> bool {
    since.plus(LEGACY_ADMIN_GRACE_PERIOD) > at
}

impl ControlState {
    pub(crate) fn has_ever_logged_in(&self, id: &PrincipalId) -> bool {
        self.credentials.keys.contains_key(id)
            || self.credentials.federation.accounts.contains_key(id)
            || self.user_history.people.contains_key(id)
    }

    /// Returns true if `id` is an administrator with an account at an identity provider,
    /// or with a login key that is valid or expired less than a day ago. Key expiry is not an
    /// event, so its grace period is applied here.
    fn is_admin_with_login(&self, id: &PrincipalId, at: Timestamp) -> bool {
        let keys = self.credentials.keys.get(id).map_or(&[][..], Vec::as_slice);
        let has_key = keys.iter().any(|key| is_within_admin_grace_period(key.expires_at, at));
        self.is_member(id, &[GROUP_ADMINS])
            && (has_key || self.credentials.federation.accounts.contains_key(id))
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

    /// Returns the state of the rule in a log from an earlier version, which inferred it. The upgrade stores the result.
    pub(super) fn infer_legacy_two_admin_rule(&self, at: Timestamp) -> bool {
        let remembered = self.user_history.administrators.iter();
        let remembered = remembered
            .filter(move |(_, since)| is_within_admin_grace_period(**since, at))
            .map(|(id, _)| id);
        let users = self.credentials.keys.keys().chain(self.credentials.federation.accounts.keys());
        let now = users.filter(move |id| self.is_admin_with_login(id, at));
        remembered.chain(now).collect::<std::collections::BTreeSet<_>>().len() > 1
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

/// Records the current status of `id`. Call this before applying an event that may reduce it.
pub(crate) fn record_admin_status(
    state: &mut ControlState,
    at: Timestamp,
    id: &PrincipalId,
    is_first: bool,
) {
    let administers = is_first || state.is_admin_with_login(id, at);
    let logged_in = state.has_ever_logged_in(id);
    let UserHistory { administrators, people, rule } = &mut state.user_history;
    administrators.retain(|_, since| is_within_admin_grace_period(*since, at));
    if administers && rule.is_none() {
        administrators.insert(id.clone(), at);
    }
    if logged_in {
        people.insert(id.clone(), at);
    }
}
