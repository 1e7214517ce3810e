//! A simulated edge. Like a real one, it enrols, has its own TLS connection, sends heartbeats and
//! backs off before reconnecting.
//!
//! It does not verify the configurations that it receives, or the simulator would be the
//! bottleneck.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use prost::Message;
use tokio::sync::Semaphore;
use writ_node::{Backoff, NodeConfig, enroll_or_load};
use writ_proto::v1::control_to_edge::Message as Told;
use writ_proto::v1::edge_to_control::Message as Said;
use writ_proto::{session_credentials, v1};

use crate::admin::FleetAdminClient;
use crate::subscription::SubscriptionConnector;

/// The heartbeat interval of a real edge.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// The number of users with a session at each edge.
const USERS_PER_EDGE: usize = 20;

/// Counters shared by all simulated edges.
#[derive(Debug, Default)]
pub(crate) struct EdgeCounters {
    /// Connection attempts.
    pub(crate) attempts: AtomicU64,
    /// Connections that delivered a configuration.
    pub(crate) configured_connections: AtomicU64,
    /// Full snapshots received.
    pub(crate) snapshots: AtomicU64,
    /// Configurations acknowledged.
    pub(crate) acknowledged: AtomicU64,
}

/// A snapshot's signature, decoded without its resources.
#[derive(Message)]
struct SnapshotSignature {
    #[prost(message, optional, tag = "1")]
    signed: Option<v1::SignedEpoch>,
}

/// A message with a snapshot that arrived as a single part.
#[derive(Message)]
struct SinglePartSnapshot {
    #[prost(message, optional, tag = "1")]
    snapshot: Option<SnapshotSignature>,
}

pub(crate) struct SimulatedEdge {
    number: usize,
    connector: SubscriptionConnector,
    signed_epoch: Option<v1::SignedEpoch>,
    epoch: u64,
    counts: Arc<EdgeCounters>,
}

fn edge_name(number: usize) -> String {
    format!("simulated-{number}")
}

impl SimulatedEdge {
    pub(crate) async fn enrol(
        mut admin: FleetAdminClient,
        number: usize,
        root: &Path,
        counts: Arc<EdgeCounters>,
    ) -> Result<Self> {
        let config = NodeConfig {
            kind: v1::NodeKind::Edge,
            name: edge_name(number),
            environment: Some("prod".parse()?),
            host_names: vec!["localhost".to_owned()],
            control_plane: admin.url.clone(),
            ca_file: admin.ca.clone(),
            join_token: Some(admin.issue_edge_join_token().await?),
            data_dir: root.join(edge_name(number)),
            key_files: writ_node::KeyFiles::PLAIN,
        };
        let connector =
            SubscriptionConnector::new(&config.control_plane, &enroll_or_load(&config).await?)?;
        Ok(Self { number, connector, signed_epoch: None, epoch: 0, counts })
    }

    /// Follows the configuration forever. `first` limits how many edges fetch their initial
    /// configuration at once, because all share one machine's memory.
    pub(crate) async fn follow_config(mut self, first: Arc<Semaphore>) {
        let mut backoff = Backoff::CONTROL_PLANE;
        loop {
            if self.run_subscription(&first).await.is_ok() {
                backoff.reset();
            }
            backoff.wait().await;
        }
    }

    async fn run_subscription(&mut self, first: &Semaphore) -> Result<()> {
        let mut turn =
            if self.signed_epoch.is_none() { Some(first.acquire().await?) } else { None };
        self.counts.attempts.fetch_add(1, Ordering::Relaxed);

        let epoch = self.epoch;
        let signed_epoch = self.signed_epoch.clone();
        let hello = v1::EdgeHello { epoch, signed_epoch, ..v1::EdgeHello::default() };
        let mut line = self.connector.subscribe(hello).await?;

        let people = (0..USERS_PER_EDGE)
            .map(|n| session_credentials::fnv1a_hash(&format!("user:p{}", self.number + n)));
        let credential_digests = session_credentials::sort_dedup_truncate(people.collect());
        let heartbeat = v1::EdgeHeartbeat {
            sessions: USERS_PER_EDGE as u64,
            credential_digests,
            ..Default::default()
        };

        let mut beat = tokio::time::interval(HEARTBEAT_INTERVAL);
        let mut is_served = false;
        loop {
            let message = tokio::select! {
                message = line.next_message() => message?,
                _ = beat.tick() => {
                    line.queue_message(Said::Heartbeat(heartbeat.clone()))?;
                    continue;
                }
            };
            let Some(message) = message else { return Ok(()) };
            let Some(signed) = self.extract_signed_epoch(message)? else { continue };

            self.epoch = v1::EpochStatement::decode(&*signed.statement)?.epoch;
            self.signed_epoch = Some(signed);
            line.queue_message(Said::Ack(v1::EpochAck { epoch: self.epoch }))?;

            self.counts.acknowledged.fetch_add(1, Ordering::Relaxed);
            self.counts.configured_connections.fetch_add(u64::from(!is_served), Ordering::Relaxed);
            is_served = true;
            drop(turn.take());
        }
    }

    /// Returns the signature of the configuration in `message`, if it has one.
    fn extract_signed_epoch(&self, message: v1::ControlToEdge) -> Result<Option<v1::SignedEpoch>> {
        let signed = match message.message {
            Some(Told::Delta(delta)) => return Ok(delta.signed),
            Some(Told::Snapshot(snapshot)) => snapshot.signed,
            Some(Told::Chunk(part)) if part.is_last => {
                SinglePartSnapshot::decode(part.bytes)?
                    .snapshot
                    .context("a change in parts")?
                    .signed
            }
            _ => return Ok(None),
        };
        self.counts.snapshots.fetch_add(1, Ordering::Relaxed);
        Ok(signed)
    }
}
