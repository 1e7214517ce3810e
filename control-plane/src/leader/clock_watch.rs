//! The background task that notices when the leader's clock goes back (ADR 35).

use std::sync::Arc;
use std::time::Duration;

use writ_control_core::ActorName;
use writ_control_core::cluster::{ClusterCommand, STEP_BACK_TOLERANCE};

use super::LeaderHandle;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Logs each step back of the clock while this node is the leader. The step can also lie between two leaders, or across a restart.
pub(crate) async fn log_clock_set_backs(leader: Arc<LeaderHandle>) {
    let mut latest_reading = leader.now();
    loop {
        if !leader.cluster_view().borrow().is_leader() {
            leader.wait_until_leader().await;
            latest_reading = leader.now();
        }

        let now = leader.now();
        let from = latest_reading.max(leader.state().log.clock.at);
        latest_reading = latest_reading.max(now);

        if from.since(now) > STEP_BACK_TOLERANCE {
            let step_ms = from.since(now).0;
            tracing::warn!(
                step_ms,
                "the clock went back; ending temporary access, delegations and open requests"
            );
            match leader
                .submit(ActorName::System, ClusterCommand::SetClockBack { from }.into())
                .await
            {
                Ok(_) => latest_reading = now,
                Err(error) => {
                    tracing::warn!(%error, "the clock's step could not be logged; will try again")
                }
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
