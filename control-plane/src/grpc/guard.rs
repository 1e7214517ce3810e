//! The one layer in front of all gRPC services. It enforces the table of operations (C9).
//!
//! The receiving node limits the request's size and routes it. The answering node authorizes it, on its own state.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::metadata::MetadataMap;
use tonic::server::NamedService;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};
use writ_node::unauthenticated::UnauthenticatedConnections;
use writ_proto::v1::admin_service_server::AdminServiceServer;
use writ_proto::v1::cluster_service_server::ClusterServiceServer;
use writ_proto::v1::console_service_server::ConsoleServiceServer;
use writ_proto::v1::monitoring_service_server::MonitoringServiceServer;
use writ_proto::v1::replication_service_server::ReplicationServiceServer;

use crate::auth::{Authenticator, PresentedCredentials, RequestSender};
use crate::grpc::admin_handler::AdminHandler;
use crate::grpc::admin_service::AdminRpcs;
use crate::grpc::cluster_service::ClusterHandler;
use crate::grpc::console::ConsoleRpcs;
use crate::grpc::edge_router;
use crate::grpc::edge_service::EdgeHandler;
use crate::grpc::leader_forwarding::{
    GrpcResponseFuture, LeaderForwarder, OriginalClient, peer_certificate,
};
use crate::grpc::monitoring::MonitoringRpcs;
use crate::operations::{self, Operation, RateLimit, Routing, SizeLimit};
use crate::push::frames::MESSAGE_HEADER_BYTES;
use crate::raft::ReplicationHandler;

/// The handlers, which can be reached only through a [`CallGuard`].
pub(crate) struct GuardedHandlers {
    pub(crate) authenticator: Authenticator,
    pub(crate) admin: Arc<AdminHandler>,
    pub(crate) cluster: Arc<ClusterHandler>,
    pub(crate) edges: Arc<EdgeHandler>,
    pub(crate) replication: Arc<ReplicationHandler>,
}

/// The service that receives every gRPC request.
#[derive(Clone)]
pub(crate) struct CallGuard {
    pub(crate) handlers: Arc<GuardedHandlers>,
    pub(crate) forwarder: Arc<LeaderForwarder>,
    pub(crate) unauthenticated: Arc<UnauthenticatedConnections>,
}

/// Returns the remote address of the TLS connection on which `request` arrived, if any.
fn peer_address(request: &http::Request<Body>) -> Option<SocketAddr> {
    let connection = request.extensions().get::<TlsConnectInfo<TcpConnectInfo>>()?;
    connection.get_ref().remote_addr()
}

fn presented_credentials(request: &http::Request<Body>) -> PresentedCredentials {
    let client = request.extensions().get::<OriginalClient>();
    let certificate = client.map_or_else(|| peer_certificate(request), |it| it.certificate.clone());
    PresentedCredentials {
        metadata: MetadataMap::from_headers(request.headers().clone()),
        certificate,
    }
}

fn unknown_method_error() -> Status {
    Status::unimplemented("the control plane has no such method; it may be older than this client")
}

fn refuse(status: Status) -> GrpcResponseFuture {
    Box::pin(std::future::ready(Ok(status.into_http())))
}

impl CallGuard {
    /// Applies the rate limit and the size limit to a gRPC `request`, and starts the call on this
    /// node or on the Raft leader. Returns the future response.
    ///
    /// A connection is closed unless it authenticates in time, so this also marks the connection as
    /// authenticated if the request has a valid machine proof or token, other than a delegation's.
    fn admit_and_route_request(
        &self,
        mut request: http::Request<Body>,
    ) -> Result<GrpcResponseFuture, Status> {
        let operation = operations::find(request.uri().path()).ok_or_else(unknown_method_error)?;

        // A `Local` call is always served by this node. It is authorized before its body is read,
        // so it may have the operation's full size.
        if operation.routing == Routing::Local {
            self.check_rate_limit(operation, &request)?;
            self.keep_connection_if_authenticated(operation, &request);
            let handlers = Arc::clone(&self.handlers);
            let mut service = AuthorizingService { handlers, operation, size: operation.size };
            return Ok(service.call(request));
        }

        // Any other call is for the leader, so another node may have forwarded it. Determine the
        // original client before the checks.
        self.forwarder.identify_client(&mut request)?;
        self.check_rate_limit(operation, &request)?;
        self.keep_connection_if_authenticated(operation, &request);

        // The body may be buffered before it is authorized, so its limit depends on the sender.
        let size = self.size_limit_for_sender(operation, &request)?;
        let service = AuthorizingService { handlers: Arc::clone(&self.handlers), operation, size };
        let bytes_max = size.bytes() + MESSAGE_HEADER_BYTES;
        Ok(self.forwarder.serve_or_forward(service, request, operation.routing, bytes_max))
    }

