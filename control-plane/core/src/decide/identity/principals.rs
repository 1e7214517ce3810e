//! Principals, their groups, and the bootstrap of a new cluster.

use std::collections::BTreeSet;

use writ_model::config::{TokenKey, resolve_actor};
use writ_model::ids::PrincipalKind;
use writ_model::{GroupName, Principal, PrincipalId, Timestamp};

use crate::decide::confusable_names;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::actor::ActorName;
use crate::types::refusal::Refusal;
use crate::types::text::check_length;
use crate::{GROUP_ADMINS, INITIAL_GROUPS};

/// The maximum number of principals.
const PRINCIPALS_MAX: usize = 100_000;
/// The maximum number of groups per principal.
const GROUPS_PER_PRINCIPAL_MAX: usize = 256;

pub(crate) fn bootstrap(
    state: &ControlState,
    cluster: &str,
    admin: &Principal,
    token_key: &TokenKey,
) -> Result<Vec<Event>, Refusal> {
    if state.last.0 != 0 {
        return Err(Refusal::Conflict(format!("cluster {} already exists", state.cluster)));
    }
    let mut events = vec![Event::ClusterBootstrapped { cluster: cluster.to_owned() }];
    for name in INITIAL_GROUPS {
        let name: GroupName =
            name.parse().map_err(|e| Refusal::Invalid(format!("the group name {name}: {e}")))?;
        events.push(Event::GroupAdded { name });
    }
    events.push(Event::PrincipalAdded { principal: admin.clone() });
    events.push(Event::TokenKeyAdded { key: token_key.clone() });
    Ok(events)
}

pub(crate) fn add_missing_groups(
    state: &ControlState,
    groups: &BTreeSet<GroupName>,
) -> Result<Vec<Event>, Refusal> {
    if groups.len() > GROUPS_PER_PRINCIPAL_MAX {
        return Err(Refusal::Invalid(format!(
            "a principal can be in at most {GROUPS_PER_PRINCIPAL_MAX} groups, not {}",
            groups.len()
        )));
    }
    let unknown = groups.difference(&state.groups);
    for name in unknown.clone() {
        confusable_names::check_not_confusable(
            name.as_str(),
            state.groups.iter().map(GroupName::as_str),
        )?;
    }
    Ok(unknown.map(|name| Event::GroupAdded { name: name.clone() }).collect())
}

/// Checks that the principal `new` (a user, service or agent) can be added. Returns the events that
/// add it, and those of its groups that do not exist yet.
pub(crate) fn add_principal(state: &ControlState, new: &Principal) -> Result<Vec<Event>, Refusal> {
    check_length("the display name", &new.display_name)?;
    if !new.temporary.is_empty() {
        return Err(Refusal::Invalid(
            "a new principal cannot have temporary groups; request the access afterwards"
                .to_owned(),
        ));
    }

    // Adding the same principal again changes nothing. The comparison ignores token revocations
    // and temporary groups, which are not part of a principal's definition.
    let new = &Principal { token_generation: 0, temporary: Vec::new(), ..new.clone() };
    if let Some(existing) = state.principals.get(&new.id) {
        let definition =
            Principal { token_generation: 0, temporary: Vec::new(), ..existing.clone() };
        if definition == *new {
            return Ok(Vec::new());
        }
        return Err(Refusal::Conflict(format!(
            "{} already exists; change its groups with `writ identities groups {}`",
            new.id, new.id
        )));
    }

    let existing_names = state.principals.keys().map(PrincipalId::name);
    confusable_names::check_not_confusable(new.id.name(), existing_names)?;
    if state.principals.size() >= PRINCIPALS_MAX {
        return Err(Refusal::Conflict(format!(
            "the limit of {PRINCIPALS_MAX} principals is reached"
        )));
    }

    // A sponsor is the principal on whose behalf an agent acts. Only an agent can have one, and the
    // sponsor must exist.
    if let Some(sponsor) = &new.on_behalf_of {
        if new.id.kind() != PrincipalKind::Agent {
            return Err(Refusal::Invalid(format!(
                "only an agent can act on behalf of another principal, and {} is not an agent",
                new.id
            )));
        }
        if !state.principals.contains_key(sponsor) {
            return Err(unknown_principal(sponsor));
        }
    }

    // The control plane runs the detection rules under this name.
    if new.id.to_string() == writ_model::detection::DETECTION_PRINCIPAL {
        return Err(Refusal::Conflict(format!("the name {} is reserved; choose another", new.id)));
    }

    // The sponsor may have a sponsor too, and the whole chain must be valid. Resolve it in a copy
    // of the state. A disabled principal does not resolve, so the copy has it enabled.
    let mut with_new = state.clone();
    let enabled = Principal { disabled: false, ..new.clone() };
    with_new.principals.insert_mut(new.id.clone(), enabled);
    resolve_actor(&with_new, &new.id)?;

    let mut events = add_missing_groups(state, &new.groups)?;
    events.push(Event::PrincipalAdded { principal: new.clone() });
    Ok(events)
}

