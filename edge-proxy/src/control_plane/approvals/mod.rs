//! The control plane client for approvals. It submits the request for a held statement and watches
//! its status.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{OnceCell, watch};
use tokio_stream::StreamExt;
use tonic::{Code, Status, Streaming};
use writ_enforcement::{ApprovalSubmission, ApprovalUpdate, RequestDetails};
use writ_model::{ApprovalId, BindingDigest, DurationMs, Timestamp};
use writ_node::idempotent_retry::RetryingChannel;
use writ_node::peer::PeerRole;
use writ_node::{Backoff, Clock, NodeIdentity};
use writ_proto::v1;
use writ_proto::v1::edge_service_client::EdgeServiceClient;

use crate::control_plane::row_estimates::InFlightEstimates;
use crate::open_sessions::mailbox::EventSender;
use crate::open_sessions::registry::{EffectReply, SessionEvent};

pub(crate) mod deployments;
mod flows;
mod request;
pub(crate) mod scripts;
pub(crate) mod templates;

/// Time after a request's deadline at which the edge expires the request itself, if the control
/// plane has not.
const DEADLINE_GRACE: Duration = Duration::from_secs(2);
/// Time that a statement waits for approval while its transaction blocks others. It is enough for
/// an immediate approval.
const BLOCKING_HOLD_TIME_MAX: Duration = Duration::from_secs(2);
/// Timeout of one RPC.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The delays between attempts. After a control plane outage, a revocation can be late by the longest.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

/// Details of the requesting session, shown to the approver.
#[derive(Debug, Clone)]
pub struct ApprovalRequester {
    /// The session's profile.
    pub profile: writ_audit::SessionProfile,
    /// The owner of the database.
    pub database_owner: String,
    /// The estimated size of the table that the statement writes, in rows.
    pub table_rows: Option<u64>,
}

/// A client for the control plane's approval RPCs.
#[derive(Clone)]
pub struct ApprovalClient {
    control_plane: String,
    identity: watch::Receiver<Arc<NodeIdentity>>,
    clock: Clock,
    runtime: Handle,
    estimates: InFlightEstimates,
    /// Set once the control plane knows that the previous process's approved statements have
    /// finished.
    restart_reported: Arc<OnceCell<()>>,
    deployments: Arc<deployments::FollowedDeployments>,
}

/// Sends updates about an approval request to the session that made it.
pub struct ApprovalNotifier {
    /// The statement's number.
    pub number: u64,
    /// The session's mailbox.
    pub events: EventSender,
}

impl ApprovalNotifier {
    fn notify(&self, news: ApprovalUpdate) {
        // Sending fails only if the session has ended.
        let _ = self.events.send(SessionEvent::Approval(self.number, news));
    }

    /// Reports a new request. For one that `runs_later`, the details of `ticket` arrive first, so that the session has them when it answers.
    fn announce(
        &self,
        id: ApprovalId,
        expires: DurationMs,
        ticket: v1::ApprovalTicket,
        runs_later: bool,
    ) {
        let missing_approvers = ticket.missing_approvers.clone();
        if runs_later {
            self.describe(ticket);
        }

        self.notify(ApprovalUpdate::Pending { id, expires });
        if !missing_approvers.is_empty() {
            self.notify(ApprovalUpdate::LacksApprovers(missing_approvers));
        }
    }

    fn describe(&self, ticket: v1::ApprovalTicket) {
        let earlier_denial = ticket.denied_before.and_then(|it| match approval_progress(&it) {
            ApprovalProgress::Ended(reason) => Some(format!("{} was {reason}", it.id)),
            ApprovalProgress::Nothing | ApprovalProgress::Granted | ApprovalProgress::Used => None,
        });
        let link = Some(ticket.link).filter(|it| !it.is_empty());
        let missing_approvers = Some(ticket.missing_approvers).filter(|it| !it.is_empty());
        let details = RequestDetails { id: ticket.id, link, earlier_denial, missing_approvers };
        self.events.reply(EffectReply::RequestDetails(Box::new(details)));
    }
}

