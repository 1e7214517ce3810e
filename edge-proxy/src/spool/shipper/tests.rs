//! Tests of shipping to a fake lake, which serves plain HTTP/2, stores records in memory and can
//! inject faults.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio_stream::Stream;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};
use writ_audit::ChainedRecordRef;
use writ_model::Timestamp;
use writ_model::config::EnrolledNode;
use writ_proto::v1::ingest_service_server::{IngestService, IngestServiceServer};

use super::*;
use crate::spool::{SpoolConfig, SyncPort};

const DEADLINE: Duration = Duration::from_secs(20);

/// An in-memory implementation of the lake's ingest protocol.
#[derive(Default)]
struct FakeLake {
    state: Mutex<ChainState>,
    batches: Mutex<Vec<(usize, usize)>>,
    /// Number of records that were received twice.
    duplicates: AtomicUsize,
    streams: AtomicUsize,
    /// Acknowledgements are withheld until this many batches have arrived.
    acks_after: AtomicUsize,
    /// The next stream ends after its first commit, before the acknowledgement.
    loses_an_ack: AtomicBool,
    /// Makes `Resume` report an empty chain, whatever was committed.
    reports_empty_chain: AtomicBool,
    /// Every batch is refused, as if the lake did not know the version of its records.
    refuses_records: AtomicBool,
    changed: Notify,
}

struct Fake(Arc<FakeLake>);

#[tonic::async_trait]
impl IngestService for Fake {
    async fn resume(
        &self,
        request: Request<v1::ResumeRequest>,
    ) -> Result<Response<v1::ResumeReply>, Status> {
        assert_eq!(request.into_inner().source, "edge-1");
        let ChainState { seq, chain } = *self.0.state.lock();
        let forgets = self.0.reports_empty_chain.load(Ordering::SeqCst);
        let (seq, chain) = if forgets { (0, vec![]) } else { (seq, chain.0.to_vec()) };
        Ok(Response::new(v1::ResumeReply { seq, chain }))
    }

    type ShipStream = Pin<Box<dyn Stream<Item = Result<v1::ShipAck, Status>> + Send>>;

    async fn ship(
        &self,
        request: Request<Streaming<v1::ShipBatch>>,
    ) -> Result<Response<Self::ShipStream>, Status> {
        let fake = Arc::clone(&self.0);
        fake.streams.fetch_add(1, Ordering::SeqCst);
        let mut batches = request.into_inner();
        let (send, acks) = mpsc::channel(64);
        tokio::spawn(async move {
            let mut held_back = Vec::new();
            while let Some(Ok(batch)) = batches.next().await {
                let committed = fake.commit(&batch);
                fake.changed.notify_waiters();
                if fake.loses_an_ack.swap(false, Ordering::SeqCst) {
                    return;
                }
                held_back.push(committed);
                if fake.batches.lock().len() >= fake.acks_after.load(Ordering::SeqCst) {
                    for ack in held_back.drain(..) {
                        let _ = send.send(ack).await;
                    }
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(acks))))
    }
}

impl FakeLake {
    fn commit(&self, batch: &v1::ShipBatch) -> Result<v1::ShipAck, Status> {
        if self.refuses_records.load(Ordering::SeqCst) {
            return Err(Status::invalid_argument("unknown record version"));
        }

        let mut state = self.state.lock();
        let bytes = batch.records.iter().map(|record| record.record.len()).sum();
        self.batches.lock().push((batch.records.len(), bytes));
        for v1::FramedRecord { seq, record, chain } in &batch.records {
            if *seq <= state.seq {
                self.duplicates.fetch_add(1, Ordering::SeqCst);
                continue;
            }
            let chain = ChainHash::from_slice(chain).expect("a hash");
            let record = ChainedRecordRef { seq: *seq, bytes: record, chain };
            state
                .verify_and_advance(record)
                .map_err(|error| Status::data_loss(error.to_string()))?;
        }
        Ok(v1::ShipAck { seq: state.seq })
    }

