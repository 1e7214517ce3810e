//! Tests of a three-node cluster. Any node can answer, and acknowledged writes survive the loss of
//! any one node.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use tempfile::TempDir;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};
use tonic::{Code, Request, Status};
use writ_control_plane::app::{
    ControlPlaneConfig, ControlPlanePorts, RunningControlPlane, StartError, start,
};
use writ_control_plane::backup::restore;
use writ_control_plane::{PendingJoin, sign_node_invitation_proof};
use writ_model::Timestamp;
use writ_node::idempotent_retry::REQUEST_ID_HEADER;
use writ_proto::v1;
use writ_proto::v1::admin_service_client::AdminServiceClient;
use writ_proto::v1::cluster_service_client::ClusterServiceClient;

use crate::backups::back_up_at;
use crate::reserved_ports::reserve_port;
use crate::world::*;

pub(crate) type Intercept = Box<dyn FnMut(Request<()>) -> Result<Request<()>, Status> + Send>;
pub(crate) type Cluster = ClusterServiceClient<InterceptedService<Channel, Intercept>>;

fn bearer(token: &str) -> Intercept {
    let value: tonic::metadata::MetadataValue<_> =
        format!("Bearer {token}").parse().expect("a header");
    Box::new(move |mut request: Request<()>| {
        request.metadata_mut().insert("authorization", value.clone());
        Ok(request)
    })
}

/// Returns a retryable request whose idempotency key is the join token.
fn with_request_id(request: &v1::JoinClusterRequest) -> Request<v1::JoinClusterRequest> {
    let mut named = Request::new(request.clone());
    let name = request.join_token.parse().expect("ascii");
    named.metadata_mut().insert(REQUEST_ID_HEADER, name);
    named
}

/// An administrator's credentials, valid at any node.
#[derive(Clone)]
pub(crate) struct Clients {
    pub(crate) ca: PathBuf,
    pub(crate) token: String,
}

impl Clients {
    fn channel(&self, url: &str) -> Channel {
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(std::fs::read(&self.ca).expect("the CA")));
        let endpoint = Endpoint::from_shared(url.to_owned()).expect("a url");
        endpoint.tls_config(tls).expect("tls").connect_lazy()
    }

    pub(crate) fn admin(&self, url: &str) -> Admin {
        AdminServiceClient::with_interceptor(self.channel(url), bearer(&self.token))
    }

    pub(crate) fn cluster(&self, url: &str) -> Cluster {
        ClusterServiceClient::with_interceptor(self.channel(url), bearer(&self.token))
    }

    /// Initializes the empty directory `dir` for a new node that will listen on `port`. Equivalent
    /// to `writ join-token control-plane` on the node `first`, followed by `writ cluster join`.
    pub(crate) async fn join(&self, first: &str, its: &Path, dir: &Path, port: u16) -> u64 {
        let (joining, _, reply) = self.request_join(first, its, dir, port).await.expect("let in");
        joining.save_keys_and_identity(&reply).expect("settled")
    }

    /// Sends the join request without completing the join.
    async fn request_join(
        &self,
        first: &str,
        its: &Path,
        dir: &Path,
        port: u16,
    ) -> Result<(PendingJoin, v1::JoinClusterRequest, v1::JoinClusterReply), Status> {
        let proof = sign_node_invitation_proof(its, (ports().clock)(), &writ_node::KeyFiles::PLAIN)
            .expect("the keys");
        let mut machine =
            ClusterServiceClient::with_interceptor(self.channel(first), bearer(&proof));
        let invited = machine.invite_node(v1::InviteNodeRequest::default()).await;
        let join_token = invited.expect("invited").into_inner().join_token;
        let joining =
            PendingJoin::new(dir, &writ_node::KeyFiles::PLAIN).expect("an empty directory");
        let request = joining.build_request(&join_token, format!("localhost:{port}"));
        let mut stranger = ClusterServiceClient::new(self.channel(first));
        let reply = stranger.join_cluster(with_request_id(&request)).await?.into_inner();
        let same =
            stranger.join_cluster(with_request_id(&request)).await.expect("the answer was lost");
        assert_eq!(same.into_inner().id, reply.id);
        let elsewhere =
            v1::JoinClusterRequest { address: "localhost:1".to_owned(), ..request.clone() };
        let again = stranger.join_cluster(elsewhere).await.expect_err("once");
        assert_eq!(again.code(), Code::PermissionDenied, "{again}");
        Ok((joining, request, reply))
    }

    /// Waits until node `id` has caught up and is promoted to a voter.
    pub(crate) async fn wait_for_promotion(&self, url: &str, id: u64) {
        eventually(|| async { self.cluster(url).promote_node(v1::NodeRequest { id }).await.ok() })
            .await;
    }

    /// Returns the leader according to the first of `urls` that answers.
    pub(crate) async fn leader(&self, urls: &[String]) -> Option<u64> {
        for url in urls {
            if let Ok(status) = self.admin(url).cluster_status(v1::Empty {}).await {
                return Some(status.into_inner().leader).filter(|leader| *leader > 0);
            }
        }
        None
    }

    pub(crate) async fn status(&self, url: &str) -> v1::ClusterStatusReply {
        let status = self.admin(url).cluster_status(v1::Empty {}).await;
        status.expect("it answers").into_inner()
    }

    /// Returns the policy texts that each node reports.
    async fn policies(&self, urls: &[String]) -> Vec<String> {
        let mut texts = Vec::new();
        for url in urls {
            let shown = self.admin(url).show_policies(v1::Empty {}).await.expect("it answers");
            texts.extend(shown.into_inner().files.into_iter().map(|file| file.text));
        }
        texts
    }
}

