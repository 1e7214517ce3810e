//! A simulated edge: enrolled like any, with a TLS connection of its own, heartbeats, and the waits of a real one before it connects again. It
//! takes whatever it is sent for true, or the simulator would be what is measured.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use prost::Message;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use writ_proto::node::{Backoff, NodeConfig, NodeIdentity, enroll_or_load};
use writ_proto::peer::Role;
use writ_proto::v1::control_to_edge::Message as Told;
use writ_proto::v1::edge_service_client::EdgeServiceClient;
use writ_proto::v1::edge_to_control::Message as Said;
use writ_proto::{GRPC_MESSAGE_BYTES_MAX, grounds, v1};

use crate::admin::Admin;

/// As that of a real edge.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// So many people work at each.
const PEOPLE: usize = 20;

/// What all of them have counted.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// Connections over which a configuration came.
    pub(crate) served: AtomicU64,
    /// Configurations that came whole.
    pub(crate) snapshots: AtomicU64,
    /// Those that were acknowledged.
    pub(crate) acknowledged: AtomicU64,
}

/// A snapshot, without reading its resources.
#[derive(Message)]
struct Head {
    #[prost(message, optional, tag = "1")]
    signed: Option<v1::SignedEpoch>,
}

/// A snapshot that came as one part.
#[derive(Message)]
struct Whole {
    #[prost(message, optional, tag = "1")]
    snapshot: Option<Head>,
}

pub(crate) struct Edge {
    number: usize,
    url: String,
    identity: NodeIdentity,
    held: Option<v1::SignedEpoch>,
    epoch: u64,
    counts: Arc<Counts>,
}

fn name(number: usize) -> String {
    format!("simulated-{number}")
}

impl Edge {
    pub(crate) async fn enrol(
        mut admin: Admin,
        number: usize,
        root: &Path,
        counts: Arc<Counts>,
    ) -> Result<Self> {
        let config = NodeConfig {
            kind: v1::NodeKind::Edge,
            name: name(number),
            environment: Some("prod".parse()?),
            host_names: vec!["localhost".to_owned()],
            control_plane: admin.url.clone(),
            ca_file: admin.ca.clone(),
            join_token: Some(admin.join_token().await?),
            data_dir: root.join(name(number)),
        };
        let identity = enroll_or_load(&config).await?;
        Ok(Self { number, url: config.control_plane, identity, held: None, epoch: 0, counts })
    }

    /// Follows for ever. The first configuration comes to a few at a time: the simulator has one machine's memory for all of them.
    pub(crate) async fn follow(mut self, first: Arc<Semaphore>) {
        let mut backoff = Backoff::new(&name(self.number));
        loop {
            if self.connected(&first).await.is_ok() {
                backoff.reset();
            }
            tokio::time::sleep(backoff.pause()).await;
        }
    }

    async fn connected(&mut self, first: &Semaphore) -> Result<()> {
        let mut turn = if self.held.is_none() { Some(first.acquire().await?) } else { None };
        let channel = self.identity.channel(&self.url, Role::ControlPlane)?;
        let (send, outgoing) = mpsc::channel(4);
        let say = async |said| send.send(v1::EdgeToControl { message: Some(said) }).await;
        let (epoch, held) = (self.epoch, self.held.clone());
        say(Said::Hello(v1::EdgeHello { epoch, held, ..v1::EdgeHello::default() })).await?;
        let client = EdgeServiceClient::new(channel);
        let mut client = client.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let mut told = client.subscribe(ReceiverStream::new(outgoing)).await?.into_inner();
        let people = (0..PEOPLE).map(|n| grounds::digest(&format!("user:p{}", self.number + n)));
        let grounds = grounds::bounded(people.collect());
        let heartbeat =
            v1::EdgeHeartbeat { sessions: PEOPLE as u64, grounds, ..Default::default() };
        let (mut beat, mut is_served) = (tokio::time::interval(HEARTBEAT), false);
        loop {
            let message = tokio::select! {
                message = told.message() => message?,
                _ = beat.tick() => {
                    say(Said::Heartbeat(heartbeat.clone())).await?;
                    continue;
                }
            };
            let Some(message) = message else { return Ok(()) };
            let Some(signed) = self.signed(message)? else { continue };
            self.epoch = v1::EpochStatement::decode(&*signed.statement)?.epoch;
            self.held = Some(signed);
            say(Said::Ack(v1::EpochAck { epoch: self.epoch })).await?;
            self.counts.acknowledged.fetch_add(1, Ordering::Relaxed);
            self.counts.served.fetch_add(u64::from(!is_served), Ordering::Relaxed);
            is_served = true;
            drop(turn.take());
        }
    }

    /// The signature of the configuration that `message` brings.
    fn signed(&self, message: v1::ControlToEdge) -> Result<Option<v1::SignedEpoch>> {
        let signed = match message.message {
            Some(Told::Delta(delta)) => return Ok(delta.signed),
            Some(Told::Snapshot(snapshot)) => snapshot.signed,
            Some(Told::Part(part)) if part.is_last => {
                Whole::decode(part.bytes)?.snapshot.context("a change in parts")?.signed
            }
            _ => return Ok(None),
        };
        self.counts.snapshots.fetch_add(1, Ordering::Relaxed);
        Ok(signed)
    }
}
