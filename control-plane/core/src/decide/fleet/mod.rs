//! The fleet of edges and lakes: the enrolled nodes, their keys, and operator commands.

use serde::{Deserialize, Serialize};
use writ_model::config::EdgeConfig;
use writ_model::{DurationMs, EdgeId, EnvironmentName, EventSeq, Timestamp};

use crate::decide::{
    CommandContext, check_length, require_edge_caller, require_group_member, require_node_caller,
    require_system_caller,
};
use crate::envelope::EventEnvelope;
use crate::event::{ActorName, Event, EventHash, NodeKind};
use crate::persistent_map::PersistentMapExt;
use crate::refusal::Refusal;
use crate::restore::HeldConfigVersion;
use crate::state::ControlState;
use crate::{GROUP_ADMINS, restore};

pub mod departure;
pub mod enrolment;
pub mod host_names;
pub mod operations;
pub mod reconcile;
pub mod workloads;

use enrolment::{EnrolmentParams, JoinTokenParams};
use operations::SessionToEnd;

/// An outstanding join token. Only its hash is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// The kind of node that it enrols.
    pub kind: NodeKind,
    /// The environment that it enrols into. `None` for a lake.
    pub environment: Option<EnvironmentName>,
    /// The expiry time.
    pub expires_at: Timestamp,
    /// The node that the token may re-enrol with a different key. The token is valid for no other
    /// node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<EdgeId>,
    /// The issuer.
    pub issued_by: ActorName,
}

/// An enrolled edge or lake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetNode {
    /// Edge or lake.
    pub kind: NodeKind,
    /// The environment that it serves. `None` for a lake.
    pub environment: Option<EnvironmentName>,
    /// Names and addresses in its certificate.
    pub host_names: Vec<String>,
    /// The expiry time of its newest certificate.
    pub certificate_expires_at: Timestamp,
    /// The SHA-256 of the public key that the name is bound to.
    pub key: EventHash,
    /// True if the lake's records under this name differ from the node's own.
    pub diverged: bool,
    /// Set while the edge is drained and accepts no new sessions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<NodeDrain>,
}

/// An edge's drain, until it is resumed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDrain {
    /// The actor that started the drain.
    pub started_by: ActorName,
    /// The time at which the remaining sessions are terminated.
    pub deadline: Timestamp,
    /// The reason given. May be empty.
    pub reason: String,
}

/// A command that acts on edges or lakes.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum FleetCommand {
    /// Issues a join token. If `replaces` is set, the token is valid only for that node, which may
    /// enrol with a different key.
    IssueJoinToken {
        hash: EventHash,
        kind: NodeKind,
        environment: Option<EnvironmentName>,
        expires_at: Timestamp,
        replaces: Option<EdgeId>,
    },
    /// Issues a join token to a verified workload. Only the system may submit this.
    #[serde(skip)]
    AdmitWorkload {
        hash: EventHash,
        workload: workloads::VerifiedWorkload,
        members: std::collections::BTreeSet<u64>,
    },
    /// Enrols a node. Here and below, `key` is the SHA-256 of the caller's public key. The caller
    /// has already proved possession of the key.
    Enroll {
        token_hash: EventHash,
        name: EdgeId,
        kind: NodeKind,
        environment: Option<EnvironmentName>,
        host_names: Vec<String>,
        certificate_expires_at: Timestamp,
        key: EventHash,
    },
    RenewNode {
        certificate_expires_at: Timestamp,
        key: EventHash,
    },
    RemoveNode {
        name: EdgeId,
    },
    /// Reports that the caller holds an epoch which this control plane signed, but which the log
    /// may lack. `node_config` is the full signed configuration.
    #[serde(skip)]
    PassEpoch {
        node_version: HeldConfigVersion,
        node_config: Option<Box<EdgeConfig>>,
    },
    /// Records that the log was restored from a backup, and that later events are lost. Only the
    /// system may submit this.
    GoOnFromCopy,
    /// Reports that a node holds a configuration that the log lacks. `is_declared` is true if an operator has declared a
    /// restore. Only the system may submit this.
    #[serde(skip)]
    NoteNodeAhead {
        node: EdgeId,
        node_version: HeldConfigVersion,
        is_declared: bool,
    },
    /// Reports that the lake's records under the calling node's name differ from the node's own.
    ReportDivergence {
        reason: String,
    },
    /// Reports that the lake's events under the control plane's own name `source` differ from this
    /// log. Only the system may submit this.
    ReportLogDiverged {
        source: EdgeId,
        reason: String,
    },
    /// Ends a session.
    #[serde(skip)]
    KillSession {
        target: SessionToEnd,
        reason: String,
    },
    /// Stops an edge from accepting new sessions. Its existing sessions end by the deadline.
    DrainEdge {
        name: EdgeId,
        deadline: DurationMs,
        reason: String,
    },
    /// Lets a drained edge accept sessions again.
    ResumeEdge {
        name: EdgeId,
    },
}

