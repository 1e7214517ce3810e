//! The composition root: the only place that opens listeners, files and clocks.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use openraft::type_config::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::transport::Server;
use writ_control_core::{ActorName, Command, GROUP_ADMINS};
use writ_model::config::PolicyFile;
use writ_model::ids::IdError;
use writ_model::{DurationMs, EventSeq, Principal, PrincipalId, Timestamp};
use writ_proto::node::{Clock, private_directory};
use writ_proto::token::{Audience, TokenError};

use crate::admin::Admin;
use crate::ca::{CaError, Presented, Subject};
use crate::cluster::Cluster;
use crate::edges::Edges;
use crate::expiry::expire;
use crate::fleet::Fleet;
use crate::keys::{Keys, write_private};
use crate::leader::{Leader, PolicyPort, SubmitError};
use crate::lines::Lines;
use crate::member::Member;
use crate::nodes::Nodes;
use crate::push::Publisher;
use crate::raft::{Durability, Raft, Replication, Store, StoreError, Threads};
use crate::relay::Relay;
use crate::ship::{Recording, Shipper, Stream};
use crate::tokens::sign;
use crate::visible::Visible;
use crate::{backup, double, message_size, raft, revocations, server};

pub use crate::keys::KeysError;
pub use crate::tokens::TOKEN_VALID_MAX;

/// How long a token lasts where nobody says.
pub const TOKEN_VALID: DurationMs = DurationMs::from_seconds(12 * 60 * 60);
/// How often an idle connection is checked.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// How long open streams have to end at a shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// How often this process gives itself a new certificate, of those that last for [`OWN_CERTIFICATE_VALID`](crate::ca::OWN_CERTIFICATE_VALID).
const OWN_CERTIFICATE_EVERY: DurationMs = DurationMs::from_seconds(8 * 60 * 60);
/// How often it looks whether it is time: a machine that slept wakes with a timer that still waits, and a certificate that ended.
const OWN_CERTIFICATE_LOOK: Duration = Duration::from_secs(10);
const ADMIN: &str = "user:admin";

/// Fills a buffer with random bytes.
pub type Random = Arc<dyn Fn(&mut [u8]) + Send + Sync>;

/// Where and how to run.
#[derive(Debug, Clone)]
pub struct Config {
    /// This node's number in the cluster, from 1.
    pub node_id: u64,
    /// Everything that is kept.
    pub data_dir: PathBuf,
    /// Where to listen; port 0 takes a free one.
    pub listen: SocketAddr,
    /// Names and addresses that clients use, for the certificate.
    pub host_names: Vec<String>,
    /// `host:port` of the lake that events are shipped to; `None`: nowhere.
    pub lake_ingest: Option<String>,
    /// How long a token lasts where nobody says, in milliseconds.
    pub token_valid: DurationMs,
}

impl Config {
    /// Where the other nodes of the control plane reach this one, which listens at `bound`.
    fn address(&self, bound: SocketAddr) -> String {
        let host = self.host_names.first().map_or("localhost", String::as_str);
        format!("{host}:{}", bound.port())
    }

    /// One node on loopback with its data under `data_dir`.
    #[must_use]
    pub fn loopback(data_dir: PathBuf, port: u16) -> Self {
        Self {
            node_id: 1,
            data_dir,
            listen: SocketAddr::from(([127, 0, 0, 1], port)),
            host_names: vec!["localhost".to_owned(), "127.0.0.1".to_owned()],
            lake_ingest: None,
            token_valid: TOKEN_VALID,
        }
    }
}

/// What the outside supplies.
#[derive(Clone)]
pub struct Ports {
    /// The current time.
    pub clock: Clock,
    /// Random bytes.
    pub random: Random,
    /// Says whether a policy set compiles, and where not.
    pub check_policies: PolicyPort,
    /// C3: only tests that look for what is lost want anything but [`Durability::Synced`].
    pub durability: Durability,
}

impl Ports {
    /// What a real control plane uses: the system's clock and randomness, and the policy compiler.
    #[must_use]
    pub fn standard() -> Self {
        Self::system(compiles)
    }

