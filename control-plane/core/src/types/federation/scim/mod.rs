//! SCIM 2.0 provisioning (RFC 7643 and RFC 7644): an identity provider pushes its users and groups.
//!
//! Each provider has a directory that mirrors what it sent. A SCIM user stands for one principal,
//! and a SCIM group grants groups in Writ only through the provider's mappings.

mod filter;
mod groups;
mod patch;
pub mod query;
pub mod schema;
mod users;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use writ_model::{PrincipalId, ProviderName, Timestamp};

use self::schema::ResourceKind;
use crate::envelope::EventEnvelope;
use crate::event::{Event, EventHash};
use crate::federation::trust::GroupMapping;
use crate::federation::{Federation, IdentityProvider};
use crate::persistent_map::PersistentMap;
use crate::refusal::Refusal;
use crate::state::ControlState;

/// A resource's attributes, with the names and types of its schema.
pub type Attributes = BTreeMap<String, Value>;

/// A write to one resource. The values are request bodies.
#[allow(missing_docs)] // the variants are the HTTP operations
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScimWrite {
    Create(Value),
    Replace(Value),
    Patch(Value),
    Delete,
}

/// A SCIM request that changes a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScimCommand {
    /// The SHA-256 of the request's bearer token, which selects the provider.
    pub token: EventHash,
    /// The kind of resource.
    pub kind: ResourceKind,
    /// The resource's id. For `Create`, an unused one.
    pub id: String,
    /// The change.
    pub write: ScimWrite,
}

/// The parts that users and groups have in common.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScimResource {
    /// The attributes, except for a group's members.
    pub attributes: Attributes,
    /// The time of creation.
    pub created: Timestamp,
    /// The time of the last change.
    pub modified: Timestamp,
}

/// A provisioned user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScimUser {
    /// The attributes and times.
    pub resource: ScimResource,
    /// The principal. It never changes, even if the user is renamed.
    pub principal: PrincipalId,
    /// True if SCIM disabled the principal. SCIM never undoes an administrator's decision.
    pub disabled_by_scim: bool,
}

/// The ids of a group's members.
pub(crate) type Members = PersistentMap<String, ()>;

/// A provisioned group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScimGroup {
    resource: ScimResource,
    members: Members,
}

/// The users and groups that one provider has pushed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScimDirectory {
    /// The SHA-256 of the provider's bearer token. `None` disables provisioning.
    pub token: Option<EventHash>,
    users: PersistentMap<String, ScimUser>,
    groups: PersistentMap<String, ScimGroup>,
    /// The id of each user, by lower-case `userName`.
    by_name: PersistentMap<String, String>,
    /// The id of each user, by principal.
    by_principal: PersistentMap<PrincipalId, String>,
    /// The id and the last state of each user that the provider deleted and has not created again.
    deleted: PersistentMap<PrincipalId, (String, ScimUser)>,
}

/// Returns the ID that a mapping refers to: a UUID, or the text after `id:`. Any other value is a group's name.
pub(crate) fn group_id_from_mapping(value: &str) -> Option<&str> {
    value.strip_prefix("id:").or(is_uuid(value).then_some(value))
}

fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}

impl ScimResource {
    fn text_attribute(&self, attribute: &str) -> Option<&str> {
        self.attributes.get(attribute)?.as_str()
    }

    /// Returns true if a mapping refers to this group, by its `externalId` or by its name. C6: never both, because a group's
    /// owner could rename it to the ID of another group.
    fn matches_group_mapping(&self, mapping: &GroupMapping) -> bool {
        let value = mapping.provider_group.as_str();
        let (attribute, wanted) =
            group_id_from_mapping(value).map_or(("displayName", value), |id| ("externalId", id));
        self.text_attribute(attribute) == Some(wanted)
    }

    fn lowercase_user_name(&self) -> String {
        self.text_attribute("userName").unwrap_or_default().to_lowercase()
    }
}

impl ScimDirectory {
    /// Returns true if `other` is a clone of this directory with the same users and groups.
    #[must_use]
    pub fn ptr_eq(&self, other: &Self) -> bool {
        self.users.ptr_eq(&other.users) && self.groups.ptr_eq(&other.groups)
    }

    /// Returns true if the directory knows the groups of `user`.
    pub(crate) fn knows_groups_of_user(&self, user: &PrincipalId) -> bool {
        !self.groups.is_empty() && self.by_principal.contains_key(user)
    }

    /// Returns the principals in the groups that `mapping` refers to.
    pub(crate) fn members_for_mapping(&self, mapping: &GroupMapping) -> BTreeSet<&PrincipalId> {
        let groups =
            self.groups.values().filter(|group| group.resource.matches_group_mapping(mapping));
        let ids = groups.flat_map(|group| group.members.keys());
        ids.filter_map(|id| self.users.get(id)).map(|user| &user.principal).collect()
    }
}

impl IdentityProvider {
    /// Returns the mappings that apply to `user` through provisioned groups.
    pub(crate) fn provisioned_mappings(&self, user: &PrincipalId) -> BTreeSet<GroupMapping> {
        let Some(id) = self.directory.by_principal.get(user) else { return BTreeSet::new() };
        let own = self.directory.groups.values().filter(|group| group.members.contains_key(id));
        own.flat_map(|group| {
            self.mappings.iter().filter(|it| group.resource.matches_group_mapping(it))
        })
        .cloned()
        .collect()
    }
}

impl Federation {
    /// Returns the provider whose SCIM token has this hash.
    #[must_use]
    pub fn find_provider_by_scim_token(
        &self,
        token: EventHash,
    ) -> Option<(&ProviderName, &IdentityProvider)> {
        self.providers.iter().find(|(_, provider)| provider.directory.token == Some(token))
    }
}

/// The provider that a write comes from, with the state and the time of the decision.
#[derive(Clone, Copy)]
struct WriteContext<'a> {
    state: &'a ControlState,
    at: Timestamp,
    name: &'a ProviderName,
    provider: &'a IdentityProvider,
}

/// Returns a refusal with one of the `scimType` values of RFC 7644, section 3.12.
pub fn scim_refusal(scim_type: &'static str, detail: impl Into<String>) -> Refusal {
    Refusal::Scim { scim_type, detail: detail.into() }
}

fn resource_not_found(kind: ResourceKind, id: &str) -> Refusal {
    Refusal::NotFound { kind: kind.name(), name: id.to_owned(), list: kind.list_method_and_path() }
}

pub(crate) fn decide(
    state: &ControlState,
    at: Timestamp,
    command: &ScimCommand,
) -> Result<Vec<Event>, Refusal> {
    let ScimCommand { token, kind, id, write } = command;
    let revoked = || Refusal::Login("the SCIM token was revoked".to_owned());
    let (name, provider) =
        state.credentials.federation.find_provider_by_scim_token(*token).ok_or_else(revoked)?;
    let context = WriteContext { state, at, name, provider };
    match kind {
        ResourceKind::User => users::decide(context, id, write),
        ResourceKind::Group => groups::decide(context, id, write),
    }
}

/// Returns the events that record that an administrator has enabled or disabled `principal`, so
/// that SCIM no longer enables them.
pub(crate) fn admin_override_events(state: &ControlState, principal: &PrincipalId) -> Vec<Event> {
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
    fn apply(&mut self, event: &Event) {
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
                added.iter().for_each(|member| members.insert_mut(member.clone(), ()));
                removed.iter().for_each(|member| _ = members.remove_mut(member));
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
                for group in joined.map(|(group, _)| group.clone()).collect::<Vec<_>>() {
                    self.groups.get_mut(&group).map(|group| group.members.remove_mut(id));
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
