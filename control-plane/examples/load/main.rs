//! Measures the command throughput, CPU cost and startup time of a control plane with a large
//! state. Run by `loadtest/run control-plane`.

use std::error::Error;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command as Process, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use tonic::Request;
use tonic::metadata::MetadataValue;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};
use writ_control_core::{ActorName, Command, Event, Submission, approvals, chain_events};
use writ_control_plane::app::{ControlPlaneConfig, ControlPlanePorts, start};
use writ_control_plane::raft::{
    Durability, EventBatch, EventStateMachine, LogStore, Raft, RaftStore,
};
use writ_model::Timestamp;
use writ_node::peer::PeerRole;
use writ_node::{NodeConfig, enroll_or_load};
use writ_proto::v1;
use writ_proto::v1::admin_service_client::AdminServiceClient;
use writ_proto::v1::command::Command as Order;
use writ_proto::v1::edge_service_client::EdgeServiceClient;

mod etcd;
#[path = "../joining/mod.rs"]
mod joining;
mod single_node;

use single_node::SingleNodeNetwork;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// The same allocator as `writ`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const CLIENTS: u64 = 64;
const PRINCIPALS: u64 = 10_000;
const COLUMNS: u64 = 200_000;
/// The number of cancelled approval requests, which are created before the pending ones.
const ENDED: u64 = 600;
const WAITING: u64 = 900;
const LONG_LOG_EVENTS: u64 = 1_000_000;
/// How long each kind of command is measured.
const MEASURED: Duration = Duration::from_secs(10);
/// The number of events per Raft entry in the long log.
const ENTRY_EVENTS: usize = 5_000;

/// A control plane in its own process, so that its CPU time is separate from the clients'.
struct ControlPlaneProcess {
    process: Child,
    url: String,
    startup_time: Duration,
}

impl ControlPlaneProcess {
    /// Starts the process. A `port` of 0 selects a free port.
    fn start(dir: &Path, port: u16) -> Result<Self> {
        let begun = Instant::now();
        let mut process = Process::new(std::env::current_exe()?)
            .arg("serve")
            .arg(dir)
            .arg(port.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let output = process.stdout.take().ok_or("no output")?;
        let mut url = String::new();
        BufReader::new(output).read_line(&mut url)?;
        let url = url.trim().to_owned();
        Ok(Self { process, url, startup_time: begun.elapsed() })
    }

    /// Stops the process by closing its stdin.
    fn stop(mut self) -> Result<()> {
        drop(self.process.stdin.take());
        self.process.wait()?;
        Ok(())
    }

    /// Returns the process's user and system CPU time: fields 14 and 15 of its `stat`, which count
    /// hundredths of a second.
    fn cpu_time(&self) -> Result<Duration> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.process.id()))?;
        let fields = stat.rsplit_once(')').ok_or("a stat line")?.1.split_whitespace();
        let ticks =
            fields.skip(11).take(2).map(str::parse::<u64>).sum::<std::result::Result<u64, _>>()?;
        Ok(Duration::from_millis(ticks * 10))
    }
}

async fn serve(dir: &Path, port: u16) -> Result<()> {
    let running =
        start(ControlPlaneConfig::loopback(dir.to_owned(), port), ControlPlanePorts::production())
            .await?;
    println!("{}", running.url("localhost"));
    let ended = || std::io::stdin().lines().for_each(drop);
    tokio::task::spawn_blocking(ended).await?;
    running.shutdown().await;
    Ok(())
}

/// An admin client with its own connection.
#[derive(Clone)]
struct LoadClient {
    channel: Channel,
    admin: AdminServiceClient<Channel>,
    token: MetadataValue<tonic::metadata::Ascii>,
}

impl LoadClient {
    fn new(dir: &Path, url: &str) -> Result<Self> {
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(std::fs::read(dir.join("ca.pem"))?));
        let channel = Endpoint::from_shared(url.to_owned())?.tls_config(tls)?.connect_lazy();
        let token =
            format!("Bearer {}", std::fs::read_to_string(dir.join("admin.token"))?).parse()?;
        Ok(Self { admin: AdminServiceClient::new(channel.clone()), channel, token })
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("authorization", self.token.clone());
        request
    }

    async fn submit_command(&mut self, order: Order) -> Result<()> {
        let request = self.request(v1::Command { command: Some(order) });
        self.admin.submit(request).await?;
        Ok(())
    }

    async fn last_event(&mut self) -> Result<u64> {
        let request = self.request(v1::Empty {});
        Ok(self.admin.cluster_status(request).await?.into_inner().last_event)
    }
}

fn set_groups(person: u64, groups: &[&str]) -> Order {
    let groups = groups.iter().map(|group| (*group).to_owned()).collect();
    Order::SetGroups(v1::SetGroups { id: format!("user:p{person}"), groups })
}

