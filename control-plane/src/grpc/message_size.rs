//! Limits on the size of gRPC messages. The limit is chosen before the body is read, and
//! unauthenticated callers get a small one.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::metadata::MetadataMap;
use tonic::server::NamedService;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};
use tonic::{Request, Status};
use writ_control_core::GROUP_ADMINS;
use writ_control_core::policy::POLICY_BYTES_MAX;
use writ_node::unauthenticated::UnauthenticatedConnections;
use writ_proto::GRPC_MESSAGE_BYTES_MAX;
use writ_proto::v1::admin_service_server::AdminServiceServer;
use writ_proto::v1::cluster_service_server::ClusterServiceServer;
use writ_proto::v1::replication_service_server::ReplicationServiceServer;

use crate::auth::caller::{Caller, has_scim_token};
use crate::auth::machine_proofs::makes_backup;
use crate::grpc::admin_handler::AdminHandler;
use crate::grpc::cluster_service::ClusterHandler;
use crate::grpc::edge_router::EdgeRouter;
use crate::grpc::edge_service::EdgeHandler;
use crate::grpc::leader_forwarding::{GrpcResponseFuture, LeaderForwarder, OriginalClient};
use crate::leader::LeaderHandle;
use crate::pki::ca::CertificateSubject;
use crate::push::frames::MESSAGE_HEADER_BYTES;
use crate::raft::ReplicationHandler;

/// Maximum message size for a caller without a certificate or token, in bytes. It fits a signing
/// request with the maximum number of host names.
const STRANGERS_MESSAGE_BYTES_MAX: usize = 128 * 1024;
/// Maximum message size for administrators, in bytes. It fits a policy set with its file names.
const ADMINISTRATORS_MESSAGE_BYTES_MAX: usize = 2 * POLICY_BYTES_MAX;
/// The user calls that may be large, because they can carry a policy set or many changes.
const LARGE_CALLS: [&str; 2] = ["/writ.v1.AdminService/Submit", "/writ.v1.AdminService/Apply"];
/// The SCIM call, which can carry a group's members.
const SCIM: &str = "/writ.v1.AdminService/Scim";
/// The backup call, which reads the log of the local node.
const BACKUP: &str = "/writ.v1.AdminService/Backup";

enum MessageSizeClass {
    Small,
    Large,
    /// The small limit, and served locally instead of by the leader: a backup must work without a
    /// leader.
    Own,
}

/// Builds the cluster service. All its messages, from administrators and from joining machines, are
/// small.
pub(crate) fn of_cluster(
    cluster: ClusterHandler,
    relay: Arc<LeaderForwarder>,
) -> SizeLimitedService<ClusterServiceServer<ClusterHandler>> {
    let service =
        ClusterServiceServer::new(cluster).max_decoding_message_size(STRANGERS_MESSAGE_BYTES_MAX);
    let (small, large) = (service.clone(), service);
    let rule = Arc::new(|_: &http::Request<Body>| Ok(MessageSizeClass::Small));
    SizeLimitedService { bytes_max: STRANGERS_MESSAGE_BYTES_MAX, relay, small, large, rule }
}

/// Builds the replication service. Callers other than control plane nodes are rejected before their
/// message is read.
pub(crate) fn of_copies(copy: ReplicationHandler) -> GuardedReplicationServer {
    let is_node: PeerInterceptor = |request| {
        let certificates = request.peer_certs().unwrap_or_default();
        match certificates.first().and_then(CertificateSubject::of) {
            Some(CertificateSubject::ControlPlane(_)) => Ok(request),
            _ => Err(Status::permission_denied("only control plane nodes may make this call")),
        }
    };
    let service =
        ReplicationServiceServer::new(copy).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    InterceptedService::new(service, is_node)
}

type PeerInterceptor = fn(Request<()>) -> Result<Request<()>, Status>;
type GuardedReplicationServer =
    InterceptedService<ReplicationServiceServer<ReplicationHandler>, PeerInterceptor>;

type MessageSizeRule =
    dyn Fn(&http::Request<Body>) -> Result<MessageSizeClass, Status> + Send + Sync;

/// A service with two size limits, and the rule that selects one for each request.
#[derive(Clone)]
pub(crate) struct SizeLimitedService<S> {
    small: S,
    large: S,
    rule: Arc<MessageSizeRule>,
    /// The larger limit, in bytes.
    bytes_max: usize,
    relay: Arc<LeaderForwarder>,
}

