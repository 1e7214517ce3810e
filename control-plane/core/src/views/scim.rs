//! Reads a SCIM directory: single resources, filters, pages and attribute selection.

use scim_v2::filter::Filter;
use serde_json::{Value, json};
use writ_model::Timestamp;

use crate::persistent_map::PersistentMap;
use crate::types::federation::scim::ScimDirectory;
use crate::types::federation::scim::filter::{as_equality, matches};
use crate::types::federation::scim::schema::{ResourceKind, resource_not_found, scim_refusal};
use crate::types::refusal::Refusal;

/// The maximum, and default, number of resources on a page.
pub const PAGE_SIZE_MAX: usize = 200;
/// The maximum length of a filter, in bytes. A filter is evaluated on every resource.
const FILTER_BYTES_MAX: usize = 2_048;

/// The parameters of a read (RFC 7644, sections 3.4.2 and 3.9).
#[derive(Debug, Clone, Default)]
pub struct ScimQuery {
    /// The filter, if any.
    pub filter: Option<String>,
    /// The position of the first resource, counted from 1.
    pub start_index: Option<usize>,
    /// The maximum number of resources.
    pub count: Option<usize>,
    /// The attributes to return. Empty means all.
    pub attributes: Vec<String>,
    /// The attributes to omit.
    pub excluded_attributes: Vec<String>,
}

/// Renders the resources of one directory.
#[derive(Clone, Copy)]
pub struct DirectoryReader<'a> {
    /// The directory.
    pub directory: &'a ScimDirectory,
    /// The principals, which say whether a user is active.
    pub principals: &'a PersistentMap<writ_model::PrincipalId, writ_model::Principal>,
    /// The URL of the SCIM service, without a trailing slash.
    pub base_url: &'a str,
    /// Formats a time as RFC 3339.
    pub format_time: fn(Timestamp) -> String,
}

/// Returns a `ListResponse`.
#[must_use]
pub fn list_response(page: &[Value], total: usize, start_index: usize) -> Value {
    json!({
        "schemas": ["urn:ietf:params:scim:api:messages:2.0:ListResponse"],
        "totalResults": total, "startIndex": start_index, "itemsPerPage": page.len(),
        "Resources": page,
    })
}

