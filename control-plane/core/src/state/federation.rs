//! Turns the mappings that apply to users into their groups in Writ.

use std::collections::BTreeSet;

use writ_model::role::RoleRuleSubject;
use writ_model::{GroupName, PrincipalId, PrincipalKind, ProviderName, Timestamp};

use super::ExternalAccount;
use super::trust::GroupMapping;
use crate::GROUP_ADMINS;
use crate::event::Event;
use crate::gate::options::ALWAYS_GUARDED_GROUPS;
use crate::identity::principals;
use crate::refusal::Refusal;
use crate::state::ControlState;

/// Returns a user's groups after the mappings `granted` replace the previous ones. Groups that only
/// an administrator assigned stay.
pub(super) fn groups_after_mapping(
    state: &ControlState,
    id: &PrincipalId,
    granted: &BTreeSet<GroupMapping>,
) -> BTreeSet<GroupName> {
    let mut groups = state.principals.get(id).map(|user| user.groups.clone()).unwrap_or_default();
    for previous in
        state.credentials.federation.accounts.get(id).into_iter().flat_map(|known| &known.granted)
    {
        groups.remove(&previous.group);
    }
    groups.extend(granted.iter().map(|mapping| mapping.group.clone()));
    groups
}

/// Returns those of the mappings that may apply to a user on the word of SCIM.
///
/// C7: an administrator has seen the SCIM token. It can keep a user in a guarded group, but cannot add one.
pub(crate) fn mappings_allowed_by_scim(
    state: &ControlState,
    id: &PrincipalId,
    mut mappings: BTreeSet<GroupMapping>,
) -> BTreeSet<GroupMapping> {
    let account = state.credentials.federation.accounts.get(id);
    let groups = state.groups_of(id);
    let is_held = |it: &GroupMapping| {
        groups.contains(&it.group) && account.is_some_and(|known| known.granted.contains(it))
    };
    mappings.retain(|it| {
        state.are_all_groups_unguarded([&it.group])
            || is_held(it)
            || !state.needs_two_administrators()
    });
    mappings
}

impl ControlState {
    /// Returns the memberships of enabled users that SCIM asserts, and that are not in effect.
    #[must_use]
    pub fn withheld_memberships(&self) -> BTreeSet<(&PrincipalId, &GroupName)> {
        let providers = self.credentials.federation.providers.values();
        let mappings = providers.flat_map(|provider| {
            provider
                .mappings
                .iter()
                .map(|it| (provider.directory.members_for_mapping(it), &it.group))
        });
        let asserted =
            mappings.flat_map(|(members, group)| members.into_iter().map(move |id| (id, group)));
        asserted
            .filter(|(id, group)| {
                self.principals.get(id).is_some_and(|it| !it.disabled && !it.groups.contains(group))
            })
            .collect()
    }

    /// Fails if a withheld membership of `id` may restrict the user, who would otherwise escape that restriction.
    /// `policy_restricts` answers that question for the policy in force.
    pub fn check_no_withheld_restriction(
        &self,
        id: &PrincipalId,
        policy_restricts: impl Fn(&GroupName) -> bool,
    ) -> Result<(), Refusal> {
        let mut withheld = self.withheld_mappings(id).into_iter().map(|it| it.group);
        let Some(group) = withheld.find(|it| {
            (!ALWAYS_GUARDED_GROUPS.contains(&it.as_str()) && self.selects_database_role(it))
                || policy_restricts(it)
        }) else {
            return Ok(());
        };
        let all: Vec<_> =
            self.groups_of(id).iter().chain([&group]).map(ToString::to_string).collect();
        Err(Refusal::Login(format!(
            "your membership of {group} is not approved yet, and the rules for that group must apply before you log in; an administrator can run `writ identities groups {id} {}`",
            all.join(" ")
        )))
    }

    /// Returns true if a database gives the members of `group` a role of their own.
    pub(crate) fn selects_database_role(&self, group: &GroupName) -> bool {
        let mut rules = self.databases.values().flat_map(|it| &it.roles);
        rules.any(|it| matches!(&it.subject, RoleRuleSubject::Group(own) if own == group))
    }

    /// Returns the identity provider that puts `id` into `group`, and its name for that group.
    #[must_use]
    pub fn provider_of_membership(
        &self,
        id: &PrincipalId,
        group: &GroupName,
    ) -> Option<(&ProviderName, &str)> {
        let federation = &self.credentials.federation;
        let account = federation.accounts.get(id)?;
        let mapping = account.granted.iter().find(|it| it.group == *group)?;
        let mut providers = federation.providers.iter();
        let (name, _) = providers.find(|(_, it)| it.settings.issuer.url == account.issuer)?;
        Some((name, &mapping.provider_group))
    }

    /// Returns the mappings that SCIM asserts for `id`, to groups that the user is not in.
    fn withheld_mappings(&self, id: &PrincipalId) -> BTreeSet<GroupMapping> {
        let federation = &self.credentials.federation;
        let issuer = federation.accounts.get(id).map(|it| &it.issuer);
        let groups = self.groups_of(id);
        let own =
            federation.providers.values().filter(|it| Some(&it.settings.issuer.url) == issuer);
        own.flat_map(|it| it.provisioned_mappings(id))
            .filter(|it| !groups.contains(&it.group))
            .collect()
    }
}

/// Returns the event that ties newly assigned `groups` to SCIM if it asserts them, so that SCIM can end them.
pub(crate) fn scim_assignment_event(
    state: &ControlState,
    id: &PrincipalId,
    groups: &BTreeSet<GroupName>,
) -> Option<Event> {
    let old = state.credentials.federation.accounts.get(id)?;
    let mut account = old.clone();
    account
        .granted
        .extend(state.withheld_mappings(id).into_iter().filter(|it| groups.contains(&it.group)));
    (account != *old).then(|| Event::ExternalAccountSet { id: id.clone(), account })
}

/// Returns the events that give each user exactly these mappings. Fails if no administrator would
/// remain.
pub(crate) fn replace_mappings<'a>(
    state: &ControlState,
    at: Timestamp,
    grants: impl IntoIterator<Item = (&'a PrincipalId, BTreeSet<GroupMapping>)>,
) -> Result<Vec<Event>, Refusal> {
    let mut events = Vec::new();
    let mut demoted = BTreeSet::new();
    for (id, granted) in grants {
        let account =
            state.credentials.federation.accounts.get(id).filter(|known| known.granted != granted);
        let Some(account) = account else { continue };

        let groups = groups_after_mapping(state, id, &granted);
        if state.is_member(id, &[GROUP_ADMINS])
            && !groups.iter().any(|g| g.as_str() == GROUP_ADMINS)
        {
            demoted.insert(id);
        }

        // A group is added once, together with its mapping.
        let changes = principals::set_groups(state, at, id, &groups)?.into_iter();
        events.extend(changes.filter(|event| !matches!(event, Event::GroupAdded { .. })));
        let account = ExternalAccount { granted, ..account.clone() };
        events.push(Event::ExternalAccountSet { id: id.clone(), account });
    }

    let remains = |id: &PrincipalId| {
        id.kind() == PrincipalKind::User
            && !demoted.contains(id)
            && state.is_member(id, &[GROUP_ADMINS])
    };
    if demoted.is_empty() || state.principals.keys().any(remains) {
        return Ok(events);
    }
    Err(Refusal::Conflict(format!(
        "this would remove the last members of {GROUP_ADMINS}; add another administrator first"
    )))
}
