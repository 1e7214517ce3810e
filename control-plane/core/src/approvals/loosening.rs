//! Recognizes the events that loosen a control (C7).
//!
//! The check is on events, not on commands, so it covers every command that has such an effect.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::{Value, json};
use writ_model::config::{ClassificationSource, ColumnClassification, Database, Environment};
use writ_model::delegation::untrusted_text::{TRUSTED_TEXT, UNTRUSTED_TEXT, is_marker};
use writ_model::text::counted;
use writ_model::{ColumnRef, DatabaseKey, GroupName, PrincipalId, PrincipalKind, Tag, Timestamp};
use writ_policy::GuardedGroups;

use super::summary::list_first;
use crate::event::{Event, NodeKind};
use crate::identity::invitation::IssuedToken;
use crate::state::ControlState;
use crate::{GROUP_ADMINS, GROUP_AUDITORS, GROUP_DBA};

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// The most members of a group that an action names.
const MEMBERS_NAMED_MAX: usize = 20;

/// One effect that needs a second administrator.
#[derive(Debug, Serialize)]
pub(super) struct Loosening {
    /// A phrase that completes "wants to". It has names only, because notifications contain it.
    pub(super) action: String,
    /// Everything else that the approval is bound to.
    content: Value,
}

impl ControlState {
    /// Returns the groups in which a change of membership can loosen a control, once `events` are applied.
    pub(crate) fn guarded_groups(&self, events: &[Event]) -> GuardedGroups {
        let mut policies = self.policies.as_slice();
        let mut owners: Vec<&str> = self.databases.values().map(|it| it.owner.as_str()).collect();
        for event in events {
            match event {
                Event::PoliciesApplied { files } => policies = files,
                Event::DatabaseSet { database, .. } => owners.push(&database.owner),
                _ => {}
            }
        }
        let mut groups =
            writ_policy::guarded_groups(&writ_policy::with_default_pack(policies), &owners);
        // These have rights in the control plane, which one administrator can always take away.
        for group in [GROUP_ADMINS, GROUP_AUDITORS, GROUP_DBA] {
            groups.restricted.remove(group);
            groups.privileged.insert(group.to_owned());
        }
        groups
    }
}

/// Returns the names of those `groups` that are in `guarded`, as one phrase.
fn among<'g>(
    guarded: &BTreeSet<String>,
    groups: impl IntoIterator<Item = &'g GroupName>,
) -> Option<String> {
    let names = groups.into_iter().map(GroupName::as_str).filter(|it| guarded.contains(*it));
    names.map(str::to_owned).reduce(|all, one| format!("{all} and {one}"))
}

/// Describes new `groups` for a principal, if it joins a privileged group or leaves a restricted one.
fn sets_groups(
    state: &ControlState,
    guarded: &GuardedGroups,
    id: &PrincipalId,
    groups: &BTreeSet<GroupName>,
) -> Option<String> {
    let before = state.principals.get(id).map(|it| it.groups.clone()).unwrap_or_default();
    let joins = among(&guarded.privileged, groups.difference(&before))
        .map(|it| format!("add {id} to {it}"));
    let leaves = among(&guarded.restricted, before.difference(groups))
        .map(|it| format!("remove {id} from {it}"));
    joins.into_iter().chain(leaves).reduce(|all, one| format!("{all} and {one}"))
}

/// Describes the groups that become privileged, with their members. Until then, one administrator can add more.
fn newly_privileged(
    state: &ControlState,
    before: &GuardedGroups,
    events: &[Event],
) -> Vec<Loosening> {
    let mut memberships: BTreeMap<_, _> =
        state.principals.iter().map(|(id, it)| (id, &it.groups)).collect();
    memberships.extend(events.iter().filter_map(|event| match event {
        Event::PrincipalAdded { principal } => Some((&principal.id, &principal.groups)),
        Event::PrincipalGroupsSet { id, groups } => Some((id, groups)),
        _ => None,
    }));
    let loosening = |group: &String| {
        let members =
            memberships.iter().filter(|(_, groups)| groups.iter().any(|it| it.as_str() == group));
        let members: Vec<String> = members.map(|(id, _)| id.to_string()).collect();
        let action = format!(
            "make the group {group} privileged ({})",
            list_first(members.clone(), MEMBERS_NAMED_MAX)
        );
        (!members.is_empty()).then(|| Loosening { action, content: json!(members) })
    };
    state
        .guarded_groups(events)
        .privileged
        .difference(&before.privileged)
        .filter_map(loosening)
        .collect()
}