    fn count(counter: &AtomicUsize) -> usize {
        counter.load(Ordering::SeqCst)
    }
}

/// A spool, a fake lake and a shipper between them.
struct Rig {
    spool: Spool,
    lake: Arc<FakeLake>,
    status: watch::Receiver<ShipStatus>,
    metrics: ShipMetrics,
    config: watch::Sender<Arc<EdgeConfig>>,
    shutdown: CancellationToken,
    shipper: tokio::task::JoinHandle<()>,
    server: tokio::task::JoinHandle<()>,
    _dir: Option<TempDir>,
}

impl Drop for Rig {
    fn drop(&mut self) {
        self.shipper.abort();
        self.server.abort();
    }
}

fn config(dir: &TempDir) -> SpoolConfig {
    SpoolConfig {
        dir: dir.path().to_owned(),
        source: "edge-1".into(),
        bytes_max: 64 * 1024 * 1024,
        segment_bytes: 1024 * 1024,
    }
}

fn append(spool: &Spool, count: u64, bytes: usize) {
    for _ in 0..count {
        let appended = spool.append(Timestamp(0), |header, out| {
            out.extend_from_slice(&header.seq.to_be_bytes());
            out.resize(bytes, b'x');
        });
        appended.expect("room");
    }
}

fn new_spool() -> (TempDir, Spool) {
    let dir = TempDir::new().expect("dir");
    let spool = Spool::open(config(&dir)).expect("open").0;
    (dir, spool)
}

impl Rig {
    async fn start(spool: Spool, lake: Arc<FakeLake>, dir: Option<TempDir>) -> Self {
        Self::start_unreachable(spool, lake, dir, 0).await
    }

    /// The first `refused` connections fail.
    async fn start_unreachable(
        spool: Spool,
        lake: Arc<FakeLake>,
        dir: Option<TempDir>,
        refused: usize,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = listener.local_addr().expect("address");
        let service = IngestServiceServer::new(Fake(Arc::clone(&lake)))
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let serving = Server::builder()
            .add_service(service)
            .serve_with_incoming(TcpListenerStream::new(listener));
        let server = tokio::spawn(async { serving.await.expect("serve") });
        let tries = AtomicUsize::new(0);
        let connect: LakeConnector = Arc::new(move || {
            if tries.fetch_add(1, Ordering::SeqCst) < refused {
                return Err("no route".to_owned());
            }
            let endpoint = Endpoint::from_shared(format!("http://{address}"));
            endpoint
                .map(|endpoint| vec![(address.to_string(), endpoint.connect_lazy())])
                .map_err(|error| error.to_string())
        });
        let (send, status) = watch::channel(ShipStatus::Connecting);
        let metrics = ShipMetrics::default();
        let (config, seen) = watch::channel(Arc::default());
        let route = LakeRoute { connect, config: seen };
        let ports = ShipPorts { route, status: send, metrics: metrics.clone() };
        let shutdown = CancellationToken::new();
        let shipper = tokio::spawn(run(spool.clone(), ports, shutdown.clone()));
        Self { spool, lake, status, metrics, config, shutdown, shipper, server, _dir: dir }
    }

    /// Waits until the lake has acknowledged every record.
    async fn wait_shipped(&self) {
        let done = || self.spool.stats().records_unshipped == 0;
        wait_until("shipping", done).await;
        let lake = *self.lake.state.lock();
        assert_eq!(lake, self.spool.acknowledged_position(), "the same chain on both sides");
    }

    async fn wait_diverged(&mut self) -> ChainDivergence {
        let found = |status: &ShipStatus| matches!(status, ShipStatus::Diverged(_));
        let waited = tokio::time::timeout(DEADLINE, self.status.wait_for(found)).await;
        match waited.expect("in time").expect("running").clone() {
            ShipStatus::Diverged(divergence) => divergence,
            other => panic!("waited for a divergence, got {other:?}"),
        }
    }

