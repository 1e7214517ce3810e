//! Ships audit records from the spool to the lake.
//!
//! The shipper resumes after the lake's last record, and frees records once they are acknowledged.
//! It reconnects indefinitely. If the two hash chains diverge, it stops shipping and reports an
//! error.
//!
//! It sends only records that are durable locally. The lake is therefore never ahead of this disk
//! after a power loss, and no sequence number is used twice (L1).

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use writ_audit::{ChainHash, ChainState, ChainedRecord};
use writ_model::EdgeId;
use writ_model::config::EdgeConfig;
use writ_node::peer::{EnrollmentCheck, ExpectedPeer, PeerIdentity, PeerRole};
use writ_node::{Backoff, NodeIdentity, endpoints};
use writ_proto::v1::ingest_service_client::IngestServiceClient;
use writ_proto::{GRPC_MESSAGE_BYTES_MAX, v1};

use crate::spool::{ReadLimits, Spool, SpoolError};
use crate::telemetry::metrics::ShipMetrics;

/// Maximum size of a batch, in bytes. A larger record is sent in a batch of its own.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of records in a batch.
pub const BATCH_RECORDS_MAX: usize = 4_096;
/// Maximum number of unacknowledged batches.
pub const BATCHES_IN_FLIGHT_MAX: usize = 8;
/// Time that a batch waits for more records. Each batch costs an fsync, but the lake must get a
/// record within a second.
const BATCH_LINGER: Duration = Duration::from_millis(50);
/// The delays between attempts to reach the lake.
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// Timeout for the lake's reply to `Resume`.
const RESUME_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the address of each lake with a channel to it, using the edge's current certificate.
pub type LakeConnector = Arc<dyn Fn() -> Result<Vec<(String, Channel)>, String> + Send + Sync>;

/// The means of connecting to the lake.
#[derive(Clone)]
pub struct LakeRoute {
    /// Called to open each connection.
    pub connect: LakeConnector,
    /// The configuration, which lists the enrolled lakes. The shipper reconnects when that list
    /// changes.
    pub config: watch::Receiver<Arc<EdgeConfig>>,
}

/// The shipper's dependencies and outputs.
#[derive(Clone)]
pub struct ShipPorts {
    /// The route to the lake.
    pub route: LakeRoute,
    /// Publishes the shipper's status.
    pub status: watch::Sender<ShipStatus>,
    /// The shipper's counters.
    pub metrics: ShipMetrics,
}

/// Returns true if `lake` is enrolled with the key that has this SHA-256 digest, or if the edge has
/// no configuration, so that only the certificate can be checked.
fn is_lake_enrolled(config: &EdgeConfig, lake: &PeerIdentity, key: &[u8; 32]) -> bool {
    let known = lake.name.parse::<EdgeId>().ok().and_then(|name| config.nodes.get(&name));
    config.epoch.0 == 0 || known.is_some_and(|known| known.key == *key)
}

/// Returns a route that connects to an enrolled lake over mutual TLS, using the edge's current
/// certificate. `addresses` has the `host:port` of the lake and of its standbys, separated by commas.
#[must_use]
pub fn mtls_route_to_lake(
    identity: watch::Receiver<Arc<NodeIdentity>>,
    config: watch::Receiver<Arc<EdgeConfig>>,
    addresses: String,
) -> LakeRoute {
    let seen = config.clone();
    let enrolled: EnrollmentCheck =
        Arc::new(move |lake, key| is_lake_enrolled(&seen.borrow(), lake, key));
    let connect = move || {
        let open = |address: &str| {
            let lake = ExpectedPeer::require_enrolled(PeerRole::Lake, Arc::clone(&enrolled));
            let channel = identity.borrow().channel(&format!("https://{address}"), lake);
            Ok((address.to_owned(), channel.map_err(|error| error.to_string())?))
        };
        endpoints::split_urls(&addresses).map(open).collect()
    };
    LakeRoute { connect: Arc::new(connect), config }
}