/// A node with its directory and port.
pub(crate) struct Node {
    pub(crate) dir: TempDir,
    running: Option<RunningControlPlane>,
    port: u16,
    id: u64,
    /// The offset of the node's clock, in microseconds.
    pub(crate) clock_offset_us: Arc<AtomicI64>,
}

impl Node {
    pub(crate) async fn start(&mut self) -> Result<(), StartError> {
        let config = ControlPlaneConfig::loopback(self.dir.path().join("control"), self.port);
        let right = ports().clock;
        let ahead = Arc::clone(&self.clock_offset_us);
        let clock = Arc::new(move || Timestamp(right().0 + ahead.load(Ordering::Relaxed)));
        self.running = Some(start(config, ControlPlanePorts { clock, ..ports() }).await?);
        Ok(())
    }

    pub(crate) async fn stop(&mut self) {
        self.running.take().expect("it runs").shutdown().await;
    }

    pub(crate) fn url(&self) -> String {
        format!("https://localhost:{}", self.port)
    }
}

pub(crate) struct Three {
    /// The first node.
    pub(crate) world: World,
    pub(crate) clients: Clients,
    pub(crate) others: Vec<Node>,
}

impl Three {
    pub(crate) async fn new() -> Self {
        let world = World::new().await;
        world.add_shop().await;
        let clients = Clients { ca: world.running.ca_file.clone(), token: world.admin_token() };
        let mut three = Self { world, clients, others: Vec::new() };
        for _ in 0..2 {
            let id = three.join().await;
            three.clients.wait_for_promotion(&three.first_url(), id).await;
        }
        three
    }

    pub(crate) fn first_url(&self) -> String {
        self.world.running.url("localhost")
    }

    fn urls(&self) -> [String; 3] {
        [self.first_url(), self.others[0].url(), self.others[1].url()]
    }

