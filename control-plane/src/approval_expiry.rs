//! The background task that expires approvals.

use std::sync::Arc;
use std::time::Duration;

use writ_control_core::{ActorName, Command, approvals};

use crate::leader::LeaderHandle;

/// Maximum time to sleep before the clock is read again.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Background task that expires each approval request when its deadline is reached (C4).
///
/// An expiry is an event in the replicated log, so this task submits a command for it. The task
/// ends when the channel that publishes the state is closed.
pub(crate) async fn expire_when_due(leader: Arc<LeaderHandle>) {
    let mut state_updates = leader.watch_state();
    let mut previous_state = Arc::clone(&state_updates.borrow());
    let mut next_expiry = previous_state.next_approval_expiry();

    loop {
        // Only the leader can submit the expiry.
        leader.wait_until_leader().await;

        let current_state = Arc::clone(&state_updates.borrow_and_update());
        // Search for the next expiry only if the approvals changed. Most events are about something
        // else, and there may be thousands of approvals.
        if !current_state.approvals.ptr_eq(&previous_state.approvals) {
            next_expiry = current_state.next_approval_expiry();
        }
        previous_state = current_state;

        let now = leader.log_time();
        match next_expiry {
            // Nothing can expire until the state changes.
            None => {
                if state_updates.changed().await.is_err() {
                    return;
                }
            }
            Some(expires_at) if expires_at <= now => {
                let command = Command::Approvals(approvals::ApprovalCommand::ExpireDue);
                let submitted = leader.submit(ActorName::System, command).await;
                if let Err(error) = submitted {
                    tracing::warn!(%error, "approvals could not be expired; will try again");
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
            Some(expires_at) => {
                // Sleep until the expiry, but wake up to read the clock or a new state.
                let micros = u64::try_from(expires_at.0.saturating_sub(now.0)).unwrap_or(0);
                let wait = Duration::from_micros(micros).min(CHECK_INTERVAL_MAX);
                tokio::select! {
                    () = tokio::time::sleep(wait) => {}
                    changed = state_updates.changed() => if changed.is_err() { return },
                }
            }
        }
    }
}
