//! Submits commands that may need a second administrator (C7), and makes the request for those that do.

use serde::{Deserialize, Serialize};
use tonic::Status;
use writ_control_core::approvals::ApprovalCommand;
use writ_control_core::gate::ChangedValue;
use writ_control_core::{
    ActorName, Approval, ApprovalStatus, Command, Refusal, Submission, UnapprovedChange, decide,
};
use writ_model::config::PolicyFile;
use writ_model::{ApprovalId, BindingDigest};
use writ_node::text_diff;
use writ_policy::changed_files;
use writ_proto::approvals::APPROVAL_METADATA_KEY;

use crate::auth::caller::Caller;
use crate::convert::{parse_id, to_status};
use crate::grpc::admin_handler::AdminHandler;
use crate::ids::{REQUEST, RequestId};
use crate::leader::policy_trial::PolicyTrial;
use crate::leader::{CommandOutcome, SubmitError};

fn pending_approval_error(message: String, request: &str) -> Status {
    let mut status = Status::failed_precondition(message);
    if let Ok(request) = request.parse() {
        status.metadata_mut().insert(APPROVAL_METADATA_KEY, request);
    }
    status
}

/// The encrypted part of a request.
#[derive(Serialize, Deserialize)]
pub(super) struct ProposedCommand {
    command: Command,
    pub(super) values: Vec<ChangedValue>,
}

fn sealing_purpose(digest: BindingDigest) -> String {
    format!("change {}", hex::encode(digest.0))
}

/// Returns the error that tells an administrator that their configuration change still awaits
/// `approval` by others, and what to do next.
fn request_status_error(
    state: &writ_control_core::ControlState,
    at: writ_model::Timestamp,
    approval: &Approval,
) -> Status {
    let Approval { id, request, .. } = approval;
    let approvers =
        if request.quorum == 1 { "another administrator" } else { "two administrators" };

    // Most changes take effect as soon as they are approved. A command that returns a secret, such
    // as a token, must be run again by its author, so that nobody else receives the secret.
    let applies_on_approval = request.config().is_some_and(|change| change.applies_on_approval());
    let next_step = if applies_on_approval {
        "the change then takes effect"
    } else {
        "then run this command again to get the secret"
    };

    // If the request can no longer reach its quorum, tell the author how to recover.
    let mut possible_votes = approval.votes.len();
    for admin in state.admins_able_to_log_in(at) {
        let voter = ActorName::Principal(admin.clone());
        if state.check_voter_eligible(&voter, at, approval).is_ok() {
            possible_votes += 1;
        }
    }
    let recovery_hint = if possible_votes >= request.quorum as usize {
        ""
    } else if state.admins_able_to_log_in(at).any(|admin| state.has_unconfirmed_key(admin, at)) {
        ". An administrator's login key must be confirmed first: see `writ identities list`"
    } else {
        ". Too few administrators are left to approve it: run `writ cluster recover --single-administrator` on a control plane machine"
    };

    let message = format!(
        "nothing has changed yet: {approvers} must approve request {id} in the console or with `writ approvals approve {id}`; {next_step}{recovery_hint}"
    );
    pending_approval_error(message, id.as_str())
}

