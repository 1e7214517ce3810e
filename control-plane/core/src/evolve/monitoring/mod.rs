//! Applies the events of detection rules and the disclosure index.

mod alerts;

use crate::event::{Event, EventEnvelope};
use crate::state::ControlState;
use crate::state::monitoring::current_hour;
use crate::types::actor::ActorName;
use crate::types::monitoring::MonitoringState;
use crate::types::monitoring::rules::DetectionSettings;

pub(super) fn evolve(state: &mut ControlState, envelope: &EventEnvelope) {
    let state = &mut state.log.monitoring;
    match &envelope.event {
        Event::DisclosureIndexSet { settings } => (*state.disclosure_index).clone_from(settings),
        Event::DisclosuresSearched { .. } => apply_searched(state, envelope),
        Event::DetectionRulesSet { settings } => apply_settings(state, settings),
        Event::DetectionsRan { rules } => {
            rules.iter().for_each(|(name, it)| state.progress.insert_mut(name.clone(), it.clone()));
        }
        _ => alerts::evolve(state, envelope),
    }
}

fn apply_searched(state: &mut MonitoringState, envelope: &EventEnvelope) {
    if let ActorName::Principal(auditor) = &envelope.actor {
        let (start, count) = current_hour(state, auditor, envelope.at);
        state.searches.insert_mut(auditor.clone(), (start, count.saturating_add(1)));
    }
}

/// A changed rule continues where it was. A removed or disabled one starts at the newest record if it comes back.
fn apply_settings(state: &mut MonitoringState, settings: &DetectionSettings) {
    let old = std::mem::replace(&mut *state.detections, settings.clone());
    let removed = old.files.iter().map(|it| &it.name);
    let removed = removed.filter(|name| settings.files.iter().all(|it| it.name != **name));
    for name in removed.chain(&settings.disabled) {
        state.progress.remove_mut(name);
    }
}
