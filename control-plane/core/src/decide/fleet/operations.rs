//! Operator commands: killing a session, and draining or resuming an edge.

use writ_model::config::Database;
use writ_model::{DatabaseName, DurationMs, EdgeId, PrincipalId, SessionId, Timestamp};

use super::FleetNode;
use crate::GROUP_ADMINS;
use crate::decide::{check_length, require_group_member};
use crate::event::{ActorName, Event, NodeKind};
use crate::refusal::Refusal;
use crate::state::ControlState;

/// The longest time that the sessions of a drained edge may continue.
pub const DRAIN_DURATION_MAX: DurationMs = DurationMs::from_seconds(24 * 60 * 60);

/// A session to be killed, as described by its edge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionToEnd {
    /// The session.
    pub session: SessionId,
    /// Its edge.
    pub edge: EdgeId,
    /// The session's principal.
    pub principal: PrincipalId,
    /// The database that it is connected to.
    pub database: DatabaseName,
}

/// Returns the groups that may list and kill a database's sessions: the administrators and the
/// owner group.
fn session_admin_groups(database: Option<&Database>) -> Vec<&str> {
    [GROUP_ADMINS].into_iter().chain(database.map(|it| it.owner.as_str())).collect()
}

impl ControlState {
    /// Returns true if the principal is an administrator or is in the group that owns the database.
    #[must_use]
    pub fn is_admin_or_owner(&self, id: &PrincipalId, database: &Database) -> bool {
        self.is_member(id, &session_admin_groups(Some(database)))
    }

    /// Returns the database that `edge` serves under this name.
    #[must_use]
    pub fn database_of_edge(&self, edge: &EdgeId, name: &DatabaseName) -> Option<&Database> {
        Some(self.database_in_environment(self.nodes.get(edge)?.environment.as_ref()?, name)?.1)
    }
}

pub(crate) fn kill_session(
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

pub(crate) fn drain_edge(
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

pub(crate) fn resume_edge(state: &ControlState, name: &EdgeId) -> Result<Vec<Event>, Refusal> {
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
