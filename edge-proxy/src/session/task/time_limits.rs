//! Ends a session at its `@idle_timeout` or its `@max_session`.

use std::time::Duration;

use tokio_util::task::AbortOnDropHandle;
use writ_edge_postgres::SessionState;
use writ_enforcement::{DiagnosticMessage, EndReason};
use writ_model::limits::SessionTerms;
use writ_model::sqlstate::{self, SqlState};
use writ_model::{DurationMs, Timestamp};

use super::SessionTask;
use crate::session::registry::SessionEvent;

/// PostgreSQL's code for its own `idle_session_timeout`.
const IDLE_SESSION_TIMEOUT: SqlState = SqlState("57P05");

/// The time limits of one session.
pub(super) struct SessionTimer {
    idle_timeout: Option<DurationMs>,
    max_session: Option<DurationMs>,
    opened_at: Timestamp,
    /// The time of the last message from either side.
    pub(super) active_at: Timestamp,
    alarm: Option<AbortOnDropHandle<()>>,
}

/// Starts to enforce `terms` on a session that was opened `at`.
pub(crate) fn start(task: &mut SessionTask, terms: &SessionTerms, at: Timestamp) {
    let SessionTerms { idle_timeout, max_session, notices: _ } = *terms;
    task.timer = idle_timeout.or(max_session).map(|_| {
        Box::new(SessionTimer {
            idle_timeout,
            max_session,
            opened_at: at,
            active_at: at,
            alarm: None,
        })
    });
    check(task, at);
}

/// Ends the session if it has reached a limit. Otherwise sets an alarm for the earliest time at which it can.
pub(super) fn check(task: &mut SessionTask, now: Timestamp) {
    let Some(timer) = task.timer.as_mut().filter(|_| task.closing.is_none()) else { return };
    if !matches!(
        task.session.activity(0).doing,
        SessionState::Idle | SessionState::InTransaction | SessionState::FailedTransaction
    ) {
        timer.active_at = now;
    }
    let limits = [
        timer.idle_timeout.map(|it| {
            (timer.active_at.plus(it), it, EndReason::IdleTimeout, IDLE_SESSION_TIMEOUT, "was idle")
        }),
        timer.max_session.map(|it| {
            (
                timer.opened_at.plus(it),
                it,
                EndReason::MaxSession,
                sqlstate::ADMIN_SHUTDOWN,
                "has been open",
            )
        }),
    ];
    let Some((end, limit, reason, code, phrase)) =
        limits.into_iter().flatten().min_by_key(|it| it.0)
    else {
        return;
    };
    if end <= now {
        let message =
            format!("terminating connection because the session {phrase} for {}", limit.describe());
        let hint = format!("connect again; policy sets this limit with @{}", reason.as_str());
        return task.close(DiagnosticMessage::fatal(code, message, hint), reason);
    }
    let events = task.events.clone();
    timer.alarm = Some(AbortOnDropHandle::new(task.shared.background.spawn(async move {
        tokio::time::sleep(Duration::from_millis(end.since(now).0 + 1)).await;
        // Sending fails only if the session has ended.
        let _ = events.send(SessionEvent::TimeLimit);
    })));
}
