//! Announces a worker to its lake.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use writ_audit::CheckpointKeys;
use writ_lake_query::workers::enrolled_key_digests;
use writ_lake_store::bucket::BucketReader;
use writ_model::config::EdgeConfig;
use writ_node::peer::{ExpectedPeer, PeerIdentity, PeerRole};
use writ_node::{NodeIdentity, endpoints, error_chain};
use writ_proto::v1;
use writ_proto::v1::worker_registry_service_client::WorkerRegistryServiceClient;

use crate::worker_registry::ANNOUNCEMENT_INTERVAL;

const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(8);

/// The task that announces a worker.
pub(super) struct WorkerAnnouncer {
    /// The ingest addresses of the lake and its standbys, separated by commas.
    pub(super) lakes: String,
    /// The worker's own `host:port`.
    pub(super) address: String,
    /// The public key in the bucket. `files` trusts it once a lake has confirmed it.
    pub(super) key: CheckpointKeys,
    pub(super) files: Arc<BucketReader>,
    pub(super) identity: watch::Receiver<Arc<NodeIdentity>>,
    pub(super) config: watch::Receiver<Arc<EdgeConfig>>,
    /// Receives the time of each accepted announcement.
    pub(super) accepted_at: watch::Sender<Option<Instant>>,
}

impl WorkerAnnouncer {
    /// Runs until the future is dropped. It logs only changes.
    pub(super) async fn run(self) {
        let mut last = None;
        loop {
            let mut attempts = Vec::new();
            for lake in endpoints::split_urls(&self.lakes) {
                attempts.push((lake.to_owned(), self.announce_to(lake)));
            }
            let result = endpoints::first_to_answer(attempts).await;
            if result.is_ok() {
                self.files.trust_key(&self.key);
                self.accepted_at.send_replace(Some(Instant::now()));
            }
            match &result {
                _ if last.as_ref() == Some(&result) => {}
                Ok(lake) => tracing::info!(lake, "the lake has accepted this worker"),
                Err(error) => tracing::warn!(
                    error = error.to_string(),
                    "no lake has accepted this worker; will retry"
                ),
            }
            last = Some(result);
            tokio::time::sleep(ANNOUNCEMENT_INTERVAL).await;
        }
    }

    /// Returns the address of the lake, if it accepts.
    async fn announce_to(&self, lake: &str) -> Result<String, String> {
        let keys = enrolled_key_digests(&self.config.borrow());
        let is_enrolled =
            move |peer: &PeerIdentity, key: &[u8; 32]| keys.get(&peer.name) == Some(key);
        let expected = ExpectedPeer::require_enrolled(PeerRole::Lake, Arc::new(is_enrolled));
        let channel = self.identity.borrow().channel(&format!("https://{lake}"), expected);
        let mut client =
            WorkerRegistryServiceClient::new(channel.map_err(|error| error.to_string())?);
        let announcement = v1::WorkerAnnouncement {
            address: self.address.clone(),
            checkpoint_key: self.key.to_string(),
        };
        let reply = tokio::time::timeout(ANNOUNCEMENT_TIMEOUT, client.announce(announcement))
            .await
            .map_err(|_| "no answer".to_owned())?;
        reply.map(|_| lake.to_owned()).map_err(|status| {
            std::error::Error::source(&status).map_or(status.message().to_owned(), error_chain)
        })
    }
}
