//! Join tokens for nodes that prove a workload identity, such as Kubernetes pods.
//!
//! The shell verifies the platform's JWT against the rules in the control plane's configuration
//! file. Anyone who can change that file can also read the control plane's keys.

use std::collections::BTreeSet;

use writ_model::config::{Environment, StaleConfigAction};
use writ_model::{DurationMs, EnvironmentName};

use crate::command::CommandContext;
use crate::command::cluster::ClusterCommand;
use crate::decide::{cluster, confusable_names};
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::require_system_caller;
use crate::types::actor::NodeKind;
use crate::types::fleet::workloads::{VerifiedWorkload, WorkloadRole};
use crate::types::hash::EventHash;
use crate::types::refusal::Refusal;
use crate::types::text::check_length;

/// The ID of the control plane node that created the cluster.
const FIRST_NODE_ID: u64 = 1;
/// The lifetime of the join token. The workload uses it at once.
const JOIN_TOKEN_LIFETIME: DurationMs = DurationMs::from_seconds(60);
/// The staleness limit of an environment that a workload creates. It is the CLI's default.
const STALENESS_MAX: DurationMs = DurationMs::from_seconds(60 * 60);

/// Returns the events that let a Kubernetes pod join the cluster. The pod has proved its identity
/// with a JWT, described by `workload`, and gets the single-use join token whose hash is `hash`.
/// `members` are the control plane's current nodes.
///
/// A JWT enrolls only one node, and a name is at most one member, so a stolen copy of the JWT is
/// useless once its pod has enrolled (C6).
pub(super) fn issue_workload_join_token(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    hash: EventHash,
    workload: &VerifiedWorkload,
    members: &BTreeSet<u64>,
) -> Result<Vec<Event>, Refusal> {
    require_system_caller(actor)?;
    check_length("the subject", &workload.subject)?;
    check_not_a_member(state, workload, members)?;
    check_jwt_unused(state, workload)?;

    // A control plane node gets an invitation to the cluster, and any other node a join token.
    let VerifiedWorkload { role, name, issuer, subject, issued_at } = workload.clone();
    let expires_at = at.plus(JOIN_TOKEN_LIFETIME);
    let join_token_event = |kind, environment| {
        // The token replaces any node of the same name, so that a pod that lost its disk can
        // return.
        let replaces = Some(name.clone());
        Event::JoinTokenIssued { hash, kind, environment, expires_at, replaces }
    };
    let mut events = match role {
        WorkloadRole::ControlPlane { .. } => {
            cluster::decide(state, (actor, at), &ClusterCommand::InviteNode { hash, expires_at })?
        }
        WorkloadRole::Lake => vec![join_token_event(NodeKind::Lake, None)],
        WorkloadRole::Edge(environment) => {
            let mut events = Vec::new();
            events.extend(create_environment_if_missing(state, &environment)?);
            events.push(join_token_event(NodeKind::Edge, Some(environment)));
            events
        }
    };

    events.push(Event::WorkloadAdmitted { hash, name, issuer, subject, issued_at });
    Ok(events)
}

/// Checks that `workload` is not already one of the control plane's `members`.
fn check_not_a_member(
    state: &ControlState,
    VerifiedWorkload { role, name, .. }: &VerifiedWorkload,
    members: &BTreeSet<u64>,
) -> Result<(), Refusal> {
    let WorkloadRole::ControlPlane { first } = role else { return Ok(()) };

    // The first node never enrolled, so it has no history.
    let history = state.credentials.workloads.get(name);
    let initial_id = if first.as_ref() == Some(name) { Some(FIRST_NODE_ID) } else { None };
    let member_id = history.and_then(|history| history.member).or(initial_id);
    if let Some(id) = member_id
        && members.contains(&id)
    {
        return Err(Refusal::Invalid(format!(
            "{name} is already node {id}; if it has lost its data, run `writ cluster remove {id}`"
        )));
    }
    Ok(())
}

/// Checks that the workload's JWT is newer than the one of its latest enrollment.
fn check_jwt_unused(state: &ControlState, workload: &VerifiedWorkload) -> Result<(), Refusal> {
    let name = &workload.name;
    let history = state.credentials.workloads.get(name);
    let last_issued_at = history.and_then(|history| history.last_issued_at);
    if last_issued_at.is_some_and(|last| workload.issued_at <= last) {
        return Err(Refusal::Invalid(format!(
            "this service account token was already used to enroll {name}; recreate the pod, or wait for its next token"
        )));
    }
    Ok(())
}

fn create_environment_if_missing(
    state: &ControlState,
    name: &EnvironmentName,
) -> Result<Option<Event>, Refusal> {
    if state.environments.contains_key(name) {
        return Ok(None);
    }
    confusable_names::check_not_confusable(
        name.as_str(),
        state.environments.keys().map(EnvironmentName::as_str),
    )?;
    let environment = Environment {
        name: name.clone(),
        staleness_max: STALENESS_MAX,
        when_stale: StaleConfigAction::ReadOnly,
        logins: Default::default(),
        protected: true,
        console: Default::default(),
    };
    Ok(Some(Event::EnvironmentSet { environment }))
}
