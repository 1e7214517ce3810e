//! Updates a provider's records when an administrator changes a user that it provisioned.

use std::collections::BTreeSet;

use writ_model::{GroupName, PrincipalId, ProviderName};

use crate::event::Event;
use crate::state::ControlState;
use crate::types::federation::provider::IdentityProvider;
use crate::types::federation::scim::ScimUser;

/// Returns the events that record that an administrator has enabled or disabled `principal`, so
/// that SCIM no longer enables them.
pub(super) fn admin_override_events(state: &ControlState, principal: &PrincipalId) -> Vec<Event> {
    let event = |(name, provider): (&ProviderName, &IdentityProvider)| {
        let directory = &provider.directory;
        let deleted = directory.deleted.get(principal).map(|(id, user)| (id, user));
        let present = directory
            .by_principal
            .get(principal)
            .and_then(|id| Some((id, directory.users.get(id)?)));
        let (id, user) = present.or(deleted).filter(|(_, user)| user.disabled_by_scim)?;
        let user = ScimUser { disabled_by_scim: false, ..user.clone() };
        let set = Event::ScimUserSet { provider: name.clone(), id: id.clone(), user };
        Some([set].into_iter().chain(
            deleted.map(|_| Event::ScimResourceDeleted { provider: name.clone(), id: id.clone() }),
        ))
    };
    state.credentials.federation.providers.iter().filter_map(event).flatten().collect()
}

/// Returns the event that ties newly assigned `groups` to SCIM if it asserts them, so that SCIM can end them.
pub(super) fn scim_assignment_event(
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
