//! Lists and kills open sessions. Every listing queries the edges. Only kills are recorded in the
//! log.

use std::collections::BTreeMap;

use futures::future::join_all;
use tonic::Status;
use writ_control_core::{Command, ControlState, NodeKind, SessionToEnd, fleet};
use writ_model::{EdgeId, EnvironmentName, PrincipalId};
use writ_proto::v1;
use writ_proto::v1::control_to_edge::Message as ToEdge;
use writ_proto::v1::edge_to_control::Message as FromEdge;

use crate::auth::caller::Caller;
use crate::convert::{parse_id, to_status};
use crate::fleet::edge_connections::{EdgeReplies, REPLY_TIMEOUT};
use crate::grpc::admin_handler::{AdminHandler, not_found_error};
use crate::operations::APPROVAL_READERS;

/// The sessions that a principal may see.
struct SessionVisibility {
    /// True if it may see the sessions of every database.
    sees_all: bool,
    /// The databases that it is responsible for, by environment. It always sees their sessions,
    /// including the SQL.
    owned_databases: BTreeMap<EnvironmentName, Vec<String>>,
}

impl SessionVisibility {
    /// Returns the names of the principal's own databases among those that `edge` serves.
    fn owned_databases_at_edge(&self, state: &ControlState, edge: &EdgeId) -> &[String] {
        let environment = state.nodes.get(edge).and_then(|node| node.environment.as_ref());
        environment.and_then(|name| self.owned_databases.get(name)).map_or(&[], Vec::as_slice)
    }
}

fn session_visibility(state: &ControlState, who: &PrincipalId) -> SessionVisibility {
    let mut owned_databases: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for database in state.databases.values().filter(|it| state.is_admin_or_owner(who, it)) {
        owned_databases
            .entry(database.environment.clone())
            .or_default()
            .push(database.name.to_string());
    }
    SessionVisibility { sees_all: state.is_member(who, &APPROVAL_READERS), owned_databases }
}

/// Returns the edges to query: the named one, or all if `name` is empty.
fn edges_to_query(state: &ControlState, name: &str) -> Result<Vec<EdgeId>, Status> {
    let edges = state.nodes.iter().filter(|(_, node)| node.kind == NodeKind::Edge);
    if name.is_empty() {
        return Ok(edges.map(|(name, _)| name.clone()).collect());
    }
    let wanted: EdgeId = parse_id("edge", name)?;
    let found = edges.map(|(name, _)| name).find(|name| **name == wanted);
    found
        .map(|name| vec![name.clone()])
        .ok_or_else(|| not_found_error("edge", &wanted, "writ edges list"))
}

/// Returns true if `edge` could have this session. An edge serves only the databases of its own
/// environment.
fn can_edge_have_session(state: &ControlState, edge: &EdgeId, session: &v1::LiveSession) -> bool {
    let Ok(name) = session.database.parse() else { return true };
    // A database that was just removed may still have sessions.
    state.database_of_edge(edge, &name).is_some()
        || state.databases.values().all(|it| it.name != name)
}

/// Combines the replies of one edge into one list, with only the sessions that `visibility` allows.
fn merge_edge_replies(
    state: &ControlState,
    edge: &EdgeId,
    replies: EdgeReplies,
    visibility: &SessionVisibility,
) -> v1::EdgeSessions {
    let EdgeReplies { answers, problem } = replies;
    let mut merged = v1::EdgeSessions { edge: edge.to_string(), problem, ..Default::default() };

    for answer in answers {
        let FromEdge::LiveSessions(reply) = answer else { continue };
        let v1::LiveSessions { number: _, sessions, omitted_sessions } = reply;

        for session in sessions {
            let is_visible = visibility.sees_all
                || visibility.owned_databases_at_edge(state, edge).contains(&session.database);
            // The edge is not trusted to report only sessions of its own environment.
            if is_visible && can_edge_have_session(state, edge, &session) {
                merged.sessions.push(session);
            }
        }
        merged.omitted_sessions = merged.omitted_sessions.saturating_add(omitted_sessions);
    }

    merged
}

impl AdminHandler {
    async fn query_live_sessions(
        &self,
        edges: &[EdgeId],
        session: &str,
        sight: &SessionVisibility,
    ) -> Vec<v1::EdgeSessions> {
        let state = &self.leader.state();
        let queries = edges.iter().map(|edge| async move {
            let ask = |number| {
                let session = session.to_owned();
                let sql_visible_databases = sight.owned_databases_at_edge(state, edge).to_vec();
                ToEdge::ListSessions(v1::ListSessions { number, session, sql_visible_databases })
            };
            merge_edge_replies(state, edge, self.connections.query_edge(edge, ask).await, sight)
        });
        join_all(queries).await
    }

