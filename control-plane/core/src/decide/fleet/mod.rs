//! Decides the commands for edges and lakes.

mod enrolment;
pub(crate) mod operations;
pub(crate) mod reconcile;
mod workloads;

use writ_model::config::EdgeConfig;
use writ_model::{EdgeId, EventSeq, Timestamp};

use self::enrolment::{EnrolmentParams, JoinTokenParams};
use super::restore;
use crate::GROUP_ADMINS;
use crate::command::CommandContext;
use crate::command::fleet::FleetCommand;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::{
    require_edge_caller, require_group_member, require_human_admin, require_node_caller,
    require_system_caller,
};
use crate::state::restore::{is_newest_version, needs_restore_declaration};
use crate::types::actor::{ActorName, NodeKind};
use crate::types::refusal::Refusal;
use crate::types::restore::HeldConfigVersion;
use crate::types::text::check_length;

/// Handles a command for the fleet, that is, the edges (proxies) and the lakes (audit servers). It
/// checks that the actor may send the command, and returns the events to log.
pub(super) fn decide(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    command: &FleetCommand,
) -> Result<Vec<Event>, Refusal> {
    let check_admin = || require_group_member(state, actor, &[GROUP_ADMINS]).map(drop);

    match command {
        // These commands let nodes join and leave the fleet.
        FleetCommand::IssueJoinToken { hash, kind, environment, expires_at, replaces } => {
            // An edge can forge records and approval requests, so only a person may let one in.
            require_human_admin(state, actor)?;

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
            let params = EnrolmentParams {
                name,
                kind: *kind,
                environment: environment.as_ref(),
                host_names,
                certificate_expires_at: *certificate_expires_at,
                key: *key,
            };
            enrolment::enroll(state, at, token_hash, &params)
        }
        FleetCommand::AdmitWorkload { hash, workload, members } => {
            workloads::issue_workload_join_token(state, (actor, at), *hash, workload, members)
        }
        FleetCommand::RenewNode { certificate_expires_at, key } => {
            enrolment::renew_node_certificate(state, actor, *certificate_expires_at, *key)
        }
        FleetCommand::RemoveNode { name, completed_drain } => {
            remove_node(state, actor, name, *completed_drain)
        }

        // After the event log is restored from a backup, nodes can hold a newer configuration than
        // the log has. These commands record that, or report records that differ from the lake's.
        FleetCommand::PassEpoch { node_version, node_config } => require_node_caller(state, actor)
            .map(|_| advance_epoch_past(state, at, *node_version, node_config.as_deref())),
        FleetCommand::GoOnFromCopy => declare_restore(state, actor),
        FleetCommand::NoteNodeAhead { node, node_version, is_declared } => {
            require_system_caller(actor)?;
            Ok(restore::events_for_node_ahead_of_log(state, at, node, *node_version, *is_declared))
        }
        FleetCommand::ReportDivergence { reason } => {
            report_edge_record_divergence(state, actor, reason)
        }
        FleetCommand::ReportLogDiverged { source, reason } => require_system_caller(actor)
            .map(|()| report_control_log_divergence(state, source, reason)),

        // Operators control running edges with these commands.
        FleetCommand::KillSession { target, reason } => {
            operations::kill_session(state, actor, target, reason)
        }
        FleetCommand::DrainEdge { name, deadline, reason } => {
            check_admin().and_then(|()| operations::drain_edge(state, at, name, *deadline, reason))
        }
        FleetCommand::ResumeEdge { name } => {
            check_admin().and_then(|()| operations::resume_edge(state, name))
        }
        FleetCommand::ReportCryptoModules { modules } => report_crypto_modules(actor, modules),
    }
}

fn report_crypto_modules(
    actor: &ActorName,
    modules: &std::collections::BTreeSet<String>,
) -> Result<Vec<Event>, Refusal> {
    require_system_caller(actor)?;
    Ok(vec![Event::CryptoModulesChanged { modules: modules.clone() }])
}

fn declare_restore(state: &ControlState, actor: &ActorName) -> Result<Vec<Event>, Refusal> {
    require_system_caller(actor)?;
    Ok(restore::events_for_declared_restore(state))
}

/// A removal is never delayed, because the node may be compromised.
fn remove_node(
    state: &ControlState,
    actor: &ActorName,
    name: &EdgeId,
    completed_drain: Option<EventSeq>,
) -> Result<Vec<Event>, Refusal> {
    require_group_member(state, actor, &[GROUP_ADMINS])?;
    let node = state.nodes.get(name).ok_or_else(|| enrolment::unknown_node_refusal(name))?;

    let is_empty = node.drain.as_ref().is_some_and(|drain| Some(drain.event) == completed_drain);
    let may_lose_records = node.kind == NodeKind::Edge && !is_empty;
    let gap = may_lose_records.then(|| {
        format!("{name} was removed, and had not confirmed that the lake has all of its records")
    });
    Ok(vec![Event::NodeRemoved { name: name.clone(), gap }])
}

/// Handles a node that holds a newer configuration version (`held`) than the event log knows, which
/// happens after a restore from a backup. The node would ignore all updates with a lower epoch
/// (version number), so the returned events advance the log's epoch past the node's.
///
/// If the node has sent its configuration, they also reapply the revocations and the policies in
/// it. There are no events if the report adds nothing or cannot be trusted.
fn advance_epoch_past(
    state: &ControlState,
    at: Timestamp,
    held: HeldConfigVersion,
    node_config: Option<&EdgeConfig>,
) -> Vec<Event> {
    // If the restore is already recorded, a report of an older epoch is useful only for its
    // configuration.
    let is_loss_recorded = state.log.lost.is_some();
    if is_loss_recorded && node_config.is_none() && held.epoch < state.epoch {
        return Vec::new();
    }

    // The node's version must be newer than the log and than the reports of other nodes.
    if !is_newest_version(state, at, held) {
        return Vec::new();
    }

    // Anybody with a copy of the cluster's keys could have signed the version, so it is accepted
    // only after an operator has declared a restore (C6).
    if needs_restore_declaration(state, at, held) {
        return Vec::new();
    }

    // A later report of an older epoch counts only if its last event is higher than the one
    // recorded here. A report without policies must not block one that has them, so it records 0,
    // which means unknown.
    let has_policies = node_config.is_some_and(|config| config.environment.is_some());
    let last_event = if has_policies { held.event.unwrap_or_default() } else { Default::default() };

    let mut events = vec![Event::EpochPassed { node_epoch: held.epoch, event: last_event }];
    if let Some(config) = node_config {
        events.extend(reconcile::revocation_events(state, at, config));
        events.extend(reconcile::adopt_newer_policies(state, held.signed_at, config));
    }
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
