//! Turns the mappings that apply to users into their groups in Writ.

use std::collections::BTreeSet;

use writ_model::{GroupName, PrincipalId, PrincipalKind, Timestamp};

use crate::GROUP_ADMINS;
use crate::decide::identity::principals;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::federation::ExternalAccount;
use crate::types::federation::trust::GroupMapping;
use crate::types::refusal::Refusal;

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
pub(super) fn mappings_allowed_by_scim(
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

/// Returns the events that give each user in `grants` exactly the listed mappings, and update the
/// user's groups to match. A mapping gives a Writ group to the members of a group at an identity
/// provider. Fails if no administrator would remain.
pub(super) fn replace_mappings<'a>(
    state: &ControlState,
    at: Timestamp,
    grants: impl IntoIterator<Item = (&'a PrincipalId, BTreeSet<GroupMapping>)>,
) -> Result<Vec<Event>, Refusal> {
    let mut events = Vec::new();
    let mut demoted_admins = BTreeSet::new();
    for (id, granted) in grants {
        // A user without an account at a provider has no mappings to replace.
        let Some(account) = state.credentials.federation.accounts.get(id) else { continue };
        if account.granted == granted {
            continue;
        }

        let groups = groups_after_mapping(state, id, &granted);
        let keeps_admin_group = groups.iter().any(|group| group.as_str() == GROUP_ADMINS);
        if state.is_member(id, &[GROUP_ADMINS]) && !keeps_admin_group {
            demoted_admins.insert(id);
        }

        // `set_groups` would add a missing group once for each user, because `state` does not
        // change in this loop. The group is added together with its mapping, so those events are
        // dropped.
        let changes = principals::set_groups(state, at, id, &groups)?.into_iter();
        events.extend(changes.filter(|event| !matches!(event, Event::GroupAdded { .. })));
        let account = ExternalAccount { granted, ..account.clone() };
        events.push(Event::ExternalAccountSet { id: id.clone(), account });
    }

    // If any administrator is demoted, at least one user must remain an administrator.
    let is_remaining_admin = |id: &PrincipalId| {
        id.kind() == PrincipalKind::User
            && !demoted_admins.contains(id)
            && state.is_member(id, &[GROUP_ADMINS])
    };
    if demoted_admins.is_empty() || state.principals.keys().any(is_remaining_admin) {
        return Ok(events);
    }
    Err(Refusal::Conflict(format!(
        "this would remove the last members of {GROUP_ADMINS}; add another administrator first"
    )))
}
