//! An identity provider, and how its claims name a user and the user's groups.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use writ_model::ids::IdError;
use writ_model::{PrincipalId, PrincipalKind};

use super::claims::Claims;
use super::scim::ScimDirectory;
use super::trust::{GroupMapping, ProviderSettings, group_id_from_mapping};
use crate::types::refusal::Refusal;

/// One element of a groups claim. A plain text is both an ID and a name.
struct ClaimedGroup {
    ids: Vec<String>,
    names: Vec<String>,
}

impl ClaimedGroup {
    fn from_text(text: String) -> Self {
        Self { ids: vec![text.clone()], names: vec![text] }
    }

    /// Returns `None` for an unknown form.
    fn parse(group: &Value) -> Option<Self> {
        let text = |value: &Value| {
            value.as_str().map(str::to_owned).or_else(|| value.as_number().map(ToString::to_string))
        };
        let Value::Object(fields) = group else { return text(group).map(Self::from_text) };
        let texts = |keys: &[&str]| -> Vec<_> {
            keys.iter().filter_map(|key| text(fields.get(*key)?)).collect()
        };
        let ids = texts(&["value", "id"]);
        let names = texts(&["name", "display", "displayName"]);
        let names = if names.is_empty() { ids.clone() } else { names };
        let ids = if ids.is_empty() { names.clone() } else { ids };
        (!names.is_empty()).then_some(Self { ids, names })
    }

    /// Returns true if a mapping that refers to a name probably means an ID: it is this group's ID, or this group has it as a
    /// name in the form of its own ID.
    fn is_name_mapping_likely_an_id(&self, value: &str) -> bool {
        let is_number = |it: &str| it.bytes().all(|it| it.is_ascii_digit());
        let is_code =
            |it: &str| it.len() == value.len() && it.contains(|it: char| it.is_ascii_digit());
        let is_alike =
            |id: &String| (is_number(id) && is_number(value)) || (is_code(id) && is_code(value));
        let [is_id, is_name] = [&self.ids, &self.names].map(|all| all.iter().any(|it| it == value));
        group_id_from_mapping(value).is_none()
            && is_id != is_name
            && (is_id || self.ids.iter().any(is_alike))
    }

    /// C6: a mapping refers to an ID or to a name, because a group's owner could rename it to the ID of another group.
    fn matches_mapping_value(&self, value: &str) -> bool {
        let (texts, wanted) =
            group_id_from_mapping(value).map_or((&self.names, value), |id| (&self.ids, id));
        texts.iter().any(|it| it == wanted)
    }
}

/// Returns the ID for a user name from a provider: in lower case, with other punctuation replaced.
pub(crate) fn user_id_from_name(name: &str) -> Result<PrincipalId, IdError> {
    let is_kept = |letter: char| letter.is_alphanumeric() || ".-@".contains(letter);
    PrincipalId::new(PrincipalKind::User, &name.to_lowercase().replace(|it| !is_kept(it), "_"))
}

/// An OpenID Connect provider through which users log in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityProvider {
    /// The issuer and the client registration.
    pub settings: ProviderSettings,
    /// The provider's groups that grant a group in Writ. All others are ignored.
    pub mappings: BTreeSet<GroupMapping>,
    /// The administrator from the configuration file, whose first login claims this ID by name.
    pub first_administrator: Option<PrincipalId>,
    /// The users and groups that the provider has pushed with SCIM.
    pub directory: ScimDirectory,
}

