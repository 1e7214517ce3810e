//! SCIM 2.0 provisioning (RFC 7643 and RFC 7644): an identity provider pushes its users and groups.
//!
//! Each provider has a directory that mirrors what it sent. A SCIM user stands for one principal,
//! and a SCIM group grants groups in Writ only through the provider's mappings.

pub(crate) mod filter;
pub mod schema;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use writ_model::{PrincipalId, Timestamp};

use self::schema::Attributes;
use super::trust::{GroupMapping, group_id_from_mapping};
use crate::persistent_map::PersistentMap;
use crate::types::hash::EventHash;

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
    pub(crate) resource: ScimResource,
    pub(crate) members: Members,
}

/// The users and groups that one provider has pushed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScimDirectory {
    /// The SHA-256 of the provider's bearer token. `None` disables provisioning.
    pub token: Option<EventHash>,
    pub(crate) users: PersistentMap<String, ScimUser>,
    pub(crate) groups: PersistentMap<String, ScimGroup>,
    /// The id of each user, by lower-case `userName`.
    pub(crate) by_name: PersistentMap<String, String>,
    /// The id of each user, by principal.
    pub(crate) by_principal: PersistentMap<PrincipalId, String>,
    /// The id and the last state of each user that the provider deleted and has not created again.
    pub(crate) deleted: PersistentMap<PrincipalId, (String, ScimUser)>,
}

impl ScimResource {
    pub(crate) fn text_attribute(&self, attribute: &str) -> Option<&str> {
        self.attributes.get(attribute)?.as_str()
    }

    /// Returns true if a mapping refers to this group, by its `externalId` or by its name. C6: never both, because a group's
    /// owner could rename it to the ID of another group.
    pub(super) fn matches_group_mapping(&self, mapping: &GroupMapping) -> bool {
        let value = mapping.provider_group.as_str();
        let (attribute, wanted) =
            group_id_from_mapping(value).map_or(("displayName", value), |id| ("externalId", id));
        self.text_attribute(attribute) == Some(wanted)
    }

    pub(crate) fn lowercase_user_name(&self) -> String {
        self.text_attribute("userName").unwrap_or_default().to_lowercase()
    }
}

impl ScimDirectory {
    /// Returns true if the provider has provisioned `user`, and so reports that user's deactivation.
    #[must_use]
    pub fn has_user(&self, user: &PrincipalId) -> bool {
        self.by_principal.contains_key(user)
    }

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
