//! Ends a session at its `@idle_timeout` or its `@max_session`.

use std::time::Duration;

use tokio_util::task::AbortOnDropHandle;
use writ_enforcement::{DiagnosticMessage, EndReason, SessionState};
use writ_model::limits::SessionTerms;
use writ_model::sqlstate::{self, SqlState};
use writ_model::{DurationMs, Timestamp};

use crate::open_sessions::registry::SessionEvent;
use crate::supervision::{SessionEnd, SessionSupervisor};

/// PostgreSQL's code for its own `idle_session_timeout`.
const IDLE_TIMEOUT_SQLSTATE: SqlState = SqlState("57P05");

/// The time limits of one session.
pub(crate) struct SessionTimer {
    idle_timeout: Option<DurationMs>,
    max_session: Option<DurationMs>,
    opened_at: Timestamp,
    /// The time of the last message from either side.
    pub(crate) active_at: Timestamp,
    alarm: Option<AbortOnDropHandle<()>>,
}

impl SessionSupervisor {
    /// Starts to enforce `terms` on a session that was opened `at`.
    pub(crate) fn start_time_limits(&mut self, terms: &SessionTerms, at: Timestamp) {
        let SessionTerms { idle_timeout, max_session, notices: _ } = *terms;
        self.timer = idle_timeout.or(max_session).map(|_| {
            Box::new(SessionTimer {
                idle_timeout,
                max_session,
                opened_at: at,
                active_at: at,
                alarm: None,
            })
        });
        if self.check_time_limits(&SessionState::Idle, at).is_some() {
            let _ = self.events.send(SessionEvent::TimeLimit);
        }
    }

    /// Returns the end of a session that has reached a limit. Otherwise sets an alarm for the earliest time at which it can.
    pub(crate) fn check_time_limits(
        &mut self,
        state: &SessionState,
        now: Timestamp,
    ) -> Option<SessionEnd> {
        let timer = self.timer.as_mut().filter(|_| self.closing.is_none())?;
        if !matches!(
            state,
            SessionState::Idle | SessionState::InTransaction | SessionState::FailedTransaction
        ) {
            timer.active_at = now;
        }
        let limits = [
            timer.idle_timeout.map(|it| {
                (
                    timer.active_at.plus(it),
                    it,
                    EndReason::IdleTimeout,
                    IDLE_TIMEOUT_SQLSTATE,
                    "was idle",
                )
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
        let (end, limit, reason, code, phrase) =
            limits.into_iter().flatten().min_by_key(|it| it.0)?;
        if end <= now {
            let message = format!(
                "terminating connection because the session {phrase} for {}",
                limit.describe()
            );
            let hint = format!("connect again; policy sets this limit with @{}", reason.as_str());
            return Some((DiagnosticMessage::fatal(code, message, hint), reason));
        }
        let events = self.events.clone();
        // On the session's own thread, so that setting and dropping the alarm wake no other.
        timer.alarm = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(end.since(now).0 + 1)).await;
            // Sending fails only if the session has ended.
            let _ = events.send(SessionEvent::TimeLimit);
        })));
        None
    }
}
