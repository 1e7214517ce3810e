//! Decides the flows of sensitive data that edges report, and that approvers decide (E12).

use writ_model::flow::{ColumnFlow, FlowStatus, RecordedFlow, is_inherited_tag};
use writ_model::{DatabaseKey, Epoch, PrincipalId};

use super::classifications::check_name_lengths;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::databases::flows::RecordedFlows;
use crate::types::refusal::Refusal;

/// The maximum number of recorded flows in one database.
const FLOWS_MAX: usize = 200_000;
/// The maximum number of flows in one event. With the longest names, that is about 4 MB.
const FLOWS_PER_EVENT_MAX: usize = 2_000;

fn recorded_flows(state: &ControlState, database: &DatabaseKey) -> RecordedFlows {
    state.classifications.get(database).map(|it| it.flows.clone()).unwrap_or_default()
}

/// Checks flows that come from an edge. A tag such as that of a safe view would give access, so it cannot flow.
pub(crate) fn check_flows(flows: &[ColumnFlow]) -> Result<(), Refusal> {
    for ColumnFlow { target, source, tags } in flows {
        check_name_lengths(target)?;
        check_name_lengths(source)?;
        if tags.is_empty() || !tags.iter().all(is_inherited_tag) {
            let problem = format!("the flow into {target} needs the tags of sensitive data");
            return Err(Refusal::Invalid(problem));
        }
    }
    Ok(())
}

/// Returns the events that record those of `flows` that are not recorded yet. `principal` wants to copy the data.
pub(crate) fn record_flows(
    state: &ControlState,
    database: &DatabaseKey,
    flows: &[ColumnFlow],
    principal: &PrincipalId,
) -> Result<Vec<Event>, Refusal> {
    check_flows(flows)?;

    let recorded = recorded_flows(state, database);
    let new_flows: Vec<ColumnFlow> =
        flows.iter().filter(|flow| recorded.status_of(flow).is_none()).cloned().collect();
    if !new_flows.is_empty() && recorded.count() + new_flows.len() > FLOWS_MAX {
        return Err(Refusal::Conflict(format!(
            "{database} has reached the limit of {FLOWS_MAX} recorded copies of sensitive columns"
        )));
    }
    Ok(recording_events(database, &new_flows, Some(principal)))
}

fn recording_events(
    database: &DatabaseKey,
    flows: &[ColumnFlow],
    principal: Option<&PrincipalId>,
) -> Vec<Event> {
    let event = |part: &[ColumnFlow]| Event::FlowsRecorded {
        database: database.clone(),
        flows: part.to_vec(),
        principal: principal.cloned(),
    };
    flows.chunks(FLOWS_PER_EVENT_MAX).map(event).collect()
}

/// Returns the event that puts the flows into force that every edge has, because it has the epoch `through`.
pub(super) fn confirm_flows(
    state: &ControlState,
    database: &DatabaseKey,
    through: Epoch,
) -> Vec<Event> {
    if !recorded_flows(state, database).has_pending_flow_through(through) {
        return Vec::new();
    }
    vec![Event::FlowsConfirmed { database: database.clone(), through }]
}

/// Returns the events that bring back the flows that a restore from a backup has lost. `reported` has the newer flows
/// that a node still holds. No flow is declared harmless this way.
pub(crate) fn adopt_flows(
    state: &ControlState,
    database: &DatabaseKey,
    reported: &[RecordedFlow],
) -> Vec<Event> {
    let recorded = recorded_flows(state, database);

    let mut lost = Vec::new();
    for RecordedFlow { flow, status } in reported {
        let has_effect = recorded.status_of(flow).is_some_and(|it| it != FlowStatus::Harmless);
        if *status != FlowStatus::Harmless && !has_effect {
            lost.push(flow.clone());
        }
    }
    recording_events(database, &lost, None)
}