/// A session's instruction to the task that watches its approval request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WatchInstruction {
    /// Keep reporting status changes.
    Follow,
    /// Cancel the request, with this reason.
    GiveUp(&'static str),
    /// Stop watching, because the statement has finished.
    Forget,
}

async fn wait_for_stop_instruction(
    wishes: &mut watch::Receiver<WatchInstruction>,
) -> WatchInstruction {
    let wish = wishes.wait_for(|wish| *wish != WatchInstruction::Follow).await;
    wish.map_or(WatchInstruction::GiveUp("cancelled by the session"), |wish| *wish)
}

/// A session's handle to an open approval request. Dropping it withdraws the session from the
/// request.
pub struct ApprovalHandle {
    /// The statement's number.
    pub number: u64,
    /// The statement id. It identifies this session among those that wait on the request.
    pub key: String,
    instruction: watch::Sender<WatchInstruction>,
}

impl ApprovalHandle {
    /// Withdraws this session from the request. The request stays open if other sessions wait on
    /// it.
    pub fn abandon(self, reason: &'static str) {
        self.instruction.send_replace(WatchInstruction::GiveUp(reason));
    }

    /// Stops watching the request, because the statement has finished.
    pub fn stop_watching(self) {
        self.instruction.send_replace(WatchInstruction::Forget);
    }
}

impl Drop for ApprovalHandle {
    fn drop(&mut self) {
        let open = |wish: &mut WatchInstruction| match wish {
            WatchInstruction::Follow => {
                *wish = WatchInstruction::GiveUp("cancelled by the session");
                true
            }
            WatchInstruction::GiveUp(_) | WatchInstruction::Forget => false,
        };
        self.instruction.send_if_modified(open);
    }
}

/// The state of an approval request that is watched for one session.
struct WatchedApproval {
    id: ApprovalId,
    key: String,
    /// True once the session was told that it may use its grant.
    granted: bool,
    /// True if the request decides a copy of sensitive data. Its approval gives no grant.
    is_for_exposure: bool,
    states: Option<Streaming<v1::Approval>>,
}

impl ApprovalClient {
    /// Creates a client that calls `control_plane` with the current certificate and runs its tasks
    /// on `runtime`. `goes_on` is true after a takeover, when the previous process still has
    /// sessions.
    #[must_use]
    pub fn new(
        control_plane: String,
        identity: watch::Receiver<Arc<NodeIdentity>>,
        clock: Clock,
        runtime: Handle,
        goes_on: bool,
        data_dir: &std::path::Path,
    ) -> Self {
        let restart_reported = Arc::new(OnceCell::new_with(goes_on.then_some(())));
        let estimates = InFlightEstimates::default();
        Self {
            control_plane,
            identity,
            clock,
            runtime,
            estimates,
            restart_reported,
            deployments: Arc::new(deployments::FollowedDeployments {
                running: Default::default(),
                directory: data_dir.join("deployments"),
            }),
        }
    }

    /// Does the work that no session starts, for as long as the edge runs.
    pub(crate) async fn run_background_tasks(
        self,
        databases: Arc<crate::database::registry::DatabaseRegistry>,
    ) {
        tokio::join!(
            self.clone().report_restart(),
            self.clone().resume_unreported_deployments(Arc::clone(&databases)),
            self.suspend_changed_templates(databases)
        );
    }

    fn client(&self) -> Result<EdgeServiceClient<RetryingChannel>, String> {
        let identity = Arc::clone(&self.identity.borrow());
        let channel = identity.retrying_channel(&self.control_plane, PeerRole::ControlPlane);
        channel.map(EdgeServiceClient::new).map_err(|e| e.to_string())
    }