impl AdminHandler {
    /// Submits a command for `caller`, and returns its outcome.
    ///
    /// Some changes need a second administrator's approval. If `command` lacks it, this creates the
    /// approval request and returns an error that tells the caller to wait. For a policy change,
    /// `plan` is the report on its effects that the approvers will see.
    pub(crate) async fn submit_or_request_approval(
        &self,
        caller: &Caller,
        command: Command,
        plan: String,
    ) -> Result<CommandOutcome, Status> {
        let command = self.attach_proposed_command_to_vote(command)?;

        // The approvers of a policy change see a diff against the current policies. Read those
        // before submitting, so that they are not newer than the ones that the approval covers.
        let policies_in_force = self.leader.state().policies.clone();

        // Submit the command. Only one that lacks an approval gets past this loop.
        let mut unapproved = loop {
            let submitted = self.leader.submit(caller.actor_name(), command.clone()).await;
            let outcome = match submitted {
                Ok(outcome) => outcome,
                Err(SubmitError::Refused(Refusal::NeedsApproval(unapproved))) => break unapproved,
                Err(error) => return Err(to_status(&error)),
            };
            // A retried call gets the stored outcome of its first attempt. `None` means that the
            // attempt requested an approval, which is now granted, for a command that returns a
            // secret such as a token. Only running the command produces that, so submit it again.
            if let Some(outcome) = self.resolve_retried_outcome(outcome)? {
                return Ok(outcome);
            }
        };

        // The approvers of a policy change need a plan and a diff.
        if let Some(proposed) = unapproved.change.policies.clone() {
            unapproved.change.plan = self.choose_policy_plan(unapproved.digest, plan)?;
            unapproved
                .change
                .actions
                .extend(self.describe_lost_connections(proposed.clone()).await?);
            unapproved.change.diff = self.policy_diff(policies_in_force.to_vec(), proposed).await?;
        }

        // Request the approval. The call fails either way, because nothing has changed yet.
        let request_id = self.request_change_approval(caller, command, unapproved).await?;
        Err(self.awaiting_approval_error(request_id.as_ref()))
    }

    /// Returns the plan for the policy change with this `digest`. A change that is already pending
    /// keeps its plan. Fails if there is no plan.
    fn choose_policy_plan(
        &self,
        digest: BindingDigest,
        callers_plan: String,
    ) -> Result<String, Status> {
        let state = self.leader.state();
        let pending_change = state
            .find_pending_config_change(digest, self.leader.log_time())
            .and_then(|approval| approval.request.config());
        let plan = match pending_change {
            Some(change) => change.plan.clone(),
            None => callers_plan,
        };
        if plan.is_empty() {
            let message = "a second administrator must approve this policy; send it with its plan";
            return Err(pending_approval_error(message.to_owned(), ""));
        }
        Ok(plan)
    }

    /// Returns the error that tells an author about the request that was just made for them.
    fn awaiting_approval_error(&self, request_id: Option<&ApprovalId>) -> Status {
        if let Some(id) = request_id
            && let Some(approval) = self.leader.state().approvals.get(id)
        {
            return request_status_error(&self.leader.state(), self.leader.log_time(), approval);
        }
        Status::aborted("the request was just decided; see `writ approvals list --all`")
    }

    /// Decides what to answer when a submitted command has produced `outcome`.
    ///
    /// A retried call receives the stored outcome of its first attempt. If that attempt only
    /// requested a second administrator's approval, the answer depends on what became of the
    /// request:
    ///
    /// - `Ok(Some(_))`: the command is done, and this is its outcome.
    /// - `Ok(None)`: the command is approved, and the caller must submit it again.
    /// - `Err(_)`: the request is still pending, or has ended without approval.
    fn resolve_retried_outcome(
        &self,
        outcome: CommandOutcome,
    ) -> Result<Option<CommandOutcome>, Status> {
        let Some(id) = &outcome.awaited_approval else { return Ok(Some(outcome)) };

        let state = self.leader.state();
        let ended_error = || {
            Status::failed_precondition(format!(
                "this call made the request {id}, which has ended; to ask again, use a new idempotency key"
            ))
        };
        let approval = state.approvals.get(id).ok_or_else(ended_error)?;

        match approval.status {
            ApprovalStatus::Pending => {
                Err(request_status_error(&state, self.leader.log_time(), approval))
            }
            // Most changes are made by the vote that completes the approval. Nothing is left to do,
            // so the retry succeeds with no new events.
            ApprovalStatus::Used
                if approval.request.config().is_some_and(|change| change.applies_on_approval()) =>
            {
                Ok(Some(CommandOutcome {
                    events: Vec::new(),
                    last: state.last,
                    epoch: state.epoch,
                    awaited_approval: None,
                }))
            }
            // A command that returns a secret, such as a token, is not run by the vote, because
            // only its author may receive the secret.
            ApprovalStatus::Granted | ApprovalStatus::Used => Ok(None),
            _ => Err(ended_error()),
        }
    }