pub(crate) fn decide(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    command: &FleetCommand,
) -> Result<Vec<Event>, Refusal> {
    let administers = || require_group_member(state, actor, &[GROUP_ADMINS]).map(drop);
    match command {
        FleetCommand::IssueJoinToken { hash, kind, environment, expires_at, replaces } => {
            // An edge can forge records and approval requests, so only a person may let one in.
            crate::identity::administrators::require_human_admin(state, actor)?;

            let hash = *hash;
            let kind = *kind;
            let expires_at = *expires_at;
            let environment = environment.as_ref();
            let replaces = replaces.as_ref();
            let params = JoinTokenParams { hash, kind, environment, expires_at, replaces };
            enrolment::issue_join_token(state, at, &params)
        }
        FleetCommand::Enroll {
            token_hash,
            name,
            kind,
            environment,
            host_names,
            certificate_expires_at,
            key,
        } => {
            let new = EnrolmentParams {
                name,
                kind: *kind,
                environment: environment.as_ref(),
                host_names,
                certificate_expires_at: *certificate_expires_at,
                key: *key,
            };
            enrolment::enroll(state, at, token_hash, &new)
        }
        FleetCommand::AdmitWorkload { hash, workload, members } => {
            workloads::issue_workload_join_token(state, (actor, at), *hash, workload, members)
        }
        FleetCommand::RenewNode { certificate_expires_at, key } => {
            enrolment::renew_node_certificate(state, actor, *certificate_expires_at, *key)
        }
        FleetCommand::RemoveNode { name } => administers().and_then(|()| remove_node(state, name)),
        FleetCommand::PassEpoch { node_version, node_config } => require_node_caller(state, actor)
            .map(|_| advance_epoch_past(state, at, *node_version, node_config.as_deref())),
        FleetCommand::GoOnFromCopy => {
            require_system_caller(actor).map(|()| restore::events_for_declared_restore(state))
        }
        FleetCommand::NoteNodeAhead { node, node_version, is_declared } => {
            require_system_caller(actor)?;
            Ok(restore::events_for_node_ahead_of_log(state, at, node, *node_version, *is_declared))
        }
        FleetCommand::ReportDivergence { reason } => {
            report_edge_record_divergence(state, actor, reason)
        }
        FleetCommand::ReportLogDiverged { source, reason } => require_system_caller(actor)
            .map(|()| report_control_log_divergence(state, source, reason)),
        FleetCommand::KillSession { target, reason } => {
            operations::kill_session(state, actor, target, reason)
        }
        FleetCommand::DrainEdge { name, deadline, reason } => {
            administers()?;
            operations::drain_edge(state, at, name, *deadline, reason)
        }
        FleetCommand::ResumeEdge { name } => {
            administers().and_then(|()| operations::resume_edge(state, name))
        }
    }
}

fn remove_node(state: &ControlState, name: &EdgeId) -> Result<Vec<Event>, Refusal> {
    state.nodes.get(name).ok_or_else(|| enrolment::unknown_node_refusal(name))?;
    Ok(vec![Event::NodeRemoved { name: name.clone() }])
}

