//! Builds the `deployments` table.

use std::collections::HashMap;

use super::{TimedEvent, json_int_at, json_str_at};
use crate::moment::Moment;
use crate::tables::{DeploymentRow, PeriodSettings};
use crate::text::StringInterner;

/// Returns the deployments that were running in the period.
pub(super) fn deployment_rows(
    events: &[TimedEvent],
    settings: &PeriodSettings,
    names: &mut StringInterner,
) -> Vec<DeploymentRow> {
    let mut grant_times: HashMap<String, Moment> = HashMap::new();
    let mut rows: Vec<DeploymentRow> = Vec::new();
    for event in events {
        match event.body.kind.as_str() {
            // A deployment has the id of its approval. Only the first grant counts.
            "approval_granted" => {
                let id = json_str_at(&event.payload(), "/id").to_owned();
                grant_times.entry(id).or_insert(event.at);
            }
            "deployment_started" => {
                let payload = event.payload();
                let id = json_str_at(&payload, "/id");
                rows.push(DeploymentRow {
                    approval_id: id.into(),
                    time: event.at,
                    actor_user: names.intern(&event.body.actor),
                    summary: json_str_at(&payload, "/summary").into(),
                    granted_at: grant_times.get(id).copied(),
                    ends_at: Moment::from_micros(json_int_at(&payload, "/until")),
                    outcome: None,
                });
            }
            // A deployment ends with this event or at its deadline, whichever is earlier.
            "deployment_ended" => {
                let payload = event.payload();
                let id = json_str_at(&payload, "/id");
                for row in &mut rows {
                    let is_running = row.outcome.is_none();
                    if is_running && &*row.approval_id == id {
                        row.ends_at = row.ends_at.min(event.at);
                        row.outcome = Some(json_str_at(&payload, "/reason").into());
                    }
                }
            }
            _ => {}
        }
    }

    // Clocks differ, and the end takes time to reach the edges. A deployment that ended just before
    // the period is therefore kept.
    let earliest_end = settings.period_start.plus_micros(-DeploymentRow::TOLERANCE_US);
    rows.retain(|row| row.ends_at >= earliest_end);
    rows
}