    /// The system's clock and randomness, with another check of policies.
    #[must_use]
    pub fn system(
        check_policies: impl Fn(&[PolicyFile]) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        let clock = || {
            let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            Timestamp(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
        };
        Self {
            clock: Arc::new(clock),
            random: Arc::new(|bytes: &mut [u8]| rand::RngCore::fill_bytes(&mut rand::rng(), bytes)),
            check_policies: Arc::new(check_policies),
            durability: Durability::Synced,
        }
    }
}

/// Whether a policy set compiles, and where not.
pub fn compiles(files: &[PolicyFile]) -> Result<(), String> {
    writ_policy::Policies::compile(&writ_policy::with_default_pack(files))
        .map(|_| ())
        .map_err(|e| e.to_string())
}

/// Makes ids and secrets.
#[derive(Clone)]
pub(crate) struct Ids {
    pub(crate) random: Random,
}

impl Ids {
    /// `prefix-` and a ULID: sorts by time, unique without asking anyone.
    pub(crate) fn fresh(&self, prefix: &str, now: Timestamp) -> String {
        let mut bytes = [0; 16];
        (self.random)(&mut bytes);
        let millis = u64::try_from(now.0 / 1_000).unwrap_or(0);
        let ulid = ulid::Ulid::from_parts(millis, u128::from_be_bytes(bytes));
        format!("{prefix}-{}", ulid.to_string().to_lowercase())
    }

    /// `prefix-` and 256 random bits.
    pub(crate) fn secret(&self, prefix: &str) -> String {
        let mut bytes = [0; 32];
        (self.random)(&mut bytes);
        format!("{prefix}-{}", hex::encode(bytes))
    }
}

/// Why the control plane does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The port is taken, or the address is not ours.
    #[error(
        "cannot listen on {address}: {source}; stop what uses the port, or set another `listen`"
    )]
    Listen {
        /// Where.
        address: SocketAddr,
        /// Why not.
        source: io::Error,
    },
    /// A directory or file.
    #[error("{path}: {source}")]
    File {
        /// Which.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
    /// The store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A key file.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// A certificate.
    #[error(transparent)]
    Ca(#[from] CaError),
    /// The administrator's token.
    #[error("the administrator's token cannot be signed: {0}")]
    Token(#[from] TokenError),
    /// A name in the first state is not one.
    #[error(transparent)]
    Name(#[from] IdError),
    /// The log does not replay.
    #[error("the event log does not replay: {0}; restore it from a backup")]
    Replay(io::Error),
    /// The log is a newer version's. Nothing is wrong with it, and nothing was changed.
    #[error("this version of Writ is too old for its data: {0}")]
    TooOld(io::Error),
    /// The replicated log does not come up.
    #[error("the replicated log does not start: {0}")]
    Raft(String),
    /// The first state could not be made.
    #[error("the first state could not be made: {0}")]
    Bootstrap(#[from] SubmitError),
    /// The keys on disk are not those that the log names.
    #[error("the keys under {0} are not those of the log; restore both from one backup")]
    ForeignKeys(PathBuf),
    /// Its votes are lost with its log.
    #[error(
        "the log in {0} is gone, and with it what this node promised to others; move the directory away, then restore a backup, or let the \
         machine join the control plane as a new node with `writ cluster join`"
    )]
    Forgetful(PathBuf),
    /// Some of its data may be missing.
    #[error("a restore into {0} did not end; run `writ cluster restore` again, then start")]
    Unrestored(PathBuf),
}

/// A running control plane.
pub struct Running {
    /// Where it listens.
    pub address: SocketAddr,
    /// The CA's certificate, PEM.
    pub ca_file: PathBuf,
    /// A token for `user:admin`, from the first start.
    pub admin_token_file: PathBuf,
    raft: Raft,
    closed: watch::Receiver<()>,
    stop: CancellationToken,
    tasks: TaskTracker,
    _threads: Threads,
}

impl fmt::Debug for Running {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Running").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Running {
    /// `https://localhost:port`-like URL under the first host name that clients use.
    #[must_use]
    pub fn url(&self, host: &str) -> String {
        format!("https://{host}:{}", self.address.port())
    }

    /// Returns when the control plane has stopped, by itself or by [`Running::shutdown`].
    pub async fn wait(&self) {
        self.stop.cancelled().await;
    }

    /// Stops in order: no new connections, streams end, the log closes.
    pub async fn shutdown(self) {
        self.stop.cancel();
        self.tasks.close();
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::warn!("some tasks did not end in time");
        }
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "the replicated log did not stop in order");
        }
        drop(self.raft);
        // The store's lock is free once its last user is gone; then the same process may start again.
        let mut closed = self.closed;
        let closed = async { while closed.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, closed).await;
    }
}