pub(crate) fn disable(state: &ControlState, id: &PrincipalId) -> Result<Vec<Event>, Refusal> {
    let known = find_principal(state, id)?;
    if known.disabled {
        return Ok(Vec::new());
    }
    check_not_last_admin(state, id)?;
    let mut events = vec![Event::PrincipalDisabled { id: id.clone() }];
    // C4: cancel the open requests of the disabled principal and of anyone acting for it.
    let involved = state
        .approvals
        .values()
        .filter(|a| a.status.can_expire() && !a.awaits_review())
        .filter(|a| a.request.principal == *id || a.excluded_voters.contains(id));
    events.extend(involved.map(|a| Event::ApprovalCancelled {
        id: a.id.clone(),
        reason: format!("{id} was disabled"),
    }));
    Ok(events)
}

pub(crate) fn enable(state: &ControlState, id: &PrincipalId) -> Result<Vec<Event>, Refusal> {
    if find_principal(state, id)?.disabled {
        return Ok(vec![Event::PrincipalEnabled { id: id.clone() }]);
    }
    Ok(Vec::new())
}

pub(crate) fn set_groups(
    state: &ControlState,
    at: Timestamp,
    id: &PrincipalId,
    groups: &BTreeSet<GroupName>,
) -> Result<Vec<Event>, Refusal> {
    let known = find_principal(state, id)?;
    if known.groups == *groups {
        return Ok(Vec::new());
    }
    if !groups.iter().any(|g| g.as_str() == GROUP_ADMINS) {
        check_not_last_admin(state, id)?;
    }
    let mut events = add_missing_groups(state, groups)?;
    events.push(Event::PrincipalGroupsSet { id: id.clone(), groups: groups.clone() });
    if state.is_member(id, &[GROUP_ADMINS]) && !groups.iter().any(|it| it.as_str() == GROUP_ADMINS)
    {
        events.extend(revoke_admin_issued_tokens(state, at, id));
    }
    Ok(events)
}

/// Returns an error if no administrator would remain without `leaving`.
fn check_not_last_admin(state: &ControlState, leaving: &PrincipalId) -> Result<(), Refusal> {
    if !state.is_member(leaving, &[GROUP_ADMINS]) {
        return Ok(());
    }
    let stays = |id: &PrincipalId| {
        id != leaving
            && state.is_member(id, &[GROUP_ADMINS])
            && state.resolve_actor_chain(id).is_ok_and(|actor| !actor.is_or_acts_for(leaving))
    };
    if state.principals.keys().any(stays) {
        return Ok(());
    }
    Err(Refusal::Conflict(format!(
        "{leaving} is the last member of {GROUP_ADMINS}; add another first"
    )))
}

pub(crate) fn find_principal<'s>(
    state: &'s ControlState,
    id: &PrincipalId,
) -> Result<&'s Principal, Refusal> {
    state.principals.get(id).ok_or_else(|| unknown_principal(id))
}

fn unknown_principal(id: &PrincipalId) -> Refusal {
    Refusal::NotFound { kind: "principal", name: id.to_string(), list: "writ identities list" }
}

/// C6: revokes the tokens that `person` could issue only as an administrator.
fn revoke_admin_issued_tokens(
    state: &ControlState,
    at: Timestamp,
    person: &PrincipalId,
) -> Vec<Event> {
    let issuer = ActorName::Principal(person.clone());
    let issued = state
        .credentials
        .tokens
        .outstanding
        .values()
        .filter(|it| it.issued_by == issuer)
        .map(|it| &it.token);

    issued
        .filter(|it| {
            at < it.expires_at
                && it.delegation.is_none()
                && !state.is_or_acts_for(&it.principal, person)
        })
        .map(|it| Event::TokenRevoked { id: it.id.clone(), expires_at: it.expires_at })
        .collect()
}