/// Waits until the set of enrolled lakes changes.
async fn wait_for_lake_enrollment_change(mut config: watch::Receiver<Arc<EdgeConfig>>) {
    let before = Arc::clone(&config.borrow_and_update());
    let lakes = |config: &EdgeConfig| (config.epoch.0 == 0, config.nodes.clone());
    if config.wait_for(|now| lakes(now) != lakes(&before)).await.is_err() {
        std::future::pending().await
    }
}

/// The status of the shipper.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum ShipStatus {
    /// The shipper is not connected.
    #[default]
    Connecting,
    /// The chains match and records are being shipped. A new spool now knows its first sequence
    /// number.
    Shipping,
    /// The chains have diverged. Nothing is shipped until an operator resolves this.
    Diverged(ChainDivergence),
}

impl ShipStatus {
    /// Returns a description of the divergence, or an empty string if there is none.
    #[must_use]
    pub fn divergence_description(&self) -> String {
        match self {
            Self::Diverged(divergence) => divergence.to_string(),
            Self::Connecting | Self::Shipping => String::new(),
        }
    }
}

/// A mismatch between the spool's hash chain and the lake's chain for the same source.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChainDivergence {
    /// The lake lost records that it had acknowledged (L2).
    #[error(
        "the lake was rolled back: it has this edge's records up to {lake}, but it acknowledged {acked}; \
         restore the lake's newer state, or follow \"Restore a lake from a copy\" in docs/guides/operations.md"
    )]
    LakeBehind {
        /// The lake's last sequence number.
        lake: u64,
        /// The last sequence number that the lake had acknowledged.
        acked: u64,
    },
    /// The lake has records that this spool never wrote.
    #[error(
        "the lake has this edge's records up to {lake}, but the spool ends at {last}: the spool was rolled \
         back, or two edges use one name; restore the spool, or give this edge a new name"
    )]
    LakeAhead {
        /// The lake's last sequence number.
        lake: u64,
        /// The spool's last sequence number.
        last: u64,
    },
    /// The lake and the spool have different records with the same sequence number.
    #[error(
        "record {seq} is not the same in the lake and in the spool: one of them was altered, or two edges \
         use one name; compare them with `writ audit verify`"
    )]
    Forked {
        /// The record's sequence number.
        seq: u64,
    },
}

#[derive(Debug, thiserror::Error)]
enum ShipError {
    #[error("{0}")]
    Connection(String),
    #[error(transparent)]
    Diverged(#[from] ChainDivergence),
    #[error(transparent)]
    Spool(#[from] SpoolError),
    #[error(
        "the lake acknowledged record {acked}, but the last record sent was {sent}; the lake cannot be trusted"
    )]
    FalseAck { acked: u64, sent: u64 },
}

impl From<tonic::Status> for ShipError {
    fn from(status: tonic::Status) -> Self {
        let cause = std::error::Error::source(&status).map(|cause| format!(": {cause}"));
        Self::Connection(format!("{}{}", status.message(), cause.unwrap_or_default()))
    }
}

/// Ships records until `shutdown` is cancelled.
pub async fn run(spool: Spool, ports: ShipPorts, shutdown: CancellationToken) {
    let mut backoff = RECONNECT_BACKOFF;
    loop {
        let agreed = ports.metrics.connections.get();
        let ended = tokio::select! {
            () = shutdown.cancelled() => return,
            ended = ship_over_connection(&spool, &ports) => ended,
            // C6: the lake's certificate was checked only at the handshake, so reconnect to check
            // it again.
            () = wait_for_lake_enrollment_change(ports.route.config.clone()) => {
                Err(ShipError::Connection("the set of enrolled lakes changed".to_owned()))
            }
        };

        if ports.metrics.connections.get() > agreed {
            backoff.reset();
        }
        report_disconnect(ended, &ports);
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = backoff.wait() => {}
        }
    }
}

fn report_disconnect(ended: Result<(), ShipError>, ports: &ShipPorts) {
    ports.metrics.failures.add(1);
    let status = match ended {
        Err(ShipError::Diverged(divergence)) => {
            // L1, L2: never ship across a divergence.
            ports.metrics.divergences.add(1);
            tracing::error!(%divergence, "audit record shipping has stopped");
            ShipStatus::Diverged(divergence)
        }
        Err(error) => {
            tracing::warn!(%error, "not connected to the lake; records wait in the spool");
            ShipStatus::Connecting
        }
        Ok(()) => ShipStatus::Connecting,
    };
    ports.status.send_replace(status);
}