/// Builds the edge service. Enrolled nodes get the large limit, because they report all columns of
/// a database at once. Other callers only enrol or learn that they were removed.
pub(crate) fn of_nodes(
    edges: EdgeHandler,
    relay: Arc<LeaderForwarder>,
) -> SizeLimitedService<EdgeRouter> {
    let leader = Arc::clone(&edges.leader);
    let edges = Arc::new(edges);
    let rule = move |request: &http::Request<Body>| {
        let client = request.extensions().get::<OriginalClient>();
        let certificate = client.and_then(|client| client.certificate.as_ref());
        let is_enrolled = match certificate.and_then(CertificateSubject::of) {
            Some(CertificateSubject::Node(_, name)) => leader.state().nodes.contains_key(&name),
            _ => false,
        };
        Ok(if is_enrolled { MessageSizeClass::Large } else { MessageSizeClass::Small })
    };
    SizeLimitedService {
        bytes_max: GRPC_MESSAGE_BYTES_MAX,
        relay,
        small: EdgeRouter::new(&edges, STRANGERS_MESSAGE_BYTES_MAX),
        large: EdgeRouter::new(&edges, GRPC_MESSAGE_BYTES_MAX),
        rule: Arc::new(rule),
    }
}

/// Builds the admin service. Administrators get the large limit for policy sets, so the token is
/// verified before the body is read. A valid token also marks its connection as authenticated.
pub(crate) fn of_people(
    admin: AdminHandler,
    leader: Arc<LeaderHandle>,
    strangers: Arc<UnauthenticatedConnections>,
    relay: Arc<LeaderForwarder>,
) -> SizeLimitedService<AdminServiceServer<AdminHandler>> {
    let keys = Arc::clone(&admin.keys);
    let service = AdminServiceServer::new(admin);
    let rule = move |request: &http::Request<Body>| {
        let connection = request.extensions().get::<TlsConnectInfo<TcpConnectInfo>>();
        let address = connection.and_then(|connection| connection.get_ref().remote_addr());
        let stranger = address.filter(|address| strangers.has(*address));
        let path = request.uri().path();
        if path == SCIM {
            let metadata = MetadataMap::from_headers(request.headers().clone());
            let is_provider = has_scim_token(&metadata, &leader.state());
            return Ok(if is_provider { MessageSizeClass::Large } else { MessageSizeClass::Small });
        }
        let submits = LARGE_CALLS.contains(&path);
        if !submits && path != BACKUP && stranger.is_none() {
            return Ok(MessageSizeClass::Small);
        }
        let metadata = MetadataMap::from_headers(request.headers().clone());
        let state = leader.state();
        let caller = Caller::of(&metadata, &state, &leader);
        // A backup takes longer than an unauthenticated connection may stay open.
        let is_backup = path == BACKUP && makes_backup(&metadata, &keys, leader.now());
        if let Some(address) = stranger.filter(|_| caller.is_ok() || is_backup) {
            strangers.knows(address);
        }
        if !submits {
            return Ok(if is_backup { MessageSizeClass::Own } else { MessageSizeClass::Small });
        }
        let caller = match caller {
            // A follower may not yet know a principal that the leader knows.
            Err(_) if !leader.standing().borrow().leads() => return Ok(MessageSizeClass::Small),
            caller => caller?,
        };
        let administers = state.is_member(caller.id(), &[GROUP_ADMINS]);
        Ok(if administers { MessageSizeClass::Large } else { MessageSizeClass::Small })
    };
    SizeLimitedService {
        bytes_max: ADMINISTRATORS_MESSAGE_BYTES_MAX,
        relay,
        small: service.clone().max_decoding_message_size(STRANGERS_MESSAGE_BYTES_MAX),
        large: service.max_decoding_message_size(ADMINISTRATORS_MESSAGE_BYTES_MAX),
        rule: Arc::new(rule),
    }
}

impl<S> Service<http::Request<Body>> for SizeLimitedService<S>
where
    S: Service<
            http::Request<Body>,
            Response = http::Response<Body>,
            Error = Infallible,
            Future = GrpcResponseFuture,
        > + Clone
        + Send
        + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = GrpcResponseFuture;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        ready!(self.small.poll_ready(cx))?;
        self.large.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> GrpcResponseFuture {
        let size = self.relay.note(&mut request).and_then(|()| (self.rule)(&request));
        let (service, bytes_max) = match size {
            Ok(MessageSizeClass::Small) => (self.small.clone(), STRANGERS_MESSAGE_BYTES_MAX),
            Ok(MessageSizeClass::Large) => (self.large.clone(), self.bytes_max),
            Ok(MessageSizeClass::Own) => return self.small.call(request),
            Err(refusal) => return Box::pin(std::future::ready(Ok(refusal.into_http()))),
        };
        self.relay.answer(service, request, bytes_max.saturating_add(MESSAGE_HEADER_BYTES))
    }
}

impl<S: NamedService> NamedService for SizeLimitedService<S> {
    const NAME: &'static str = S::NAME;
}
