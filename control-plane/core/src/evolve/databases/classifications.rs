//! Applies detected classifications, manual overrides and flows of sensitive data.

use writ_model::config::ColumnClassification;
use writ_model::flow::{FlowStatus, deployment_source};

use crate::event::{Event, EventEnvelope};
use crate::persistent_map::PersistentMapExt;
use crate::state::ControlState;
use crate::types::databases::classifications::ClassifiedColumns;

pub(crate) fn evolve(state: &mut ControlState, envelope: &EventEnvelope) {
    let epoch = envelope.epoch;
    let all = &mut state.classifications;

    match &envelope.event {
        Event::ClassificationDetected { database, columns, removed, .. } => {
            all.update(database, |known| known.update_detected(columns, removed));
        }
        Event::ClassificationOverridden { database, classification } => {
            all.update(database, |known| set_override(known, classification));
        }
        Event::ClassificationReset { database, column } => {
            if let Some(known) = all.get_mut(database) {
                known.overrides.retain(|entry| entry.column != *column);
                known.flows.restore_target(column, epoch);
            }
        }
        Event::FlowsRecorded { database, flows, .. } => {
            all.update(database, |known| known.flows.set_status(flows, FlowStatus::Pending, epoch));
        }
        Event::FlowsConfirmed { database, through } => {
            all.update(database, |known| known.flows.confirm_through(*through));
        }
        Event::FlowsReleased { database, deployment } => {
            all.update(database, |known| {
                known.flows.remove_from(&deployment_source(deployment.as_str()))
            });
        }
        Event::FlowsDeclaredHarmless { database, flows, .. } => {
            all.update(database, |known| {
                known.flows.set_status(flows, FlowStatus::Harmless, epoch)
            });
        }
        _ => {}
    }
}

fn set_override(known: &mut ClassifiedColumns, classification: &ColumnClassification) {
    known.overrides.retain(|entry| entry.column != classification.column);
    known.overrides.push(classification.clone());
    known.overrides.sort_by(|left, right| left.column.cmp(&right.column));

    if classification.tag.is_none() {
        known.flows.override_target(&classification.column);
    }
}
