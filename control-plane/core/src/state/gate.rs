//! Looks up the groups that the two-administrator rule guards.

use std::collections::BTreeSet;

use writ_model::{GroupName, PrincipalId};

use super::ControlState;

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
