//! Lists and terminates live sessions for the control plane (`writ edges top`). Sessions are
//! queried on demand, so they maintain no status while nobody is watching.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use writ_enforcement::{ActivitySnapshot, SessionState};
use writ_model::SessionId;
use writ_proto::v1;

use crate::open_sessions::registry::{ActivityReport, SessionHandle, SessionRegistry};

/// Time to wait for sessions to reply. A session that is too busy to reply is listed without its
/// activity.
const ACTIVITY_REPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of sessions in one reply. Active sessions come first.
pub const SESSIONS_LISTED_MAX: usize = 1_000;
/// Length at which a statement's SQL is truncated in the list, in bytes.
pub const SHOWN_TEXT_BYTES_MAX: usize = 200;

/// Handles a `ListSessions` request.
pub async fn list_sessions(sessions: &SessionRegistry, ask: v1::ListSessions) -> v1::LiveSessions {
    let v1::ListSessions { number, session, sql_visible_databases } = ask;
    let (tell, heard) = mpsc::unbounded_channel();
    let asked = sessions.request_activity(&session, &tell);
    drop(tell);
    let answers = collect_activity_reports(heard, asked.len()).await;
    let mut listed: Vec<v1::LiveSession> = asked
        .iter()
        .map(|reach| {
            let shows =
                sql_visible_databases.iter().any(|name| name == reach.profile.database.as_str());
            to_live_session(reach, answers.get(&reach.profile.session), shows)
        })
        .collect();
    listed.sort_by_key(|row| {
        (Reverse(sort_priority(row.state())), row.since_micros, row.opened_at_micros)
    });
    let left_off = listed.len().saturating_sub(SESSIONS_LISTED_MAX);
    listed.truncate(SESSIONS_LISTED_MAX);
    let left_off = u64::try_from(left_off).unwrap_or(u64::MAX);
    v1::LiveSessions { number, sessions: listed, omitted_sessions: left_off }
}

async fn collect_activity_reports(
    mut heard: mpsc::UnboundedReceiver<ActivityReport>,
    count: usize,
) -> HashMap<SessionId, ActivityReport> {
    let mut answers = HashMap::with_capacity(count);
    let all = async {
        // The channel closes when the last session has answered or ended.
        while let Some(described) = heard.recv().await {
            answers.insert(described.session.clone(), described);
        }
    };
    let _ = tokio::time::timeout(ACTIVITY_REPLY_TIMEOUT, all).await;
    answers
}

/// Returns the sort priority of a state. States that matter most to an operator rank highest.
fn sort_priority(state: v1::SessionState) -> u8 {
    match state {
        v1::SessionState::Held => 6,
        v1::SessionState::Unspecified => 5,
        v1::SessionState::WaitingForConnection | v1::SessionState::Recording => 4,
        v1::SessionState::Running => 3,
        v1::SessionState::FailedTransaction | v1::SessionState::InTransaction => 2,
        v1::SessionState::Idle => 1,
    }
}

/// Builds a session's row in the list of live sessions. `report` is the session's own account of
/// its activity, if it answered in time. `shows_text` allows the row to include its SQL.
fn to_live_session(
    handle: &SessionHandle,
    report: Option<&ActivityReport>,
    shows_text: bool,
) -> v1::LiveSession {
    let SessionHandle { profile, opened_at, .. } = handle;
    let mut row = v1::LiveSession {
        session: profile.session.to_string(),
        principal: profile.principal.to_string(),
        on_behalf_of: profile.on_behalf_of.iter().map(ToString::to_string).collect(),
        database: profile.database.to_string(),
        client_address: profile.client_address.clone(),
        application_name: profile.application_name.clone(),
        opened_at_micros: opened_at.0,
        ..v1::LiveSession::default()
    };

    // Without a report, the row has only what was known at login.
    let Some(ActivityReport { session: _, activity, held_since }) = report else { return row };
    let ActivitySnapshot { state, statement_count, text } = activity;
    let wire_state = match state {
        SessionState::Idle => v1::SessionState::Idle,
        SessionState::InTransaction => v1::SessionState::InTransaction,
        SessionState::FailedTransaction => v1::SessionState::FailedTransaction,
        SessionState::Running { .. } => v1::SessionState::Running,
        SessionState::Held { .. } => v1::SessionState::Held,
        SessionState::Recording => v1::SessionState::Recording,
        SessionState::WaitingForConnection => v1::SessionState::WaitingForConnection,
    };
    row.set_state(wire_state);

    // Only a running or held statement has a start time.
    if let SessionState::Running { forwarded_at } = state {
        row.since_micros = forwarded_at.0;
    }
    if let SessionState::Held { request } = state {
        row.since_micros = held_since.unwrap_or_default().0;
        row.approval = request.as_ref().map(ToString::to_string).unwrap_or_default();
    }

    row.statements = *statement_count;
    if shows_text {
        row.statement_text.clone_from(text);
    }
    row
}