/// Returns the ways in which `events` would loosen `state`.
pub(super) fn of(state: &ControlState, at: Timestamp, events: &[Event]) -> Vec<Loosening> {
    let guarded = LazyCell::new(|| state.guarded_groups(&[]));
    let loosening = |event: &Event| {
        let (action, content) = match event {
            Event::PoliciesApplied { files } => {
                ("change the policy".to_owned(), json!([state.policies, files]))
            }
            Event::PrincipalAdded { principal } => {
                (sets_groups(state, &guarded, &principal.id, &principal.groups)?, json!(principal))
            }
            Event::PrincipalGroupsSet { id, groups } => {
                (sets_groups(state, &guarded, id, groups)?, Value::Null)
            }
            Event::PrincipalEnabled { id } => enables(state, &guarded, id)?,
            Event::TokenIssued { token } => (issues_token(state, at, token)?, Value::Null),
            Event::PasswordSet { id, environments, .. } => {
                let places: Vec<&str> =
                    environments.iter().flatten().map(|it| it.as_str()).collect();
                (format!("set a password for {id} in {}", places.join(" and ")), Value::Null)
            }
            Event::ClassificationOverridden { database, classification } => {
                (overrides(state, database, classification)?, Value::Null)
            }
            Event::ClassificationReset { database, column } => {
                (resets(state, database, column)?, Value::Null)
            }
            // Another name for a database would have none of its manual tags, and escape the rules that name it.
            Event::DatabaseSet { database, .. } => {
                (sets_database(state, database), json!(database))
            }
            Event::DatabaseRemoved { name } => (removes_database(state, name)?, Value::Null),
            Event::EnvironmentSet { environment } if !environment.is_protected() => {
                let known = state.environments.get(&environment.name);
                let action = format!("make the environment {} unprotected", environment.name);
                (known.is_none_or(Environment::is_protected).then_some(action)?, Value::Null)
            }
            // An edge reports which columns are harmless.
            Event::JoinTokenIssued { kind: NodeKind::Edge, environment, replaces, .. } => {
                let edge = replaces
                    .as_ref()
                    .map_or("an edge".to_owned(), |it| format!("a replacement for {it}"));
                (
                    format!("add {edge} to {}", environment.as_ref().map_or("", |it| it.as_str())),
                    Value::Null,
                )
            }
            Event::TwoAdministratorRuleSet { enabled: false, .. } => {
                ("turn off the two-administrator rule".to_owned(), Value::Null)
            }
            _ => return None,
        };
        Some(Loosening { action, content })
    };
    let mut all: Vec<_> = events.iter().filter_map(loosening).collect();
    if !all.is_empty() {
        all.extend(newly_privileged(state, &guarded, events));
    }
    all
}

fn enables(
    state: &ControlState,
    guarded: &GuardedGroups,
    id: &PrincipalId,
) -> Option<(String, Value)> {
    let principal = state.principals.get(id).filter(|it| it.disabled)?;
    // A service keeps its passwords and workload rules while it is disabled.
    let action = match among(&guarded.privileged, &principal.groups) {
        Some(groups) => format!("enable {id}, a member of {groups}"),
        None => (id.kind() == PrincipalKind::Service).then(|| format!("enable {id}"))?,
    };
    Some((action, json!(principal)))
}

