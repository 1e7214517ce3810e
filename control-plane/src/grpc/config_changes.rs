//! Submits commands that may need a second administrator (C7), and makes the request for those that do.

use tonic::Status;
use writ_control_core::approvals::ApprovalCommand;
use writ_control_core::{Command, Refusal};
use writ_node::text_diff;
use writ_policy::changed_files;
use writ_proto::approvals::APPROVAL_KEY;

use crate::auth::caller::Caller;
use crate::convert::{id, status};
use crate::grpc::admin_handler::AdminHandler;
use crate::leader::{CommandOutcome, SubmitError};

fn waiting(message: String, request: &str) -> Status {
    let mut status = Status::failed_precondition(message);
    if let Ok(request) = request.parse() {
        status.metadata_mut().insert(APPROVAL_KEY, request);
    }
    status
}

impl AdminHandler {
    /// Submits a command. If it needs an approval that it lacks, requests that approval and fails.
    /// `plan` is the caller's plan for a new policy.
    pub(crate) async fn submit_change(
        &self,
        caller: &Caller,
        command: Command,
        plan: String,
    ) -> Result<CommandOutcome, Status> {
        // The diff must start from the set that the digest covers, which cannot be older than this one.
        let in_force = self.leader.state().policies.clone();
        let mut needed = match self.leader.submit(caller.name(), command).await {
            Err(SubmitError::Refused(Refusal::NeedsApproval(needed))) => needed,
            outcome => return outcome.map_err(|error| status(&error)),
        };
        let digest = needed.digest;
        let pending = || {
            let state = self.leader.state();
            state
                .pending_change(digest, self.leader.log_time())
                .map(|it| (it.id.to_string(), it.request.quorum))
        };
        if pending().is_none() {
            if let Some(proposed) = needed.change.policies.clone() {
                if plan.is_empty() {
                    return Err(waiting(
                        "a second administrator must approve this policy; send it with its plan"
                            .to_owned(),
                        "",
                    ));
                }
                if in_force != self.leader.state().policies {
                    return Err(Status::aborted(
                        "somebody has just changed the policy; run the command again",
                    ));
                }
                let diff = move || {
                    text_diff::unified("in force", "proposed", changed_files(&in_force, &proposed))
                };
                let diff = tokio::task::spawn_blocking(diff).await;
                (needed.change.diff, needed.change.plan) =
                    (diff.map_err(|error| Status::internal(error.to_string()))?, plan);
            }
            let request = ApprovalCommand::RequestChange {
                id: id("id", &self.ids.fresh("apr", self.leader.now()))?,
                change: needed,
            };
            self.leader
                .submit(caller.name(), request.into())
                .await
                .map_err(|error| status(&error))?;
        }
        let (id, quorum) = pending().ok_or_else(|| {
            Status::aborted("the request was just decided; run the command again")
        })?;
        let who = if quorum == 1 { "another administrator" } else { "two administrators" };
        let message = format!(
            "nothing has changed yet: {who} must approve request {id} in the console or with `writ approvals approve {id}`; then run this command again"
        );
        Err(waiting(message, &id))
    }
}
