//! Admin clients that can connect to any node.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Endpoint;
use tonic::{Request, Status};
use writ_node::endpoints::KnownEndpoints;
use writ_node::idempotent_retry::RetryingChannel;
use writ_node::peer::{ExpectedPeer, PeerRole};
use writ_node::{endpoints, peer};
use writ_proto::v1;
use writ_proto::v1::admin_service_client::AdminServiceClient;
use writ_proto::v1::command::Command;

use crate::nodes::NodeProcess;
use crate::{Result, joining};

/// The timeout for the first node to start, and for a leader to be elected.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// How often a connection is checked.
const KEEP_ALIVE: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct BearerInterceptor(MetadataValue<Ascii>);

impl tonic::service::Interceptor for BearerInterceptor {
    fn call(&mut self, mut request: Request<()>) -> std::result::Result<Request<()>, Status> {
        request.metadata_mut().insert("authorization", self.0.clone());
        Ok(request)
    }
}

pub(crate) type AuthenticatedAdminClient =
    AdminServiceClient<InterceptedService<RetryingChannel, BearerInterceptor>>;

/// The credentials and node URLs from which clients are created.
pub(crate) struct ClientFactory {
    ca: PathBuf,
    token: String,
    urls: Vec<String>,
}

async fn poll_until<T, F: Future<Output = Option<T>>>(
    what: &str,
    mut ask: impl FnMut() -> F,
) -> Result<T> {
    let begun = Instant::now();
    while begun.elapsed() < READY_WITHIN {
        if let Some(found) = ask().await {
            return Ok(found);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Err(format!("{what}: not within {READY_WITHIN:?}").into())
}

impl ClientFactory {
    /// Waits for the first node of a new control plane to start, and reads its credentials.
    pub(crate) async fn from_first_node(node: &NodeProcess) -> Result<Self> {
        let ca = node.dir.join("ca.pem");
        let token = node.dir.join("admin.token");
        poll_until("the first node", || async { (ca.exists() && token.exists()).then_some(()) })
            .await?;
        let token = std::fs::read_to_string(token)?;
        // Copy the CA certificate, so that it outlives the node's directory.
        let kept = node.dir.with_extension("pem");
        std::fs::copy(ca, &kept)?;
        Ok(Self { ca: kept, token, urls: vec![node.url()] })
    }

    /// Returns the same credentials with the URLs of `nodes`.
    pub(crate) fn with_nodes(self, nodes: &[NodeProcess]) -> Self {
        Self { urls: nodes.iter().map(NodeProcess::url).collect(), ..self }
    }

    /// Returns a channel that tries the node at index `first` before the others.
    fn channel(&self, first: usize) -> Result<RetryingChannel> {
        let mut urls = self.urls.clone();
        let first = first % urls.len();
        urls.rotate_left(first);
        let list = urls.join(",");
        let endpoint = Endpoint::from_shared(urls[0].clone())?
            .connect_timeout(KEEP_ALIVE)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE);
        let expected = ExpectedPeer::from(PeerRole::ControlPlane)
            .with_hosts_from(endpoints::split_urls(&list));
        let endpoint = peer::configure_tls(endpoint, &std::fs::read(&self.ca)?, expected, None)?;
        let places = KnownEndpoints::default();
        let channel = endpoints::connect_lazily(&endpoint, &list, &places);
        Ok(RetryingChannel::new(channel, move || {
            places.prefer_next();
            Some(endpoints::connect_lazily(&endpoint, &list, &places))
        }))
    }

    fn bearer(token: &str) -> Result<BearerInterceptor> {
        Ok(BearerInterceptor(format!("Bearer {token}").parse()?))
    }

    fn connect(&self, first: usize) -> Result<AuthenticatedAdminClient> {
        Ok(AdminServiceClient::with_interceptor(self.channel(first)?, Self::bearer(&self.token)?))
    }

    /// Returns a client that tries the node at index `first` before the others.
    pub(crate) fn admin(&self, first: usize) -> AuthenticatedAdminClient {
        self.connect(first).expect("the CA and the token were good before")
    }

    /// Joins `node` to the cluster and initializes its data directory.
    pub(crate) async fn join(&self, first: &NodeProcess, node: &NodeProcess) -> Result<()> {
        joining::join(self.channel(0)?, &first.dir, &node.dir, node.address()).await.map(drop)
    }

    /// Promotes node `id` to a voter once it has caught up.
    pub(crate) async fn promote(&self, id: u64) -> Result<()> {
        joining::promote(self.channel(0)?, &self.token, id).await
    }

    async fn status(&self) -> Result<v1::ClusterStatusReply> {
        Ok(self.connect(0)?.cluster_status(v1::Empty {}).await?.into_inner())
    }

    /// Returns true if there is a leader, and all nodes are reachable voters that have caught up.
    pub(crate) async fn is_cluster_healthy(&self) -> bool {
        let is_well = |status: v1::ClusterStatusReply| {
            let members = &status.members;
            status.leader > 0
                && members.iter().all(|m| m.voter && !m.unresponsive && m.entries_behind < 100)
        };
        self.status().await.is_ok_and(is_well)
    }

    pub(crate) async fn term(&self) -> Result<u64> {
        Ok(self.status().await?.term)
    }

    pub(crate) async fn leader(&self) -> Result<u64> {
        poll_until("a leader", || async {
            self.status().await.ok().map(|status| status.leader).filter(|leader| *leader > 0)
        })
        .await
    }

    /// Returns, for each principal, the sequence numbers of the events that added it.
    pub(crate) async fn principal_add_events(&self) -> Result<BTreeMap<String, Vec<u64>>> {
        let request = v1::ListEventsRequest { from: 1, follow: false };
        let mut events = self.connect(0)?.list_events(request).await?.into_inner();
        let mut added: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        while let Some(event) = events.message().await? {
            if event.kind == "principal_added" {
                let payload: serde_json::Value = serde_json::from_str(&event.payload_json)?;
                let id = payload["principal"]["id"].as_str().ok_or("no id")?.to_owned();
                added.entry(id).or_default().push(event.seq);
            }
        }
        Ok(added)
    }
}

/// Adds a user. Returns the event number and the epoch from the reply.
pub(crate) async fn add_user(
    admin: &mut AuthenticatedAdminClient,
    id: &str,
) -> std::result::Result<(u64, u64), Status> {
    let principal = v1::Principal { id: id.to_owned(), ..v1::Principal::default() };
    let add = Command::AddPrincipal(v1::AddPrincipal { principal: Some(principal) });
    let done = admin.submit(v1::Command { command: Some(add) }).await?.into_inner();
    Ok((done.last_event, done.epoch))
}

/// Reads the last event number and the epoch.
pub(crate) async fn read_log_position(
    admin: &mut AuthenticatedAdminClient,
) -> std::result::Result<(u64, u64), Status> {
    let status = admin.cluster_status(v1::Empty {}).await?.into_inner();
    match status.leader {
        // Without a leader, the node's answer may be stale.
        0 => Err(Status::unavailable("nobody leads")),
        _ => Ok((status.last_event, status.epoch)),
    }
}
