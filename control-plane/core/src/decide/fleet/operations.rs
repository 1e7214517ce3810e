//! Operator commands: killing a session, and draining or resuming an edge.

use writ_model::{DurationMs, EdgeId, Timestamp};

use crate::command::fleet::SessionToEnd;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::require_group_member;
use crate::state::fleet::session_admin_groups;
use crate::types::actor::{ActorName, NodeKind};
use crate::types::fleet::FleetNode;
use crate::types::refusal::Refusal;
use crate::types::text::check_length;

/// The longest time that the sessions of a drained edge may continue.
pub const DRAIN_DURATION_MAX: DurationMs = DurationMs::from_seconds(24 * 60 * 60);

pub(super) fn kill_session(
    state: &ControlState,
    actor: &ActorName,
    target: &SessionToEnd,
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    check_required_text("the reason", reason)?;
    require_group_member(
        state,
        actor,
        &session_admin_groups(state.database_of_edge(&target.edge, &target.database)),
    )?;
    let SessionToEnd { session, edge, principal, database } = target.clone();
    Ok(vec![Event::SessionKilled { session, edge, principal, database, reason: reason.to_owned() }])
}

fn require_known_edge<'s>(
    state: &'s ControlState,
    name: &EdgeId,
) -> Result<&'s FleetNode, Refusal> {
    let found = state.nodes.get(name).filter(|node| node.kind == NodeKind::Edge);
    found.ok_or_else(|| Refusal::NotFound {
        kind: "edge",
        name: name.to_string(),
        list: "writ edges list",
    })
}

pub(super) fn drain_edge(
    state: &ControlState,
    at: Timestamp,
    name: &EdgeId,
    deadline: DurationMs,
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    require_known_edge(state, name)?;
    check_length("the reason", reason)?;
    if deadline > DRAIN_DURATION_MAX {
        let hours = DRAIN_DURATION_MAX.0 / 3_600_000;
        return Err(Refusal::Invalid(format!("the drain deadline must be at most {hours} hours")));
    }
    // Draining again is not a no-op: it sets a new deadline.
    let name = name.clone();
    let reason = reason.to_owned();
    Ok(vec![Event::EdgeDrained { name, deadline: at.plus(deadline), reason }])
}

pub(super) fn resume_edge(state: &ControlState, name: &EdgeId) -> Result<Vec<Event>, Refusal> {
    if require_known_edge(state, name)?.drain.is_none() {
        return Ok(Vec::new());
    }
    Ok(vec![Event::EdgeResumed { name: name.clone() }])
}

/// Checks that a required free-text field is neither blank nor too long.
fn check_required_text(what: &str, text: &str) -> Result<(), Refusal> {
    if text.trim().is_empty() {
        return Err(Refusal::Invalid(format!("{what} is empty; give one for the audit log")));
    }
    check_length(what, text)
}
