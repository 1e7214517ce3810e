//! Builds the `review_items` table.

use std::collections::HashMap;

use serde_json::Value;

use super::{TimedEvent, json_int_at, json_str_at, json_strings_at};
use crate::moment::Moment;
use crate::tables::{PeriodSettings, ReviewItemRow};
use crate::text::StringInterner;

/// An item, and the changes that close it unless they are undone before the next review starts.
struct TrackedItem {
    row: ReviewItemRow,
    left_group_at: Option<Moment>,
    disabled_at: Option<Moment>,
}

impl TrackedItem {
    fn close(&mut self, at: Option<Moment>) {
        self.row.closed_at = self.row.closed_at.into_iter().chain(at).min();
    }

    fn make_changes_final(&mut self) {
        self.close(self.left_group_at);
        self.close(self.disabled_at);
    }

    /// Applies an event about the member.
    fn apply_event(&mut self, event: &TimedEvent, payload: &Value, names: &mut StringInterner) {
        let group = &*self.row.group_name;
        match event.body.kind.as_str() {
            "principal_disabled" => _ = self.disabled_at.get_or_insert(event.at),
            "principal_enabled" => self.disabled_at = None,
            "principal_groups_set" if !json_strings_at(payload, "/groups").contains(&group) => {
                self.left_group_at.get_or_insert(event.at);
            }
            // The identity provider has restored it. A membership that administrators grant again is a new one.
            "principal_groups_set" if event.body.actor == "system" => self.left_group_at = None,
            "membership_reviewed"
                if json_int_at(payload, "/review") == self.row.review
                    && json_str_at(payload, "/group") == group =>
            {
                let keep = payload.get("keep") == Some(&true.into());
                self.row.decision = Some(names.intern(if keep { "keep" } else { "remove" }));
                self.row.decided_by = Some(names.intern(&event.body.actor));
                self.row.decided_at = Some(event.at);
                self.row.need = Some(names.intern(json_str_at(payload, "/usage/need")));
                self.close(keep.then_some(event.at));
            }
            _ => {}
        }
    }
}

/// Replays `events` and returns a row for each review item that was not closed before the period.
///
/// An access review has one item for each group membership that a reviewer must decide on.
pub(super) fn review_item_rows(
    events: &[TimedEvent],
    settings: &PeriodSettings,
    names: &mut StringInterner,
) -> Vec<ReviewItemRow> {
    let mut items: Vec<TrackedItem> = Vec::new();
    let mut indices_by_member: HashMap<String, Vec<usize>> = HashMap::new();
    for event in events {
        match event.body.kind.as_str() {
            // Leaving the group or being disabled closes an item, unless that change is undone
            // before the next review starts. The changes that still hold now therefore close their
            // items.
            "review_started" => {
                for item in &mut items {
                    item.make_changes_final();
                }
            }
            "review_items_added" => {
                for row in added_review_items(event, names) {
                    let member = (*row.principal).to_owned();
                    indices_by_member.entry(member).or_default().push(items.len());
                    items.push(TrackedItem { row, left_group_at: None, disabled_at: None });
                }
            }
            // A decision or a change of an account can affect any item of that member.
            kind if kind == "membership_reviewed" || kind.starts_with("principal_") => {
                let payload = event.payload();
                let member = json_str_at(&payload, "/id");
                let Some(indices) = indices_by_member.get(member) else { continue };
                for &index in indices {
                    if let Some(item) = items.get_mut(index) {
                        item.apply_event(event, &payload, names);
                    }
                }
            }
            _ => {}
        }
    }

    let mut rows = Vec::new();
    for mut item in items {
        // A change that still holds at the end of the period is final too.
        item.make_changes_final();
        let was_closed_before = item.row.closed_at.is_some_and(|time| time < settings.period_start);
        if !was_closed_before {
            rows.push(item.row);
        }
    }
    rows
}

/// Returns an undecided row for each membership that a `review_items_added` event lists.
fn added_review_items(event: &TimedEvent, names: &mut StringInterner) -> Vec<ReviewItemRow> {
    let payload = event.payload();
    let Some(memberships) = payload.get("memberships").and_then(Value::as_array) else {
        return Vec::new();
    };

    let mut rows = Vec::new();
    for membership in memberships.iter().filter(|membership| membership.is_object()) {
        rows.push(ReviewItemRow {
            review: json_int_at(&payload, "/review"),
            principal: names.intern(json_str_at(membership, "/id")),
            group_name: names.intern(json_str_at(membership, "/group")),
            time: event.at,
            due_at: Moment::from_micros(json_int_at(&payload, "/due_at")),
            decision: None,
            decided_by: None,
            decided_at: None,
            need: None,
            closed_at: None,
        });
    }
    rows
}
