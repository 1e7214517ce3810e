//! The gRPC service for edges and lakes: enrolment, certificates, configuration, and approvals for
//! held statements.

mod flows;

use std::sync::Arc;
use std::time::Instant;

use rustls_pki_types::CertificateDer;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::{Request, Response, Status, Streaming};
use writ_control_core::{ActorName, Command, EventHash, FleetNode, approvals, fleet, host_names};
use writ_model::{ApprovalId, EdgeId, EventSeq, Timestamp};
use writ_proto::v1;
use writ_proto::v1::edge_service_server::EdgeService;

use self::flows::FlowPublisher;
use crate::auth::nodes::CallingNode;
use crate::auth::rate_limits::CallLimits;
use crate::convert::{invalid_argument, parse_id, to_status};
use crate::fleet::edge_connections::EdgeConnections;
use crate::fleet::query_relay::QueryRelay;
use crate::fleet::subscription::{Subscriber, Subscription, SubscriptionServices};
use crate::fleet::{FleetTracker, not_enrolled_error};
use crate::grpc::leader_forwarding::OriginalClient;
use crate::grpc::watch_streams;
use crate::grpc::watch_streams::{QUEUED_MESSAGES_MAX, WatchStream};
use crate::ids::IdGenerator;
use crate::leader::LeaderHandle;
use crate::pki::ca::{CaError, CertificateSubject, SigningRequest};
use crate::pki::keys::{ControlPlaneKeys, KeySet};
use crate::push::{ConfigPublisher, frames};
use crate::raft::RaftStore;
use crate::{auth, convert, convert_approvals, grpc};

/// The implementation of `EdgeService`.
pub(crate) struct EdgeHandler {
    pub(crate) leader: Arc<LeaderHandle>,
    pub(crate) keys: Arc<ControlPlaneKeys>,
    pub(crate) fleet: Arc<FleetTracker>,
    pub(crate) connections: Arc<EdgeConnections>,
    pub(crate) limits: Arc<CallLimits>,
    pub(crate) queries: Arc<QueryRelay>,
    pub(crate) publisher: Arc<ConfigPublisher>,
    pub(crate) store: Arc<RaftStore>,
    pub(crate) data_dir: Arc<std::path::Path>,
    pub(crate) own_host_names: Vec<String>,
    pub(crate) console_url: Option<String>,
    pub(crate) ids: IdGenerator,
    pub(crate) stop: CancellationToken,
}

/// Returns the client certificate of a request.
fn client_certificate<T>(request: &Request<T>) -> Option<&CertificateDer<'static>> {
    request.extensions().get::<OriginalClient>()?.certificate.as_ref()
}

fn certificate_error(error: &CaError) -> Status {
    match error {
        CaError::Request(_) => invalid_argument(error),
        CaError::Authority(_) => Status::internal(error.to_string()),
    }
}

impl EdgeHandler {
    /// Starts a node's subscription. Its messages are sent as [`frames`].
    pub(crate) fn start_subscription(
        &self,
        request: Request<Streaming<v1::EdgeToControl>>,
    ) -> Result<http::Response<Body>, Status> {
        let CallingNode { name, key, enrolled: node } = auth::calling_node(&request)?;
        let (sender, stream) = mpsc::channel(QUEUED_MESSAGES_MAX);
        let FleetNode { kind, environment, .. } = node;
        let subscriber = Subscriber { name, key, kind, environment };

        let Self { leader, keys, fleet, connections, publisher, store, data_dir, .. } = self;
        let services =
            SubscriptionServices { leader, keys, fleet, connections, publisher, store, data_dir };
        let subscription = Subscription::new(&services, subscriber, sender);

        // The subscription runs in its own task, until it ends or the server stops.
        let stop = self.stop.clone();
        let incoming = request.into_inner();
        tokio::spawn(async move {
            tokio::select! {
                () = subscription.run(incoming) => {}
                () = stop.cancelled() => {}
            }
        });

        Ok(frames::streaming_response(stream))
    }

