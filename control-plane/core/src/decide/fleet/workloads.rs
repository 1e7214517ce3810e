//! Join tokens for nodes that prove a workload identity, such as Kubernetes pods.
//!
//! The shell verifies the platform's JWT against the rules in the control plane's configuration
//! file. Anyone who can change that file can also read the control plane's keys.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use writ_model::config::{Environment, StaleConfigAction};
use writ_model::{DurationMs, EdgeId, EnvironmentName};

use crate::cluster::{self, ClusterCommand};
use crate::confusable_names;
use crate::decide::{CommandContext, check_length, require_system_caller};
use crate::envelope::EventEnvelope;
use crate::event::{Event, EventHash, NodeKind};
use crate::refusal::Refusal;
use crate::state::ControlState;

/// The lifetime of the join token. The workload uses it at once.
const JOIN_TOKEN_LIFETIME: DurationMs = DurationMs::from_seconds(60);
/// The staleness limit of an environment that a workload creates. It is the CLI's default.
const STALENESS_MAX: DurationMs = DurationMs::from_seconds(60 * 60);

/// The kind of node that a workload may become.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkloadRole {
    /// A control plane node, which receives all keys.
    ControlPlane {
        /// The workload that created the cluster. It is node 1, and did not enroll.
        first: Option<EdgeId>,
    },
    /// An edge of this environment. The environment is created if it does not exist.
    Edge(EnvironmentName),
    /// A lake.
    Lake,
}

/// A workload whose JWT has been verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedWorkload {
    /// The role that the matching rule grants.
    pub role: WorkloadRole,
    /// The only name that the node may use. It comes from the JWT.
    pub name: EdgeId,
    /// The JWT's issuer.
    pub issuer: String,
    /// The JWT's subject.
    pub subject: String,
    /// The JWT's issue time, in seconds by the issuer's clock.
    pub issued_at: i64,
}

/// The enrollments under one workload's name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadHistory {
    /// The hash of the latest join token.
    hash: EventHash,
    /// The issue time of the JWT that was exchanged for that join token.
    issued_at: i64,
    /// The issue time of the JWT of the latest enrollment.
    last_issued_at: Option<i64>,
    /// The ID that the workload last received as a control plane node.
    member: Option<u64>,
}

/// Issues the join token with this hash. For an edge or a lake, it also replaces a node of the same
/// name, so that a pod without its disk can return. `members` are the control plane's current nodes.
///
/// C6: a JWT enrolls one node, and a name is at most one member. A stolen copy of the JWT is therefore
/// useless once its pod has enrolled.
pub(super) fn issue_workload_join_token(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    hash: EventHash,
    workload: &VerifiedWorkload,
    members: &BTreeSet<u64>,
) -> Result<Vec<Event>, Refusal> {
    require_system_caller(actor)?;
    let VerifiedWorkload { role, name, issuer, subject, issued_at } = workload.clone();
    check_length("the subject", &subject)?;

    let history = state.credentials.workloads.get(&name);
    if let WorkloadRole::ControlPlane { first } = &role
        && let Some(id) =
            history.and_then(|it| it.member).or((first.as_ref() == Some(&name)).then_some(1))
        && members.contains(&id)
    {
        return Err(Refusal::Invalid(format!(
            "{name} is already node {id}; if it has lost its data, run `writ cluster remove {id}`"
        )));
    }
    if history.and_then(|it| it.last_issued_at).is_some_and(|used| issued_at <= used) {
        return Err(Refusal::Invalid(format!(
            "this service account token was already used to enroll {name}; recreate the pod, or wait for its next token"
        )));
    }

    let expires_at = at.plus(JOIN_TOKEN_LIFETIME);
    let token = |kind, environment| {
        let replaces = Some(name.clone());
        Event::JoinTokenIssued { hash, kind, environment, expires_at, replaces }
    };
    let mut events = match role {
        WorkloadRole::ControlPlane { .. } => {
            cluster::decide(state, (actor, at), &ClusterCommand::InviteNode { hash, expires_at })?
        }
        WorkloadRole::Lake => vec![token(NodeKind::Lake, None)],
        WorkloadRole::Edge(environment) => {
            let created = create_environment_if_missing(state, &environment)?;
            created.into_iter().chain([token(NodeKind::Edge, Some(environment))]).collect()
        }
    };

    events.push(Event::WorkloadAdmitted { hash, name, issuer, subject, issued_at });
    Ok(events)
}

/// Records an admission. It voids the workload's earlier join token.
pub(crate) fn apply_admitted(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::WorkloadAdmitted { hash, name, issued_at, .. } = &envelope.event else { return };
    let mut history =
        WorkloadHistory { hash: *hash, issued_at: *issued_at, last_issued_at: None, member: None };
    if let Some(earlier) = state.credentials.workloads.get(name) {
        state.join_tokens.remove_mut(&earlier.hash);
        state.log.nodes.invitations.remove_mut(&earlier.hash);
        history.last_issued_at = earlier.last_issued_at;
        history.member = earlier.member;
    }
    state.credentials.workloads.insert_mut(name.clone(), history);
}

/// Records the use of a join token, if it was a workload's. `member` is a new control plane node's ID.
pub(crate) fn record_token_use(state: &mut ControlState, hash: &EventHash, member: Option<u64>) {
    let found = state.credentials.workloads.iter().find(|(_, history)| history.hash == *hash);
    if let Some(name) = found.map(|(name, _)| name.clone())
        && let Some(history) = state.credentials.workloads.get_mut(&name)
    {
        history.last_issued_at = Some(history.issued_at);
        history.member = member;
    }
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