impl IdentityProvider {
    /// Returns the value that identifies the user at this provider.
    pub fn subject<'a>(&self, claims: &'a Claims) -> Result<&'a str, Refusal> {
        claims.require_identifier(if self.settings.subject_is_oid { "oid" } else { "sub" })
    }

    /// Returns true if `claims` lacks a claim that a login may need. Some providers send these only
    /// from their UserInfo endpoint.
    #[must_use]
    pub fn lacks_login_claims(&self, claims: &Claims) -> bool {
        self.user_id(claims).is_err()
            || self.matching_group_mappings(claims).is_err()
            || self.settings.required_claims.first_unmet(claims).is_some()
    }

    /// Returns the ID for a new user. The ID is only a name: it never selects an existing account.
    pub(crate) fn user_id(&self, claims: &Claims) -> Result<PrincipalId, Refusal> {
        user_id_from_name(self.user_name(claims)?)
            .map_err(|error| Refusal::Login(format!("your user name cannot be used: {error}")))
    }

    /// Returns the user's name as the provider sent it.
    pub(crate) fn user_name<'a>(&self, claims: &'a Claims) -> Result<&'a str, Refusal> {
        let verified = claims.claim_as_strings("email_verified");
        let default = if verified == ["true"] { "email" } else { "preferred_username" };
        let claim = self.settings.name_claim.as_deref().unwrap_or(default);
        let name = claims.string_claim(claim).ok_or_else(|| {
            Refusal::Login(format!(
                "the identity provider sent no `{claim}` claim to name the user; an administrator can choose another claim with --name-claim"
            ))
        })?;
        if verified == ["false"] && name.contains('@') {
            return Err(Refusal::Login(
                "your email address is not verified; verify it at the identity provider".to_owned(),
            ));
        }
        Ok(name)
    }

    /// Returns the groups in the value of a groups claim, or `None` if any part of it has an
    /// unknown form.
    fn parse_groups(&self, value: &Value) -> Option<Vec<ClaimedGroup>> {
        match value {
            // An array of one string is treated like the string itself, which may be ambiguous.
            Value::Array(list) if matches!(list[..], [Value::String(_)]) => {
                self.parse_groups(list.first()?)
            }
            Value::Array(list) => list.iter().map(ClaimedGroup::parse).collect(),
            // Zitadel sends each role as a key.
            Value::Object(roles) if roles.values().all(is_object_of_strings) => {
                Some(roles.keys().cloned().map(ClaimedGroup::from_text).collect())
            }
            Value::String(text) if self.is_ambiguous_group_list(text) => None,
            _ => {
                let group = ClaimedGroup::parse(value)?;
                Some(vec![group])
            }
        }
    }

    /// Returns true if `text` has no mapping, but contains a mapped group between list separators.
    /// It is then either a list in one string, or one group that is named like such a list.
    fn is_ambiguous_group_list(&self, text: &str) -> bool {
        let is_mapped = |name: &str| {
            self.mappings.iter().any(|mapping| {
                let group = &mapping.provider_group;
                group_id_from_mapping(group).unwrap_or(group) == name
            })
        };
        !is_mapped(text) && text.split([',', ';', '[', ']', '"']).map(str::trim).any(is_mapped)
    }

    /// Returns the mappings that match the groups in a user's login `claims`. A mapping gives the
    /// members of a group at the identity provider a group in Writ.
    ///
    /// A missing claim is an error, not an empty list: policies can forbid things to a group, so
    /// dropping groups could widen access.
    pub(crate) fn matching_group_mappings(
        &self,
        claims: &Claims,
    ) -> Result<BTreeSet<GroupMapping>, Refusal> {
        let claim = &self.settings.groups_claim;

        // Without mappings the claim is not used, so it may be missing.
        if self.mappings.is_empty() {
            return Ok(BTreeSet::new());
        }
        if claims.is_absent(claim) {
            return Err(Refusal::Login(format!(
                "the identity provider sent no `{claim}` claim; some providers omit it for a user with no groups or with too many. Ask an administrator to check your groups there"
            )));
        }

        let user_groups = claims.get(claim).and_then(|value| self.parse_groups(value));
        let Some(user_groups) = user_groups else {
            return Err(Refusal::Login(format!(
                "the identity provider's `{claim}` claim is not a list of groups; an administrator can change its format there, or name a nested claim with --groups-claim {claim}.NAME"
            )));
        };

        let mut matching = BTreeSet::new();
        for mapping in &self.mappings {
            let value = &mapping.provider_group;
            // A mapping refers to a group by name unless it is a UUID or starts with `id:`. The
            // login fails if a name was probably meant as an ID.
            if user_groups.iter().any(|group| group.is_name_mapping_likely_an_id(value)) {
                return Err(Refusal::Login(format!(
                    "a mapping uses {value:?} as a group's name, but the `{claim}` claim has it as an ID, or has IDs of that form; an administrator can map \"id:{value}\" instead"
                )));
            }
            if user_groups.iter().any(|group| group.matches_mapping_value(value)) {
                matching.insert(mapping.clone());
            }
        }
        Ok(matching)
    }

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

/// Returns true if `value` is an object whose values are all strings.
fn is_object_of_strings(value: &Value) -> bool {
    value.as_object().is_some_and(|fields| fields.values().all(Value::is_string))
}