    /// Asks the control plane to have people approve a statement. A background task submits the
    /// request, and reports each change of its status to the session through `notifier`.
    ///
    /// `rows_estimate` yields the planner's row estimate, which the approvers see. The session uses
    /// the returned handle to stop the task.
    pub fn request_approval(
        &self,
        mut submission: ApprovalSubmission,
        requester: ApprovalRequester,
        rows_estimate: impl Future<Output = Option<f64>> + Send + 'static,
        notifier: ApprovalNotifier,
    ) -> Box<ApprovalHandle> {
        // The session uses the handle to tell the background task when to stop.
        let (instruction_sender, instructions) = watch::channel(WatchInstruction::Follow);
        let handle = Box::new(ApprovalHandle {
            number: submission.number,
            key: submission.statement_id.clone(),
            instruction: instruction_sender,
        });

        // Identical statements share one estimate, even if they come from different sessions.
        let digest = submission.binding.digest_without_session();
        let shared_estimate = self.estimates.join_or_start(digest, rows_estimate);

        let approvals = self.clone();
        self.runtime.spawn(async move {
            let estimate = shared_estimate.await;
            // The session may have given up while the estimate was running.
            if *instructions.borrow() != WatchInstruction::Follow {
                return;
            }

            submission.limit_to_estimate(estimate);
            let request = request::build_approval_request(&submission, &requester, estimate);
            let outcome = approvals.submit_and_watch(request, instructions, &notifier).await;
            if let Err(reason) = outcome {
                notifier.notify(ApprovalUpdate::Ended(reason));
            }
        });

        handle
    }

    async fn submit(&self, request: v1::ApprovalRequest) -> Result<v1::ApprovalTicket, String> {
        let mut client = self.client()?;
        self.report_previous_process_finished(&mut client).await?;
        call_rpc_with_text_error(client.request_approval(request)).await
    }

    /// Submits an approval request to the control plane, and reports its progress to the waiting
    /// session through `notifier`, until the request ends or the session stops waiting.
    ///
    /// Watching continues after the grant, because a revocation must stop the running statement.
    /// `Ok` means that the session needs no further notice. An error is the reason why the request
    /// ended, which the caller must report.
    async fn submit_and_watch(
        &self,
        request: v1::ApprovalRequest,
        mut instructions: watch::Receiver<WatchInstruction>,
        notifier: &ApprovalNotifier,
    ) -> Result<(), String> {
        // Some requests are for later use, such as a template's. No session waits for their votes.
        let runs_later = request.runs_later();
        let mut deployment_blocks =
            Box::pin(self.wait_until_deployment_blocks(request.delegation.clone()));
        let (mut watched, expires) = self.submit_and_announce(request, notifier).await?;

        // `deadline` ends a request that is never granted. `hold_timeout` limits how long a session
        // waits to see whether a request for later use is granted at once.
        let deadline = tokio::time::sleep(Duration::from_millis(expires.0) + DEADLINE_GRACE);
        let hold_timeout = tokio::time::sleep(BLOCKING_HOLD_TIME_MAX);
        tokio::pin!(deadline, hold_timeout);
        let mut must_report_delay = runs_later;
        loop {
            tokio::select! {
                // The session has given up, or its statement has finished.
                instruction = wait_for_stop_instruction(&mut instructions) => {
                    self.stop_watching_request(&watched, instruction).await;
                    return Ok(());
                }
                // The control plane has sent a new state, or does not know the request.
                state = self.receive_next_approval_state(&mut watched) => match state {
                    Some(state) => {
                        if let Some(extended) = self.extended_deadline(&state) {
                            deadline.as_mut().reset(extended);
                        }
                        let status = self.forward_status_to_session(&mut watched, &state, notifier)?;
                        if status == RequestStatus::Ended {
                            self.finish_ended_request(&watched, &mut instructions).await;
                            return Ok(());
                        }
                    }
                    // An earlier session has made the same request.
                    None if runs_later && !watched.granted => {
                        notifier.notify(ApprovalUpdate::NotAtOnce);
                        return Ok(());
                    }
                    None => return handle_approval_not_found(&watched),
                },
                // A request for later use is reported as delayed if it is not granted soon.
                () = &mut hold_timeout, if must_report_delay && !watched.granted => {
                    must_report_delay = false;
                    notifier.notify(ApprovalUpdate::NotAtOnce);
                }
                // A deployment must not keep other clients blocked while it waits for approval.
                reason = &mut deployment_blocks, if !watched.granted => {
                    self.withdraw_from_watched_request(&watched, reason).await;
                    return Err(reason.into());
                }
                // The request has expired. This does not apply once it is granted, because a
                // revocation must end the statement however long it runs (C4).
                () = &mut deadline, if !watched.granted => {
                    self.withdraw_from_watched_request(&watched, "expired").await;
                    return Err("it expired".into());
                }
            }
        }
    }

