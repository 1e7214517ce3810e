//! Leadership transfer. A leader that has started a transfer accepts no more commands, so it must
//! step down even if the transfer fails.

use std::time::Duration;

use openraft::type_config::async_runtime::WatchReceiver;

use super::Raft;

/// Time that the chosen node has to take over.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time that this node then suspends heartbeats, so that the others hold an election.
const HEARTBEAT_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Transfers leadership to `next`, or else to whichever node the others elect. Returns once another
/// node leads, and fails if none takes over in time.
pub(crate) async fn transfer_leadership(raft: Raft, next: u64) -> Result<(), String> {
    let own = raft.metrics().borrow_watched().id;
    let is_over = |within| {
        let wait = raft.wait(Some(within));
        async move {
            let other =
                wait.metrics(|m| m.current_leader.is_some_and(|id| id != own), "another leader");
            other.await.map(drop)
        }
    };
    raft.trigger().transfer_leader(next).await.map_err(|e| e.to_string())?;
    if is_over(TAKEOVER_TIMEOUT).await.is_ok() {
        return Ok(());
    }
    raft.runtime_config().heartbeat(false);
    let elected = is_over(HEARTBEAT_PAUSE_MAX).await;
    raft.runtime_config().heartbeat(true);
    elected.map_err(|e| e.to_string())
}
