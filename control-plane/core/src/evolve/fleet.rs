//! Applies the events of join tokens, edges and lakes.

use writ_model::{EdgeId, EventSeq};

use super::notifications;
use crate::event::{Event, EventEnvelope};
use crate::persistent_map::PersistentMapExt;
use crate::state::ControlState;
use crate::types::actor::ActorName;
use crate::types::fleet::workloads::WorkloadHistory;
use crate::types::fleet::{DepartedNode, FleetNode, JoinToken, NodeDrain};
use crate::types::hash::EventHash;
use crate::types::restore::UNDECLARED_RESTORE_REASON;

/// The maximum number of departures kept. The oldest are evicted first. Those nodes are still
/// refused, but are not told that the refusal is permanent.
const DEPARTURES_MAX: usize = 10_000;

pub(super) fn apply_join_token_issued(state: &mut ControlState, envelope: &EventEnvelope) {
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

pub(super) fn apply_enrolled(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::NodeEnrolled {
        name,
        kind,
        environment,
        host_names,
        certificate_expires_at,
        key,
        gap: _,
    } = &envelope.event
    else {
        return;
    };
    record_departure(state, envelope.seq, name, Some(*key));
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

pub(super) fn apply_renewed(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::NodeRenewed { name, certificate_expires_at } = &envelope.event else { return };
    if let Some(node) = state.nodes.get_mut(name) {
        node.certificate_expires_at = *certificate_expires_at;
    }
}

pub(super) fn apply_removed(state: &mut ControlState, event: EventSeq, name: &EdgeId) {
    notifications::clear_edge_alerts(state, name);
    record_departure(state, event, name, None);
    state.nodes.remove_mut(name);
}

pub(super) fn apply_records_diverged(
    state: &mut ControlState,
    actor: &ActorName,
    name: &EdgeId,
    reason: &str,
) {
    if *actor == ActorName::System && reason == UNDECLARED_RESTORE_REASON {
        state.log.node_ahead = Some(name.clone());
    } else if *actor == ActorName::System {
        state.log.diverged = Some(reason.to_owned());
    } else if let Some(node) = state.nodes.get_mut(name) {
        node.diverged = true;
    }
}

pub(super) fn apply_drained(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::EdgeDrained { name, deadline, reason } = &envelope.event else { return };
    let started_by = envelope.actor.clone();
    if let Some(node) = state.nodes.get_mut(name) {
        node.drain = Some(NodeDrain {
            event: envelope.seq,
            started_by,
            deadline: *deadline,
            reason: reason.clone(),
        });
    }
}

pub(super) fn apply_resumed(state: &mut ControlState, name: &EdgeId) {
    if let Some(node) = state.nodes.get_mut(name) {
        node.drain = None;
    }
}

pub(super) fn apply_join_token_used(state: &mut ControlState, hash: &EventHash) {
    state.join_tokens.remove_mut(hash);
    record_token_use(state, hash, None);
}

/// Records the departure of the current holder of `name`. `comes` is the key that holds the name
/// next, if any. Call this before the event changes `state.nodes`.
fn record_departure(
    state: &mut ControlState,
    event: EventSeq,
    name: &EdgeId,
    comes: Option<EventHash>,
) {
    if let Some(key) = comes {
        state.departed_nodes.retain(|_, gone| gone.name != *name || gone.key != key);
    }
    let Some(node) = state.nodes.get(name) else { return };
    let key = node.key;
    if comes != Some(key) {
        let environment = node.environment.clone();
        let gone = DepartedNode { name: name.clone(), key, replaced: comes.is_some(), environment };
        state.departed_nodes.insert_mut(event, gone);
    }
    if state.departed_nodes.size() > DEPARTURES_MAX {
        state.departed_nodes.remove_first();
    }
}

/// Records an admission. It voids the workload's earlier join token.
pub(super) fn apply_admitted(state: &mut ControlState, envelope: &EventEnvelope) {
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
pub(super) fn record_token_use(state: &mut ControlState, hash: &EventHash, member: Option<u64>) {
    let found = state.credentials.workloads.iter().find(|(_, history)| history.hash == *hash);
    if let Some(name) = found.map(|(name, _)| name.clone())
        && let Some(history) = state.credentials.workloads.get_mut(&name)
    {
        history.last_issued_at = Some(history.issued_at);
        history.member = member;
    }
}