fn add_user(person: u64) -> Order {
    let principal = v1::Principal {
        id: format!("user:p{person}"),
        display_name: format!("Person {person}"),
        groups: vec!["developers".to_owned()],
        ..v1::Principal::default()
    };
    Order::AddPrincipal(v1::AddPrincipal { principal: Some(principal) })
}

/// Submits `order(n)` for every `n` below `count`, spread across the clients.
async fn submit_all(
    clients: &[LoadClient],
    count: u64,
    order: impl Fn(u64) -> Order,
) -> Result<()> {
    let next = AtomicU64::new(0);
    let next = &next;
    let order = &order;
    let work = clients.iter().cloned().map(|mut client| async move {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= count {
                return Result::Ok(());
            }
            client.submit_command(order(number)).await?;
        }
    });
    try_join_all(work).await.map(drop)
}

/// Adds a database, enrols an edge and reports the database's classified columns. Returns the
/// edge's client.
async fn populate_edge(
    dir: &Path,
    url: &str,
    client: &mut LoadClient,
) -> Result<EdgeServiceClient<Channel>> {
    let environment = v1::Environment {
        name: "prod".into(),
        staleness_max_ms: 3_600_000,
        when_stale: v1::WhenStale::Refuse.into(),
        protected: Some(true),
        console_connect: None,
        console_query: false,
        logins: None,
    };
    client
        .submit_command(Order::AddEnvironment(v1::AddEnvironment {
            environment: Some(environment),
        }))
        .await?;

    let database = v1::Database {
        no_roles: true,
        name: "shop".into(),
        environment: "prod".into(),
        engine: "postgresql".into(),
        host: "127.0.0.1".into(),
        port: 5432,
        dbname: "shop".into(),
        credential: Some(v1::CredentialRef { from: Some(v1::credential_ref::From::None(true)) }),
        tls: v1::UpstreamTls::Disable.into(),
        ..v1::Database::default()
    };
    client.submit_command(Order::AddDatabase(v1::AddDatabase { database: Some(database) })).await?;

    let request = client.request(v1::IssueJoinTokenRequest {
        kind: v1::NodeKind::Edge.into(),
        environment: "prod".into(),
        ..v1::IssueJoinTokenRequest::default()
    });
    let join_token = client.admin.issue_join_token(request).await?.into_inner().join_token;
    let node = NodeConfig {
        kind: v1::NodeKind::Edge,
        name: "edge-1".into(),
        environment: Some("prod".parse()?),
        host_names: vec!["localhost".into()],
        control_plane: url.to_owned(),
        ca_file: dir.join("ca.pem"),
        join_token: Some(join_token),
        data_dir: dir.join("edge-1"),
        key_files: writ_node::KeyFiles::PLAIN,
    };

    let channel = enroll_or_load(&node).await?.channel(url, PeerRole::ControlPlane)?;
    let mut edge = EdgeServiceClient::new(channel).max_encoding_message_size(usize::MAX);

    let columns = (0..COLUMNS).map(classified_column).collect();
    let classification = Some(v1::DatabaseClassification { database: "shop".into(), columns });
    edge.report_classification(v1::ReportClassificationRequest {
        classification,
        difference: None,
    })
    .await?;

    Ok(edge)
}

fn classified_column(number: u64) -> v1::ColumnClassification {
    v1::ColumnClassification {
        untrusted: false,
        schema: "public".into(),
        relation: format!("table_{}", number / 100),
        column: format!("column_{}", number % 100),
        tag: if number.is_multiple_of(10) { "pii.email".into() } else { String::new() },
        other_tags: Vec::new(),
        filled_from: Vec::new(),
        position: 0,
        type_category: String::new(),
        harmless_keys: Vec::new(),
        confidence_percent: 95,
        reason: "its name, and 50 of 50 values".into(),
        source: v1::ClassificationSource::Detected.into(),
    }
}

async fn populate_approvals(edge: &mut EdgeServiceClient<Channel>) -> Result<()> {
    for number in 0..ENDED + WAITING {
        let key = format!("st-{number}");
        let ticket = edge.request_approval(v1::ApprovalRequest {
            idempotency_key: key.clone(),
            principal: format!("user:p{number}"),
            session: format!("s-{number}"),
            environment: "prod".into(),
            database: "shop".into(),
            statement_text: format!("DELETE FROM orders WHERE customer = {number}"),
            approvers: vec!["dba".into()],
            quorum: 1,
            timeout_ms: 24 * 3_600_000,
            reason: "changes many rows".into(),
            rules: vec!["default.hold".into()],
            binding_digest: vec![3; 32],
            ..v1::ApprovalRequest::default()
        });

        let id = ticket.await?.into_inner().id;
        if number < ENDED {
            let reason = "given up".to_owned();
            let cancel = v1::CancelApprovalRequest { id, reason, idempotency_key: key };
            edge.cancel_approval(cancel).await?;
        }
    }
    Ok(())
}

