//! Applies the events of access reviews, and the group changes that end their items.

use std::collections::BTreeMap;

use crate::event::{Event, EventEnvelope};
use crate::persistent_map::{PersistentMap, PersistentMapExt};
use crate::types::actor::ActorName;
use crate::types::reviews::{Membership, ReviewDecision, ReviewItem, ReviewState};

/// Applies an event to the state of the access reviews, in which reviewers keep or end group
/// memberships. Each membership under review has one item, stored by principal and then by group.
pub(super) fn evolve(state: &mut ReviewState, envelope: &EventEnvelope) {
    let by = &envelope.actor;
    let at = envelope.at;

    match &envelope.event {
        Event::ReviewSettingsSet { settings } => (*state.settings).clone_from(settings),
        Event::ReviewStarted { review, .. } => {
            state.latest = Some((*review, at));

            // A new review carries over only the items that are still incomplete.
            let mut incomplete = PersistentMap::<_, BTreeMap<_, _>>::default();
            for (id, group, item) in state.items() {
                if item.is_complete() {
                    continue;
                }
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
            let Some(by_group) = state.items.get_mut(id) else { return };
            let Some(item) = by_group.get_mut(group) else { return };
            item.decision = Some(ReviewDecision {
                by: by.clone(),
                at,
                keep: *keep,
                note: note.clone(),
                usage: *usage,
            });
        }
        // A change of groups can end a membership while it is under review, or bring it back.
        Event::PrincipalGroupsSet { id, groups } if state.items.contains_key(id) => {
            let Some(by_group) = state.items.get_mut(id) else { return };
            for (group, item) in by_group {
                if !groups.contains(group) {
                    item.has_ended = true;
                } else if *by == ActorName::System {
                    // The system sets groups for the identity provider, and a membership that the
                    // provider restores counts as never having ended. One that administrators grant
                    // again is a new membership, so its item stays ended.
                    item.has_ended = false;
                }
            }
        }
        _ => {}
    }
}