    pub(crate) async fn join(&mut self) -> u64 {
        let dir = tempfile::tempdir().expect("a directory");
        let port = reserve_port();
        let first = self.first_url();
        let its = self.world.dir.path().join("control");
        let place = dir.path().join("control");
        let id = self.clients.join(&first, &its, &place, port).await;
        let mut node = Node { dir, running: None, port, id, clock_offset_us: Arc::default() };
        node.start().await.expect("started");
        self.others.push(node);
        id
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_serves_requests_and_the_cluster_survives_leader_failure() {
    let mut three = Three::new().await;
    assert_eq!(three.others.iter().map(|node| node.id).collect::<Vec<_>>(), [2, 3]);
    let urls = three.urls();
    let clients = three.clients.clone();
    // A write at one is read at all.
    for (number, url) in urls.iter().enumerate() {
        let text = format!("// by {number}");
        submit(&mut clients.admin(url), policies(&text)).await.expect("applied");
        assert_eq!(clients.policies(&urls).await, [text.as_str(); 3]);
    }
    // An edge follows a node that does not lead, and goes on with another one.
    let mut config = three.world.node_config("edge-1", v1::NodeKind::Edge).await;
    config.control_plane = format!("{},{}", urls[1], urls[2]);
    let identity = writ_node::enroll_or_load(&config).await.expect("enrolled");
    let mut edge = Edge::start(config, identity);
    edge.wait_until(|config| config.policies.iter().any(|file| file.text == "// by 2")).await;

    assert_eq!(clients.leader(&urls[2..]).await, Some(1));
    let to = v1::NodeRequest { id: 2 };
    clients.cluster(&urls[2]).transfer_leadership(to).await.expect("asked");
    eventually(|| async { clients.leader(&urls[2..]).await.filter(|leader| *leader == 2) }).await;
    three.others[0].stop().await;
    // The next write succeeds, and is heard.
    submit(&mut clients.admin(&urls[2]), policies("// without 2")).await.expect("applied");
    let left = [urls[0].clone(), urls[2].clone()];
    assert_eq!(clients.policies(&left).await, ["// without 2"; 2]);
    edge.wait_until(|config| config.policies.iter().any(|file| file.text == "// without 2")).await;
    // It comes back, and has what it missed.
    three.others[0].start().await.expect("started again");
    assert_eq!(clients.policies(&urls).await, ["// without 2"; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_lost_its_log_or_was_removed_cannot_rejoin() {
    let mut three = Three::new().await;
    let urls = three.urls();
    let clients = three.clients.clone();
    let refused = clients.cluster(&urls[1]).invite_node(v1::InviteNodeRequest::default()).await;
    assert_eq!(refused.expect_err("no machine of it").code(), Code::PermissionDenied);
    three.others[0].stop().await;
    std::fs::remove_dir_all(three.others[0].dir.path().join("control/raft")).expect("gone");
    let refused = three.others[0].start().await.expect_err("it may have voted");
    assert!(
        matches!(refused, StartError::Log(writ_control_plane::raft::OpenError::Forgetful(_))),
        "{refused}"
    );
    // It is gone for good; who takes its place has a number of its own.
    clients.cluster(&urls[2]).remove_node(v1::NodeRequest { id: 2 }).await.expect("removed");
    assert_eq!(three.join().await, 4);
    let status = clients.admin(&urls[2]).cluster_status(v1::Empty {}).await.expect("it answers");
    let members = status.into_inner().members;
    let members: Vec<_> = members.iter().map(|member| (member.id, member.voter)).collect();
    assert_eq!(members, [(1, true), (3, true), (4, false)]);
    // Nor does one that was removed, with what let it in.
    let dir = tempfile::tempdir().expect("a directory");
    let port = reserve_port();
    let its = three.world.dir.path().join("control");
    let place = dir.path().join("control");
    let (_, request, reply) =
        clients.request_join(&urls[0], &its, &place, port).await.expect("let in");
    let id = v1::NodeRequest { id: reply.id };
    clients.cluster(&urls[0]).remove_node(id).await.expect("removed");
    let mut stranger = ClusterServiceClient::new(clients.channel(&urls[0]));
    let refused =
        stranger.join_cluster(with_request_id(&request)).await.expect_err("it was removed");
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    submit(&mut clients.admin(&urls[2]), policies("// two of them")).await.expect("a majority");
}

/// After the permanent loss of a majority, a backup of the surviving node's log can start a new
/// control plane.
#[tokio::test(flavor = "multi_thread")]
async fn backup_of_the_surviving_node_restores_the_cluster_after_quorum_loss() {
    let mut three = Three::new().await;
    let urls = three.urls();
    let clients = three.clients.clone();
    // The first two are a majority without the third: it has to be part of this one.
    three.others[0].stop().await;
    let written = submit(&mut clients.admin(&urls[2]), policies("// of the lost")).await;
    let written = written.expect("applied").last_event;
    // That a majority has an entry, a node hears with the next one at the latest.
    three.world.add("user:dana", &["developers"], "").await;
    let port = three.world.running.address.port();
    let Three { world: World { dir, running }, others, .. } = three;
    running.shutdown().await;
    let has_it = |left: &v1::ClusterStatusReply| left.last_event >= written;
    let left = eventually(|| async { Some(clients.status(&urls[2]).await).filter(has_it) }).await;
    assert_eq!((left.leader, left.node, left.members.len()), (0, 3, 3));
    assert!(left.keys.expect("keys").exposed_to_nodes.is_empty(), "control: all are members");

    let kept = tempfile::tempdir().expect("a directory");
    let file = kept.path().join("left.backup");
    let its = others[1].dir.path().join("control");
    let client =
        |proof: &str| Clients { token: proof.to_owned(), ..clients.clone() }.admin(&urls[2]);
    let key = back_up_at(&its, client, &file).await.1.expect("a new key");
    let place = dir.path().join("control");
    let ca = std::fs::read(&clients.ca).expect("the CA");
    std::fs::remove_dir_all(&place).expect("gone");
    restore(&file, &key, &place, None, &ports()).await.expect("restored");
    // Where the first node was, whom the one that is left still asks.
    let running = World::start(&dir, port, None).await.expect("it starts");
    assert_eq!(std::fs::read(&clients.ca).expect("the CA"), ca);
    assert_eq!(clients.policies(&urls[..1]).await, ["// of the lost"]);
    submit(&mut clients.admin(&urls[0]), policies("// after them")).await.expect("applied");
    assert_eq!(clients.status(&urls[2]).await.leader, 0, "it is not heard, and hears nobody");
    let keys = clients.status(&urls[0]).await.keys.expect("keys");
    assert_eq!(keys.exposed_to_nodes, [2, 3], "the dropped nodes still have the keys");

    // The replicated log began with the restore: a node that joins gets what came before, and can lead.
    let world = World { dir, running };
    let mut three = Three { world, clients: clients.clone(), others };
    let first = three.first_url();
    let id = three.join().await;
    assert_eq!(id, 4);
    clients.wait_for_promotion(&first, id).await;
    clients.cluster(&first).transfer_leadership(v1::NodeRequest { id }).await.expect("it leads");
    let url = three.others[2].url();
    assert_eq!(clients.status(&url).await.leader, id);
    assert_eq!(clients.policies(&[url]).await, ["// after them"]);
    let people = clients.admin(&first).list_identities(v1::Empty {}).await.expect("listed");
    let people = people.into_inner().principals;
    assert!(people.iter().any(|person| person.id == "user:admin"), "{people:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_started_from_a_cloned_disk_stops_itself() {
    let mut three = Three::new().await;
    let urls = three.urls();
    let clients = three.clients.clone();
    let first = three.first_url();
    let its = three.world.dir.path().join("control");
    let copy = tempfile::tempdir().expect("a directory");
    let place = copy.path().join("control");
    let taken = clients.request_join(&first, &its, &place, three.others[0].port).await;
    let taken = taken.expect_err("another node is there");
    assert_eq!(taken.code(), Code::AlreadyExists, "{taken}");
    assert!(std::fs::read_dir(&place).expect("made").next().is_none(), "nothing is left");
    // Stopped for a moment, so that the copy is whole.
    three.others[0].stop().await;
    let from = three.others[0].dir.path().join("control");
    copy_dir(&from, &place);
    three.others[0].start().await.expect("started again");
    let mut double = Node {
        dir: copy,
        running: None,
        port: reserve_port(),
        id: 2,
        clock_offset_us: Arc::default(),
    };
    double.start().await.expect("it finds out later");
    let stopped = double.running.as_ref().expect("started").wait();
    tokio::time::timeout(PATIENCE, stopped).await.expect("it stops");

    // The restart can have started an election.
    eventually(|| async {
        submit(&mut clients.admin(&urls[1]), policies("// the node goes on")).await.ok()
    })
    .await;
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("made");
    for entry in std::fs::read_dir(from).expect("a directory") {
        let (entry, to) =
            entry.map(|entry| (entry.path(), to.join(entry.file_name()))).expect("read");
        match entry.is_dir() {
            true => copy_dir(&entry, &to),
            false => drop(std::fs::copy(&entry, &to).expect("copied")),
        }
    }
}

/// A quorum is two of three. A node on its own may be stale, so it must not answer.
#[tokio::test(flavor = "multi_thread")]
async fn write_without_a_quorum_is_refused() {
    let mut three = Three::new().await;
    let urls = three.urls();
    let clients = three.clients.clone();
    submit(&mut clients.admin(&urls[0]), policies("// all")).await.expect("control");
    for node in &mut three.others {
        node.stop().await;
    }
    eventually(|| async { (clients.status(&urls[0]).await.leader == 0).then_some(()) }).await;
    let refused = submit(&mut clients.admin(&urls[0]), policies("// alone")).await;
    assert_eq!(refused.expect_err("no majority").code(), Code::Unavailable);
    three.others[1].start().await.expect("started again");
    assert_eq!(clients.policies(&[urls[0].clone(), urls[2].clone()]).await, ["// all"; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn unauthorized_cluster_command_is_refused_and_logged() {
    let world = World::new().await;
    world.add("user:dana", &["developers"], "").await;
    let ca = world.running.ca_file.clone();
    let url = world.running.url("localhost");
    let dana = Clients { ca, token: world.token_of("user:dana").await };
    let refused =
        dana.cluster(&url).finalize_upgrade(v1::Empty {}).await.expect_err("no administrator");
    assert_eq!(refused.code(), Code::PermissionDenied);
    let mut admin = Clients { token: world.admin_token(), ..dana }.admin(&url);
    let from = admin.cluster_status(v1::Empty {}).await.expect("told").into_inner().last_event;
    let events = admin.list_events(v1::ListEventsRequest { from, follow: false }).await;
    let last = events.expect("listed").into_inner().message().await.expect("read").expect("one");
    assert!(
        last.kind == "command_refused" && last.payload_json.contains("finalize upgrade"),
        "{last:?}"
    );
}

const HOUR_MICROS: i64 = 3_600_000_000;

#[tokio::test(flavor = "multi_thread")]
async fn slow_node_with_a_skewed_clock_is_reported_and_cannot_lead() {
    let mut three = Three::new().await;
    let urls = three.urls();
    let clients = three.clients.clone();
    let lead =
        async || clients.cluster(&urls[0]).transfer_leadership(v1::NodeRequest { id: 2 }).await;
    // As another node that leads has it.
    let named = |hours: i64| {
        let clients = &clients;
        let url = &urls[2];
        eventually(move || async move {
            let status = clients.admin(url).cluster_status(v1::Empty {}).await.ok()?.into_inner();
            let off =
                status.members.iter().map(|m| (m.clock_ahead_ms as f64 / 3.6e6).round() as i64);
            (![0, 2].contains(&status.leader) && off.eq([0, hours, 0])).then_some(())
        })
    };
    // It starts so, and has the log all the same.
    three.others[0].stop().await;
    three.others[0].clock_offset_us.store(HOUR_MICROS, Ordering::Relaxed);
    three.others[0].start().await.expect("started again");
    named(1).await;
    submit(&mut clients.admin(&urls[1]), policies("// by 2")).await.expect("it passes it on");
    eventually(|| async { lead().await.err().filter(|e| e.message().contains("clock")) }).await;
    // Control: set right, it leads.
    three.others[0].clock_offset_us.store(0, Ordering::Relaxed);
    eventually(|| async { lead().await.ok() }).await;
    eventually(|| async { clients.leader(&urls[2..]).await.filter(|leader| *leader == 2) }).await;
    // It goes wrong while it leads.
    three.others[0].clock_offset_us.store(-HOUR_MICROS, Ordering::Relaxed);
    named(-1).await;
    submit(&mut clients.admin(&urls[1]), policies("// after it")).await.expect("another leads");
}

/// The edges' streams share one connection from their node to the leader.
#[tokio::test(flavor = "multi_thread")]
async fn slow_alone_stalled_edges_do_not_block_config_pushes_to_other_edges() {
    let three = Three::new().await;
    let urls = three.urls();
    let clients = three.clients.clone();
    let join = async |name: &str| {
        let mut config = three.world.node_config(name, v1::NodeKind::Edge).await;
        config.control_plane.clone_from(&urls[1]);
        let identity = writ_node::enroll_or_load(&config).await.expect("enrolled");
        (config, identity)
    };
    let mut stalled = Vec::new();
    for number in 0..6 {
        let (_, identity) = join(&format!("stalled-{number}")).await;
        let channel = identity.channel(&urls[1], writ_node::peer::PeerRole::ControlPlane);
        let hello = v1::edge_to_control::Message::Hello(v1::EdgeHello::default());
        let outgoing = tokio_stream::once(v1::EdgeToControl { message: Some(hello) });
        let outgoing = tokio_stream::StreamExt::chain(outgoing, tokio_stream::pending());
        let mut edge = v1::edge_service_client::EdgeServiceClient::new(channel.expect("a channel"));
        stalled.push(edge.subscribe(outgoing).await.expect("subscribed"));
    }
    let (config, identity) = join("edge-1").await;
    let mut edge = Edge::start(config, identity);
    // More than all buffers between the leader and an edge hold.
    for number in 0..4 {
        let text = format!("// {number} {}", "x".repeat(2_000_000));
        submit(&mut clients.admin(&urls[0]), policies(&text)).await.expect("applied");
        edge.wait_until(|config| config.policies.iter().any(|file| file.text == text)).await;
    }
}
