//! Distributes large queries across workers with `datafusion-distributed`.
//!
//! Workers are processes on other machines that read the lake's bucket and run parts of a plan. They
//! are only an optimization: the lake itself runs any query that they cannot.

pub mod plan_codec;
mod planner;
mod streams;

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use datafusion::error::{DataFusionError, Result};
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion_distributed::grpc::{BoxCloneSyncChannel, create_worker_client};
use datafusion_distributed::{ChannelResolver, GetWorkerInfoRequest, WorkerChannel};
use futures::future::BoxFuture;
use parking_lot::Mutex;
pub(crate) use planner::DistributingPlanner;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint, Identity};
use url::Url;
use writ_lake_store::bucket::BucketReader;
use writ_model::config::EdgeConfig;
use writ_node::config_follower::FollowerHandle;
use writ_node::identity::NodeIdentity;
use writ_node::peer;
use writ_node::peer::{ExpectedPeer, PeerIdentity, PeerRole};

use crate::memory::memory_pool::QueryMemoryPool;
use crate::memory::spill::SpillManager;
use crate::{provider, sql};

/// The default size of the files that one core scans, in bytes.
pub const DEFAULT_SCAN_BYTES_PER_CORE: usize = 16 * 1024 * 1024;
/// The timeout for a worker's health check.
const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for which a worker is skipped after a failed health check.
const UNREACHABLE_WORKER_BACKOFF: Duration = Duration::from_secs(30);
/// The HTTP/2 flow-control windows for one stream and for the connection. The latter is the
/// protocol's maximum.
const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = i32::MAX as u32;
/// The version that workers must have, because plans are not portable between versions.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The configuration of a lake's workers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerPoolConfig {
    /// The `host:port` of each worker.
    pub addresses: Vec<String>,
    /// The size of the files that one core scans, in bytes. A query that reads less than this per
    /// local core runs on the lake.
    pub share_bytes: usize,
}

/// Returns the URL of a worker, or `None` if `address` is not `HOST:PORT`.
pub fn worker_url(address: &str) -> Option<Url> {
    let has_port = writ_node::endpoints::split_host_and_port(address).is_some();
    Url::parse(&format!("https://{address}"))
        .ok()
        .filter(|url| has_port && url.path() == "/" && url.username().is_empty())
}

/// Creates a worker's DataFusion runtime. A plan chooses its own file paths, so it can read only `files`.
pub fn build_worker_runtime(files: &Arc<BucketReader>, spill: PathBuf) -> Result<Arc<RuntimeEnv>> {
    let runtime = sql::build_runtime(
        &QueryMemoryPool::new(sql::QUERY_MEMORY_BYTES_MAX),
        SpillManager::new(Some(spill))?,
    )?;
    runtime.deregister_object_store(ObjectStoreUrl::local_filesystem().as_ref())?;
    provider::register_bucket(&runtime, files)?;
    Ok(runtime)
}

/// The SHA-256 of the key of each enrolled lake and worker, by its name.
type EnrolledKeyDigests = BTreeMap<String, [u8; 32]>;

/// Returns the SHA-256 of the key of each enrolled lake and worker, by name.
pub fn enrolled_key_digests(config: &EdgeConfig) -> EnrolledKeyDigests {
    let lakes = config.nodes.iter().filter(|(_, node)| node.environment.is_none());
    lakes.map(|(name, node)| (name.to_string(), node.key)).collect()
}

/// The addresses and credentials needed to reach the workers. The lake sends them to its SQL
/// process, which has no connection to the control plane.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerRoster {
    team: WorkerPoolConfig,
    certificate_pem: String,
    key_pem: String,
    ca_pem: String,
    keys: EnrolledKeyDigests,
}

impl std::fmt::Debug for WorkerRoster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WorkerRoster").field("team", &self.team).finish_non_exhaustive()
    }
}

impl WorkerRoster {
    /// Calls `on_roster` with the roster now. The returned future calls it again whenever `team`
    /// changes, a certificate is renewed or a node is enrolled or removed (C6).
    pub fn watch_updates<F: Fn(Self) + Send + 'static>(
        mut team: watch::Receiver<WorkerPoolConfig>,
        followed: &FollowerHandle,
        on_roster: F,
    ) -> impl Future<Output = ()> + Send + use<F> {
        let mut identity = followed.identity.clone();
        let mut config = followed.config.clone();

        let mut current =
            Self::from_latest(&team, &identity, enrolled_key_digests(&config.borrow()));
        on_roster(current.clone());

        async move {
            loop {
                // The updates end with the follower. They continue if only `team` has been closed.
                let is_following = tokio::select! {
                    changed = identity.changed() => changed.is_ok(),
                    changed = config.changed() => changed.is_ok(),
                    Ok(()) = team.changed() => true,
                };
                if !is_following {
                    break;
                }

                // A change of the configuration need not affect the roster.
                let latest =
                    Self::from_latest(&team, &identity, enrolled_key_digests(&config.borrow()));
                if latest != current {
                    current = latest;
                    on_roster(current.clone());
                }
            }
        }
    }

    /// Builds a roster from the latest values of `team` and `identity`.
    fn from_latest(
        team: &watch::Receiver<WorkerPoolConfig>,
        identity: &watch::Receiver<Arc<NodeIdentity>>,
        keys: EnrolledKeyDigests,
    ) -> Self {
        let NodeIdentity { certificate_pem, key_pem, ca_pem, .. } = (**identity.borrow()).clone();
        Self { team: team.borrow().clone(), certificate_pem, key_pem, ca_pem, keys }
    }

    /// Returns an empty roster, without the private key, if there are no workers.
    pub fn or_empty_without_workers(self) -> Self {
        if self.team.addresses.is_empty() { Self::default() } else { self }
    }

    /// C6: opens a channel that accepts only a lake certificate with the key enrolled for its name.
    fn open_key_pinned_channel(
        &self,
        url: &Url,
    ) -> Result<Channel, Box<dyn std::error::Error + Send + Sync>> {
        let keys = self.keys.clone();
        let enrolled = move |peer: &PeerIdentity, key: &[u8; 32]| keys.get(&peer.name) == Some(key);
        let expected = ExpectedPeer::require_enrolled(PeerRole::Lake, Arc::new(enrolled));
        let own = Identity::from_pem(&self.certificate_pem, &self.key_pem);
        let endpoint = Endpoint::from_shared(url.to_string())?
            .connect_timeout(HEALTH_CHECK_TIMEOUT)
            .tcp_nodelay(true)
            // All queries share one connection, so a stalled query must not exhaust its window.
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            // A dead machine does not close its connections.
            .http2_keep_alive_interval(HEALTH_CHECK_TIMEOUT)
            .keep_alive_timeout(2 * HEALTH_CHECK_TIMEOUT);
        Ok(peer::configure_tls(endpoint, self.ca_pem.as_bytes(), expected, Some(own))?
            .connect_lazy())
    }
}