    /// Authenticates a renewal request by the node's certificate or, if that has expired, by its
    /// key.
    fn authenticate_renewal(
        &self,
        request: &Request<v1::RenewRequest>,
    ) -> Result<(EdgeId, FleetNode, SigningRequest), Status> {
        let v1::RenewRequest { csr_pem, name } = request.get_ref();
        let read = || SigningRequest::from_pem(csr_pem).map_err(|e| certificate_error(&e));
        if client_certificate(request).is_some() || name.is_empty() {
            let CallingNode { name, enrolled: node, .. } =
                CallingNode::from_certificate(client_certificate(request), &self.leader.state())?;
            return Ok((name, node, read()?));
        }

        let name: EdgeId = parse_id("name", name)?;
        let state = self.leader.state();
        let signing = read()?;
        // C6: the request is signed by the key that the name is bound to, which only that node
        // holds.
        match state.nodes.get(&name) {
            Some(node) if node.is_bound_to_key(&signing.key_digest()) => {
                Ok((name, node.clone(), signing))
            }
            _ => Err(not_enrolled_error(&state, &name, &signing.key_digest())),
        }
    }

    async fn submit(
        &self,
        name: EdgeId,
        command: Command,
    ) -> Result<crate::leader::CommandOutcome, Status> {
        self.leader.submit(ActorName::Node(name), command).await.map_err(|e| to_status(&e))
    }

    fn certificate_reply(
        &self,
        keys: &KeySet,
        certificate_pem: String,
        expires_at: Timestamp,
        event: EventSeq,
    ) -> v1::Certificate {
        v1::Certificate {
            certificate_pem,
            ca_pem: keys.trusted_pem.clone(),
            expires_at_micros: expires_at.0,
            config_key_id: keys.current.config.id.clone(),
            config_key: keys.current.config.public_key(),
            event: event.0,
            key_version: keys.version(),
        }
    }

    /// Returns true if `host_name` is one of the control plane's own names, other than loopback.
    /// Node certificates are also server certificates, so a node with such a name could impersonate
    /// the control plane to browsers, which do not check roles.
    fn is_own_host_name(&self, host_name: &str) -> bool {
        let ours = |own: &String| host_names::canonicalize(own) == host_name;
        !host_names::is_loopback(host_name) && self.own_host_names.iter().any(ours)
    }

    /// Validates the host names that a node requests and returns them in canonical form.
    fn validate_host_names(&self, requested: &[String]) -> Result<Vec<String>, Status> {
        let names = host_names::validate_and_canonicalize(requested)
            .map_err(|refusal| invalid_argument(&refusal))?;
        match names.iter().find(|name| self.is_own_host_name(name)) {
            None => Ok(names),
            Some(name) => Err(Status::permission_denied(format!(
                "{name} is the control plane's own name; choose another host name for the node or, if both run on one machine, set shares_host = true for the control plane"
            ))),
        }
    }

    /// Returns the id of the approval that this edge's session joined with idempotency key `key`.
    fn session_approval_id(
        &self,
        name: &EdgeId,
        text: &str,
        key: &str,
    ) -> Result<ApprovalId, Status> {
        let id: ApprovalId = parse_id("id", text)?;
        match self.leader.state().find_waiter(name, key, Some(&id)) {
            Some((approval, _)) => Ok(approval.id.clone()),
            None => Err(Status::not_found(format!("{name} has no approval {id}"))),
        }
    }
}

