//! Decides the flows of sensitive data that edges report, and that approvers decide (E12).

use writ_model::flow::{
    ALL_COLUMNS, ColumnFlow, FlowStatus, RecordedFlow, deployment_source, is_inherited_tag,
    job_source,
};
use writ_model::ids::JobName;
use writ_model::{ApprovalId, DatabaseKey, Epoch, PrincipalId};

use super::classifications::check_name_lengths;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::databases::flows::RecordedFlows;
use crate::types::refusal::Refusal;
use crate::types::text::check_length;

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

/// Returns the event that unmasks the columns in `names` that may derive from what `job` has read. Each name is that of a
/// table or a column.
pub(super) fn confirm_derived(
    state: &ControlState,
    database: &DatabaseKey,
    job: &JobName,
    names: &[String],
    kept: &[String],
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    check_length("the reason", reason)?;

    let recorded = recorded_flows(state, database);
    let source = job_source(job.as_str());
    let mut flows: Vec<ColumnFlow> =
        recorded.tagging_flows().filter(|it| it.source == source).cloned().collect();
    let table_of = |flow: &ColumnFlow| format!("{}.{}", flow.target.schema, flow.target.relation);
    let is_named = |flow: &ColumnFlow, name: &String| {
        *name == table_of(flow) || *name == flow.target.to_string()
    };

    // A misspelled name must not unmask a column that was meant to be kept.
    if let Some(name) =
        names.iter().chain(kept).find(|name| !flows.iter().any(|flow| is_named(flow, name)))
    {
        return Err(Refusal::Invalid(format!(
            "job {job} has no unconfirmed column in {name}; check the job's name, and write SCHEMA.TABLE or SCHEMA.TABLE.COLUMN"
        )));
    }

    let is_kept = |flow: &ColumnFlow, name: &String| {
        is_named(flow, name)
            || (flow.target.column == ALL_COLUMNS
                && name.starts_with(&format!("{}.", table_of(flow))))
    };
    flows.retain(|flow| {
        names.iter().any(|it| is_named(flow, it)) && !kept.iter().any(|it| is_kept(flow, it))
    });
    if flows.is_empty() || flows.len() > FLOWS_PER_EVENT_MAX {
        return Err(Refusal::Invalid(format!(
            "name 1 to {FLOWS_PER_EVENT_MAX} columns to confirm"
        )));
    }
    Ok(vec![Event::FlowsDeclaredHarmless {
        database: database.clone(),
        flows,
        reason: reason.to_owned(),
    }])
}

/// Returns the event that ends the masks which a deployment's new columns had while their source was unknown.
pub(crate) fn release_flows(
    state: &ControlState,
    database: &DatabaseKey,
    deployment: &ApprovalId,
) -> Option<Event> {
    let source = deployment_source(deployment.as_str());
    let has_flows =
        recorded_flows(state, database).tagging_flows().any(|flow| flow.source == source);
    has_flows.then(|| Event::FlowsReleased {
        database: database.clone(),
        deployment: deployment.clone(),
    })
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
