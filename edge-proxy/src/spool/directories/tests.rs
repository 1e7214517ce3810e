//! Tests with the spools of live, killed and exited processes. A fake lake keeps one chain per
//! stream.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tokio_stream::{Stream, StreamExt};
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};
use writ_audit::{ChainHash, ChainState, ChainedRecordRef};
use writ_model::Timestamp;
use writ_proto::v1;
use writ_proto::v1::ingest_service_server::{IngestService, IngestServiceServer};

use super::*;

const DEADLINE: Duration = Duration::from_secs(20);

/// An in-memory implementation of the lake's ingest protocol. It rejects a record that does not
/// extend its stream's chain.
#[derive(Default, Clone)]
struct FakeLake(Arc<Mutex<BTreeMap<String, ChainState>>>);

#[tonic::async_trait]
impl IngestService for FakeLake {
    async fn resume(
        &self,
        request: Request<v1::ResumeRequest>,
    ) -> Result<Response<v1::ResumeReply>, Status> {
        let at = self.0.lock().get(&request.into_inner().source).copied().unwrap_or_default();
        let seq = at.seq;
        let chain = at.chain.0.to_vec();
        Ok(Response::new(v1::ResumeReply { seq, chain }))
    }

    type ShipStream = Pin<Box<dyn Stream<Item = Result<v1::ShipAck, Status>> + Send>>;

    async fn ship(
        &self,
        request: Request<Streaming<v1::ShipBatch>>,
    ) -> Result<Response<Self::ShipStream>, Status> {
        let lake = self.clone();
        let mut batches = request.into_inner();
        let (send, acks) = mpsc::channel(64);
        tokio::spawn(async move {
            while let Some(Ok(v1::ShipBatch { source, records })) = batches.next().await {
                let ack = lake.ingest(source, &records);
                let _ = send.send(ack).await;
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(acks))))
    }
}

impl FakeLake {
    fn ingest(&self, source: String, records: &[v1::FramedRecord]) -> Result<v1::ShipAck, Status> {
        let mut streams = self.0.lock();
        let state = streams.entry(source).or_default();
        for v1::FramedRecord { seq, record, chain } in records {
            let chain = ChainHash::from_slice(chain).expect("a hash");
            let framed = ChainedRecordRef { seq: *seq, bytes: record, chain };
            state
                .verify_and_advance(framed)
                .map_err(|error| Status::data_loss(error.to_string()))?;
        }
        Ok(v1::ShipAck { seq: state.seq })
    }

    fn last_seq(&self, stream: &str) -> u64 {
        self.0.lock().get(stream).map_or(0, |at| at.seq)
    }

    async fn serve(self) -> LakeRoute {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let serving = Server::builder()
            .add_service(IngestServiceServer::new(self))
            .serve_with_incoming(TcpListenerStream::new(listener));
        tokio::spawn(serving);
        let connect = move || {
            Ok(vec![(
                url.clone(),
                Endpoint::from_shared(url.clone()).expect("a URL").connect_lazy(),
            )])
        };
        let (_, config) = watch::channel(Arc::default());
        LakeRoute { connect: Arc::new(connect), config }
    }
}

fn spools(dir: &tempfile::TempDir) -> SpoolDirectories {
    SpoolDirectories {
        data_dir: dir.path().to_owned(),
        source: "edge-1".into(),
        bytes_max: 1024 * 1024,
        segment_bytes: 64 * 1024,
    }
}

fn append(spool: &Spool, count: usize) {
    for _ in 0..count {
        spool
            .append(Timestamp(1), |header, out| out.extend_from_slice(&header.seq.to_le_bytes()))
            .expect("taken");
    }
}

#[test]
fn each_process_has_a_spool_and_a_stream_of_its_own() {
    let dir = tempfile::tempdir().expect("a directory");
    let spools = spools(&dir);
    let (one, _) = spools.open_first_unlocked_spool().expect("the first");
    let (two, _) = spools.open_first_unlocked_spool().expect("the second");
    assert_eq!((one.source_name(), two.source_name()), ("edge-1", "edge-1#2"));
    append(&two, 3);
    drop(one);
    let (again, _) = spools.open_first_unlocked_spool().expect("the first again");
    assert_eq!((again.source_name(), again.last_seq()), ("edge-1", 0), "not the other's records");
    let others: Vec<_> =
        (3..=STREAMS_MAX).map(|_| spools.open_first_unlocked_spool().expect("one more")).collect();
    let full = spools.open_first_unlocked_spool().err().expect("no more");
    assert!(matches!(full, SpoolError::Locked(_)), "{full}");
    drop(others);
    spools.open_first_unlocked_spool().expect("room again");
}