/// Describes a token unless it acts for a user, who is then its issuer and gains nothing by it.
fn issues_token(state: &ControlState, at: Timestamp, token: &IssuedToken) -> Option<String> {
    let IssuedToken { principal, audience, expires_at, delegation, id: _ } = token;
    let last = state.actor(principal).ok().and_then(|actor| actor.chain_ids().last().cloned());
    if delegation.is_some() || last.is_some_and(|it| it.kind() == PrincipalKind::User) {
        return None;
    }
    // The lifetime is rounded, because it starts again when the approved command is repeated.
    let days = counted(expires_at.since(at).0.div_ceil(DAY_MS).max(1), "day");
    Some(format!("issue a token of {principal} for {audience}, valid for up to {days}"))
}

/// Returns the tag that `source` gives a column.
fn tag_from<'s>(
    state: &'s ControlState,
    (database, column): (&DatabaseKey, &ColumnRef),
    source: ClassificationSource,
) -> Option<Option<&'s Tag>> {
    let known = state.classifications.get(database)?;
    let list =
        if source == ClassificationSource::Override { &known.overrides } else { &known.detected };
    list.iter().find(|it| it.column == *column).map(|it| it.tag.as_ref())
}

/// Describes an override unless it only adds a mask or distrust. Any other tag may have a weaker mask.
fn overrides(
    state: &ControlState,
    database: &DatabaseKey,
    new: &ColumnClassification,
) -> Option<String> {
    let (column, place) = (&new.column, (database, &new.column));
    let manual = tag_from(state, place, ClassificationSource::Override)
        .filter(|tag| !tag.is_some_and(is_marker));
    let before = manual.or_else(|| tag_from(state, place, ClassificationSource::Detected));
    match (before, new.tag.as_ref()) {
        (_, Some(tag)) if tag.as_str() == UNTRUSTED_TEXT => None,
        (_, Some(tag)) if tag.as_str() == TRUSTED_TEXT => {
            Some(format!("trust the text of {column} in {database}"))
        }
        (Some(Some(before)), None) => Some(format!("unmask {column} ({before}) in {database}")),
        (_, None) => Some(format!("unmask {column} in {database}")),
        (None, Some(tag)) => {
            Some(format!("tag {column} in {database} as {tag}, instead of scanning it"))
        }
        (Some(before), Some(tag)) => before.filter(|before| *before != tag).map(|before| {
            format!("change the tag of {column} in {database} from {before} to {tag}")
        }),
    }
}

/// Describes the removal of a database if it has manual tags, which it would lack when it is added again.
fn removes_database(state: &ControlState, database: &DatabaseKey) -> Option<String> {
    let overrides = state.classifications.get(database)?.overrides.iter();
    let tags = overrides
        .filter(|it| it.tag.as_ref().is_some_and(|tag| tag.as_str() != TRUSTED_TEXT))
        .count();
    (tags > 0).then(|| {
        format!("remove the database {database} with its {}", counted(tags as u64, "manual tag"))
    })
}

/// Describes the removal of an override, unless the override was a loosening or has no effect.
fn resets(state: &ControlState, database: &DatabaseKey, column: &ColumnRef) -> Option<String> {
    let tag = tag_from(state, (database, column), ClassificationSource::Override)??;
    let detected = tag_from(state, (database, column), ClassificationSource::Detected).flatten();
    (tag.as_str() != TRUSTED_TEXT && detected != Some(tag))
        .then(|| format!("remove the tag {tag} from {column} in {database}"))
}

/// Names the settings that change, without their values: auditors read requests, but no connection details.
fn sets_database(state: &ControlState, new: &Database) -> String {
    let name = format!("{}/{}", new.environment, new.name);
    let Some((_, old)) = state.database_in(&new.environment, &new.name) else {
        let twin = state
            .databases
            .values()
            .find(|it| it.environment == new.environment && it.dbname == new.dbname);
        let remark = twin.map(|it| format!(", which may be another name for {}", it.name));
        return format!("add the database {name}{}", remark.unwrap_or_default());
    };
    let (old, new) = (json!(old), json!(new));
    let settings = [&old, &new].into_iter().filter_map(Value::as_object).flat_map(|it| it.keys());
    let changed: BTreeSet<&str> =
        settings.filter(|key| old.get(key) != new.get(key)).map(String::as_str).collect();
    format!("change the database {name} ({})", changed.into_iter().collect::<Vec<_>>().join(", "))
}
