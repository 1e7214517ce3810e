//! A session's current activity, for operators and for time limits.

use writ_enforcement::{ActivitySnapshot, SessionState};

use super::pooling::lease::ConnectionLease;
use super::protocol::pending::PendingReply;
use super::protocol::replies::TransactionStatus;
use super::{Session, StepContext};
use crate::gate::{Gate, PostgresDecision};
use crate::outbox::Effect;
use crate::session::PostgresEnforcer;
use crate::session::protocol::replies::ReplyTracker;

impl<G: Gate> Session<G> {
    /// Returns the current activity, with the SQL truncated to `text_bytes_max` bytes.
    #[must_use]
    pub fn activity(&self, text_bytes_max: usize) -> ActivitySnapshot {
        let (state, decision) =
            current_activity(&self.protocol.replies, &self.lease, &self.enforcer);
        let shown = decision.and_then(redacted_sql_to_show);
        let text = shown.map_or_else(String::new, |text| truncate_text(text, text_bytes_max));
        ActivitySnapshot { state, statement_count: self.enforcer.recorder.statement_count(), text }
    }

    /// See [`writ_enforcement::Enforcer::is_doing_long_work`].
    #[must_use]
    pub fn is_doing_long_work(&self) -> bool {
        let running =
            self.protocol.replies.pending.iter().find_map(PendingReply::running_statement);
        self.enforcer.is_doing_long_work(running.map(|run| &run.decision.common))
    }

    /// Cancels the running statement, because it has reached its `@statement_timeout`.
    pub fn on_statement_timeout(&mut self, cx: &mut StepContext<'_>) {
        let mut pending = self.protocol.replies.pending.iter_mut();
        if let Some(
            PendingReply::Query(run) | PendingReply::Execute(run) | PendingReply::Wrap(run),
        ) = pending.find(|it| it.running_statement().is_some())
        {
            run.has_timed_out = true;
            self.enforcer.usage.is_cancelling = true;
            cx.out.effects.push(Effect::CancelUpstream);
        }
    }
}

/// Returns what a session is doing, for operators and time limits, and the decision on its current
/// statement if it has one.
///
/// `replies` tracks the messages that the server has not answered yet, and `lease` is the session's
/// claim on a pooled connection to the server.
fn current_activity<'s>(
    replies: &'s ReplyTracker,
    lease: &'s ConnectionLease,
    enforcer: &'s PostgresEnforcer,
) -> (SessionState, Option<&'s PostgresDecision>) {
    // A statement may be waiting for an approval, or for its audit record to become durable.
    if let Some(held) = enforcer.admission.held() {
        return (SessionState::Held { request: held.id().cloned() }, Some(held.decision()));
    }
    if let Some((_, run)) = enforcer.admission.statement_awaiting_durability() {
        return (SessionState::Recording, Some(&run.decision));
    }

    // The server is working on the oldest statement that it has not answered.
    for pending in &replies.pending {
        if let PendingReply::Query(run) | PendingReply::Execute(run) | PendingReply::Wrap(run) =
            pending
        {
            return (SessionState::Running { forwarded_at: run.started }, Some(&run.decision));
        }
    }

    if matches!(*lease, ConnectionLease::None { is_requested: true, .. }) {
        return (SessionState::WaitingForConnection, None);
    }

    let state = match replies.transaction {
        // Even Parse and Bind take locks, which last until the server has answered the next Sync.
        TransactionStatus::Idle if !replies.is_idle() => SessionState::InTransaction,
        TransactionStatus::Idle => SessionState::Idle,
        TransactionStatus::Open => SessionState::InTransaction,
        TransactionStatus::Failed => SessionState::FailedTransaction,
    };
    (state, None)
}

/// Returns the SQL as recorded. For SQL that is too long to record, returns the original if it
/// needs no redaction.
fn redacted_sql_to_show(decision: &PostgresDecision) -> Option<&[u8]> {
    let whole = || {
        (decision.profile.is_sql_recorded() && !decision.redact_binds).then_some(&*decision.text)
    };
    decision.profile.plaintext_sql().map(str::as_bytes).or_else(whole)
}

/// Truncates `text` to `bytes_max` bytes, and appends an ellipsis if it was longer.
fn truncate_text(text: &[u8], bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return String::from_utf8_lossy(text).into_owned();
    }

    let head = text.get(..bytes_max).unwrap_or_default();
    // Drop a character that the cut would split.
    let whole = match std::str::from_utf8(head) {
        Err(error) if error.error_len().is_none() => {
            head.get(..error.valid_up_to()).unwrap_or_default()
        }
        _ => head,
    };
    format!("{}…", String::from_utf8_lossy(whole))
}

#[cfg(test)]
mod tests {
    use super::truncate_text;

    #[test]
    fn text_is_truncated_at_a_character_boundary() {
        assert_eq!(truncate_text(b"SELECT 1", 8), "SELECT 1");
        assert_eq!(truncate_text(b"SELECT 12", 8), "SELECT 1…");
        assert_eq!(truncate_text("SELECT é".as_bytes(), 8), "SELECT …");
        assert_eq!(truncate_text(b"\xff\xff", 1), "\u{fffd}…");
    }
}