#[test]
fn serving_lock_is_exclusive() {
    let dir = tempfile::tempdir().expect("a directory");
    let serving = try_serving_lock(dir.path()).expect("a file").expect("nobody else");
    assert!(try_serving_lock(dir.path()).expect("a file").is_none());
    drop(serving);
    assert!(try_serving_lock(dir.path()).expect("a file").is_some());
}

#[tokio::test]
async fn orphaned_spool_is_shipped_once_and_a_live_one_is_skipped() {
    let dir = tempfile::tempdir().expect("a directory");
    let spools = spools(&dir);
    let (killed, _) = spools.open_first_unlocked_spool().expect("the first");
    append(&killed, 5);
    let (lives, _) = spools.open_first_unlocked_spool().expect("the second");
    append(&lives, 2);
    drop(killed);
    let lake = FakeLake::default();
    let shutdown = CancellationToken::new();
    let route = lake.clone().serve().await;
    let task = tokio::spawn(ship_orphaned_spools(spools.clone(), route, shutdown.clone()));
    let first = spools.spool_dir(1);
    let shipped = async {
        while !is_fully_shipped(&first) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(DEADLINE, shipped).await.expect("shipped");
    assert_eq!((lake.last_seq("edge-1"), lake.last_seq("edge-1#2")), (5, 0));
    assert_eq!(spools.unshipped_spools(), [2], "its process ships it");
    shutdown.cancel();
    task.await.expect("ended");
    // Once the lock is released, the next process continues after the shipped records.
    let opened = async {
        loop {
            match Spool::open(spools.spool_config(1)) {
                Err(SpoolError::Locked(_)) => tokio::time::sleep(Duration::from_millis(10)).await,
                other => break other.expect("the first again"),
            }
        }
    };
    let (next, recovered) = tokio::time::timeout(DEADLINE, opened).await.expect("let go");
    assert_eq!(
        (next.source_name(), recovered.last_seq, recovered.was_clean_shutdown),
        ("edge-1", 5, true)
    );
    append(&next, 1);
    assert_eq!(next.last_seq(), 6);
}

#[tokio::test]
async fn empty_spool_resumes_at_the_lakes_position_or_starts_a_new_stream() {
    const ID: [u8; UNNUMBERED_ID_BYTES] = [7; UNNUMBERED_ID_BYTES];
    const ALONE: &str = "edge-1#0707070707070707";
    let lake = FakeLake::default();
    let route = lake.clone().serve().await;
    // An earlier disk of this edge, which is gone.
    let gone = tempfile::tempdir().expect("a directory");
    let (spool, recovered) = spools(&gone).open_first_unlocked_spool().expect("opened");
    assert!(recovered.is_empty);
    append(&spool, 5);
    ship_until(&spool, &route, 5).await;
    drop(spool);

    let there = tempfile::tempdir().expect("a directory");
    let (spool, _) = spools(&there).open_first_unlocked_spool().expect("opened");
    ship_until(&spool, &route, 5).await;
    assert_eq!((spool.source_name(), spool.last_seq()), ("edge-1", 5), "the control");
    spools(&there).switch_to_new_stream(&spool, ID).expect("not any more");
    assert_eq!(spool.source_name(), "edge-1", "it knows its number");

    // The lake is away.
    let dir = tempfile::tempdir().expect("a directory");
    let (spool, _) = spools(&dir).open_first_unlocked_spool().expect("opened");
    spools(&dir).switch_to_new_stream(&spool, ID).expect("alone");
    assert_eq!((spool.source_name(), spool.last_seq()), (ALONE, 0));
    spool.resume_from("edge-1", 5, ChainHash([7; 32])).expect_err("an answer that came late");
    append(&spool, 3);
    // Its process is killed; the next one finds the lake.
    drop(spool);
    let (spool, recovered) = spools(&dir).open_first_unlocked_spool().expect("again");
    assert_eq!((spool.source_name(), recovered.last_seq, recovered.is_empty), (ALONE, 3, false));
    ship_until(&spool, &route, 3).await;
    assert_eq!((lake.last_seq("edge-1"), lake.last_seq(ALONE)), (5, 3));
}

/// Ships until the lake has acknowledged sequence number `last`.
async fn ship_until(spool: &Spool, route: &LakeRoute, last: u64) {
    let (status, _seen) = watch::channel(ShipStatus::default());
    let ports = ShipPorts { route: route.clone(), status, metrics: Default::default() };
    let shipped = async {
        while spool.acknowledged_position().seq < last {
            tokio::time::sleep(SHIPPED_POLL_INTERVAL).await;
        }
    };
    let shipping = shipper::run(spool.clone(), ports, CancellationToken::new());
    tokio::select! {
        () = shipping => {}
        done = tokio::time::timeout(DEADLINE, shipped) => done.expect("shipped"),
    }
}
