//! The two-administrator rule (C6).
//!
//! While the rule is on, any action that would let one administrator impersonate another user needs a second one.
//! Administrators are counted only in a log that does not store the rule yet; see [`super::administrator_rule`].

use serde::{Deserialize, Serialize};
use writ_model::ids::PrincipalKind;
use writ_model::{DurationMs, PrincipalId, Timestamp};

use crate::decide::needs;
use crate::event::ActorName;
use crate::persistent_map::PersistentMap;
use crate::refusal::Refusal;
use crate::state::ControlState;
use crate::{GROUP_ADMINS, GROUP_DBA};

/// How long a user still counts as an administrator after being disabled, or after losing the group
/// or their keys.
pub const REMEMBERED: DurationMs = DurationMs::from_seconds(24 * 60 * 60);
/// The groups whose members make decisions for others.
const DECIDING_GROUPS: [&str; 2] = [GROUP_ADMINS, GROUP_DBA];

/// The past status of users, with the time of the last event that may have reduced it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserHistory {
    /// Users who were administrators.
    pub administrators: PersistentMap<PrincipalId, Timestamp>,
    /// Users who could once log in. Entries are never removed, so that a single administrator
    /// cannot re-invite such a user and impersonate them.
    pub people: PersistentMap<PrincipalId, Timestamp>,
    /// The two-administrator rule, once the log stores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<super::administrator_rule::AdministratorRule>,
}

fn is_recent(since: Timestamp, at: Timestamp) -> bool {
    since.plus(REMEMBERED) > at
}

impl ControlState {
    /// Returns true if `id` is in a privileged group. A single administrator's invitation is not
    /// enough for such a user.
    #[must_use]
    pub fn decides(&self, id: &PrincipalId) -> bool {
        self.is_member(id, &DECIDING_GROUPS)
    }

    /// Returns true if inviting `id` requires two administrators: the user is privileged, or has
    /// ever logged in.
    ///
    /// Otherwise one administrator could impersonate an existing user. This holds even if the
    /// user's keys have expired, which all keys do after 90 days.
    #[must_use]
    pub fn takes_two(&self, id: &PrincipalId) -> bool {
        let privileged = self.guarded_groups(&[]).privileged;
        self.is_member(id, &privileged.iter().map(String::as_str).collect::<Vec<_>>())
            || self.ever_logged_in(id)
    }

    pub(crate) fn ever_logged_in(&self, id: &PrincipalId) -> bool {
        self.credentials.keys.contains_key(id)
            || self.credentials.federation.accounts.contains_key(id)
            || self.remembered.people.contains_key(id)
    }

    /// Returns true if `id` is a confirmed administrator with an account at an identity provider,
    /// or with a login key that is valid or expired less than a day ago. Key expiry is not an
    /// event, so its grace period is applied here.
    fn administers(&self, id: &PrincipalId, at: Timestamp) -> bool {
        let keys = self.credentials.keys.get(id).map_or(&[][..], Vec::as_slice);
        let has_key = keys.iter().any(|key| is_recent(key.expires_at, at));
        self.is_member(id, &[GROUP_ADMINS])
            && (has_key || self.credentials.federation.accounts.contains_key(id))
            && self.confirmed(id, at).is_ok()
            && self.vouched(id, &[GROUP_ADMINS]).is_ok()
    }

    /// Returns true if `by` is the system or is still an administrator. Invitations and join tokens
    /// are valid only while this holds for their issuer, so a former administrator leaves no back
    /// door (C6).
    pub(crate) fn answers_for_what_it_gave(&self, by: &ActorName) -> bool {
        match by {
            ActorName::Principal(id) => self.is_member(id, &[GROUP_ADMINS]),
            ActorName::System => true,
            ActorName::Node(_) => false,
        }
    }

    /// Returns true if the two-administrator rule is on.
    #[must_use]
    pub fn needs_two_administrators(&self, at: Timestamp) -> bool {
        let counted = || self.administrators(at).min() != self.administrators(at).max();
        self.remembered.rule.as_ref().map_or_else(counted, |it| it.enabled)
    }