#[tonic::async_trait]
impl EdgeService for EdgeHandler {
    async fn enroll(
        &self,
        request: Request<v1::EnrollRequest>,
    ) -> Result<Response<v1::Certificate>, Status> {
        let v1::EnrollRequest { join_token, csr_pem, kind, name, environment, host_names } =
            request.into_inner();
        let now = self.leader.now();
        let token_hash = EventHash::digest(join_token.as_bytes());

        // Check the token before doing any work for an unauthenticated caller.
        self.leader
            .state()
            .require_valid_join_token(&token_hash, self.leader.log_time())
            .map_err(|e| to_status(&e.into()))?;

        let kind = convert::parse_node_kind(kind)?;
        let name: EdgeId = parse_id("name", &name)?;
        let host_names = self.validate_host_names(&host_names)?;

        // Sign first, because a request that cannot be signed must not use up the token.
        let csr = SigningRequest::from_pem(&csr_pem).map_err(|e| certificate_error(&e))?;
        let subject = CertificateSubject::Node(kind, name.clone());
        let keys = self.keys.current_key_set();
        let certificate = keys
            .current
            .ca
            .issue_certificate(&csr, &subject, &host_names, now)
            .map_err(|e| certificate_error(&e))?;
        let certificate_expires_at = now.plus(subject.certificate_lifetime());

        // Record the node and its key in the log. This uses up the token.
        let command = Command::Fleet(fleet::FleetCommand::Enroll {
            token_hash,
            name: name.clone(),
            kind,
            environment: convert::parse_environment(&environment)?,
            host_names,
            certificate_expires_at,
            key: csr.key_digest(),
        });
        let enrolled = self.submit(name, command).await?;

        let reply =
            self.certificate_reply(&keys, certificate, certificate_expires_at, enrolled.last);
        Ok(Response::new(reply))
    }

    async fn renew(
        &self,
        request: Request<v1::RenewRequest>,
    ) -> Result<Response<v1::Certificate>, Status> {
        let (name, node, csr) = self.authenticate_renewal(&request)?;
        let now = self.leader.now();
        let subject = CertificateSubject::Node(node.kind, name.clone());

        // Omit the control plane's own names, with which the node could impersonate it to browsers.
        let host_names: Vec<String> =
            node.host_names.iter().filter(|name| !self.is_own_host_name(name)).cloned().collect();

        let keys = self.keys.current_key_set();
        let certificate = keys
            .current
            .ca
            .issue_certificate(&csr, &subject, &host_names, now)
            .map_err(|e| certificate_error(&e))?;
        let certificate_expires_at = now.plus(subject.certificate_lifetime());

        // Record the key and the new expiry in the log before the node receives the certificate.
        let command = Command::Fleet(fleet::FleetCommand::RenewNode {
            certificate_expires_at,
            key: csr.key_digest(),
        });
        let renewed = self.submit(name, command).await?;

        let reply =
            self.certificate_reply(&keys, certificate, certificate_expires_at, renewed.last);
        Ok(Response::new(reply))
    }

    type SubscribeStream = WatchStream<v1::ControlToEdge>;

    /// Never called: the router sends this call to [`EdgeHandler::start_subscription`].
    async fn subscribe(
        &self,
        _: Request<Streaming<v1::EdgeToControl>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        Err(Status::internal("subscriptions are handled by a separate route"))
    }

    async fn report_classification(
        &self,
        request: Request<v1::ReportClassificationRequest>,
    ) -> Result<Response<v1::ReportClassificationReply>, Status> {
        let name = auth::calling_node(&request)?.name;
        let command = convert::parse_tag_report(&self.leader.state(), &name, request.into_inner())?;
        let epoch = self.submit(name, command).await?.epoch.0;
        Ok(Response::new(v1::ReportClassificationReply { epoch }))
    }

    async fn publish_flows(
        &self,
        request: Request<v1::PublishFlowsRequest>,
    ) -> Result<Response<v1::PublishFlowsReply>, Status> {
        let caller = auth::calling_node(&request)?;
        let Self { leader, fleet, connections, .. } = self;
        let publisher = FlowPublisher { leader, fleet, connections, caller };
        publisher.publish(request.into_inner()).await?;
        Ok(Response::new(v1::PublishFlowsReply {}))
    }

