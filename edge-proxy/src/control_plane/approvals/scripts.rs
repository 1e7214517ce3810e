//! Requests the approval of a script, claims its start, and reports what it has committed (C4).

use std::time::Duration;

use tonic::Code;
use writ_enforcement::{ApprovalSubmission, ApprovalUpdate};
use writ_model::ApprovalId;
use writ_model::approval::script::ScriptProgress;
use writ_proto::v1;

use super::{
    ApprovalClient, ApprovalHandle, ApprovalNotifier, ApprovalRequester, GrantToUse, RETRY_BACKOFF,
    call_with_timeout, parse_approval_id, request,
};
use crate::open_sessions::mailbox::{EventReceiver, mailbox};
use crate::open_sessions::registry::SessionEvent;

/// The longest that a script waits for the control plane to store a report.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(30);

/// The used grant of a script that this edge runs.
pub(crate) struct ScriptGrant {
    /// The script's approval.
    pub(crate) id: ApprovalId,
    handle: Box<ApprovalHandle>,
    updates: EventReceiver,
}

async fn next_update(updates: &mut EventReceiver) -> ApprovalUpdate {
    loop {
        if let SessionEvent::Approval(_, update) =
            std::future::poll_fn(|cx| updates.poll_recv(cx)).await
        {
            return update;
        }
    }
}

impl ScriptGrant {
    /// Returns the reason once the approval is revoked.
    pub(crate) async fn wait_until_ended(&mut self) -> String {
        loop {
            if let ApprovalUpdate::Ended(reason) = next_update(&mut self.updates).await {
                return reason;
            }
        }
    }
}

impl ApprovalClient {
    /// Submits a proposed script, and returns the id of its request.
    pub(crate) async fn propose_script(
        &self,
        proposal: &ApprovalSubmission,
        requester: &ApprovalRequester,
    ) -> Result<ApprovalId, String> {
        let ticket =
            self.submit(request::build_approval_request(proposal, requester, None)).await?;
        parse_approval_id(&ticket.id)
    }

    /// Uses a script's approval. It succeeds at most once, on all edges.
    pub(crate) async fn start_script(
        &self,
        claim: ApprovalSubmission,
        requester: ApprovalRequester,
    ) -> Result<ScriptGrant, String> {
        let (events, mut updates) = mailbox();
        let ApprovalSubmission { number, digest, .. } = claim;
        let notifier = || ApprovalNotifier { number, events: events.clone() };
        let handle = self.request_approval(claim, requester, std::future::ready(None), notifier());

        let id = match next_update(&mut updates).await {
            ApprovalUpdate::Covered(id) => id,
            ApprovalUpdate::Ended(reason) => return Err(reason),
            _ => return Err("the script is not approved".to_owned()),
        };

        self.use_grant(GrantToUse { id: id.clone(), key: handle.key.clone(), digest }, notifier());
        match next_update(&mut updates).await {
            ApprovalUpdate::Used { .. } => Ok(ScriptGrant { id, handle, updates }),
            ApprovalUpdate::Ended(reason) => Err(reason),
            _ => Err("the script's grant could not be used".to_owned()),
        }
    }

    /// Reports a running script's progress. Returns false unless the control plane has stored it.
    pub(crate) async fn report_script_progress(
        &self,
        id: &ApprovalId,
        progress: ScriptProgress,
    ) -> bool {
        tokio::time::timeout(REPORT_WAIT_MAX, self.send_script_report(id, progress)).await
            == Ok(true)
    }

    /// Reports a script's outcome. If the control plane does not answer in time, the report is sent in the background.
    pub(crate) async fn finish_script(&self, grant: ScriptGrant, outcome: ScriptProgress) {
        let approvals = self.clone();
        let report = self.runtime.spawn(async move {
            approvals.send_script_report(&grant.id, outcome).await;
            grant.handle.stop_watching();
        });
        let _elapsed = tokio::time::timeout(REPORT_WAIT_MAX, report).await;
    }

    /// Sends a report until the control plane has stored or refused it.
    async fn send_script_report(&self, id: &ApprovalId, progress: ScriptProgress) -> bool {
        let progress_json = serde_json::to_string(&progress).unwrap_or_default();
        let request = v1::ReportScriptRequest { id: id.to_string(), progress_json };
        let mut backoff = RETRY_BACKOFF;

        loop {
            if let Ok(mut client) = self.client() {
                match call_with_timeout(client.report_script(request.clone()))
                    .await
                    .map_err(|it| it.code())
                {
                    Ok(_) => return true,
                    Err(
                        Code::Unavailable
                        | Code::DeadlineExceeded
                        | Code::Unknown
                        | Code::Cancelled,
                    ) => {}
                    Err(_) => return false,
                }
            }
            backoff.wait().await;
        }
    }

    /// Tells the control plane that this edge's earlier process has ended, so that its scripts no longer count as running.
    pub(super) async fn report_restart(self) {
        let mut backoff = RETRY_BACKOFF;
        loop {
            if let Ok(mut client) = self.client()
                && self.report_previous_process_finished(&mut client).await.is_ok()
            {
                return;
            }
            backoff.wait().await;
        }
    }
}
