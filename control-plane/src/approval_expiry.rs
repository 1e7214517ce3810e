//! The background task that expires approvals.

use std::sync::Arc;
use std::time::Duration;

use writ_control_core::{ActorName, Command, approvals};

use crate::leader::LeaderHandle;

/// Maximum time to sleep before the clock is read again.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Expires approvals when they are due (C4). Runs until the state is no longer published.
pub(crate) async fn expire_when_due(leader: Arc<LeaderHandle>) {
    let mut state = leader.watch_state();
    let mut last_seen = Arc::clone(&state.borrow());
    let mut next_expiry = last_seen.next_approval_expiry();

    loop {
        // Only the leader can submit the expiry.
        leader.wait_until_leader().await;

        let newest = Arc::clone(&state.borrow_and_update());
        // Search for the next expiry only if the approvals changed. Most events are about something
        // else, and there may be thousands of approvals.
        if !newest.approvals.ptr_eq(&last_seen.approvals) {
            next_expiry = newest.next_approval_expiry();
        }
        last_seen = newest;

        let now = leader.log_time();
        match next_expiry {
            // Nothing can expire until the state changes.
            None => {
                if state.changed().await.is_err() {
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
                    changed = state.changed() => if changed.is_err() { return },
                }
            }
        }
    }
}