    /// Returns true if the caller may run a command, now or with an approval.
    pub(super) fn can_run_command(&self, caller: &Caller, command: &Command) -> bool {
        let submission = Submission {
            actor: caller.actor_name(),
            at: self.leader.log_time(),
            command: command.clone(),
        };
        matches!(
            decide(&self.leader.state(), &submission, &|_| Ok(())),
            Ok(_) | Err(Refusal::NeedsApproval(_))
        )
    }

    /// Returns a phrase for each set of principals that could no longer connect under the `proposed` policy.
    async fn describe_lost_connections(
        &self,
        proposed: Vec<PolicyFile>,
    ) -> Result<Vec<String>, Status> {
        let state = self.leader.state();
        let now = self.leader.now();
        let describe = move || {
            PolicyTrial::new(&state, &proposed, now).map(|it| it.describe_lost_connections())
        };

        let described = tokio::task::spawn_blocking(describe).await;
        Ok(described.map_err(|error| Status::internal(error.to_string()))?.unwrap_or_default())
    }

    async fn policy_diff(
        &self,
        in_force: Vec<PolicyFile>,
        proposed: Vec<PolicyFile>,
    ) -> Result<String, Status> {
        if in_force != *self.leader.state().policies {
            return Err(Status::aborted(
                "somebody has just changed the policy; run the command again",
            ));
        }
        let diff = move || {
            text_diff::unified_diff("in force", "proposed", changed_files(&in_force, &proposed))
        };
        tokio::task::spawn_blocking(diff).await.map_err(|error| Status::internal(error.to_string()))
    }

    /// Asks other administrators to approve `command`, whose effect `unapproved` describes. Returns
    /// the id of the new request, or that of an equal request that is already pending.
    async fn request_change_approval(
        &self,
        caller: &Caller,
        command: Command,
        mut unapproved: Box<UnapprovedChange>,
    ) -> Result<Option<ApprovalId>, Status> {
        // Collect the old and new values that the approvers will see.
        let mut values = std::mem::take(&mut unapproved.values);
        values.extend(self.describe_url_changes(&unapproved.change.proposal.sealed_settings));

        // The command and the values can include connection details, so they are stored encrypted.
        let proposed = ProposedCommand { command, values };
        let sealed = self
            .keys
            .current_key_set()
            .stored_values
            .seal(&sealing_purpose(unapproved.digest), &proposed);
        unapproved.change.proposal.sealed =
            sealed.map_err(|_| Status::internal("could not encrypt the change"))?;

        let id = parse_id("id", &self.ids.new_id("apr", self.leader.now()))?;
        let request = ApprovalCommand::RequestChange { id, change: unapproved };

        // Retried calls are recognized by a deduplication key. A retry of `command` must find this
        // approval request, and not make the change a second time after the approval. The request
        // is therefore submitted under the key that `command` has just used. `REQUEST` is a
        // task-local value, and there is no key to reuse if it is not set.
        let _ = REQUEST.try_with(RequestId::reuse_last_dedup_key);
        let outcome = self
            .leader
            .submit(caller.actor_name(), request.into())
            .await
            .map_err(|error| to_status(&error))?;
        Ok(outcome.awaited_approval)
    }

    /// Decrypts the command of a request, if it has one that this version can read.
    pub(super) fn decrypt_proposed_command(&self, approval: &Approval) -> Option<ProposedCommand> {
        let proposal = &approval.request.config()?.proposal;
        self.keys
            .current_key_set()
            .stored_values
            .open(&sealing_purpose(approval.request.binding_digest), &proposal.sealed)
    }

    /// Adds the proposed command to a vote that approves a change. Returns any other command as it is.
    fn attach_proposed_command_to_vote(&self, command: Command) -> Result<Command, Status> {
        let Command::Approvals(vote @ ApprovalCommand::Vote { id, approve: true, .. }) = &command
        else {
            return Ok(command);
        };
        let state = self.leader.state();
        let Some(approval) = state.approvals.get(id).filter(|it| it.request.config().is_some())
        else {
            return Ok(command);
        };
        let proposed = self.decrypt_proposed_command(approval).ok_or_else(|| {
            Status::failed_precondition(format!("{id} is from another version of Writ; deny it, and ask its author for a new request"))
        })?;
        Ok(Command::ApproveChange { vote: vote.clone(), change: Box::new(proposed.command) })
    }
}