/// Makes the first state where there is none, and writes the files that people start from.
async fn bootstrap(
    config: &Config,
    keys: &Keys,
    ids: &Ids,
    leader: &Leader,
) -> Result<(PathBuf, PathBuf), StartError> {
    let admin: PrincipalId = ADMIN.parse()?;
    let first = leader.state().last.0 == 0 && leader.standing().borrow().is_alone();
    if first {
        let group = GROUP_ADMINS.parse()?;
        let principal = Principal {
            id: admin.clone(),
            display_name: "Administrator".to_owned(),
            groups: [group].into(),
            on_behalf_of: None,
            disabled: false,
            token_generation: 0,
        };
        let command = Command::Bootstrap {
            cluster: ids.fresh("writ", leader.now()),
            admin: principal,
            token_key: keys.token.token_key(),
        };
        leader.submit(ActorName::System, command).await?;
    }
    // One that has just joined has no log yet.
    let state = leader.state();
    if state.last.0 > 0 && !state.token_keys.contains(&keys.token.token_key()) {
        return Err(StartError::ForeignKeys(config.data_dir.join("keys")));
    }
    let admin_token_file = config.data_dir.join("admin.token");
    // C6: the first administrator's way in. Later ones are invited, which is in the log.
    if first && let Ok(admin) = leader.state().actor(&admin) {
        let times = (leader.now(), leader.now().plus(config.token_valid.min(TOKEN_VALID_MAX)));
        let token = sign((keys, ids), &admin, Audience::ControlPlane, times)?;
        write_private(&admin_token_file, token.as_bytes())?;
    }
    let ca_file = config.data_dir.join("ca.pem");
    // Clients read it at any moment, and would find it empty while it is written.
    if !std::fs::read_to_string(&ca_file).is_ok_and(|there| there == keys.ca.pem()) {
        std::fs::write(&ca_file, keys.ca.pem())
            .map_err(|source| StartError::File { path: ca_file.clone(), source })?;
    }
    Ok((ca_file, admin_token_file))
}

/// Starts everything; returns once it answers.
pub async fn start(config: Config, ports: Ports) -> Result<Running, StartError> {
    // Another part of this process may have been first: the same provider then.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let dir = config.data_dir.clone();
    if backup::is_unfinished(&dir) {
        return Err(StartError::Unrestored(dir));
    }
    private_directory(&dir).map_err(|source| StartError::File { path: dir, source })?;
    // The port first: a second control plane must not touch anything.
    let listen = |source| StartError::Listen { address: config.listen, source };
    let listener = TcpListener::bind(config.listen).await.map_err(listen)?;
    let address = listener.local_addr().map_err(listen)?;
    let store = Arc::new(Store::open(&config.data_dir.join("raft"), ports.durability)?);
    let now = (ports.clock)();
    let keys = Arc::new(Keys::load_or_make(&config.data_dir.join("keys"), now, &ports.random)?);
    let ids = Ids { random: Arc::clone(&ports.random) };
    let own = Member::load_or_begin(&config.data_dir, &store, config.node_id, &ids)?;
    let nodes = Nodes { keys: Arc::clone(&keys), clock: ports.clock.clone(), own };
    let threads = Threads::new()?;
    let log = raft::start(Arc::clone(&store), nodes.clone(), config.address(address));
    let node = threads.run(log).await?;
    let (raft, unchecked) = (node.raft.clone(), node.unchecked);
    let leader = Arc::new(Leader::start(node, ports.clock.clone(), ports.check_policies));
    let (ca_file, admin_token_file) = bootstrap(&config, &keys, &ids, &leader).await?;
    let stop = CancellationToken::new();
    let parts = Parts {
        config,
        keys,
        ids,
        nodes,
        leader,
        store,
        clock: ports.clock,
        stop,
        tasks: TaskTracker::new(),
        recording: watch::Sender::new(Recording::default()),
    };
    parts.serve(listener)?;
    parts.keep_going();
    parts.check_log(unchecked);
    tracing::info!(%address, "the control plane answers");
    let Parts { store, stop, tasks, .. } = parts;
    let closed = store.closed();
    Ok(Running { address, ca_file, admin_token_file, raft, closed, stop, tasks, _threads: threads })
}

