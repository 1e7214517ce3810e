//! Decides writes to SCIM groups, and their effect on the groups of principals.

use std::collections::BTreeSet;

use scim_v2::filter::ValFilter;
use serde_json::{Value, json};

use super::context::WriteContext;
use super::patch::{self, PatchAction, PatchOperation};
use crate::command::federation::ScimWrite;
use crate::decide::federation::memberships;
use crate::event::Event;
use crate::persistent_map::PersistentMapExt;
use crate::types::federation::scim::filter::{as_equality, element_matches};
use crate::types::federation::scim::schema::ResourceKind::Group;
use crate::types::federation::scim::schema::{
    get_field_ignore_case, resource_not_found, scim_refusal, value_as_slice,
};
use crate::types::federation::scim::{Members, ScimGroup, ScimResource};
use crate::types::refusal::Refusal;

/// The maximum number of members of a group. One request can change all of them, and its events
/// must fit into one entry of the replicated log.
const MEMBERS_MAX: usize = 10_000;
/// The maximum number of groups per provider.
const GROUPS_MAX: usize = 10_000;

/// Decides a SCIM request that creates, replaces, patches or deletes the group `id`.
pub(super) fn decide(
    context: WriteContext<'_>,
    id: &String,
    write: &ScimWrite,
) -> Result<Vec<Event>, Refusal> {
    let existing = context.provider.directory.groups.get(id);
    let require_group = || existing.ok_or_else(|| resource_not_found(Group, id));

    // Every write except a deletion determines the complete new state of the group.
    let (attributes, members) = match write {
        ScimWrite::Create(body) => {
            let members = parse_members(body)?;
            (Group.normalize(body)?, members)
        }
        ScimWrite::Replace(body) => {
            require_group()?;
            let members = parse_members(body)?;
            (Group.normalize(body)?, members)
        }
        ScimWrite::Patch(body) => {
            let group = require_group()?;
            let operations = patch::parse(Group, body)?;

            // The members are stored apart from the attributes, so they are patched separately.
            let mut members = group.members.clone();
            for operation in &operations {
                if operation.attribute.eq_ignore_ascii_case("members") {
                    patch_members(&mut members, operation)?;
                }
            }
            let attributes = patch::apply(Group, &group.resource.attributes, &operations)?;
            (attributes, members)
        }
        ScimWrite::Delete => {
            let group = require_group()?;
            let deleted =
                Event::ScimResourceDeleted { provider: context.name.clone(), id: id.clone() };
            return with_membership_events(context, deleted, group.members.keys());
        }
    };

    // An existing group keeps its creation time.
    let created = existing.map_or(context.at, |group| group.resource.created);
    let resource = ScimResource { attributes, created, modified: context.at };
    set_group(context, id, existing, ScimGroup { resource, members })
}

/// Returns the events that store a group which an identity provider has written through SCIM.
/// `before` is the previous state of the group `id`, or `None` if it is new.
///
/// A provider's group can be mapped to Writ groups, so the events also update the Writ groups of
/// the affected members.
fn set_group(
    context: WriteContext<'_>,
    id: &String,
    before: Option<&ScimGroup>,
    group: ScimGroup,
) -> Result<Vec<Event>, Refusal> {
    let directory = &context.provider.directory;
    let ScimGroup { resource, members } = group;
    if members.size() > MEMBERS_MAX {
        return Err(too_many_members_refusal());
    }
    if before.is_none() && directory.groups.size() >= GROUPS_MAX {
        return Err(scim_refusal(
            "tooMany",
            format!("the limit of {GROUPS_MAX} groups is reached"),
        ));
    }

    let display_name = resource.text_attribute("displayName");
    let is_name_taken = directory.groups.iter().any(|(other_id, other)| {
        other_id != id && other.resource.text_attribute("displayName") == display_name
    });
    if is_name_taken {
        return Err(scim_refusal("uniqueness", "another group has this displayName"));
    }

    // The event lists only the changes to the members.
    let old_members = before.map(|group| group.members.clone()).unwrap_or_default();
    let mut added = members_only_in(&members, &old_members);
    let removed = members_only_in(&old_members, &members);
    // The provider may list a deleted user or a nested group as a member. Refusing that would block
    // the changes to the other members, so unknown members are ignored.
    added.retain(|member| directory.users.contains_key(member));

    // Mappings select a group by its attributes, such as its name, so a change to those affects
    // every member.
    let attributes_changed =
        before.is_none_or(|group| group.resource.attributes != resource.attributes);
    let mut affected: BTreeSet<String> = added.union(&removed).cloned().collect();
    if attributes_changed {
        affected.extend(members.keys().cloned());
    }

    // A write that changes neither the members nor the attributes is not logged.
    if affected.is_empty() && !attributes_changed {
        return Ok(Vec::new());
    }

    let provider = context.name.clone();
    let id = id.clone();
    let event = Event::ScimGroupSet { provider, id, resource, added, removed };
    with_membership_events(context, event, affected.iter())
}