    /// Submits a request, and tells the session whether it is granted at once or pending. Returns
    /// the request to watch, and the time until it expires.
    async fn submit_and_announce(
        &self,
        request: v1::ApprovalRequest,
        notifier: &ApprovalNotifier,
    ) -> Result<(WatchedApproval, DurationMs), String> {
        let key = request.idempotency_key.clone();
        let runs_later = request.runs_later();
        let is_for_exposure = request.is_for_exposure();

        let ticket = self.submit(request).await?;
        let id = parse_approval_id(&ticket.id)?;
        let expires = self.time_until(ticket.expires_at_micros);
        let granted = ticket.is_granted;
        if granted {
            notifier.notify(ApprovalUpdate::Covered(id.clone()));
        } else {
            notifier.announce(id.clone(), expires, ticket, runs_later);
        }
        Ok((WatchedApproval { id, key, granted, is_for_exposure, states: None }, expires))
    }

    /// Tells the control plane that the session no longer needs its request or its grant.
    async fn stop_watching_request(
        &self,
        watched: &WatchedApproval,
        instruction: WatchInstruction,
    ) {
        if let WatchInstruction::GiveUp(reason) = instruction {
            self.withdraw_from_watched_request(watched, reason).await;
        }
        if watched.granted {
            self.report_grant_use_finished(watched).await;
        }
    }

    /// Returns the new deadline of a request that has a confirmation or a vote. Such progress can
    /// give the next approvers more time.
    fn extended_deadline(&self, state: &v1::Approval) -> Option<tokio::time::Instant> {
        let has_progress = state.confirmed_at_micros != 0 || !state.votes.is_empty();
        if !has_progress {
            return None;
        }
        let time_left = Duration::from_millis(self.time_until(state.expires_at_micros).0);
        Some(tokio::time::Instant::now() + time_left + DEADLINE_GRACE)
    }

    /// Reports a revoked grant as finished, but only after the session has ended its statement (C4).
    async fn finish_ended_request(
        &self,
        watched: &WatchedApproval,
        wishes: &mut watch::Receiver<WatchInstruction>,
    ) {
        if watched.granted {
            wait_for_stop_instruction(wishes).await;
            self.report_grant_use_finished(watched).await;
        }
    }

    fn time_until(&self, at_micros: i64) -> DurationMs {
        Timestamp(at_micros).since((self.clock)())
    }

    /// Tells the waiting session about `state`, the control plane's latest record of its approval
    /// request. An error is a reason why the session cannot use the request, which it has not been
    /// told yet.
    fn forward_status_to_session(
        &self,
        watched: &mut WatchedApproval,
        state: &v1::Approval,
        notifier: &ApprovalNotifier,
    ) -> Result<RequestStatus, String> {
        let id = parse_approval_id(&state.id)?;
        if id != watched.id {
            // Several sessions can wait on one request. If an approver saw fewer sessions than are
            // waiting, the control plane moves this one to another request, which is watched now.
            watched.id = id.clone();
            let expires = self.time_until(state.expires_at_micros);
            notifier.notify(ApprovalUpdate::Pending { id, expires });
        }

        match approval_progress(state) {
            ApprovalProgress::Nothing => Ok(RequestStatus::Open),
            // The session is told about its grant only once.
            ApprovalProgress::Granted if watched.granted => Ok(RequestStatus::Open),
            ApprovalProgress::Granted => {
                watched.granted = true;
                notifier.notify(ApprovalUpdate::Granted);
                Ok(RequestStatus::Open)
            }
            // Only this session can use the grant that it was told about, so this is its own use.
            ApprovalProgress::Used if watched.granted => Ok(RequestStatus::Open),
            ApprovalProgress::Used if watched.is_for_exposure => {
                notifier.notify(ApprovalUpdate::Granted);
                Ok(RequestStatus::Ended)
            }
            ApprovalProgress::Used => Err("its grant was used already".into()),
            ApprovalProgress::Ended(reason) => {
                notifier.notify(ApprovalUpdate::Ended(reason));
                Ok(RequestStatus::Ended)
            }
        }
    }