/// The window of unacknowledged batches.
struct InFlightBatches {
    permits: Semaphore,
    /// The last sequence number of each unacknowledged batch.
    sent: Mutex<VecDeque<u64>>,
}

/// Asks a lake for the end of the chain of `source`. Only the writer answers.
async fn request_resume_point(
    channel: Channel,
    source: &str,
) -> Result<(IngestServiceClient<Channel>, v1::ResumeReply), String> {
    let mut client = IngestServiceClient::new(channel)
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    let request = v1::ResumeRequest { source: source.to_owned() };
    let reply = tokio::time::timeout(RESUME_TIMEOUT, client.resume(request)).await;
    let reply = reply.map_err(|_| "the lake did not respond in time".to_owned())?;
    Ok((client, reply.map_err(|status| ShipError::from(status).to_string())?.into_inner()))
}

/// Sends the audit records in `spool` to the lake (the central audit store) over one connection,
/// until that ends. The caller then reconnects.
async fn ship_over_connection(spool: &Spool, ports: &ShipPorts) -> Result<(), ShipError> {
    // The lake can have several nodes, of which only the writer answers. Ask them all at once for
    // the last record that they have from this source.
    let lakes = (ports.route.connect)().map_err(ShipError::Connection)?;
    let source = spool.source_name();
    let attempts = lakes
        .into_iter()
        .map(|(address, channel)| (address, request_resume_point(channel, source)))
        .collect();
    let (mut client, reply) = endpoints::first_to_answer(attempts)
        .await
        .map_err(|error| ShipError::Connection(error.to_string()))?;

    // Continue after that record, provided that its hash is the same in the lake and the spool.
    let resume_after = match find_resume_point(spool, source, &reply) {
        Ok(seq) => seq,
        // The spool took a new source name in the meantime, so the reply does not apply.
        Err(_) if spool.source_name() != source => return Ok(()),
        Err(error) => return Err(error),
    };
    ports.metrics.connections.add(1);
    ports.status.send_replace(ShipStatus::Shipping);

    // Stream the batches. Each one holds a permit until the lake acknowledges it.
    let (batch_sender, batches) = mpsc::channel(1);
    let permits = Semaphore::new(BATCHES_IN_FLIGHT_MAX);
    let in_flight = InFlightBatches { permits, sent: Mutex::new(VecDeque::new()) };
    let receive_acks = async {
        let response = client.ship(ReceiverStream::new(batches)).await?;
        let mut acks = response.into_inner();
        while let Some(ack) = acks.next().await {
            let v1::ShipAck { seq } = ack?;
            handle_ack(spool, ports, seq, &in_flight)?;
        }
        Ok::<(), ShipError>(())
    };

    // The lake may answer only after the first batch, so sending and receiving run concurrently.
    tokio::select! {
        ended = send_batches(spool, ports, resume_after, &batch_sender, &in_flight) => ended,
        ended = receive_acks => ended,
    }
}

/// Returns the sequence number after which to resume sending audit records to the lake (the central
/// audit store). `reply` has the lake's last record from `source`.
///
/// Records are hash-chained, so equal hashes show that both sides have the same history. Fails if
/// the lake's history and that of the local `spool` have diverged.
fn find_resume_point(
    spool: &Spool,
    source: &str,
    reply: &v1::ResumeReply,
) -> Result<u64, ShipError> {
    let v1::ResumeReply { seq, chain } = reply;
    let lake = match ChainHash::from_slice(chain) {
        Some(chain) => ChainState { seq: *seq, chain },
        // A lake without records of this source has no hash to report.
        None if *seq == 0 => ChainState::default(),
        None => return Err(ChainDivergence::Forked { seq: *seq }.into()),
    };

    // A spool that has never held a record adopts the lake's position.
    if spool.last_seq() == 0 && lake.seq > 0 {
        spool.resume_from(source, lake.seq, lake.chain)?;
        tracing::info!(
            seq = lake.seq,
            "the spool is empty; resuming after the lake's last sequence number"
        );
        return Ok(lake.seq);
    }

    // Otherwise, the lake's last record must lie between the last acknowledged one and the last
    // written one, and both sides must have the same hash for it.
    let acked = spool.acknowledged_position().seq;
    let last = spool.last_seq();
    if lake.seq < acked {
        return Err(ChainDivergence::LakeBehind { lake: lake.seq, acked }.into());
    }
    if lake.seq > last {
        return Err(ChainDivergence::LakeAhead { lake: lake.seq, last }.into());
    }
    if spool.chain_hash_at(lake.seq) != Some(lake.chain) {
        return Err(ChainDivergence::Forked { seq: lake.seq }.into());
    }

    // The lake's last acknowledgement may have been lost. Acknowledge its position now, so that no
    // record is sent twice (L1).
    spool.acknowledge(lake.seq);
    Ok(lake.seq)
}

