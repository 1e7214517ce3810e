//! The lake's list of workers. A worker is on it for as long as it keeps announcing itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use writ_audit::CheckpointKeys;
use writ_lake_query::workers::{WorkerPoolConfig, enrolled_key_digests, worker_url};
use writ_model::config::EdgeConfig;
use writ_node::peer::PeerRole;
use writ_proto::v1;
use writ_proto::v1::worker_registry_service_server::WorkerRegistryService;

/// The interval between a worker's announcements.
pub(crate) const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(3);
/// The time after its last announcement at which a worker is dropped.
pub(crate) const ANNOUNCEMENT_TTL: Duration = Duration::from_secs(20);

/// The workers of one lake.
pub(crate) struct WorkerRegistry {
    /// The lake's checkpoint key, or `None` if it has no bucket for workers to read.
    bucket_key: Option<CheckpointKeys>,
    config: watch::Receiver<Arc<EdgeConfig>>,
    /// The address of each worker and the time of its last announcement, by name.
    workers: Mutex<BTreeMap<String, (String, Instant)>>,
    pool: watch::Sender<WorkerPoolConfig>,
}

/// C6: returns the name of the caller, if it is a lake or a worker that is currently enrolled with this key.
pub(crate) fn require_enrolled_lake<T>(
    request: &Request<T>,
    config: &EdgeConfig,
) -> Result<String, Status> {
    let (peer, key) = crate::tls::peer_identity(request)?;
    if peer.role != PeerRole::Lake || enrolled_key_digests(config).get(&peer.name) != Some(&key) {
        return Err(Status::permission_denied(format!("{peer} is not an enrolled lake")));
    }
    Ok(peer.name)
}

impl WorkerRegistry {
    pub(crate) fn new(
        bucket_key: Option<CheckpointKeys>,
        config: watch::Receiver<Arc<EdgeConfig>>,
        share_bytes: usize,
    ) -> Arc<Self> {
        let pool = watch::Sender::new(WorkerPoolConfig { addresses: Vec::new(), share_bytes });
        Arc::new(Self { bucket_key, config, workers: Mutex::default(), pool })
    }

    pub(crate) fn watch_pool(&self) -> watch::Receiver<WorkerPoolConfig> {
        self.pool.subscribe()
    }

    /// Drops the workers that have stopped announcing themselves, until the future is dropped.
    pub(crate) async fn expire_periodically(self: Arc<Self>) {
        loop {
            tokio::time::sleep(ANNOUNCEMENT_INTERVAL).await;
            self.update_pool(None);
        }
    }

    /// Notes the name and address of a worker that has announced itself, and publishes the list if it has changed.
    fn update_pool(&self, announced: Option<(String, String)>) {
        let mut workers = self.workers.lock();
        workers.extend(announced.map(|(name, address)| (name, (address, Instant::now()))));
        workers.retain(|_, (_, at)| at.elapsed() < ANNOUNCEMENT_TTL);
        let addresses: Vec<String> = workers.values().map(|(address, _)| address.clone()).collect();
        if self.pool.borrow().addresses != addresses {
            tracing::info!(workers = ?addresses, "the list of workers has changed");
            self.pool.send_modify(|pool| pool.addresses = addresses);
        }
    }
}

#[tonic::async_trait]
impl WorkerRegistryService for WorkerRegistry {
    async fn announce(
        &self,
        request: Request<v1::WorkerAnnouncement>,
    ) -> Result<Response<v1::WorkerAnnouncementReply>, Status> {
        let name = require_enrolled_lake(&request, &self.config.borrow())?;
        let v1::WorkerAnnouncement { address, checkpoint_key } = request.into_inner();

        // The worker must read this lake's bucket. The checkpoint key identifies a bucket's lake.
        let lake_key = self.bucket_key.as_ref().ok_or_else(|| {
            Status::failed_precondition("the lake has no `bucket`, and workers read only a bucket")
        })?;
        if checkpoint_key != lake_key.to_string() {
            return Err(Status::failed_precondition(
                "the worker's `bucket` belongs to another lake; use the value in lake.toml, or restart the worker if the checkpoint key was rotated",
            ));
        }

        if worker_url(&address).is_none() {
            return Err(Status::invalid_argument(format!(
                "`{address:.100}` is not a valid address; write HOST:PORT"
            )));
        }

        // The worker stays in the pool for as long as it repeats the announcement.
        self.update_pool(Some((name, address)));
        Ok(Response::new(v1::WorkerAnnouncementReply {}))
    }
}