    pub(crate) async fn visible_sessions(
        &self,
        caller: &Caller,
        edge: &str,
    ) -> Result<v1::ListSessionsReply, Status> {
        let state = self.leader.state();
        let sight = session_visibility(&state, caller.id());
        if !sight.sees_all && sight.owned_databases.is_empty() {
            return Err(Status::permission_denied(format!(
                "{} may not see sessions; it requires membership in {}, or in the group that owns a database",
                caller.id(),
                APPROVAL_READERS.join(" or ")
            )));
        }
        let edges = self.query_live_sessions(&edges_to_query(&state, edge)?, "", &sight).await;
        let deadline_ms = u64::try_from(REPLY_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
        Ok(v1::ListSessionsReply { edges, deadline_ms })
    }

    /// Kills a session: finds its edge, records the kill in the log, then orders the edge to end
    /// it.
    pub(crate) async fn find_and_kill_session(
        &self,
        caller: &Caller,
        request: v1::KillSessionRequest,
    ) -> Result<v1::KillSessionReply, Status> {
        let v1::KillSessionRequest { session, reason } = request;
        let state = self.leader.state();
        let visibility = session_visibility(&state, caller.id());

        // The request does not say which edge has the session, so ask all of them.
        let edges = edges_to_query(&state, "")?;
        let replies = self.query_live_sessions(&edges, &session, &visibility).await;

        // A session is on one edge only. If two edges claim it, one is lying, so it is killed on
        // both.
        let mut outcome = None;
        for reply in &replies {
            let Some(live_session) = reply.sessions.first() else { continue };
            let result = self
                .kill_session_at_edge(
                    caller,
                    &session,
                    &reason,
                    reply.edge.clone(),
                    live_session.clone(),
                )
                .await;

            // The first success is reported, unless any kill fails.
            if outcome.is_none() || result.is_err() {
                outcome = Some(result);
            }
        }

        outcome.unwrap_or_else(|| Err(session_not_found(&session, &replies)))
    }

    /// Records the kill of `session` in the log, then orders `edge` to end it. `live` is the
    /// session as that edge reported it.
    async fn kill_session_at_edge(
        &self,
        caller: &Caller,
        session: &str,
        reason: &str,
        edge: String,
        live: v1::LiveSession,
    ) -> Result<v1::KillSessionReply, Status> {
        let target = SessionToEnd {
            session: parse_id("session", session)?,
            edge: parse_id("edge", &edge)?,
            principal: parse_id("principal", &live.principal)?,
            database: parse_id("database", &live.database)?,
        };

        // Record the kill first. The order and the reply both carry the number of this event.
        let edge_id = target.edge.clone();
        let command =
            Command::Fleet(fleet::FleetCommand::KillSession { target, reason: reason.to_owned() });
        let outcome =
            self.leader.submit(caller.actor_name(), command).await.map_err(|e| to_status(&e))?;
        let event = outcome.last.0;

        // Send the order to the edge, which answers whether it found the session.
        let ended_by = caller.id().to_string();
        let make_order = |number| {
            let session = session.to_owned();
            let ended_by = ended_by.clone();
            let reason = reason.to_owned();
            ToEdge::EndSession(v1::EndSession { number, session, ended_by, reason, event })
        };
        let replies = self.connections.query_edge(&edge_id, make_order).await;

        let is_killed = replies.answers.iter().any(|answer| {
            matches!(answer, FromEdge::SessionEnded(v1::SessionEnded { found: true, .. }))
        });
        if is_killed {
            return Ok(v1::KillSessionReply { edge, session: Some(live), event });
        }

        // Either the session had already ended, or there was a problem in asking the edge.
        let problem = &replies.problem;
        let message = if problem.is_empty() {
            format!("session {session} ended on its own before it could be killed (event {event})")
        } else {
            format!(
                "the kill of session {session} was recorded as event {event}, but {edge} {problem}; check with `writ edges top` and try again"
            )
        };
        Err(Status::aborted(message))
    }
}

/// Returns the error for a session that no edge reported.
fn session_not_found(session: &str, of_edges: &[v1::EdgeSessions]) -> Status {
    let silent: Vec<String> = of_edges
        .iter()
        .filter(|of| !of.problem.is_empty())
        .map(|of| format!("{} {}", of.edge, of.problem))
        .collect();
    let mut text =
        format!("there is no session `{session}`; run `writ edges top` to see which exist");
    if !silent.is_empty() {
        text = format!("{text} (not all edges replied: {})", silent.join("; "));
    }
    Status::not_found(text)
}
