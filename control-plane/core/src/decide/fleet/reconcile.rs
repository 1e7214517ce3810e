//! Reconciles a restored log with the newer signed configuration that a node holds, when nothing
//! else records what happened after the backup.
//!
//! Nobody gains more rights this way than the node's signed configuration gives them (C6).

use std::collections::BTreeSet;

use writ_model::config::EdgeConfig;
use writ_model::{DatabaseKey, DatabaseName, DurationMs, Principal, Timestamp};

use crate::GROUP_ADMINS;
use crate::decide::databases::{classifications, flows};
use crate::decide::identity::principals;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::hash::EventHash;

/// How long a revocation is kept if only the token's id is known. This is the longest lifetime of a
/// token.
const REVOCATION_RETENTION: DurationMs = DurationMs::from_seconds(7 * 24 * 60 * 60);

fn is_enabled_admin(principal: &Principal) -> bool {
    !principal.disabled && principal.groups.iter().any(|group| group.as_str() == GROUP_ADMINS)
}

/// Returns the key of the database that has this name in the environment of `known`.
fn database_key(
    state: &ControlState,
    known: &EdgeConfig,
    name: &DatabaseName,
) -> Option<DatabaseKey> {
    Some(state.database_in_environment(&known.environment.as_ref()?.name, name)?.0)
}

/// Returns the events that repeat the revocations which a restore from a backup has lost.
///
/// `known` is the newer configuration that a node still holds. Access that it no longer grants is
/// removed from `state`, and its sensitive column tags are adopted. Principals and databases that
/// were added since the backup are not restored.
pub(super) fn revocation_events(
    state: &ControlState,
    at: Timestamp,
    known: &EdgeConfig,
) -> Vec<Event> {
    let mut events = restrict_principals(state, known);

    // Tokens that were revoked since the backup are revoked again.
    let expires_at = at.plus(REVOCATION_RETENTION);
    for id in known.revoked_tokens.iter() {
        if !state.credentials.tokens.revoked.contains_key(id) {
            events.push(Event::TokenRevoked { id: id.clone(), expires_at });
        }
    }

    // A node that has left is removed again, unless its name now belongs to another key.
    for (name, key) in known.departed_nodes.iter() {
        if state.nodes.get(name).is_some_and(|node| node.is_bound_to_key(&EventHash(*key))) {
            events.push(Event::NodeRemoved { name: name.clone(), gap: None });
        }
    }

    // Columns that were tagged as sensitive since the backup get their tags back.
    for (name, columns) in &known.classifications {
        if let Some(key) = &database_key(state, known, name) {
            events.extend(classifications::adopt_sensitive_tags(state, key, columns));
        }
    }
    for (name, recorded) in &known.flows {
        if let Some(key) = &database_key(state, known, name) {
            events.extend(flows::adopt_flows(state, key, recorded));
        }
    }

    events
}

/// Returns the events that take from each principal what `known` no longer gives it.
fn restrict_principals(state: &ControlState, known: &EdgeConfig) -> Vec<Event> {
    // If no administrator would remain, spare the current ones, so that someone can repair the
    // state.
    let has_remaining_admin = state.principals.iter().any(|(id, current)| {
        is_enabled_admin(current) && known.principals.get(id).is_some_and(is_enabled_admin)
    });

    let mut events = Vec::new();
    for (id, current) in state.principals.iter() {
        let Some(newer) = known.principals.get(id) else { continue };
        if has_remaining_admin || !is_enabled_admin(current) {
            events.extend(restrict_principal(state, current, newer));
        }
    }
    events
}

/// Returns the events that disable `current`, end its tokens and remove its groups, as far as its
/// `newer` version requires.
fn restrict_principal(state: &ControlState, current: &Principal, newer: &Principal) -> Vec<Event> {
    let id = &current.id;
    let mut events = if newer.disabled {
        principals::disable(state, id).unwrap_or_default()
    } else {
        Vec::new()
    };

    // Each event that ends tokens advances the generation by one, and so does disabling.
    let mut generation = current.token_generation;
    let is_newly_disabled = !events.is_empty();
    if is_newly_disabled {
        generation = generation.saturating_add(1);
    }
    for _ in generation..newer.token_generation {
        events.push(Event::TokensEnded { id: id.clone() });
    }

    let groups: BTreeSet<_> = current.groups.intersection(&newer.groups).cloned().collect();
    if groups != current.groups {
        events.push(Event::PrincipalGroupsSet { id: id.clone(), groups });
    }
    events
}

/// Returns the event that adopts the policies of `known`, if they differ and were signed after the
/// log's last policy change. A node must not undo a change that was made after the restore.
pub(super) fn adopt_newer_policies(
    state: &ControlState,
    signed_at: Timestamp,
    known: &EdgeConfig,
) -> Option<Event> {
    let is_newer = state.log.policies_changed_at.is_none_or(|changed_at| changed_at < signed_at);
    // A lake's configuration has no policies.
    (is_newer && known.environment.is_some() && *state.policies != known.policies)
        .then(|| Event::PoliciesApplied { files: known.policies.clone() })
}

/// Returns the display names of the principals and databases that are in `known` but not in
/// `state`. They must be added again.
#[must_use]
pub fn missing_object_names(state: &ControlState, known: &EdgeConfig) -> Vec<String> {
    let people = known.principals.keys().filter(|id| !state.principals.contains_key(id));
    let databases =
        known.databases.keys().filter(|name| database_key(state, known, name).is_none());
    let databases = databases.map(|name| format!("database {name}"));
    people.map(ToString::to_string).chain(databases).collect()
}
