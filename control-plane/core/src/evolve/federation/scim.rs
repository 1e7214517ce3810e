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
    /// Applies a SCIM event to the directory, and keeps the indexes of its users up to date.
    pub(crate) fn apply(&mut self, event: &Event) {
        match event {
            Event::ScimUserSet { id, user, .. } => {
                // The new record replaces any previous one, including that of a deleted user.
                self.remove_user(id);
                self.deleted.remove_mut(&user.principal);

                // A name that is taken keeps its owner. `admin_override_events` also updates
                // deleted users, whose name may now belong to another user.
                let name = user.resource.lowercase_user_name();
                if !self.by_name.contains_key(&name) {
                    self.by_name.insert_mut(name, id.clone());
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

                let group = ScimGroup { resource: resource.clone(), members };
                self.groups.insert_mut(id.clone(), group);
            }
            Event::ScimResourceDeleted { id, .. } => {
                // The id is that of a group or of a user. A deleted user's last state is kept.
                self.groups.remove_mut(id);
                if let Some(user) = self.users.get(id) {
                    self.deleted.insert_mut(user.principal.clone(), (id.clone(), user.clone()));
                }
                self.remove_user(id);

                // The deleted resource also leaves every group that it was a member of.
                let mut joined_group_ids = Vec::new();
                for (group_id, group) in self.groups.iter() {
                    if group.members.contains_key(id) {
                        joined_group_ids.push(group_id.clone());
                    }
                }
                for group_id in joined_group_ids {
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