/// Ends the session that the control plane names.
pub fn end_session(sessions: &SessionRegistry, order: v1::EndSession) -> v1::SessionEnded {
    let v1::EndSession { number, session, ended_by, reason, event } = order;
    let event = Some(event);
    let next_step = "contact the person who ended the session before you reconnect";
    let killed = Arc::new(crate::open_sessions::registry::TerminationNotice {
        ended_by,
        reason,
        event,
        next_step,
    });
    let found = session.parse().is_ok_and(|id: SessionId| sessions.kill(&id, &killed));
    v1::SessionEnded { number, found }
}

#[cfg(test)]
mod tests {
    use writ_model::Timestamp;

    use super::*;
    use crate::open_sessions::registry::SessionEvent;
    use crate::open_sessions::registry::testing::register_session;

    fn report_activity(event: Option<SessionEvent>, state: SessionState, text: &str) {
        let Some(SessionEvent::Describe(tell)) = event else { panic!("{event:?}") };
        let session: SessionId = text.parse().expect("an id");
        let activity =
            ActivitySnapshot { state, statement_count: 3, text: format!("text of {text}") };
        tell.send(ActivityReport { session, activity, held_since: Some(Timestamp(8)) })
            .expect("awaited");
    }

    #[tokio::test]
    async fn held_sessions_sort_first_and_unresponsive_ones_have_no_state() {
        let sessions = Arc::new(SessionRegistry::default());
        let (_a, mut a) = register_session(&sessions, "user:ada", "idle");
        let (_b, mut b) = register_session(&sessions, "user:ada", "held");
        let (_c, _silent) = register_session(&sessions, "user:ada", "busy");
        let ask = v1::ListSessions {
            number: 4,
            session: String::new(),
            sql_visible_databases: vec!["shop".into()],
        };
        let answering = async {
            let request = Some("apr-1".parse().expect("an id"));
            report_activity(b.recv().await, SessionState::Held { request }, "held");
            report_activity(a.recv().await, SessionState::Idle, "idle");
        };
        let (listed, ()) = tokio::join!(list_sessions(&sessions, ask), answering);
        let rows: Vec<_> =
            listed.sessions.iter().map(|s| (s.session.as_str(), s.state())).collect();
        assert_eq!(
            rows,
            [
                ("held", v1::SessionState::Held),
                ("busy", v1::SessionState::Unspecified),
                ("idle", v1::SessionState::Idle)
            ]
        );
        let held = &listed.sessions[0];
        assert_eq!((held.approval.as_str(), held.since_micros, held.statements), ("apr-1", 8, 3));
        assert_eq!((listed.number, listed.omitted_sessions), (4, 0));
    }

    #[tokio::test]
    async fn statement_text_is_listed_only_for_permitted_databases() {
        for (sql_visible_databases, shown) in
            [(vec![], ""), (vec!["other"], ""), (vec!["shop"], "text of one")]
        {
            let sessions = Arc::new(SessionRegistry::default());
            let (_one, mut one) = register_session(&sessions, "user:ada", "one");
            let (_two, mut two) = register_session(&sessions, "user:ada", "two");
            let sql_visible_databases =
                sql_visible_databases.into_iter().map(str::to_owned).collect();
            let ask = v1::ListSessions { number: 1, session: "one".into(), sql_visible_databases };
            let answering = async {
                report_activity(
                    one.recv().await,
                    SessionState::Running { forwarded_at: Timestamp(9) },
                    "one",
                )
            };
            let (listed, ()) = tokio::join!(list_sessions(&sessions, ask), answering);
            assert_eq!(listed.sessions.len(), 1, "only the one");
            assert_eq!(listed.sessions[0].statement_text, shown);
            assert_eq!(listed.sessions[0].since_micros, 9);
            assert!(two.try_recv().is_none(), "nobody else was asked");
        }
    }

    #[tokio::test]
    async fn end_session_kills_only_the_named_session() {
        let sessions = Arc::new(SessionRegistry::default());
        let (_one, mut one) = register_session(&sessions, "user:ada", "one");
        let (_two, mut two) = register_session(&sessions, "user:ada", "two");
        let order = |session: &str| v1::EndSession {
            number: 5,
            session: session.to_owned(),
            ended_by: "user:ben".into(),
            reason: "too long".into(),
            event: 17,
        };
        assert!(!end_session(&sessions, order("three")).found);
        assert!(!end_session(&sessions, order("")).found);
        assert!(one.try_recv().is_none() && two.try_recv().is_none());
        assert_eq!(
            end_session(&sessions, order("two")),
            v1::SessionEnded { number: 5, found: true }
        );
        let Some(SessionEvent::Killed(killed)) = two.try_recv() else { panic!("not told") };
        assert_eq!(killed.to_string(), "killed by user:ben: too long");
        assert!(one.try_recv().is_none(), "control");
    }
}