/// Sends the records after `from` as they become durable, until the stream ends.
async fn send_batches(
    spool: &Spool,
    ports: &ShipPorts,
    from: u64,
    batch_sender: &mpsc::Sender<v1::ShipBatch>,
    in_flight: &InFlightBatches,
) -> Result<(), ShipError> {
    let mut durable = spool.watch_durable();
    let mut sent_seq = from;

    loop {
        let up_to = wait_for_durable(spool, sent_seq, &mut durable).await;
        while sent_seq < up_to {
            // Limit the number of unacknowledged batches. `handle_ack` gives the permit back.
            let Ok(permit) = in_flight.permits.acquire().await else { return Ok(()) };
            permit.forget();
            let limits =
                ReadLimits { up_to, bytes_max: BATCH_BYTES_MAX, records_max: BATCH_RECORDS_MAX };
            let records = spool.read_after_with_limits(sent_seq, limits)?;
            let Some(last) = records.last() else { break };

            sent_seq = last.seq;
            in_flight.sent.lock().push_back(sent_seq);
            let batch = build_batch(spool.source_name(), records, &ports.metrics);
            if batch_sender.send(batch).await.is_err() {
                return Err(ShipError::Connection("the lake ended the stream".to_owned()));
            }
        }
    }
}

/// Waits until records after `sent` are durable, and returns the last durable sequence number.
/// Never returns if the spool has stopped syncing and all durable records were sent.
async fn wait_for_durable(spool: &Spool, sent: u64, durable: &mut watch::Receiver<u64>) -> u64 {
    // Sessions sync far more often than batches should leave, so only a full batch is sent without a delay.
    if durable.borrow().saturating_sub(sent) < BATCH_RECORDS_MAX as u64 {
        spool.wait_for_append(sent).await;
        tokio::time::sleep(BATCH_LINGER).await;
        let wanted = spool.last_seq();
        spool.request_sync(wanted);
        let _ = durable.wait_for(|seq| *seq >= wanted).await;
    }
    let seq = *durable.borrow();
    if seq > sent {
        return seq;
    }
    std::future::pending().await
}

fn build_batch(source: &str, records: Vec<ChainedRecord>, metrics: &ShipMetrics) -> v1::ShipBatch {
    metrics.batches.add(1);
    metrics.records.add(records.len() as u64);
    metrics.bytes.add(records.iter().map(|record| record.bytes.len() as u64).sum());
    let framed = |ChainedRecord { seq, bytes, chain }| v1::FramedRecord {
        seq,
        record: bytes,
        chain: chain.0.to_vec(),
    };
    v1::ShipBatch { source: source.to_owned(), records: records.into_iter().map(framed).collect() }
}

fn handle_ack(
    spool: &Spool,
    ports: &ShipPorts,
    acked: u64,
    flight: &InFlightBatches,
) -> Result<(), ShipError> {
    let mut sent = flight.sent.lock();
    let newest = sent.back().copied().unwrap_or(0).max(spool.acknowledged_position().seq);
    if acked > newest {
        return Err(ShipError::FalseAck { acked, sent: newest });
    }
    let done = sent.partition_point(|last| *last <= acked);
    sent.drain(..done);
    drop(sent);
    flight.permits.add_permits(done);
    ports.metrics.acknowledged.add(done as u64);
    spool.acknowledge(acked);
    Ok(())
}
