//! `writ edges top` and `writ edges kill`: lists and terminates open sessions.

use serde_json::{Value, json};
use writ_proto::v1;
use writ_proto::v1::SessionState;

use crate::client;
use crate::failure::{CommandOutcome, Result};
use crate::output::{
    OutputFormat, format_elapsed, format_time, now_micros, print_object, print_result, print_rows,
};
use crate::settings::ClientSettings;

const COLUMNS: [(&str, &str); 9] = [
    ("SESSION", "session"),
    ("EDGE", "edge"),
    ("PRINCIPAL", "who"),
    ("DATABASE", "database"),
    ("CLIENT", "client"),
    ("SINCE", "age"),
    ("STATE", "shown_state"),
    ("STATEMENTS", "statements"),
    ("TEXT", "statement_text"),
];

/// Prints the sessions of all edges, or only those of `edge`.
pub(crate) async fn print_live_sessions(
    settings: &ClientSettings,
    edge: Option<String>,
) -> Result<CommandOutcome> {
    let request = v1::ListSessionsRequest { edge: edge.clone().unwrap_or_default() };
    let reply = client::connect(settings).await?.list_sessions(request).await?.into_inner();

    let now = now_micros();
    let mut rows: Vec<Value> = Vec::new();
    for edge_reply in &reply.edges {
        for session in &edge_reply.sessions {
            rows.push(session_row(&edge_reply.edge, session, now));
        }
    }

    // Both formats also report the edges whose lists are incomplete.
    match settings.format {
        OutputFormat::Table => {
            print_rows(settings.format, &COLUMNS, &rows, "no sessions");
            for note in reply.edges.iter().filter_map(incomplete_list_note) {
                crate::output::print_note(&note);
            }
        }
        OutputFormat::Json => {
            let edges: Vec<Value> = reply.edges.iter().map(edge_reply_status_row).collect();
            let value = json!({
                "sessions": rows,
                "edges": edges,
                "deadline_ms": reply.deadline_ms,
            });
            print_object(settings.format, &[], &value);
        }
    }

    // Exit with 1 if the user asked for one edge, and it did not answer.
    let has_problem = reply.edges.iter().any(|edge_reply| !edge_reply.problem.is_empty());
    let is_requested_edge_silent = edge.is_some() && has_problem;
    Ok(if is_requested_edge_silent { CommandOutcome::No } else { CommandOutcome::Done })
}

/// Terminates one session.
pub(crate) async fn kill(
    settings: &ClientSettings,
    session: &str,
    reason: &str,
) -> Result<CommandOutcome> {
    let request = v1::KillSessionRequest { session: session.to_owned(), reason: reason.to_owned() };
    let reply = client::connect(settings).await?.kill_session(request).await?.into_inner();
    let live = reply.session.unwrap_or_default();

    let value = json!({
        "session": live.session, "edge": reply.edge, "principal": live.principal,
        "database": live.database, "event": reply.event,
    });
    let text = format!(
        "{} of {} at {} is ended (event {})",
        live.session,
        describe_principal(&live),
        reply.edge,
        reply.event
    );
    print_result(settings.format, &text, &value);
    Ok(CommandOutcome::Done)
}

/// Returns a note if the edge's list of sessions is incomplete.
fn incomplete_list_note(of: &v1::EdgeSessions) -> Option<String> {
    match (of.problem.as_str(), of.omitted_sessions) {
        ("", 0) => None,
        ("", more) => Some(format!(
            "{}: {more} more sessions are not shown (the most active are listed first)",
            of.edge
        )),
        (problem, _) => Some(format!("{} {problem}: its sessions are not all listed", of.edge)),
    }
}

fn edge_reply_status_row(of: &v1::EdgeSessions) -> Value {
    json!({
        "edge": of.edge, "answered": of.problem.is_empty(), "problem": of.problem,
        "left_off": of.omitted_sessions,
    })
}

fn describe_principal(session: &v1::LiveSession) -> String {
    match session.on_behalf_of.first() {
        None => session.principal.clone(),
        Some(nearest) => format!("{} for {nearest}", session.principal),
    }
}

fn state_label(state: SessionState) -> &'static str {
    match state {
        SessionState::Unspecified => "busy",
        SessionState::Idle => "idle",
        SessionState::InTransaction => "in transaction",
        SessionState::FailedTransaction => "in failed transaction",
        SessionState::Running => "running",
        SessionState::Held => "held",
        SessionState::Recording => "recording",
        SessionState::WaitingForConnection => "waiting for a connection",
    }
}

fn session_row(edge: &str, session: &v1::LiveSession, now: i64) -> Value {
    let state = state_label(session.state());
    let mut shown_state = state.to_owned();
    if !session.approval.is_empty() {
        shown_state = format!("{shown_state} by {}", session.approval);
    }
    if session.since_micros != 0 {
        shown_state = format!("{shown_state} for {}", format_elapsed(session.since_micros, now));
    }
    json!({
        "session": session.session, "edge": edge, "principal": session.principal,
        "on_behalf_of": session.on_behalf_of, "who": describe_principal(session), "database": session.database,
        "client": session.client_address, "application_name": session.application_name,
        "opened_at": format_time(session.opened_at_micros), "age": format_elapsed(session.opened_at_micros, now),
        "state": state, "shown_state": shown_state, "since": format_time(session.since_micros),
        "approval": session.approval, "statements": session.statements,
        "statement_text": session.statement_text,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_row_shows_the_delegator_state_and_duration() {
        let mut session = v1::LiveSession {
            session: "s-1".into(),
            principal: "agent:copilot".into(),
            on_behalf_of: vec!["user:dana".into()],
            since_micros: 5_000_000,
            approval: "apr-7".into(),
            ..v1::LiveSession::default()
        };
        session.set_state(SessionState::Held);
        let held = session_row("edge-1", &session, 9_000_000);
        assert_eq!(held["who"], "agent:copilot for user:dana");
        assert_eq!(held["shown_state"], "held by apr-7 for 4 s");
        assert_eq!(held["state"], "held");
    }

    #[test]
    fn an_incomplete_session_list_gets_a_note() {
        let of = |problem: &str, left_off| v1::EdgeSessions {
            edge: "edge-1".into(),
            problem: problem.into(),
            omitted_sessions: left_off,
            sessions: Vec::new(),
        };
        assert_eq!(incomplete_list_note(&of("", 0)), None);
        let silent = incomplete_list_note(&of("did not answer within 2000 ms", 0)).expect("a note");
        assert!(silent.starts_with("edge-1 did not answer within 2000 ms"), "{silent}");
        assert!(incomplete_list_note(&of("", 4)).expect("a note").contains("4 more"), "left off");
    }
}