    /// Handles an edge proxy's request to approve a statement, and returns the approval that covers
    /// it. The reply's `is_granted` is true if the statement can use an approval granted in
    /// advance.
    async fn request_approval(
        &self,
        request: Request<v1::ApprovalRequest>,
    ) -> Result<Response<v1::ApprovalTicket>, Status> {
        let edge = auth::calling_node(&request)?.name;
        let wire = request.into_inner();
        let claimed_id = wire.claimed_approval.clone();
        let request = Box::new(convert_approvals::parse_approval_request(wire)?);

        // The edge either asks for a new approval, or "claims" one that was granted in advance for
        // a statement template or a script.
        let command = if claimed_id.is_empty() {
            let acts_for = request.on_behalf_of.last();
            self.limits.check_hold_rate(&request.principal, acts_for, Instant::now())?;
            let id = convert::parse_id("id", &self.ids.new_id("apr", self.leader.now()))?;
            approvals::ApprovalCommand::RequestApproval { id, request: request.clone() }
        } else {
            let id = convert::parse_id("claimed_approval", &claimed_id)?;
            approvals::ApprovalCommand::ClaimGrant { id, request: request.clone() }
        };
        self.submit(edge.clone(), command.into()).await?;

        // The command may have added the session to an existing approval, so look up the one on
        // which the session now waits. For SQL that runs later, no session waits, and the approval
        // is found by its contents.
        let state = self.leader.state();
        let waiting = state.find_waiter(&edge, &request.idempotency_key, None);
        let is_granted = waiting.is_some_and(|(_, waiter)| waiter.session.is_claim);
        let approval = match waiting {
            Some((approval, _)) => Some(approval),
            None => state.find_duplicate_request(self.leader.log_time(), &request),
        };
        let Some(approval) = approval else {
            return Err(Status::internal(
                "the approval request was not found after it was submitted",
            ));
        };

        let preceding_denial = state.find_preceding_denial(approval);
        let missing_approvers = approval.describe_missing_approvers(&state, self.leader.log_time());
        Ok(Response::new(v1::ApprovalTicket {
            id: approval.id.to_string(),
            expires_at_micros: approval.expires_at.0,
            is_granted,
            missing_approvers: missing_approvers.unwrap_or_default(),
            link: convert_approvals::approval_link(self.console_url.as_deref(), approval),
            denied_before: preceding_denial.map(convert_approvals::denial_to_proto),
        }))
    }

    type WatchApprovalStream = WatchStream<v1::Approval>;

    async fn watch_approval(
        &self,
        request: Request<v1::WatchApprovalRequest>,
    ) -> Result<Response<Self::WatchApprovalStream>, Status> {
        let name = auth::calling_node(&request)?.name;
        let v1::WatchApprovalRequest { id, idempotency_key: key } = request.into_inner();
        let id = self.session_approval_id(&name, &id, &key)?;
        let place = watch_streams::WaiterKey { edge: name, key, id };
        Ok(Response::new(watch_streams::stream_waiter_status(
            place,
            self.leader.watch_state(),
            self.stop.clone(),
        )))
    }

    async fn use_grant(
        &self,
        request: Request<v1::UseGrantRequest>,
    ) -> Result<Response<v1::UseGrantReply>, Status> {
        let name = auth::calling_node(&request)?.name;
        // E5: the digest covers the basis of the grant, so the current epoch does not matter.
        let v1::UseGrantRequest { id, binding_digest, idempotency_key: key } = request.into_inner();

        let id = self.session_approval_id(&name, &id, &key)?;
        let binding_digest = convert::parse_digest(&binding_digest)?;
        let command = Command::Approvals(approvals::ApprovalCommand::UseGrant {
            id: id.clone(),
            key,
            binding_digest,
        });
        self.submit(name, command).await?;

        let state = self.leader.state();
        let approval = state.approvals.get(&id);
        let approvers = approval.map(|a| state.valid_approvers(a, self.leader.log_time()));
        let approvers = approvers.into_iter().flatten().map(ToString::to_string);
        let rows_max = approval.and_then(|it| it.request.impact.as_ref()?.estimated_rows_max());
        Ok(Response::new(v1::UseGrantReply { approvers: approvers.collect(), rows_max }))
    }