    /// Applies the rate limit for logins, unless a node that forwarded the call has done so.
    fn check_rate_limit(
        &self,
        operation: &Operation,
        request: &http::Request<Body>,
    ) -> Result<(), Status> {
        let original_client = request.extensions().get::<OriginalClient>();
        if original_client.is_some_and(|client| client.relayed) {
            return Ok(());
        }

        let client_ip = match peer_address(request) {
            Some(address) => Some(address.ip()),
            None => writ_node::client_address::current_http_client_ip(),
        };
        let Some(client_ip) = client_ip else { return Ok(()) };
        self.handlers.admin.limits.check_login_rate(operation, client_ip, Instant::now())
    }

    /// Lets the request's connection stay open if the request authenticates it. A delegation's
    /// token does not count.
    fn keep_connection_if_authenticated(
        &self,
        operation: &Operation,
        request: &http::Request<Body>,
    ) {
        let Some(address) = peer_address(request) else { return };
        if !self.unauthenticated.contains(address) {
            return;
        }

        let credentials = presented_credentials(request);
        let may_stay_open = match self.handlers.authenticator.authenticate(operation, &credentials)
        {
            Ok(RequestSender::Principal(caller)) => caller.delegation().is_none(),
            Ok(RequestSender::Machine(_)) => true,
            _ => false,
        };
        if may_stay_open {
            self.unauthenticated.mark_authenticated(address);
        }
    }

    /// Returns the size limit for the request's body. If the operation allows a large body, the
    /// limit depends on the sender.
    fn size_limit_for_sender(
        &self,
        operation: &Operation,
        request: &http::Request<Body>,
    ) -> Result<SizeLimit, Status> {
        if operation.size == SizeLimit::Small {
            return Ok(SizeLimit::Small);
        }
        let authenticator = &self.handlers.authenticator;
        let sender = authenticator.authenticate(operation, &presented_credentials(request));
        authenticator.request_size_limit(operation, sender)
    }
}

impl Service<http::Request<Body>> for CallGuard {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = GrpcResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> GrpcResponseFuture {
        self.admit_and_route_request(request).unwrap_or_else(refuse)
    }
}

impl NamedService for CallGuard {
    /// The router reads this as a pattern for any service.
    const NAME: &'static str = "{service}";
}

/// Authorizes one call on the node that answers it, and passes it to its handler.
#[derive(Clone)]
struct AuthorizingService {
    handlers: Arc<GuardedHandlers>,
    operation: &'static Operation,
    size: SizeLimit,
}

impl AuthorizingService {
    /// Returns the call's sender if it may make the call now.
    async fn authorize(&self, presented: &PresentedCredentials) -> Result<RequestSender, Status> {
        let GuardedHandlers { authenticator, admin, .. } = &*self.handlers;
        let sender = authenticator.authorize(self.operation, presented).await?;

        if let RequestSender::Principal(caller) = &sender
            && self.operation.rate != RateLimit::Commands
        {
            admin.limits.count_call(
                &admin.leader,
                caller,
                self.operation.method,
                self.operation.rate,
            )?;
        }
        Ok(sender)
    }

    fn dispatch(&self, request: http::Request<Body>) -> GrpcResponseFuture {
        let GuardedHandlers { admin, cluster, edges, replication, .. } = &*self.handlers;
        let bytes = self.size.bytes();
        match self.operation.service {
            "AdminService" => AdminServiceServer::new(AdminRpcs(Arc::clone(admin)))
                .max_decoding_message_size(bytes)
                .call(request),
            "ConsoleService" => ConsoleServiceServer::new(ConsoleRpcs(Arc::clone(admin)))
                .max_decoding_message_size(bytes)
                .call(request),
            "MonitoringService" => MonitoringServiceServer::new(MonitoringRpcs(Arc::clone(admin)))
                .max_decoding_message_size(bytes)
                .call(request),
            "ClusterService" => ClusterServiceServer::from_arc(Arc::clone(cluster))
                .max_decoding_message_size(bytes)
                .call(request),
            "EdgeService" => edge_router::serve_call(edges, bytes, request),
            "ReplicationService" => ReplicationServiceServer::from_arc(Arc::clone(replication))
                .max_decoding_message_size(bytes)
                .call(request),
            _ => refuse(unknown_method_error()),
        }
    }
}

impl Service<http::Request<Body>> for AuthorizingService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = GrpcResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> GrpcResponseFuture {
        let service = self.clone();
        let presented = presented_credentials(&request);
        Box::pin(async move {
            match service.authorize(&presented).await {
                Ok(sender) => {
                    request.extensions_mut().insert(sender);
                    service.dispatch(request).await
                }
                Err(refusal) => Ok(refusal.into_http()),
            }
        })
    }
}