/// Returns `event`, followed by the events that update the groups of the affected members.
fn with_membership_events<'a>(
    context: WriteContext<'_>,
    event: Event,
    affected: impl Iterator<Item = &'a String>,
) -> Result<Vec<Event>, Refusal> {
    let before = context.provider;
    let mut after = context.provider.clone();
    after.directory.apply(&event);

    let users = affected.filter_map(|id| before.directory.users.get(id)).map(|it| &it.principal);
    let grants = users.filter(|user| context.has_account_for(user)).filter_map(|user| {
        // Mappings that only the groups claim granted stay until the next refresh.
        let granted = &context.state.credentials.federation.accounts.get(user)?.granted;
        let kept = granted - &before.provisioned_mappings(user);
        let asserted = &kept | &after.provisioned_mappings(user);
        Some((user, memberships::mappings_allowed_by_scim(context.state, user, asserted)))
    });

    let changes = memberships::replace_mappings(context.state, context.at, grants)?;
    Ok([event].into_iter().chain(changes).collect())
}

fn patch_members(members: &mut Members, operation: &PatchOperation<'_>) -> Result<(), Refusal> {
    match (operation.action, &operation.filter, operation.value) {
        (PatchAction::Remove, Some(filter), _) => match member_id_from_filter(filter) {
            Some(id) => _ = members.remove_mut(id),
            None => members.retain(|id, ()| !element_matches(filter, &json!({ "value": id }))),
        },
        (_, Some(_), _) => {
            return Err(scim_refusal("invalidPath", "a member can only be added or removed"));
        }
        (PatchAction::Add, None, Value::Null) => {}
        (_, None, Value::Null) => *members = Members::default(),
        // Entra ID lists the members to remove in the value.
        (PatchAction::Remove, None, value) => {
            member_ids(value)?.iter().for_each(|id| _ = members.remove_mut(id));
        }
        (action, None, value) => {
            if action == PatchAction::Replace {
                *members = Members::default();
            }
            member_ids(value)?.into_iter().for_each(|id| members.insert_mut(id, ()));
        }
    }
    Ok(())
}

/// Returns the id in a filter of the form `value eq "ID"`.
fn member_id_from_filter(filter: &ValFilter) -> Option<&str> {
    let ValFilter::Attr(test) = filter else { return None };
    as_equality(test).filter(|(name, _)| name.eq_ignore_ascii_case("value")).map(|(_, id)| id)
}

fn member_ids(list: &Value) -> Result<Vec<String>, Refusal> {
    if value_as_slice(list).len() > MEMBERS_MAX {
        return Err(too_many_members_refusal());
    }
    let id = |element| {
        get_field_ignore_case(element, "value").and_then(Value::as_str).map(str::to_owned)
    };
    let ids = value_as_slice(list).iter().map(id).collect::<Option<_>>();
    ids.ok_or_else(|| scim_refusal("invalidValue", "each member needs a user's id as its value"))
}

fn too_many_members_refusal() -> Refusal {
    let advice = "push only the groups that are mapped in Writ, or split the group";
    scim_refusal("tooMany", format!("a group can have at most {MEMBERS_MAX} members; {advice}"))
}

/// Returns the members that the body of a whole group lists.
fn parse_members(body: &Value) -> Result<Members, Refusal> {
    let Some(list) = get_field_ignore_case(body, "members") else { return Ok(Members::default()) };
    let ids = member_ids(list)?;
    Ok(ids.into_iter().map(|id| (id, ())).collect())
}

/// Returns the ids that are in `members`, but not in `others`.
fn members_only_in(members: &Members, others: &Members) -> BTreeSet<String> {
    let changed_ids = members.changed_since(others).into_iter().map(|(id, ())| id);
    changed_ids.filter(|id| !others.contains_key(*id)).cloned().collect()
}