    async fn cancel_approval(
        &self,
        request: Request<v1::CancelApprovalRequest>,
    ) -> Result<Response<v1::CancelApprovalReply>, Status> {
        let name = auth::calling_node(&request)?.name;
        let v1::CancelApprovalRequest { id, reason, idempotency_key: key } = request.into_inner();
        let id = self.session_approval_id(&name, &id, &key)?;
        self.submit(
            name,
            Command::Approvals(approvals::ApprovalCommand::CancelApproval { id, key, reason }),
        )
        .await?;
        Ok(Response::new(v1::CancelApprovalReply {}))
    }

    async fn finish_approval(
        &self,
        request: Request<v1::FinishApprovalRequest>,
    ) -> Result<Response<v1::FinishApprovalReply>, Status> {
        let name = auth::calling_node(&request)?.name;
        let v1::FinishApprovalRequest { id, idempotency_key: key } = request.into_inner();
        let one = (!id.is_empty()).then(|| self.session_approval_id(&name, &id, &key));
        let command = Command::Approvals(approvals::ApprovalCommand::FinishApproval {
            id: one.transpose()?,
            key,
        });
        self.submit(name, command).await?;
        Ok(Response::new(v1::FinishApprovalReply {}))
    }

    async fn report_deployment(
        &self,
        request: Request<v1::ReportDeploymentRequest>,
    ) -> Result<Response<v1::ReportDeploymentReply>, Status> {
        let name = auth::calling_node(&request)?.name;
        let id = convert::parse_id("id", &request.get_ref().id)?;
        let report = serde_json::from_str(&request.get_ref().report_json)
            .map_err(convert::invalid_argument)?;
        let command = approvals::DeploymentCommand::Report(report);
        self.submit(name, approvals::ApprovalCommand::Deployment { id, command }.into()).await?;
        Ok(Response::new(v1::ReportDeploymentReply {}))
    }

    async fn report_script(
        &self,
        request: Request<v1::ReportScriptRequest>,
    ) -> Result<Response<v1::ReportScriptReply>, Status> {
        let name = auth::calling_node(&request)?.name;
        let v1::ReportScriptRequest { id, progress_json } = request.into_inner();
        let id = parse_id("id", &id)?;
        let progress = serde_json::from_str(&progress_json).map_err(convert::invalid_argument)?;

        self.submit(name, approvals::ApprovalCommand::ReportScript { id, progress }.into()).await?;
        Ok(Response::new(v1::ReportScriptReply {}))
    }

    async fn suspend_template(
        &self,
        request: Request<v1::SuspendTemplateRequest>,
    ) -> Result<Response<v1::SuspendTemplateReply>, Status> {
        let name = auth::calling_node(&request)?.name;
        let id = parse_id("id", &request.get_ref().id)?;
        self.submit(name, approvals::ApprovalCommand::SuspendTemplate { id }.into()).await?;
        Ok(Response::new(v1::SuspendTemplateReply {}))
    }

    type ServeQueryStream = WatchStream<v1::QueryJob>;

    async fn serve_query(
        &self,
        request: Request<Streaming<v1::QueryUpdate>>,
    ) -> Result<Response<Self::ServeQueryStream>, Status> {
        let edge = auth::calling_node(&request)?.name;
        self.queries.accept_claim(&edge, request.into_inner()).await.map(Response::new)
    }

    async fn find_approvals(
        &self,
        request: Request<v1::FindApprovalsRequest>,
    ) -> Result<Response<v1::FindApprovalsReply>, Status> {
        let edge = auth::calling_node(&request)?.name;
        let state = self.leader.state();
        let approvals =
            grpc::approvals::delegation_session_approvals(&state, &edge, request.get_ref());
        Ok(Response::new(v1::FindApprovalsReply { approvals }))
    }
}