    async fn wait_shipping(&mut self) {
        let found = |status: &ShipStatus| *status == ShipStatus::Shipping;
        tokio::time::timeout(DEADLINE, self.status.wait_for(found))
            .await
            .expect("in time")
            .expect("running");
    }
}

async fn wait_until(what: &str, mut done: impl FnMut() -> bool) {
    let waiting = async {
        while !done() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(DEADLINE, waiting).await.unwrap_or_else(|_| panic!("{what}: not in time"));
}

#[tokio::test]
async fn records_are_shipped_in_order_and_freed() {
    let (dir, spool) = new_spool();
    append(&spool, 10_000, 300);
    let rig = Rig::start(spool, Arc::default(), Some(dir)).await;
    rig.wait_shipped().await;
    append(&rig.spool, 5, 300);
    rig.wait_shipped().await;
    assert_eq!(rig.lake.state.lock().seq, 10_005);
    assert_eq!(FakeLake::count(&rig.lake.duplicates), 0);
    wait_until("freeing", || rig.spool.stats().bytes_used <= 2 * 1024 * 1024).await;
    let batches = rig.lake.batches.lock().clone();
    assert!(batches.iter().all(|(n, bytes)| *n <= BATCH_RECORDS_MAX && *bytes <= BATCH_BYTES_MAX));
    assert_eq!(rig.metrics.records.get(), 10_005);
    rig.shutdown.cancel();
    wait_until("the end", || rig.shipper.is_finished()).await;
}

#[tokio::test]
async fn a_record_larger_than_a_batch_is_shipped_by_itself() {
    let dir = TempDir::new().expect("dir");
    let config = SpoolConfig { segment_bytes: 4 * 1024 * 1024, ..config(&dir) };
    let spool = Spool::open(config).expect("open").0;
    append(&spool, 3, 2 * BATCH_BYTES_MAX - 1_000);
    let rig = Rig::start(spool, Arc::default(), Some(dir)).await;
    rig.wait_shipped().await;
    assert_eq!(rig.lake.batches.lock().iter().map(|(n, _)| *n).collect::<Vec<_>>(), [1, 1, 1]);
}

#[tokio::test]
async fn several_batches_are_in_flight_without_an_acknowledgement() {
    let (dir, spool) = new_spool();
    append(&spool, 40_000, 100);
    let lake = Arc::new(FakeLake::default());
    lake.acks_after.store(BATCHES_IN_FLIGHT_MAX, Ordering::SeqCst);
    let rig = Rig::start(spool, lake, Some(dir)).await;
    // The fake acknowledges nothing before it has as many batches as may be in flight.
    wait_until("batches", || rig.lake.batches.lock().len() >= BATCHES_IN_FLIGHT_MAX).await;
    rig.wait_shipped().await;
}

#[tokio::test]
async fn a_lost_acknowledgement_does_not_make_a_duplicate() {
    let (dir, spool) = new_spool();
    append(&spool, 100, 300);
    let lake = Arc::new(FakeLake::default());
    lake.loses_an_ack.store(true, Ordering::SeqCst);
    let rig = Rig::start(spool, lake, Some(dir)).await;
    rig.wait_shipped().await;
    append(&rig.spool, 100, 300);
    rig.wait_shipped().await;
    assert_eq!(rig.lake.state.lock().seq, 200);
    assert_eq!(FakeLake::count(&rig.lake.duplicates), 0, "L1");
    assert!(rig.metrics.failures.get() >= 1, "the stream did end");
}

#[tokio::test]
async fn control_a_lake_that_forgets_what_it_has_gets_duplicates() {
    let (dir, spool) = new_spool();
    append(&spool, 100, 300);
    let lake = Arc::new(FakeLake::default());
    lake.loses_an_ack.store(true, Ordering::SeqCst);
    lake.reports_empty_chain.store(true, Ordering::SeqCst);
    let rig = Rig::start(spool, lake, Some(dir)).await;
    rig.wait_shipped().await;
    assert!(FakeLake::count(&rig.lake.duplicates) > 0, "the count can see a duplicate");
}

#[tokio::test]
async fn empty_spool_resumes_after_the_lakes_last_record() {
    let (dir, spool) = new_spool();
    let lake = Arc::new(FakeLake::default());
    *lake.state.lock() = ChainState { seq: 700, chain: ChainHash([3; 32]) };
    let mut rig = Rig::start(spool, lake, Some(dir)).await;
    rig.wait_shipping().await;
    append(&rig.spool, 3, 300);
    rig.wait_shipped().await;
    assert_eq!(rig.lake.state.lock().seq, 703);
}

/// Returns a spool with `count` acknowledged records, and the lake that has them.
async fn shipped_spool(count: u64) -> (TempDir, Spool, Arc<FakeLake>) {
    let (dir, spool) = new_spool();
    append(&spool, count, 300);
    let rig = Rig::start(spool.clone(), Arc::default(), None).await;
    rig.wait_shipped().await;
    let lake = Arc::clone(&rig.lake);
    (dir, spool, lake)
}

async fn expect_divergence(spool: Spool, lake: Arc<FakeLake>, dir: TempDir) -> ChainDivergence {
    let batches = lake.batches.lock().len();
    let mut rig = Rig::start(spool, Arc::clone(&lake), Some(dir)).await;
    append(&rig.spool, 1, 300);
    let divergence = rig.wait_diverged().await;
    assert!(rig.metrics.divergences.get() >= 1);
    assert_eq!(rig.metrics.batches.get(), 0);
    assert_eq!(lake.batches.lock().len(), batches, "nothing is shipped over a disagreement");
    divergence
}

#[tokio::test]
async fn a_lake_that_lost_what_it_acknowledged_is_not_shipped_to() {
    let (dir, spool, lake) = shipped_spool(20).await;
    *lake.state.lock() = ChainState::default();
    let divergence = expect_divergence(spool, lake, dir).await;
    assert_eq!(divergence, ChainDivergence::LakeBehind { lake: 0, acked: 20 });
}

#[tokio::test]
async fn a_lake_with_records_that_the_spool_never_wrote_is_not_shipped_to() {
    let (dir, spool, lake) = shipped_spool(20).await;
    lake.state.lock().seq = 1_000;
    let divergence = expect_divergence(spool, lake, dir).await;
    assert!(matches!(divergence, ChainDivergence::LakeAhead { lake: 1_000, .. }), "{divergence}");
}

#[tokio::test]
async fn a_lake_with_another_chain_is_not_shipped_to() {
    let (dir, spool, lake) = shipped_spool(20).await;
    lake.state.lock().chain = ChainHash([9; 32]);
    assert_eq!(expect_divergence(spool, lake, dir).await, ChainDivergence::Forked { seq: 20 });
}

/// Blocks every sync while `is_held` is true.
struct HeldSync {
    is_held: Mutex<bool>,
    released: parking_lot::Condvar,
    sync_count: AtomicUsize,
}

impl SyncPort for HeldSync {
    fn sync(&self, file: &std::fs::File) -> std::io::Result<()> {
        self.sync_count.fetch_add(1, Ordering::SeqCst);
        let mut holds = self.is_held.lock();
        while *holds {
            self.released.wait(&mut holds);
        }
        file.sync_data()
    }
}

#[tokio::test]
async fn only_durable_records_are_shipped() {
    let dir = TempDir::new().expect("dir");
    let port = Arc::new(HeldSync {
        is_held: Mutex::new(false),
        released: parking_lot::Condvar::new(),
        sync_count: AtomicUsize::new(0),
    });
    let spool = Spool::open_with_custom_sync(config(&dir), port.clone()).expect("open").0;
    let mut rig = Rig::start(spool, Arc::default(), Some(dir)).await;
    rig.wait_shipping().await;
    *port.is_held.lock() = true;
    let entered = port.sync_count.load(Ordering::SeqCst);
    append(&rig.spool, 10, 300);
    wait_until("a sync", || port.sync_count.load(Ordering::SeqCst) > entered).await;
    assert_eq!(rig.metrics.batches.get(), 0, "not on this disk yet");
    *port.is_held.lock() = false;
    port.released.notify_all();
    rig.wait_shipped().await;
    assert_eq!(rig.lake.state.lock().seq, 10);
}

#[tokio::test]
async fn shipping_waits_for_a_lake_that_cannot_be_reached_yet() {
    let (dir, spool) = new_spool();
    append(&spool, 10, 300);
    let rig = Rig::start_unreachable(spool, Arc::default(), Some(dir), 3).await;
    rig.wait_shipped().await;
    assert_eq!(rig.metrics.failures.get(), 3);
}

#[tokio::test]
async fn records_that_the_lake_refuses_stay_in_the_spool() {
    let (dir, spool) = new_spool();
    append(&spool, 10, 300);
    let lake = Arc::new(FakeLake::default());
    lake.refuses_records.store(true, Ordering::SeqCst);

    let rig = Rig::start(spool, lake, Some(dir)).await;
    wait_until("a refusal", || rig.metrics.failures.get() > 0).await;
    assert_eq!(rig.spool.stats().records_unshipped, 10);

    rig.lake.refuses_records.store(false, Ordering::SeqCst);
    rig.wait_shipped().await;
    assert_eq!(rig.lake.state.lock().seq, 10);
}

#[tokio::test]
async fn shipper_reconnects_when_the_enrolled_lakes_change() {
    let (dir, spool) = new_spool();
    let mut rig = Rig::start(spool, Arc::default(), Some(dir)).await;
    rig.wait_shipping().await;
    let connections = |rig: &Rig| rig.metrics.connections.get();
    let other = EdgeConfig { revoked_tokens: ["t".to_owned()].into(), ..EdgeConfig::default() };
    rig.config.send_replace(Arc::new(other.clone()));
    append(&rig.spool, 5, 300);
    rig.wait_shipped().await;
    assert_eq!(connections(&rig), 1, "control: something else changed");
    rig.config.send_replace(Arc::new(EdgeConfig { epoch: writ_model::Epoch(2), ..other }));
    wait_until("another connection", || connections(&rig) == 2).await;
}

#[test]
fn lake_must_be_enrolled_with_its_key_once_the_edge_has_a_configuration() {
    let lake = |name: &str| PeerIdentity { role: PeerRole::Lake, name: name.to_owned() };
    let mut config = EdgeConfig::default();
    assert!(is_lake_enrolled(&config, &lake("l"), &[1; 32]), "no configuration");
    config.epoch = writ_model::Epoch(1);
    assert!(!is_lake_enrolled(&config, &lake("l"), &[1; 32]));
    let node = EnrolledNode { key: [1; 32], environment: None };
    config.nodes.insert("l".parse().expect("id"), node);
    assert!(is_lake_enrolled(&config, &lake("l"), &[1; 32]));
    assert!(!is_lake_enrolled(&config, &lake("l"), &[2; 32]), "its name is another key's");
}
