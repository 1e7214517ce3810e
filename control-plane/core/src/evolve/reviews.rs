//! Applies the events of access reviews, and the group changes that end their items.

use std::collections::BTreeMap;

use crate::event::{Event, EventEnvelope};
use crate::persistent_map::{PersistentMap, PersistentMapExt};
use crate::types::actor::ActorName;
use crate::types::reviews::{Membership, ReviewDecision, ReviewItem, ReviewState};

/// Applies the events of reviews, and the end of memberships.
pub(super) fn evolve(state: &mut ReviewState, envelope: &EventEnvelope) {
    let by = &envelope.actor;
    let at = envelope.at;

    match &envelope.event {
        Event::ReviewSettingsSet { settings } => (*state.settings).clone_from(settings),
        Event::ReviewStarted { review, .. } => {
            state.latest = Some((*review, at));
            let mut incomplete = PersistentMap::<_, BTreeMap<_, _>>::default();
            for (id, group, item) in state.items().filter(|(.., item)| !item.is_complete()) {
                incomplete.update(id, |by_group| {
                    by_group.insert(group.clone(), item.clone());
                });
            }
            state.items = incomplete;
        }
        Event::ReviewItemsAdded { review, due_at, memberships } => {
            let new_item =
                ReviewItem { review: *review, due_at: *due_at, decision: None, has_ended: false };
            for Membership { id, group } in memberships {
                state.items.update(id, |by_group| {
                    by_group.insert(group.clone(), new_item.clone());
                });
            }
        }
        Event::MembershipReviewed { id, group, keep, note, usage, .. } => {
            if let Some(item) = state.items.get_mut(id).and_then(|by_group| by_group.get_mut(group))
            {
                let by = by.clone();
                let keep = *keep;
                let note = note.clone();
                let usage = *usage;
                item.decision = Some(ReviewDecision { by, at, keep, note, usage });
            }
        }
        Event::PrincipalGroupsSet { id, groups } if state.items.contains_key(id) => {
            let Some(by_group) = state.items.get_mut(id) else { return };
            for (group, item) in by_group {
                // A membership that administrators grant again is a new one. One that the provider restores never ended.
                if !groups.contains(group) || *by == ActorName::System {
                    item.has_ended = !groups.contains(group);
                }
            }
        }
        _ => {}
    }
}