    /// Returns the next state of the request, reconnecting if the stream breaks. Returns `None` if
    /// the control plane does not know the request.
    async fn receive_next_approval_state(
        &self,
        watched: &mut WatchedApproval,
    ) -> Option<v1::Approval> {
        let mut backoff = RETRY_BACKOFF;
        loop {
            if watched.states.is_none() {
                match self.open_watch_stream(&watched.id, &watched.key).await {
                    Ok(states) => watched.states = Some(states),
                    Err(status) if status.code() == Code::NotFound => return None,
                    Err(_) => {}
                }
            }

            if let Some(states) = &mut watched.states
                && let Some(Ok(approval)) = states.next().await
            {
                return Some(approval);
            }

            watched.states = None;
            backoff.wait().await;
        }
    }

    async fn open_watch_stream(
        &self,
        id: &ApprovalId,
        key: &str,
    ) -> Result<Streaming<v1::Approval>, Status> {
        let request =
            v1::WatchApprovalRequest { id: id.to_string(), idempotency_key: key.to_owned() };
        let mut client = self.client().map_err(Status::unavailable)?;
        call_with_timeout(client.watch_approval(request)).await
    }

    /// Reports that all approved statements of this edge's previous process have finished. This
    /// happens once, before the first approval request, so it cannot affect this process's own
    /// grants.
    async fn report_previous_process_finished(
        &self,
        client: &mut EdgeServiceClient<RetryingChannel>,
    ) -> Result<(), String> {
        let say = || async move {
            let all = v1::FinishApprovalRequest::default();
            call_rpc_with_text_error(client.finish_approval(all)).await.map(|_| ())
        };
        self.restart_reported.get_or_try_init(say).await.copied()
    }

    /// Reports that the session's grant is no longer in use. Retries until the report is
    /// acknowledged, because the control plane tracks the grant as running until then.
    async fn report_grant_use_finished(&self, watched: &WatchedApproval) {
        let mut backoff = RETRY_BACKOFF;
        loop {
            let id = watched.id.to_string();
            let idempotency_key = watched.key.clone();
            let request = v1::FinishApprovalRequest { id, idempotency_key };
            let result = match self.client() {
                Ok(mut client) => {
                    call_with_timeout(client.finish_approval(request)).await.map(|_| ())
                }
                Err(reason) => Err(Status::unavailable(reason)),
            };

            match result.map_err(|status| status.code()) {
                // The control plane does not know the request or this edge, so it has nothing to release.
                Ok(()) | Err(Code::NotFound | Code::PermissionDenied) => return,
                Err(_) => backoff.wait().await,
            }
        }
    }

    /// Uses the session's grant for exactly this statement.
    pub fn use_grant(&self, using: GrantToUse, news: ApprovalNotifier) {
        let approvals = self.clone();
        self.runtime.spawn(async move {
            let request = v1::UseGrantRequest {
                id: using.id.to_string(),
                binding_digest: using.digest.0.to_vec(),
                idempotency_key: using.key,
            };
            let used = match approvals.client() {
                Ok(mut client) => call_rpc_with_text_error(client.use_grant(request)).await,
                Err(reason) => Err(reason),
            };

            news.notify(match used {
                Ok(reply) => ApprovalUpdate::Used { rows_max: reply.rows_max },
                // The outcome is unknown. The statement does not run, and the grant cannot be used
                // again.
                Err(reason) => ApprovalUpdate::Ended(reason),
            });
        });
    }

    /// Returns the approvals of a delegation's session, oldest first. The session may be gone.
    pub(crate) async fn find_approvals(
        &self,
        session: String,
        delegation: String,
    ) -> Result<Vec<v1::Approval>, String> {
        let request = v1::FindApprovalsRequest { session, delegation };
        Ok(call_rpc_with_text_error(self.client()?.find_approvals(request)).await?.approvals)
    }

    async fn withdraw_from_watched_request(&self, watched: &WatchedApproval, reason: &str) {
        self.withdraw_from_request(watched.id.as_str(), &watched.key, reason).await;
    }

