//! Asks the control plane to tag the columns that a statement is about to fill with sensitive data (E12).

use std::time::Duration;

use writ_audit::SessionProfile;
use writ_enforcement::{ApprovalUpdate, FlowPublication};
use writ_proto::v1;

use super::{ApprovalClient, ApprovalNotifier, call_within, grpc_error_text};

/// The timeout of the call. The control plane can wait ten seconds for an edge that it has lost, and five for the others.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(20);

impl ApprovalClient {
    /// Publishes flows in the background, and tells the session once every edge has them, or why that has failed.
    pub(crate) fn publish_flows(
        &self,
        publication: &FlowPublication,
        session: &SessionProfile,
        notifier: ApprovalNotifier,
    ) {
        let reading_run = match &session.delegation {
            Some(run) if !publication.read_tags.is_empty() => run.id.to_string(),
            _ => String::new(),
        };
        let request = v1::PublishFlowsRequest {
            database: session.database.to_string(),
            flows: publication.flows.iter().map(Into::into).collect(),
            principal: session.principal.to_string(),
            are_decided: publication.are_decided,
            reading_run,
        };

        let client = self.client();
        self.runtime.spawn(async move {
            let result = match client {
                Ok(mut client) => {
                    let call = client.publish_flows(request);
                    call_within(PUBLISH_TIMEOUT, call).await.map_err(grpc_error_text)
                }
                Err(reason) => Err(reason),
            };
            notifier.notify(ApprovalUpdate::FlowsPublished(result.map(drop)));
        });
    }
}