    /// Returns true if the rule applies to the administrator `by`.
    pub(crate) fn has_another_administrator(&self, by: &ActorName, at: Timestamp) -> bool {
        let counted = || self.administrators(at).any(|id| *by != ActorName::Principal(id.clone()));
        self.remembered.rule.as_ref().map_or_else(counted, |it| it.enabled)
    }

    /// Returns true if the rule applies to `caller`, who need not be an administrator.
    pub(crate) fn has_two_administrators(&self, caller: &PrincipalId, at: Timestamp) -> bool {
        if let Some(rule) = &self.remembered.rule {
            return rule.enabled;
        }
        let is_one =
            caller.kind() == PrincipalKind::User && self.is_member(caller, &[GROUP_ADMINS]);
        let first = if is_one { Some(caller) } else { self.administrators(at).next() };
        first.is_some_and(|first| self.administrators(at).any(|id| id != first))
    }

    /// Iterates over the users who count as administrators. A user can appear more than once.
    fn administrators(&self, at: Timestamp) -> impl Iterator<Item = &PrincipalId> {
        let remembered = self.remembered.administrators.iter();
        let remembered =
            remembered.filter(move |(_, since)| is_recent(**since, at)).map(|(id, _)| id);
        let users = self.credentials.keys.keys().chain(self.credentials.federation.accounts.keys());
        let now = users.filter(move |id| self.administers(id, at));
        remembered.chain(now)
    }
}

/// Returns the caller, or an error unless it is an administrator and a confirmed user. A service's
/// or agent's token must not be enough to obtain users' credentials.
pub(crate) fn in_person<'a>(
    state: &ControlState,
    actor: &'a ActorName,
    at: Timestamp,
) -> Result<&'a PrincipalId, Refusal> {
    let id = needs(state, actor, &[GROUP_ADMINS])?;
    if id.kind() == PrincipalKind::User {
        // A user whose invitation is unconfirmed does not count as a second administrator.
        state.confirmed(id, at)?;
        state.vouched(id, &[GROUP_ADMINS])?;
        return Ok(id);
    }
    let needs = format!("{GROUP_ADMINS} as a user, not as a service or agent");
    Err(Refusal::Forbidden { actor: actor.to_string(), needs })
}

/// Returns the refusal for an administrator who tries to confirm their own action, which they
/// took as `first`.
pub(crate) fn needs_someone_else(actor: &ActorName, first: &ActorName) -> Refusal {
    let namesake =
        if actor == first { "" } else { " (users with the same name count as one person)" };
    let needs = format!("{GROUP_ADMINS}, and someone other than {first} must do it{namesake}");
    Refusal::Forbidden { actor: actor.to_string(), needs }
}

/// Checks that the administrator `actor` may confirm a change that `proposer` made with the CLI
/// command `command`.
pub(crate) fn may_confirm(
    state: &ControlState,
    actor: &ActorName,
    proposer: &ActorName,
    command: &str,
) -> Result<(), Refusal> {
    if state.may_be_same_actor(proposer, actor) {
        return Err(needs_someone_else(actor, proposer));
    }
    // Otherwise the change would rest on only one current administrator.
    if !state.answers_for_what_it_gave(proposer) {
        return Err(Refusal::Conflict(format!(
            "{proposer}, who proposed this change, is no longer an administrator; propose it again with `{command}`"
        )));
    }
    Ok(())
}

/// Returns true if any of `groups` is privileged.
pub(crate) fn are_deciding<'a>(mut groups: impl Iterator<Item = &'a str>) -> bool {
    groups.any(|group| DECIDING_GROUPS.contains(&group))
}

/// Records the current status of `id`. Call this before applying an event that may reduce it.
pub(crate) fn remember(state: &mut ControlState, at: Timestamp, id: &PrincipalId, is_first: bool) {
    let (administers, logged_in) =
        (is_first || state.administers(id, at), state.ever_logged_in(id));
    let UserHistory { administrators, people, .. } = &mut state.remembered;
    administrators.retain(|_, since| is_recent(*since, at));
    if administers {
        administrators.insert(id.clone(), at);
    }
    if logged_in {
        people.insert(id.clone(), at);
    }
}