/// The connections to the workers, from a lake or from another worker.
#[derive(Debug, Default)]
pub struct WorkerPool(Mutex<WorkerPoolState>);

#[derive(Debug, Default)]
struct WorkerPoolState {
    roster: WorkerRoster,
    channels: HashMap<Url, Channel>,
    /// The time at which each unreachable worker failed its health check.
    unreachable: HashMap<Url, Instant>,
}

impl WorkerPool {
    /// Replaces the roster, and discards all existing connections.
    pub fn set_roster(&self, roster: WorkerRoster) {
        *self.0.lock() = WorkerPoolState { roster, ..WorkerPoolState::default() };
    }

    fn scan_bytes_per_core(&self) -> usize {
        self.0.lock().roster.team.share_bytes.max(1)
    }

    /// Returns the workers that are not marked as unreachable.
    fn reachable_workers(&self) -> Vec<Url> {
        let mut ways = self.0.lock();
        ways.unreachable.retain(|_, since| since.elapsed() < UNREACHABLE_WORKER_BACKOFF);
        let urls = ways.roster.team.addresses.iter().filter_map(|it| worker_url(it));
        urls.filter(|url| !ways.unreachable.contains_key(url)).collect()
    }

    fn client_for_worker(&self, url: &Url) -> Result<Box<dyn WorkerChannel>> {
        let mut ways = self.0.lock();
        let channel = match ways.channels.get(url) {
            Some(channel) => channel.clone(),
            None => ways.roster.open_key_pinned_channel(url).map_err(DataFusionError::External)?,
        };
        ways.channels.insert(url.clone(), channel.clone());
        let client = create_worker_client(BoxCloneSyncChannel::new(channel));
        Ok(Box::new(streams::StreamPerPartition(client)))
    }

    /// Checks a worker's health. Returns the reason if it cannot take work.
    async fn check_health(&self, url: &Url) -> Option<String> {
        let health_check =
            async { self.client_for_worker(url)?.get_worker_info(GetWorkerInfoRequest {}).await };
        match tokio::time::timeout(HEALTH_CHECK_TIMEOUT, health_check).await {
            Ok(Ok(reply)) if reply.version == VERSION => None,
            Ok(Ok(reply)) => Some(format!("it runs version {}, not {VERSION}", reply.version)),
            Ok(Err(error)) => {
                tracing::debug!(%error, "worker health check failed");
                Some("it cannot be reached, or it or this node is not enrolled".to_owned())
            }
            Err(_) => Some("it does not answer".to_owned()),
        }
    }

    /// Checks each worker, and returns those that fail. They are skipped for a while.
    async fn probe_and_mark_unreachable(&self, urls: &[Url]) -> Vec<Url> {
        let faults = futures::future::join_all(urls.iter().map(|url| self.check_health(url))).await;
        let mut ways = self.0.lock();
        let lost = urls.iter().zip(faults).filter_map(|(url, why)| Some((url, why?)));
        let lost = lost.map(|(url, why)| {
            tracing::warn!(
                worker = url.authority(),
                why,
                "a worker is unavailable; using the other workers"
            );
            ways.channels.remove(url);
            ways.unreachable.insert(url.clone(), Instant::now());
            url.clone()
        });
        lost.collect()
    }
}

/// Adapts the worker connections to `datafusion-distributed`.
pub struct WorkerChannelResolver(pub Arc<WorkerPool>);

impl ChannelResolver for WorkerChannelResolver {
    fn get_worker_client_for_url<'a: 'future, 'b: 'future, 'future>(
        &'a self,
        url: &'b Url,
    ) -> BoxFuture<'future, Result<Box<dyn WorkerChannel>>> {
        Box::pin(std::future::ready(self.connect(url)))
    }
}

impl WorkerChannelResolver {
    fn connect(&self, url: &Url) -> Result<Box<dyn WorkerChannel>> {
        // A channel connects only while a request is waiting. This health check outlasts a query
        // that ends early, which would otherwise leave a half-finished handshake for the next query
        // to fail on.
        let workers = Arc::clone(&self.0);
        let to = url.clone();
        tokio::spawn(async move { workers.check_health(&to).await });
        self.0.client_for_worker(url)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_address_must_be_host_and_port() {
        for right in ["worker-1.example.org:7406", "10.0.0.7:443", "[::1]:7406"] {
            worker_url(right).expect(right);
        }
        for wrong in ["", "worker", "https://worker:7406", "worker:x", "a:b@worker:7406", "w/x:1"] {
            assert_eq!(worker_url(wrong), None);
        }
    }
}
