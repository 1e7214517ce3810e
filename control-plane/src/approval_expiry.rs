//! The background task that expires approvals.

use std::sync::Arc;
use std::time::Duration;

use writ_control_core::{ActorName, Command, approvals};

use crate::leader::LeaderHandle;

/// Maximum time to sleep before the clock is read again.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Expires approvals when they are due (C4).
pub(crate) async fn expire_when_due(leader: Arc<LeaderHandle>) {
    let mut state = leader.watch_state();
    let mut looked_at = Arc::clone(&state.borrow());
    let mut next = looked_at.next_approval_expiry();

    loop {
        // Only the leader does this.
        leader.wait_until_leader().await;

        let newest = Arc::clone(&state.borrow_and_update());
        // Most events are about something else, and there may be thousands of approvals.
        if !newest.approvals.ptr_eq(&looked_at.approvals) {
            next = newest.next_approval_expiry();
        }
        looked_at = newest;

        let now = leader.log_time();
        match next {
            None => {
                if state.changed().await.is_err() {
                    return;
                }
            }
            Some(at) if at <= now => {
                if let Err(error) = leader
                    .submit(
                        ActorName::System,
                        Command::Approvals(approvals::ApprovalCommand::ExpireDue),
                    )
                    .await
                {
                    tracing::warn!(%error, "approvals could not be expired; will try again");
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
            Some(at) => {
                let micros = u64::try_from(at.0.saturating_sub(now.0)).unwrap_or(0);
                let wait = Duration::from_micros(micros).min(CHECK_INTERVAL_MAX);
                tokio::select! {
                    () = tokio::time::sleep(wait) => {}
                    changed = state.changed() => if changed.is_err() { return },
                }
            }
        }
    }
}