    /// Tells the control plane that the statement `key` has stopped waiting for approval `id`.
    pub(crate) async fn withdraw_from_request(&self, id: &str, key: &str, reason: &str) {
        let request = v1::CancelApprovalRequest {
            id: id.to_owned(),
            reason: reason.to_owned(),
            idempotency_key: key.to_owned(),
        };
        let result = match self.client() {
            Ok(mut client) => {
                call_rpc_with_text_error(client.cancel_approval(request)).await.map(|_| ())
            }
            Err(reason) => Err(reason),
        };
        if let Err(reason) = result {
            // The request will expire. Until then, no session on this edge would use its grant.
            tracing::warn!(approval = id, %reason, "could not cancel an approval request");
        }
    }
}

/// Handles a request that the control plane does not know, for example after its log was restored
/// from an older copy.
fn handle_approval_not_found(watched: &WatchedApproval) -> Result<(), String> {
    if watched.granted {
        tracing::warn!(approval = %watched.id, "the control plane does not know the approval of a running statement, so it cannot be revoked");
        return Ok(());
    }
    Err("the control plane no longer has the approval request; run the statement again".into())
}

/// A grant that a session is about to use.
pub struct GrantToUse {
    /// The request.
    pub id: ApprovalId,
    /// The statement id.
    pub key: String,
    /// The digest of the statement that is about to run.
    pub digest: BindingDigest,
}

fn parse_approval_id(text: &str) -> Result<ApprovalId, String> {
    text.parse().map_err(|_| "the control plane returned an invalid approval id".to_owned())
}

async fn call_with_timeout<T>(
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    call_within(CALL_TIMEOUT, call).await
}

async fn call_within<T>(
    timeout: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(timeout, call).await {
        Ok(answer) => answer.map(tonic::Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("the control plane did not answer in time")),
    }
}

async fn call_rpc_with_text_error<T>(
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, String> {
    call_with_timeout(call).await.map_err(grpc_error_text)
}

#[allow(clippy::needless_pass_by_value)] // for map_err
fn grpc_error_text(status: Status) -> String {
    match status.code() {
        Code::Unavailable => "the control plane cannot be reached".into(),
        _ => status.message().to_owned(),
    }
}

/// Whether an approval request must still be watched.
#[derive(PartialEq, Eq)]
enum RequestStatus {
    /// The request is pending, or its grant may be in use.
    Open,
    /// The request has ended, and the session was told so.
    Ended,
}

/// The status of an approval request, from the session's point of view.
enum ApprovalProgress {
    Nothing,
    Granted,
    Used,
    Ended(String),
}

/// Translates the status of a request into the progress that its session is told about.
fn approval_progress(approval: &v1::Approval) -> ApprovalProgress {
    let deniers: Vec<&str> = approval
        .votes
        .iter()
        .filter(|vote| !vote.approve)
        .map(|vote| vote.approver.as_str())
        .collect();
    let denied_by = deniers.join(", ");

    // The message has the control plane's reason, if it gave one.
    let ended = |outcome: &str| match approval.ended_reason.as_str() {
        "" => ApprovalProgress::Ended(outcome.to_owned()),
        reason => ApprovalProgress::Ended(format!("{outcome}: {reason}")),
    };

    match approval.status() {
        v1::ApprovalStatus::Pending => ApprovalProgress::Nothing,
        v1::ApprovalStatus::Granted => ApprovalProgress::Granted,
        v1::ApprovalStatus::Used => ApprovalProgress::Used,
        // A person who declines to confirm casts no vote.
        v1::ApprovalStatus::Denied if denied_by.is_empty() => {
            ApprovalProgress::Ended(approval.ended_reason.clone())
        }
        v1::ApprovalStatus::Denied => ended(&format!("denied by {denied_by}")),
        v1::ApprovalStatus::Expired => ApprovalProgress::Ended("it expired".into()),
        v1::ApprovalStatus::Cancelled => ended("it was cancelled"),
        v1::ApprovalStatus::Revoked => ended("it was revoked"),
        v1::ApprovalStatus::Unspecified => ApprovalProgress::Ended(
            "the control plane sent an approval status that this edge version does not support"
                .into(),
        ),
    }
}

#[cfg(test)]
mod tests;
