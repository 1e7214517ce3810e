//! Ends the deployments whose `writ migrate` is gone.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use writ_control_core::approvals::{ApprovalCommand, DeploymentCommand};
use writ_control_core::{ActorName, Approval, ControlState};
use writ_model::{ApprovalId, Delegation, Timestamp};

use crate::leader::LeaderHandle;

/// The time after which a run counts as lost if `writ migrate` has not called.
const LEASE_DURATION: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time of the last call of each open run. A new leader gives every run a full lease.
#[derive(Default)]
pub(crate) struct DeploymentLeases(Mutex<HashMap<ApprovalId, Instant>>);

impl DeploymentLeases {
    /// Ends the deployments whose time, token or lease is over. Never returns.
    pub(crate) async fn run_expiry_loop(self: Arc<Self>, leader: Arc<LeaderHandle>) {
        loop {
            leader.wait_until_leader().await;
            self.0.lock().clear();
            while tokio::time::timeout(CHECK_INTERVAL, leader.wait_until_not_leader())
                .await
                .is_err()
            {
                for (id, reason) in self.overdue_deployments(&leader.state(), leader.log_time()) {
                    let command =
                        DeploymentCommand::End { run_key: None, reason: reason.to_owned() };
                    if let Err(error) = leader
                        .submit(
                            ActorName::System,
                            ApprovalCommand::Deployment { id, command }.into(),
                        )
                        .await
                    {
                        tracing::warn!(%error, "could not end a deployment; will try again");
                    }
                }
            }
        }
    }

    /// Starts a new lease for a run.
    pub(crate) fn renew(&self, id: ApprovalId) {
        self.0.lock().insert(id, Instant::now());
    }

    /// Returns the open deployments that must be ended, each with the reason.
    ///
    /// A deployment is an approved schema migration that `writ migrate` runs. It is open while it
    /// runs or waits to start. During that time the client keeps renewing a lease to show that it
    /// is alive. `self.0` maps each deployment to the time of its last renewal.
    fn overdue_deployments(
        &self,
        state: &ControlState,
        now: Timestamp,
    ) -> Vec<(ApprovalId, &'static str)> {
        let is_open = |approval: &Approval| {
            approval.is_deploying()
                || (approval.request.deployment().is_some() && approval.status.can_expire())
        };

        // Forget the leases of deployments that have ended.
        let mut renewals = self.0.lock();
        renewals.retain(|id, _| state.approvals.get(id).is_some_and(is_open));

        let mut overdue = Vec::new();
        for approval in state.approvals.values() {
            if !is_open(approval) {
                continue;
            }

            // `run` is set once the deployment has started. It then also has a time limit and a
            // token.
            let reason = match &approval.run {
                Some(run) if run.until <= now => "it reached its time limit",
                Some(_) if active_deployment_delegation(state, approval, now).is_none() => {
                    "its token or its requester's login was revoked"
                }
                _ => {
                    // A deployment that this leader has not seen before starts with a full lease.
                    let renewed_at =
                        renewals.entry(approval.id.clone()).or_insert_with(Instant::now);
                    if renewed_at.elapsed() <= LEASE_DURATION {
                        continue;
                    }
                    "`writ migrate` was killed, or lost the control plane"
                }
            };
            overdue.push((approval.id.clone(), reason));
        }
        overdue
    }
}

/// Returns the terms of a deployment whose token is valid.
pub(crate) fn active_deployment_delegation<'s>(
    state: &'s ControlState,
    approval: &Approval,
    now: Timestamp,
) -> Option<&'s Delegation> {
    Some(&state.find_active_delegation(&approval.id.as_str().parse().ok()?, now)?.1.terms)
}