async fn measure(
    name: &str,
    plane: &ControlPlaneProcess,
    clients: &[LoadClient],
    order: impl Fn(u64) -> Order,
) -> Result<()> {
    let mut observer = clients[0].clone();
    let number = AtomicU64::new(0);
    let events = observer.last_event().await?;
    let cpu = plane.cpu_time()?;
    let begun = Instant::now();

    let number = &number;
    let order = &order;
    let work = clients.iter().cloned().map(|mut client| async move {
        while begun.elapsed() < MEASURED {
            client.submit_command(order(number.fetch_add(1, Ordering::Relaxed))).await?;
        }
        Result::Ok(())
    });
    try_join_all(work).await?;

    let took = begun.elapsed().as_secs_f64();
    let cpu = plane.cpu_time()? - cpu;
    let events = (observer.last_event().await? - events) as f64;
    let each = cpu.as_secs_f64() * 1_000.0 / events;
    println!("| {name}, {} clients | {:.0} | {each:.2} |", clients.len(), events / took);
    Ok(())
}

/// Grows the log of a stopped control plane to `LONG_LOG_EVENTS` events, by writing through its
/// Raft log.
async fn grow_log(dir: &Path) -> Result<()> {
    let store = Arc::new(RaftStore::open(&dir.join("raft"), Durability::Synced)?);
    let machine = EventStateMachine::open(Arc::clone(&store))?;
    let state = machine.watch_state();
    let settings = Arc::new(openraft::Config::default().validate()?);
    let raft = Raft::new(1, settings, SingleNodeNetwork, LogStore::new(store), machine).await?;
    raft.wait(Some(Duration::from_secs(60))).current_leader(1, "leads").await?;

    let submission = Submission {
        actor: ActorName::System,
        at: Timestamp(1),
        command: Command::Approvals(approvals::ApprovalCommand::ExpireDue),
    };
    while state.borrow().last.0 < LONG_LOG_EVENTS {
        let now = Arc::clone(&state.borrow());
        let event = |number| {
            let id = format!("user:p{}", number % PRINCIPALS).parse()?;
            let groups = now.groups.iter().take(usize::from(number % 2 == 0)).cloned().collect();
            Result::Ok(Event::PrincipalGroupsSet { id, groups })
        };
        let numbers = now.last.0..now.last.0 + ENTRY_EVENTS as u64;
        let events = chain_events(&now, &submission, numbers.map(event).collect::<Result<_>>()?)?;
        raft.client_write(EventBatch::new(now.last, events)).await?;
    }

    raft.shutdown().await?;
    Ok(())
}

/// Fills a new control plane with a large state, and returns the clients.
async fn populate_state(dir: &Path, plane: &ControlPlaneProcess) -> Result<Vec<LoadClient>> {
    let clients: Vec<LoadClient> =
        (0..CLIENTS).map(|_| LoadClient::new(dir, &plane.url)).collect::<Result<_>>()?;
    submit_all(&clients, PRINCIPALS, add_user).await?;
    let mut edge = populate_edge(dir, &plane.url, &mut clients[0].clone()).await?;
    populate_approvals(&mut edge).await?;
    Ok(clients)
}

async fn run() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let plane = ControlPlaneProcess::start(dir, 0)?;
    let clients = populate_state(dir, &plane).await?;

    println!("| commands | events a second | ms of CPU an event |\n|---|---|---|");
    let change = |number: u64| match number / PRINCIPALS % 2 {
        0 => set_groups(number % PRINCIPALS, &["developers", "dba"]),
        _ => set_groups(number % PRINCIPALS, &["developers"]),
    };
    let auditor = |number: u64| set_groups(number % PRINCIPALS, &["auditors"]);
    measure("groups of people", &plane, &clients[..1], auditor).await?;
    measure("groups of people", &plane, &clients, change).await?;
    measure("new people", &plane, &clients, |number| add_user(PRINCIPALS + number)).await?;

    let cpu = plane.cpu_time()?;
    tokio::time::sleep(MEASURED).await;
    let idle = (plane.cpu_time()? - cpu).as_secs_f64() / MEASURED.as_secs_f64();
    println!("\nIdle: {:.1} % of a processor.", idle * 100.0);
    plane.stop()?;

    grow_log(dir).await?;
    for start in ["the first", "the second"] {
        let plane = ControlPlaneProcess::start(dir, 0)?;
        println!(
            "{start} start with {LONG_LOG_EVENTS} events: {:.1} s",
            plane.startup_time.as_secs_f64()
        );
        plane.stop()?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", dir, port] => serve(Path::new(dir), port.parse()?).await,
        ["etcd"] => etcd::compare_write_latency().await,
        [] => run().await,
        _ => Err("usage: load [etcd]".into()),
    }
}