struct Parts {
    config: Config,
    keys: Arc<Keys>,
    ids: Ids,
    nodes: Nodes,
    leader: Arc<Leader>,
    store: Arc<Store>,
    clock: Clock,
    stop: CancellationToken,
    tasks: TaskTracker,
    recording: watch::Sender<Recording>,
}

impl Parts {
    /// Runs `task` until it ends or everything stops.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                () = task => {}
                () = stop.cancelled() => {}
            }
        });
    }

    fn serve(&self, listener: TcpListener) -> Result<(), StartError> {
        let subject = Subject::ControlPlane(self.nodes.own.id);
        let own = self.keys.ca.own(&subject, &self.config.host_names, (self.clock)())?;
        let presented = Arc::new(Presented::new(own)?);
        let tls = server::tls(&self.keys.ca, Arc::clone(&presented))?;
        let strangers = server::strangers();
        let incoming = server::incoming(listener, tls, Arc::clone(&strangers), self.stop.clone());
        let edges = self.edges();
        let (fleet, lines) = (Arc::clone(&edges.fleet), Arc::clone(&edges.lines));
        let admin = Admin {
            leader: Arc::clone(&self.leader),
            keys: Arc::clone(&self.keys),
            fleet,
            lines,
            store: Arc::clone(&self.store),
            ids: self.ids.clone(),
            token_valid: self.config.token_valid,
            visible: Visible::default(),
            recording: self.recording.subscribe(),
            readers: Arc::default(),
            stop: self.stop.clone(),
        };
        let relay = Arc::new(Relay {
            nodes: self.nodes.clone(),
            raft: self.leader.raft().clone(),
            standing: self.leader.standing(),
            state: self.leader.watch(),
            ids: self.ids.clone(),
            open: Mutex::default(),
            caught_up: AtomicU64::default(),
            stop: self.stop.clone(),
        });
        let leader = Arc::clone(&self.leader);
        let people = message_size::of_people(admin, leader, strangers, Arc::clone(&relay));
        let process = self.ids.secret("process").into_bytes();
        self.find_double(process.clone());
        let server = Server::builder()
            .http2_keepalive_interval(Some(KEEP_ALIVE))
            .add_service(message_size::of_nodes(edges, Arc::clone(&relay)))
            .add_service(people)
            .add_service(message_size::of_cluster(self.cluster(), relay))
            .add_service(message_size::of_copies(self.replication(process)));
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            let stopped = stop.clone().cancelled_owned();
            if let Err(error) = server.serve_with_incoming_shutdown(incoming, stopped).await {
                tracing::error!(%error, "the listener ended");
            }
            stop.cancel();
        });
        self.renew_own(presented, subject);
        Ok(())
    }

    /// The nodes' side, with what tells them of changes running.
    fn edges(&self) -> Edges {
        let fleet = Arc::new(Fleet::default());
        let lines = Arc::new(Lines::new(u64::try_from((self.clock)().0).unwrap_or(0)));
        let publisher = Arc::new(Publisher::new(Arc::clone(&self.keys)));
        self.spawn(Arc::clone(&publisher).run(self.leader.watch()));
        self.spawn(revocations::tell(self.leader.watch(), Arc::clone(&fleet), Arc::clone(&lines)));
        Edges {
            leader: Arc::clone(&self.leader),
            keys: Arc::clone(&self.keys),
            fleet,
            lines,
            publisher,
            store: Arc::clone(&self.store),
            own_host_names: self.config.host_names.clone(),
            ids: self.ids.clone(),
            stop: self.stop.clone(),
        }
    }

    fn cluster(&self) -> Cluster {
        Cluster {
            leader: Arc::clone(&self.leader),
            keys: Arc::clone(&self.keys),
            ids: self.ids.clone(),
            own: self.nodes.own.clone(),
            data_dir: self.config.data_dir.clone(),
        }
    }

    fn replication(&self, process: Vec<u8>) -> Replication {
        Replication {
            raft: self.leader.raft().clone(),
            store: Arc::clone(&self.store),
            own: self.nodes.own.clone(),
            state: self.leader.watch(),
            contact: self.leader.contact().clone(),
            clock: self.clock.clone(),
            process,
        }
    }

    /// C3: two that vote as one node may acknowledge what is lost.
    fn find_double(&self, process: Vec<u8>) {
        let (leader, nodes, stop) =
            (Arc::clone(&self.leader), self.nodes.clone(), self.stop.clone());
        self.spawn(async move {
            let address = double::find(&leader, &nodes, &process).await;
            let id = nodes.own.id;
            tracing::error!(%address, "another process is there as node {id}; stopping. If this is a copy of its disk, let the machine join anew");
            stop.cancel();
        });
    }

    fn renew_own(&self, presented: Arc<Presented>, subject: Subject) {
        let (keys, clock) = (Arc::clone(&self.keys), self.clock.clone());
        let host_names = self.config.host_names.clone();
        let mut renew_at = clock().plus(OWN_CERTIFICATE_EVERY);
        self.spawn(async move {
            loop {
                tokio::time::sleep(OWN_CERTIFICATE_LOOK).await;
                let now = clock();
                if now < renew_at {
                    continue;
                }
                renew_at = now.plus(OWN_CERTIFICATE_EVERY);
                let own = keys.ca.own(&subject, &host_names, now);
                if let Err(error) = own.and_then(|own| presented.replace(own)) {
                    tracing::error!(%error, "our own certificate could not be renewed");
                }
            }
        });
    }

    /// Looks through what the start did not read. C1: whoever altered it must not go unnoticed.
    fn check_log(&self, end: EventSeq) {
        let (store, stop) = (Arc::clone(&self.store), self.stop.clone());
        self.spawn(async move {
            if let Err(error) = raft::check(store, end).await {
                let _stops = stop.drop_guard();
                tracing::error!(%error, "the event log is not as it was written; stopping. Restore it from a backup");
            }
        });
    }

    /// Everything that goes on beside requests.
    fn keep_going(&self) {
        let leader = Arc::clone(&self.leader);
        self.spawn(expire(leader));
        let (raft, stop) = (self.leader.raft().clone(), self.stop.clone());
        self.spawn(async move {
            // C3: a log that cannot write must not look as if it could. However it ends, by a panic too, the node ends with it.
            let _stops = stop.drop_guard();
            let mut metrics = raft.metrics();
            loop {
                let failure = metrics.borrow_and_update().running_state.clone().err();
                if let Some(error) = failure {
                    return tracing::error!(%error, "the replicated log failed; stopping");
                }
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        });
        let Some(lake) = self.config.lake_ingest.clone() else { return };
        let shipper = Shipper {
            nodes: self.nodes.clone(),
            lake,
            store: Arc::clone(&self.store),
            leader: Arc::clone(&self.leader),
            recording: self.recording.clone(),
            stream: Stream::kept(&self.store),
            foreign: BTreeMap::new(),
        };
        self.spawn(shipper.run());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_standard_check_is_the_compilers() {
        assert_eq!(compiles(&writ_policy::default_pack()), Ok(()));
        let file = PolicyFile { name: "mine.cedar".to_owned(), text: "permit (".to_owned() };
        let problem = compiles(&[file]).expect_err("does not parse");
        assert!(problem.contains("mine.cedar"), "{problem}");
    }
}
