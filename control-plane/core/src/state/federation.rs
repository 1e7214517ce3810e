//! Explains the memberships that identity providers grant, and those that wait for approval.

use std::collections::BTreeSet;

use writ_model::role::RoleRuleSubject;
use writ_model::{GroupName, PrincipalId, ProviderName};

use super::ControlState;
use crate::types::federation::trust::GroupMapping;
use crate::types::gate::ALWAYS_GUARDED_GROUPS;
use crate::types::refusal::Refusal;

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
    pub(crate) fn withheld_mappings(&self, id: &PrincipalId) -> BTreeSet<GroupMapping> {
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
