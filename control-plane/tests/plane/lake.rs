//! An in-memory fake of the lake.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::transport::{Certificate, Identity, Server, ServerTlsConfig};
use tonic::{Request, Response, Status, Streaming};
use writ_audit::{ChainHash, ChainState, ChainedRecordRef, Record, RecordBody};
use writ_control_plane::pki::ca::CertificateSubject;
use writ_node::{NodeIdentity, enroll_or_load};
use writ_proto::v1;
use writ_proto::v1::control_log_service_server::{ControlLogService, ControlLogServiceServer};
use writ_proto::v1::ingest_service_server::{IngestService, IngestServiceServer};

use crate::world::*;

/// The first stream of the control plane's events.
pub(crate) const OWN: &str = "control-plane:1";

#[derive(Default)]
pub(crate) struct Held {
    chains: BTreeMap<String, ChainState>,
    pub(crate) records: Vec<Record>,
    pub(crate) sources: Vec<(String, Option<CertificateSubject>)>,
    pub(crate) heads: BTreeMap<String, v1::LogHead>,
}

impl Held {
    pub(crate) fn chain(&self, source: &str) -> ChainState {
        self.chains.get(source).copied().unwrap_or_default()
    }

    /// Appends a record that no node shipped.
    pub(crate) fn add(&mut self, record: Record) {
        self.chains
            .entry(record.source.clone())
            .or_default()
            .append(&record.to_bytes(writ_audit::NO_SALT));
        self.records.push(record);
    }

    /// Removes the last record.
    pub(crate) fn remove_last(&mut self) {
        let Some(last) = self.records.pop() else { return };
        let mut chain = ChainState::default();
        for record in self.records.iter().filter(|record| record.source == last.source) {
            chain.append(&record.to_bytes(writ_audit::NO_SALT));
        }
        self.chains.insert(last.source, chain);
    }

    /// Returns the kinds of the events in a stream.
    pub(crate) fn kinds(&self, source: &str) -> Vec<String> {
        let kind = |record: &Record| match &record.body {
            RecordBody::ControlEvent(event) => event.kind.clone(),
            body => panic!("{body:?}"),
        };
        self.records.iter().filter(|record| record.source == source).map(kind).collect()
    }
}

/// An in-memory lake that checks sequence numbers and the hash chain, and disconnects each stream
/// after a few batches.
#[derive(Clone, Default)]
pub(crate) struct Lake(pub(crate) Arc<Mutex<Held>>);

#[tonic::async_trait]
impl IngestService for Lake {
    async fn resume(
        &self,
        request: Request<v1::ResumeRequest>,
    ) -> Result<Response<v1::ResumeReply>, Status> {
        let peer = request
            .peer_certs()
            .and_then(|c| c.first().and_then(CertificateSubject::from_certificate));
        let mut held = self.0.lock();
        let source = request.into_inner().source;
        let ChainState { seq, chain } = held.chain(&source);
        held.sources.push((source, peer));
        Ok(Response::new(v1::ResumeReply { seq, chain: chain.0.to_vec() }))
    }

    type ShipStream = ReceiverStream<Result<v1::ShipAck, Status>>;

    async fn ship(
        &self,
        request: Request<Streaming<v1::ShipBatch>>,
    ) -> Result<Response<Self::ShipStream>, Status> {
        let (sender, stream) = tokio::sync::mpsc::channel(1);
        let held = Arc::clone(&self.0);
        tokio::spawn(async move {
            let mut batches = request.into_inner().take(3);
            while let Some(Ok(batch)) = batches.next().await {
                let seq = {
                    let mut held = held.lock();
                    let mut head = held.chain(&batch.source);
                    for record in batch.records {
                        let chain = ChainHash::from_slice(&record.chain).expect("32 bytes");
                        let framed =
                            ChainedRecordRef { seq: record.seq, bytes: &record.record, chain };
                        head.verify_and_advance(framed).expect("the next record");
                        held.records.push(Record::decode(&record.record).expect("a record"));
                    }
                    held.chains.insert(batch.source, head);
                    head.seq
                };
                if sender.send(Ok(v1::ShipAck { seq })).await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

#[tonic::async_trait]
impl ControlLogService for Lake {
    async fn store_head(
        &self,
        request: Request<v1::LogHead>,
    ) -> Result<Response<v1::StoreHeadReply>, Status> {
        let head = request.into_inner();
        self.0.lock().heads.insert(head.source.clone(), head);
        Ok(Response::new(v1::StoreHeadReply {}))
    }

    type ReadBackStream = ReceiverStream<Result<v1::ReadBackReply, Status>>;

    async fn read_back(
        &self,
        request: Request<v1::ReadBackRequest>,
    ) -> Result<Response<Self::ReadBackStream>, Status> {
        let v1::ReadBackRequest { source, after } = request.into_inner();
        let held = self.0.lock();
        let head = held.heads.get(&source).cloned();
        let later = held.records.iter().filter(|r| r.source == source && r.seq > after);
        let record = |r: &Record| v1::FramedRecord {
            seq: r.seq,
            record: r.to_bytes(writ_audit::NO_SALT),
            chain: Vec::new(),
        };
        // One at a time: what was signed may end within a reply, or not.
        let mut replies = vec![Ok(v1::ReadBackReply { head, records: Vec::new() })];
        let one = |r| Ok(v1::ReadBackReply { head: None, records: vec![record(r)] });
        replies.extend(later.map(one));
        drop(held);
        let (sender, stream) = tokio::sync::mpsc::channel(replies.len());
        for reply in replies {
            sender.try_send(reply).expect("room");
        }
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

/// Returns a listener and an enrolled identity for a lake. The listener does not answer until
/// [`serve`] is called.
pub(crate) async fn bind_and_enroll(world: &World) -> (TcpListener, NodeIdentity) {
    let node = world.node_config("lake-1", v1::NodeKind::Lake).await;
    let identity = enroll_or_load(&node).await.expect("enrolled");
    (TcpListener::bind("127.0.0.1:0").await.expect("bound"), identity)
}

pub(crate) fn serve(lake: &Lake, listener: TcpListener, identity: &NodeIdentity) {
    let tls = ServerTlsConfig::new()
        .identity(Identity::from_pem(&identity.certificate_pem, &identity.key_pem))
        .client_ca_root(Certificate::from_pem(&identity.ca_pem));
    let server = Server::builder()
        .tls_config(tls)
        .expect("tls")
        .add_service(IngestServiceServer::new(lake.clone()))
        .add_service(ControlLogServiceServer::new(lake.clone()));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
}

pub(crate) fn address(listener: &TcpListener) -> String {
    format!("localhost:{}", listener.local_addr().expect("an address").port())
}

/// Waits until the lake has event `last` in a stream.
pub(crate) async fn wait_for_event(lake: &Lake, source: &str, last: u64) {
    eventually(|| async { (lake.0.lock().chain(source).seq >= last).then_some(()) }).await;
}
