//! Enforces a session's time limits. The database itself enforces `@lock_timeout`.

use std::time::Duration;

use tokio_util::task::AbortOnDropHandle;
use writ_enforcement::{DiagnosticMessage, EndReason, SessionState};
use writ_model::limits::SessionTerms;
use writ_model::sqlstate::{self, SqlState};
use writ_model::{DurationMs, Timestamp};

use crate::open_sessions::mailbox::EventSender;
use crate::open_sessions::registry::SessionEvent;
use crate::supervision::{SessionEnd, SessionSupervisor};

/// PostgreSQL's codes for its own `idle_session_timeout` and `idle_in_transaction_session_timeout`.
const IDLE_TIMEOUT_SQLSTATE: SqlState = SqlState("57P05");
const IDLE_TRANSACTION_SQLSTATE: SqlState = SqlState("25P03");

/// The least time that approved work and a user's dump get for a statement, and for an idle transaction.
const LONG_WORK_TIMEOUT: DurationMs = DurationMs::from_seconds(4 * 60 * 60);
/// The time that a cancelled statement has to stop, before its session ends.
const CANCEL_GRACE: DurationMs = DurationMs::from_seconds(10);

/// The consequence of a limit that was reached.
pub(super) enum TimeLimitAction {
    CancelStatement,
    EndSession(Box<SessionEnd>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TimeLimit {
    Session,
    Idle,
    IdleTransaction,
    Statement,
}

impl TimeLimit {
    /// Returns the time that this limit allows. Long work gets more time for a statement and for an
    /// idle transaction.
    #[inline]
    fn effective_duration(self, normal: DurationMs, is_long_work: bool) -> DurationMs {
        let is_extended = is_long_work && matches!(self, Self::Statement | Self::IdleTransaction);
        if is_extended { normal.max(LONG_WORK_TIMEOUT) } else { normal }
    }

    fn session_end(self, duration: DurationMs) -> SessionEnd {
        let (reason, code, phrase) = match self {
            Self::Session => (EndReason::MaxSession, sqlstate::ADMIN_SHUTDOWN, "has been open"),
            Self::Idle => (EndReason::IdleTimeout, IDLE_TIMEOUT_SQLSTATE, "was idle"),
            Self::IdleTransaction => (
                EndReason::IdleTransactionTimeout,
                IDLE_TRANSACTION_SQLSTATE,
                "was idle in a transaction",
            ),
            Self::Statement => {
                (EndReason::StatementTimeout, sqlstate::ADMIN_SHUTDOWN, "ran one statement")
            }
        };

        let message = format!(
            "terminating connection because the session {phrase} for {}",
            duration.describe()
        );
        let hint = format!("connect again; policy sets this limit with @{}", reason.as_str());
        (DiagnosticMessage::fatal(code, message, hint), reason)
    }
}

/// The time limits of one session.
pub(super) struct SessionTimer {
    limits: Vec<(TimeLimit, DurationMs)>,
    opened_at: Timestamp,
    /// The time of the last message from either side.
    pub(super) active_at: Timestamp,
    /// The start of the last statement that was cancelled for its timeout.
    cancelled_statement: Option<Timestamp>,
    alarm: Option<AbortOnDropHandle<()>>,
}

impl SessionTimer {
    /// Restarts the idle time if the session is working.
    #[inline]
    fn note_activity(&mut self, state: &SessionState, now: Timestamp) {
        let is_idle = matches!(
            state,
            SessionState::Idle | SessionState::InTransaction | SessionState::FailedTransaction
        );
        if !is_idle {
            self.active_at = now;
        }
    }

    /// Replaces the alarm with one that makes the session check its limits just after `at`.
    #[inline]
    fn set_alarm(&mut self, at: Timestamp, now: Timestamp, events: EventSender) {
        // The alarm runs on the session's own thread, so setting or dropping it wakes no other.
        let alarm = tokio::spawn(async move {
            let delay = Duration::from_millis(at.since(now).0 + 1);
            tokio::time::sleep(delay).await;
            // Sending fails only if the session has ended.
            let _ = events.send(SessionEvent::TimeLimit);
        });
        self.alarm = Some(AbortOnDropHandle::new(alarm));
    }

    /// Returns the time at which a limit is reached if the state does not change, or `None` if it does not apply now.
    fn deadline(
        &self,
        limit: TimeLimit,
        duration: DurationMs,
        state: &SessionState,
    ) -> Option<Timestamp> {
        let is_in_transaction =
            matches!(state, SessionState::InTransaction | SessionState::FailedTransaction);

        // Find the time from which the limit is measured.
        let start = match (limit, state) {
            (TimeLimit::Session, _) => self.opened_at,
            (TimeLimit::Idle, SessionState::Idle) => self.active_at,
            // Both idle limits apply to a session that is idle in a transaction.
            (TimeLimit::Idle | TimeLimit::IdleTransaction, _) if is_in_transaction => {
                self.active_at
            }
            (TimeLimit::Statement, SessionState::Running { forwarded_at }) => {
                // A statement that was already cancelled gets a grace period in which to stop.
                let is_cancelled = self.cancelled_statement == Some(*forwarded_at);
                if is_cancelled { forwarded_at.plus(CANCEL_GRACE) } else { *forwarded_at }
            }
            (TimeLimit::Idle | TimeLimit::IdleTransaction | TimeLimit::Statement, _) => {
                return None;
            }
        };

        Some(start.plus(duration))
    }
}

impl SessionSupervisor {
    /// Starts to enforce `terms` on a session that was opened `at`.
    pub(crate) fn start_time_limits(&mut self, terms: &SessionTerms, at: Timestamp) {
        let optional_limits = [
            (TimeLimit::Session, terms.max_session),
            (TimeLimit::Idle, terms.idle_timeout),
            (TimeLimit::IdleTransaction, terms.idle_transaction_timeout),
            (TimeLimit::Statement, terms.statement_timeout),
        ];
        let mut limits = Vec::new();
        for (limit, duration) in optional_limits {
            if let Some(duration) = duration {
                limits.push((limit, duration));
            }
        }

        // A session without limits needs no timer.
        if limits.is_empty() {
            return;
        }

        let timer = SessionTimer {
            limits,
            opened_at: at,
            active_at: at,
            cancelled_statement: None,
            alarm: None,
        };
        self.timer = Some(Box::new(timer));

        // The first check sets the alarm. If a limit is already reached, the event loop acts on it.
        let is_long_work = false;
        if self.check_time_limits(&SessionState::Idle, is_long_work, at).is_some() {
            let _ = self.events.send(SessionEvent::TimeLimit);
        }
    }

    /// Checks the session's timeouts. Returns what to do about one that is reached, or `None` if
    /// none is. Unless the session must end, this also sets an alarm for the next check.
    ///
    /// `is_long_work` is true for approved statements and dumps, whose limits can be longer.
    pub(super) fn check_time_limits(
        &mut self,
        state: &SessionState,
        is_long_work: bool,
        now: Timestamp,
    ) -> Option<TimeLimitAction> {
        if self.closing.is_some() {
            return None;
        }
        let timer = self.timer.as_mut()?;
        timer.note_activity(state, now);

        // `next_check` becomes the earliest time at which any limit could be reached.
        let mut action = None;
        let mut next_check = Timestamp(i64::MAX);
        for &(limit, normal_duration) in &timer.limits {
            // A limit that does not apply now, such as the idle timeout during a statement, may
            // start to apply at any moment. It is then reached no sooner than its duration from
            // now.
            next_check = next_check.min(now.plus(normal_duration));

            let duration = limit.effective_duration(normal_duration, is_long_work);
            let Some(deadline) = timer.deadline(limit, duration, state) else { continue };
            if now < deadline {
                next_check = next_check.min(deadline);
                continue;
            }

            // The limit is reached. A statement that runs too long is cancelled first, and is known
            // by its start time. The session ends if that has not stopped it, or for any other
            // limit.
            if matches!(limit, TimeLimit::Statement)
                && let SessionState::Running { forwarded_at } = state
                && timer.cancelled_statement != Some(*forwarded_at)
            {
                timer.cancelled_statement = Some(*forwarded_at);
                next_check = next_check.min(now.plus(CANCEL_GRACE));
                action = Some(TimeLimitAction::CancelStatement);
            } else {
                let end = limit.session_end(duration);
                return Some(TimeLimitAction::EndSession(Box::new(end)));
            }
        }

        timer.set_alarm(next_check, now, self.events.clone());
        action
    }
}