/// Advances the epoch past the one that a node holds, and reapplies the revocations in the node's
/// configuration.
fn advance_epoch_past(
    state: &ControlState,
    at: Timestamp,
    held: HeldConfigVersion,
    known: Option<&EdgeConfig>,
) -> Vec<Event> {
    let adds_nothing = known.is_none() && state.log.lost.is_some() && held.epoch < state.epoch;
    if adds_nothing
        || !restore::is_newest_version(state, at, held)
        || restore::needs_restore_declaration(state, at, held)
    {
        return Vec::new();
    }

    // Only a report with policies may supersede the reports of other edges.
    let has_policies = known.is_some_and(|known| known.environment.is_some());
    let event = if has_policies { held.event } else { None };
    let event = event.unwrap_or_default();

    let mut events = vec![Event::EpochPassed { node_epoch: held.epoch, event }];
    events
        .extend(known.into_iter().flat_map(|known| reconcile::revocation_events(state, at, known)));
    events.extend(
        known.and_then(|known| reconcile::adopt_newer_policies(state, held.signed_at, known)),
    );
    events
}

fn report_control_log_divergence(
    state: &ControlState,
    source: &EdgeId,
    reason: &str,
) -> Vec<Event> {
    // Log each divergence once. It is detected again on every connection to the lake.
    let event = || Event::RecordsDiverged { name: source.clone(), reason: reason.to_owned() };
    (state.log.diverged.as_deref() != Some(reason)).then(event).into_iter().collect()
}

fn report_edge_record_divergence(
    state: &ControlState,
    actor: &ActorName,
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    let (name, node) = require_edge_caller(state, actor)?;
    check_length("the reason", reason)?;
    // Log it once. A divergence does not resolve by itself.
    if node.diverged {
        return Ok(Vec::new());
    }
    Ok(vec![Event::RecordsDiverged { name: name.clone(), reason: reason.to_owned() }])
}

pub(crate) fn apply_join_token_issued(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::JoinTokenIssued { hash, kind, environment, expires_at, replaces } = &envelope.event
    else {
        return;
    };
    state.join_tokens.retain(|_, token| token.expires_at > envelope.at);
    let token = JoinToken {
        kind: *kind,
        environment: environment.clone(),
        expires_at: *expires_at,
        replaces: replaces.clone(),
        issued_by: envelope.actor.clone(),
    };
    state.join_tokens.insert_mut(*hash, token);
}

pub(crate) fn apply_enrolled(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::NodeEnrolled { name, kind, environment, host_names, certificate_expires_at, key } =
        &envelope.event
    else {
        return;
    };
    departure::record_departure(state, envelope.seq, name, Some(*key));
    let node = FleetNode {
        kind: *kind,
        environment: environment.clone(),
        host_names: host_names.clone(),
        certificate_expires_at: *certificate_expires_at,
        key: *key,
        diverged: false,
        // An edge that re-enrols, for example after losing its disk, stays drained.
        drain: state.nodes.get(name).and_then(|known| known.drain.clone()),
    };
    state.nodes.insert_mut(name.clone(), node);
}

pub(crate) fn apply_renewed(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::NodeRenewed { name, certificate_expires_at } = &envelope.event else { return };
    if let Some(node) = state.nodes.get_mut(name) {
        node.certificate_expires_at = *certificate_expires_at;
    }
}

pub(crate) fn apply_removed(state: &mut ControlState, event: EventSeq, name: &EdgeId) {
    crate::notifications::clear_edge_alerts(state, name);
    departure::record_departure(state, event, name, None);
    state.nodes.remove_mut(name);
}

pub(crate) fn apply_records_diverged(
    state: &mut ControlState,
    actor: &ActorName,
    name: &EdgeId,
    reason: &str,
) {
    if *actor == ActorName::System && reason == crate::restore::UNDECLARED_RESTORE_REASON {
        state.log.node_ahead = Some(name.clone());
    } else if *actor == ActorName::System {
        state.log.diverged = Some(reason.to_owned());
    } else if let Some(node) = state.nodes.get_mut(name) {
        node.diverged = true;
    }
}

pub(crate) fn apply_drained(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::EdgeDrained { name, deadline, reason } = &envelope.event else { return };
    let started_by = envelope.actor.clone();
    if let Some(node) = state.nodes.get_mut(name) {
        node.drain = Some(NodeDrain { started_by, deadline: *deadline, reason: reason.clone() });
    }
}

pub(crate) fn apply_resumed(state: &mut ControlState, name: &EdgeId) {
    if let Some(node) = state.nodes.get_mut(name) {
        node.drain = None;
    }
}

pub(crate) fn apply_join_token_used(state: &mut ControlState, hash: &EventHash) {
    state.join_tokens.remove_mut(hash);
    workloads::record_token_use(state, hash, None);
}