impl DirectoryReader<'_> {
    /// Returns one resource.
    pub fn get(
        &self,
        kind: ResourceKind,
        id: &String,
        query: &ScimQuery,
    ) -> Result<Value, Refusal> {
        let mut resource =
            self.render_resource(kind, id, query.includes_attribute("members", None));
        let found = resource.as_object_mut().ok_or_else(|| resource_not_found(kind, id))?;
        found.retain(|name, _| query.includes_attribute(name, None));
        for (name, value) in found {
            let parts =
                if let Value::Array(list) = value { list } else { std::slice::from_mut(value) };
            for object in parts.iter_mut().filter_map(Value::as_object_mut) {
                object.retain(|part, _| query.includes_attribute(name, Some(part)));
            }
        }
        Ok(resource)
    }

    /// Returns a page of the resources of these kinds that match the query's filter.
    pub fn list(&self, kinds: &[ResourceKind], query: &ScimQuery) -> Result<Value, Refusal> {
        let filter = query.filter.as_deref().map(parse_filter).transpose()?;
        let needs_members =
            query.filter.as_ref().is_some_and(|it| it.to_lowercase().contains("members"));
        let mut found = Vec::new();
        for &kind in kinds {
            let is_match = |id: &&String| {
                filter
                    .as_ref()
                    .is_none_or(|it| matches(it, &self.render_resource(kind, id, needs_members)))
            };
            let ids = self.candidate_ids(kind, filter.as_ref()).into_iter().filter(is_match);
            found.extend(ids.map(|id| (kind, id)));
        }
        let start = query.start_index.unwrap_or(1).max(1);
        let page =
            found.iter().skip(start - 1).take(query.count.unwrap_or(usize::MAX).min(PAGE_SIZE_MAX));
        let page: Result<Vec<_>, _> = page.map(|(kind, id)| self.get(*kind, id, query)).collect();
        Ok(list_response(&page?, found.len(), start))
    }

    /// Returns the ids that may match. Providers look each user up by name, so that uses an index.
    fn candidate_ids(&self, kind: ResourceKind, filter: Option<&Filter>) -> Vec<&String> {
        let test = if let Some(Filter::Attr(test)) = filter { as_equality(test) } else { None };
        match (kind, test) {
            (ResourceKind::User, Some((name, text))) if name.eq_ignore_ascii_case("userName") => {
                self.directory.by_name.get(&text.to_lowercase()).into_iter().collect()
            }
            (ResourceKind::User, _) => self.directory.users.keys().collect(),
            (ResourceKind::Group, _) => self.directory.groups.keys().collect(),
        }
    }

    /// Returns the JSON of the SCIM user or group `id`, or null if it does not exist. SCIM is the
    /// protocol with which an identity provider manages users and groups in Writ. A group's members
    /// are listed only if `with_members` is true.
    fn render_resource(&self, kind: ResourceKind, id: &String, with_members: bool) -> Value {
        let (resource, members) = match kind {
            ResourceKind::User => {
                let Some(user) = self.directory.users.get(id) else { return Value::Null };
                (&user.resource, None)
            }
            ResourceKind::Group => {
                let Some(group) = self.directory.groups.get(id) else { return Value::Null };
                (&group.resource, Some(&group.members))
            }
        };

        let location = |kind: ResourceKind, id| format!("{}/{}s/{id}", self.base_url, kind.name());

        // Start from the attributes that the provider sent, and add those that the server assigns.
        let mut rendered = json!(resource.attributes);
        rendered["schemas"] = json!([kind.urn()]);
        rendered["id"] = json!(id);
        rendered["meta"] = json!({
            "resourceType": kind.name(),
            "location": location(kind, id),
            "created": (self.format_time)(resource.created),
            "lastModified": (self.format_time)(resource.modified),
        });

        // An administrator can disable a user without the provider, so `active` is taken from
        // Writ's own record. If the provider has not set the attribute, it is added only to report
        // that somebody else has disabled the user.
        if let Some(user) = self.directory.users.get(id)
            && let Some(principal) = self.principals.get(&user.principal)
        {
            let is_disabled_by_other = principal.disabled && !user.disabled_by_scim;
            if resource.attributes.contains_key("active") || is_disabled_by_other {
                rendered["active"] = json!(!principal.disabled);
            }
        }

        if with_members && let Some(members) = members {
            let member = |id| json!({ "value": id, "$ref": location(ResourceKind::User, id) });
            rendered["members"] = members.keys().map(member).collect();
        }

        rendered
    }
}

fn parse_filter(text: &str) -> Result<Filter, Refusal> {
    // Entra ID sends `emails[type eq "work"].value eq "…"`, which RFC 7644 allows only in a PATCH path.
    let with_part = || {
        let (list, rest) = text.split_once('[')?;
        let (selection, test) = rest.split_once("].")?;
        matches!(test.parse(), Ok(Filter::Attr(_)))
            .then(|| format!("{list}[({selection}) and {test}]").parse().ok())?
    };
    let filter =
        (text.len() <= FILTER_BYTES_MAX).then(|| text.parse().ok().or_else(with_part)).flatten();
    filter.ok_or_else(|| scim_refusal("invalidFilter", "the filter is invalid or too long"))
}

impl ScimQuery {
    /// Returns true if the response includes an attribute, or the given part of it.
    fn includes_attribute(&self, name: &str, part: Option<&str>) -> bool {
        // Returns the part that a path names, if the path is about this attribute.
        let named_part = |path: &String| {
            let path = path.rsplit(':').next().unwrap_or_default().to_lowercase();
            let (attribute, part) = path.split_once('.').unwrap_or((&path, ""));
            attribute.eq_ignore_ascii_case(name).then(|| part.to_owned())
        };
        let is_this =
            |named: &str| named.is_empty() || part.is_some_and(|it| it.eq_ignore_ascii_case(named));
        let is_included = self.attributes.is_empty()
            || self
                .attributes
                .iter()
                .filter_map(named_part)
                .any(|it| part.is_none() || is_this(&it));
        let is_excluded =
            self.excluded_attributes.iter().filter_map(named_part).any(|it| is_this(&it));
        ["id", "schemas"].contains(&name) || (is_included && !is_excluded)
    }
}
