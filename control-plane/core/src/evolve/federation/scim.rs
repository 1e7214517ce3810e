//! Applies SCIM events to a provider's directory.

use crate::event::{Event, EventEnvelope};
use crate::state::ControlState;
use crate::types::federation::scim::{ScimDirectory, ScimGroup};

/// Applies a SCIM event to the state.
pub(crate) fn evolve(state: &mut ControlState, envelope: &EventEnvelope) {
    let (Event::ScimUserSet { provider, .. }
    | Event::ScimGroupSet { provider, .. }
    | Event::ScimResourceDeleted { provider, .. }) = &envelope.event
    else {
        return;
    };
    if let Some(provider) = state.credentials.federation.providers.get_mut(provider) {
        provider.directory.apply(&envelope.event);
    }
}

impl ScimDirectory {
    pub(crate) fn apply(&mut self, event: &Event) {
        match event {
            Event::ScimUserSet { id, user, .. } => {
                self.remove_user(id);
                self.deleted.remove_mut(&user.principal);
                // `admin_override_events` also updates a deleted user, whose name may belong to a successor.
                if !self.by_name.contains_key(&user.resource.lowercase_user_name()) {
                    self.by_name.insert_mut(user.resource.lowercase_user_name(), id.clone());
                }
                self.by_principal.insert_mut(user.principal.clone(), id.clone());
                self.users.insert_mut(id.clone(), user.clone());
            }
            Event::ScimGroupSet { id, resource, added, removed, .. } => {
                let mut members =
                    self.groups.get(id).map(|old| old.members.clone()).unwrap_or_default();
                for member in added {
                    members.insert_mut(member.clone(), ());
                }
                for member in removed {
                    members.remove_mut(member);
                }
                self.groups
                    .insert_mut(id.clone(), ScimGroup { resource: resource.clone(), members });
            }
            Event::ScimResourceDeleted { id, .. } => {
                self.groups.remove_mut(id);
                if let Some(user) = self.users.get(id) {
                    self.deleted.insert_mut(user.principal.clone(), (id.clone(), user.clone()));
                }
                self.remove_user(id);
                let joined = self.groups.iter().filter(|(_, group)| group.members.contains_key(id));
                let group_ids: Vec<_> = joined.map(|(group_id, _)| group_id.clone()).collect();
                for group_id in group_ids {
                    if let Some(group) = self.groups.get_mut(&group_id) {
                        group.members.remove_mut(id);
                    }
                }
            }
            _ => {}
        }
    }

    fn remove_user(&mut self, id: &String) {
        if let Some(old) = self.users.get(id) {
            if self.by_name.get(&old.resource.lowercase_user_name()) == Some(id) {
                self.by_name.remove_mut(&old.resource.lowercase_user_name());
            }
            self.by_principal.remove_mut(&old.principal);
            self.users.remove_mut(id);
        }
    }
}
