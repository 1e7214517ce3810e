//! Ships the control plane's events to the lake.
//!
//! Record N of a stream is event N, so the lake's acknowledgement is the only state that shipping
//! needs. No event can be lost or recorded twice.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use writ_audit::{
    ChainHash, ChainState, ControlEvent, NO_SALT, Record, RecordBody, STREAMS_MAX, stream_name,
};
use writ_control_core::{ActorName, Command, EventEnvelope, EventHash, fleet};
use writ_model::EventSeq;
use writ_model::ids::IdError;
use writ_node::Backoff;
use writ_proto::v1;
use writ_proto::v1::control_log_service_client::ControlLogServiceClient;
use writ_proto::v1::ingest_service_client::IngestServiceClient;

use crate::leader::LeaderHandle;
use crate::pki::log_head;
use crate::raft::RaftStore;
use crate::raft::peer_connector::PeerConnector;

/// Maximum number of records in one message. [`PAGE_BYTES_MAX`](crate::raft::PAGE_BYTES_MAX) bounds
/// their size.
const BATCH_RECORDS_MAX: usize = 256;
/// The delays between attempts to reach the lake.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// Timeout for the lake to commit a batch.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(60);

type LakeIngestClient = IngestServiceClient<Channel>;

/// The progress of shipping events to the lake.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ShippingStatus {
    /// The last event that the lake has recorded, or 0 if the lake has not replied since startup.
    pub(crate) last_shipped: u64,
    /// The error that keeps newer events from being recorded. Empty if there is none.
    pub(crate) error: String,
}

/// The position in a lake stream: the stream's name, and its hash chain up to the last event read.
/// Shipping resumes from here.
#[derive(Debug, Clone, Default)]
pub(crate) struct ShippingCursor {
    source: String,
    chain: ChainState,
}

impl ShippingCursor {
    /// Loads the position saved by the previous process, so that already shipped events need not be
    /// read again.
    pub(crate) fn load(store: &RaftStore) -> Self {
        let kept = store.shipping_position().ok().flatten();
        let kept =
            kept.and_then(|bytes| serde_json::from_slice::<(String, u64, EventHash)>(&bytes).ok());
        let stream = kept.map(|(source, seq, chain)| Self {
            source,
            chain: ChainState { seq, chain: ChainHash(chain.0) },
        });
        stream.unwrap_or_default()
    }

    fn save(&self, store: &RaftStore) {
        let Self { source, chain: ChainState { seq, chain } } = self;
        let kept = serde_json::to_vec(&(source, seq, EventHash(chain.0)));
        if let Err(error) =
            kept.map_err(io::Error::from).and_then(|kept| store.save_shipping_position(&kept))
        {
            tracing::warn!(%error, "could not save the shipping position; the next start will read the shipped events again");
        }
    }
}

/// The background task that ships events.
pub(crate) struct EventShipper {
    pub(crate) connector: PeerConnector,
    pub(crate) lake: String,
    pub(crate) store: Arc<RaftStore>,
    pub(crate) leader: Arc<LeaderHandle>,
    pub(crate) shipping: watch::Sender<ShippingStatus>,
    pub(crate) cursor: ShippingCursor,
    /// The lake streams under this control plane's names that belong to a different log.
    pub(crate) foreign_streams: BTreeMap<String, v1::ResumeReply>,
}

fn event_to_audit_record(source: &str, envelope: &EventEnvelope) -> Record {
    let event = ControlEvent {
        event_seq: envelope.seq.0,
        kind: envelope.event.kind(),
        actor: envelope.actor.to_string(),
        payload: envelope.payload_json().to_owned(),
        hash: envelope.hash().0,
    };
    let body = RecordBody::ControlEvent(event);
    Record { source: source.to_owned(), seq: envelope.seq.0, at: envelope.at, body }
}

fn frame_record(
    chain: &mut ChainState,
    source: &str,
    envelope: &EventEnvelope,
) -> v1::FramedRecord {
    let bytes = event_to_audit_record(source, envelope).to_bytes(NO_SALT);
    let (seq, hash) = chain.append(&bytes);
    v1::FramedRecord { seq, record: bytes, chain: hash.0.to_vec() }
}

/// Returns the name of the stream for a control plane node's events. The names of further streams
/// derive from it.
pub(crate) fn base_stream_name(node_id: u64) -> String {
    format!("control-plane:{node_id}")
}

/// Asks the lake where its stream `source` ends.
async fn query_stream_end(
    lake: &mut LakeIngestClient,
    source: &str,
) -> Result<v1::ResumeReply, String> {
    let request = v1::ResumeRequest { source: source.to_owned() };
    let response = lake.resume(request).await.map_err(|error| error.message().to_owned())?;
    Ok(response.into_inner())
}

impl EventShipper {
    /// Ships the log's events to the lake, and reconnects after each failure. Runs until it is
    /// dropped.
    pub(crate) async fn run(mut self) {
        let mut backoff = RETRY_BACKOFF;
        loop {
            // L1: only the leader ships, so each event is recorded once.
            self.leader.wait_until_leader().await;
            let seq_before = self.cursor.chain.seq;

            // Ship until an error occurs, or until this node loses the leadership.
            let leader = Arc::clone(&self.leader);
            let shipped = tokio::select! {
                shipped = self.connect_and_ship() => shipped,
                () = leader.wait_until_not_leader() => Ok(()),
            };
            if let Err(reason) = shipped {
                tracing::warn!(%reason, lake = %self.lake, "could not ship events to the lake; will try again");
                let message =
                    format!("could not ship events to the lake at {}: {reason}", self.lake);
                self.shipping.send_modify(|status| status.error = message);
            }

            // Progress shows that the lake was reachable, so reset the backoff.
            if self.cursor.chain.seq > seq_before {
                backoff.reset();
            }
            backoff.wait().await;
        }
    }

    /// Connects to the lake (the audit store), and sends it the log's events in batches as the log
    /// grows. Each batch must be acknowledged before the next is sent. Returns on an error, and when a node is removed.
    async fn connect_and_ship(&mut self) -> Result<(), String> {
        let departures = self.leader.state().departed_nodes.clone();
        let channel = self.connector.lake_channel(&self.lake, &self.leader.enrolled_lake()).await?;
        let mut head_client = ControlLogServiceClient::new(channel.clone());
        let mut lake = IngestServiceClient::new(channel);
        self.find_lake_stream_to_resume(&mut lake).await?;

        // `ship_call` is a bidirectional gRPC call: batches go out, and its response is the stream
        // of acknowledgements. The lake may respond before or after the first batch, so `acks` is
        // set in whichever of the two places below sees the response first.
        let (batches, outgoing) = mpsc::channel(1);
        let ship_call = lake.ship(ReceiverStream::new(outgoing));
        let mut state_updates = self.leader.watch_state();
        let mut acks = None;
        tokio::pin!(ship_call);

        loop {
            let state = Arc::clone(&state_updates.borrow_and_update());
            let last_applied = state.last;

            // The lake may be the node that was removed. A new connection checks that.
            if !state.departed_nodes.ptr_eq(&departures) {
                return Ok(());
            }
            let events = self.read_next_batch(last_applied).map_err(|error| error.to_string())?;
            let Some(last_event) = events.last() else {
                // Nothing is left to ship. Wait for new events, or for the lake's response.
                tokio::select! {
                    changed = state_updates.changed() => changed.map_err(|error| error.to_string())?,
                    answer = &mut ship_call, if acks.is_none() => {
                        let response = answer.map_err(|error| error.message().to_owned())?;
                        acks = Some(response.into_inner());
                    }
                }
                continue;
            };

            let (batch, chain_after_batch) = self.frame_batch(&events);
            batches.send(batch).await.map_err(|_| "the lake closed the stream".to_owned())?;

            // The lake has a batch now, so it must respond in time if it has not done so yet.
            if acks.is_none() {
                let answer = tokio::time::timeout(COMMIT_TIMEOUT, &mut ship_call).await;
                let answer = answer.map_err(|_| "the lake does not answer".to_owned())?;
                let response = answer.map_err(|error| error.message().to_owned())?;
                acks = Some(response.into_inner());
            }

            // `acks` is always set here. Once the batch is acknowledged, sign its last event's
            // position, with which a restore can later prove that the events are authentic.
            let Some(acks) = &mut acks else { continue };
            self.advance_when_acknowledged(acks, chain_after_batch).await?;
            self.store_signed_head(&mut head_client, last_event).await?;
        }
    }

    /// Reads the next events after the cursor. The store may also hold events after `last_applied`,
    /// which are left out.
    fn read_next_batch(&self, last_applied: EventSeq) -> io::Result<Vec<EventEnvelope>> {
        let next = EventSeq(self.cursor.chain.seq.saturating_add(1));
        let mut events = self.store.read_events(next, BATCH_RECORDS_MAX)?;
        events.retain(|event| event.seq <= last_applied);
        Ok(events)
    }

    /// Returns the message for `events`, and the stream's hash chain after them. The cursor stays
    /// in place, because it moves only once the lake has acknowledged the batch.
    fn frame_batch(&self, events: &[EventEnvelope]) -> (v1::ShipBatch, ChainState) {
        let ShippingCursor { source, mut chain } = self.cursor.clone();
        let mut records = Vec::new();
        for event in events {
            records.push(frame_record(&mut chain, &source, event));
        }
        (v1::ShipBatch { source, records }, chain)
    }

    /// Waits until the lake has acknowledged every record of `chain`, and moves the cursor there.
    async fn advance_when_acknowledged(
        &mut self,
        acks: &mut tonic::Streaming<v1::ShipAck>,
        chain: ChainState,
    ) -> Result<(), String> {
        while self.cursor.chain.seq < chain.seq {
            let ack = tokio::time::timeout(COMMIT_TIMEOUT, acks.next()).await;
            let ack = ack.map_err(|_| "the lake does not acknowledge".to_owned())?;
            let ack = ack.ok_or("the lake closed the stream")?;
            let v1::ShipAck { seq } = ack.map_err(|error| error.message().to_owned())?;
            if seq >= chain.seq {
                self.cursor.chain = chain;
                self.save_progress();
            }
        }
        Ok(())
    }

    /// Stores a signed head in the lake, with which a restore can prove that the events up to
    /// `last` are authentic.
    async fn store_signed_head(
        &self,
        heads: &mut ControlLogServiceClient<Channel>,
        last: &EventEnvelope,
    ) -> Result<(), String> {
        let head = log_head::sign(
            &self.cursor.source,
            last.seq,
            last.hash(),
            &self.connector.keys.current_key_set().current.config,
        );
        let stored = tokio::time::timeout(COMMIT_TIMEOUT, heads.store_head(head)).await;
        let stored = stored.map_err(|_| "the lake does not answer".to_owned())?;
        stored.map_err(|refused| refused.message().to_owned())?;
        Ok(())
    }

    fn save_progress(&self) {
        self.cursor.save(&self.store);
        let last_shipped = self.cursor.chain.seq;
        self.shipping.send_replace(ShippingStatus { last_shipped, error: String::new() });
    }

    /// Moves the cursor to the point at which this log continues in the lake (the audit store).
    ///
    /// The lake has numbered streams of events under this control plane's name. A stream is
    /// "foreign" if another copy of the log wrote it, as happens when the log is restored from a
    /// backup. This log then uses the next matching or empty stream, and the divergence is reported
    /// (L1). Fails if all streams are foreign.
    async fn find_lake_stream_to_resume(
        &mut self,
        lake: &mut LakeIngestClient,
    ) -> Result<(), String> {
        let base_name = base_stream_name(self.connector.identity.founder_id);

        // Try the streams in order until one is empty or matches this log, and remember the last
        // foreign one.
        let mut own_number = None;
        let mut foreign_stream = None;
        for number in 1..=STREAMS_MAX {
            let source = stream_name(&base_name, number);
            let end = query_stream_end(lake, &source).await?;
            let is_ours =
                self.seek_to_lake_position(&source, &end).map_err(|error| error.to_string())?;
            if is_ours {
                own_number = Some(number);
                break;
            }
            foreign_stream = Some((source, end.seq));
        }

        // A copy of the log that ran temporarily has left its events in the stream after ours,
        // which is otherwise empty.
        if let Some(number) = own_number
            && number < STREAMS_MAX
        {
            let source = stream_name(&base_name, number + 1);
            let end = query_stream_end(lake, &source).await?;
            if end.seq > 0 {
                foreign_stream = Some((source, end.seq));
            }
        }

        if let Some((source, event_count)) = foreign_stream {
            self.report_divergence(&base_name, &source, event_count).await?;
        }
        if own_number.is_none() {
            return Err(format!(
                "the lake has {STREAMS_MAX} other logs under the name {base_name}; give this control plane another `node_id` or a new lake"
            ));
        }

        self.save_progress();
        Ok(())
    }

    /// Records in the log that another copy of it wrote `seq` events to the stream `source`.
    async fn report_divergence(
        &self,
        base_name: &str,
        source: &str,
        seq: u64,
    ) -> Result<(), String> {
        let reason = format!(
            "the lake has {seq} events under {source} that another copy of the control plane's log wrote"
        );
        tracing::error!(%reason, "the event log has diverged from the lake: it was replaced, or another copy ran in its place");
        let source = base_name.parse().map_err(|error: IdError| error.to_string())?;
        let command = Command::Fleet(fleet::FleetCommand::ReportLogDiverged { source, reason });
        self.leader.submit(ActorName::System, command).await.map_err(|error| error.to_string())?;
        Ok(())
    }

    /// Tests whether the stream `source` in the lake (the audit store) holds a prefix of this log.
    /// If so, moves the cursor to the stream's end and returns true. Otherwise returns false.
    ///
    /// `lake_position` gives the stream's number of events and the hash chained over all of them.
    /// The test computes the same hash from the local events.
    fn seek_to_lake_position(
        &mut self,
        source: &str,
        lake_position: &v1::ResumeReply,
    ) -> io::Result<bool> {
        // The local log cannot be replaced while the process runs, so an earlier mismatch still
        // holds.
        if self.foreign_streams.get(source) == Some(lake_position) {
            return Ok(false);
        }

        // The hash chain can only move forward, so it restarts for another stream or for an earlier
        // position.
        let v1::ResumeReply { seq, chain: lake_hash } = lake_position;
        if self.cursor.source != source || *seq < self.cursor.chain.seq {
            self.cursor =
                ShippingCursor { source: source.to_owned(), chain: ChainState::default() };
        }

        // Hash the local events up to the lake's position. `frame_record` encodes an event as it is
        // sent, and is called here only because that advances `local_chain`.
        let local_chain = &mut self.cursor.chain;
        while local_chain.seq < *seq {
            let next = EventSeq(local_chain.seq.saturating_add(1));
            let missing = usize::try_from(seq - local_chain.seq).unwrap_or(usize::MAX);
            let page = self.store.read_events(next, missing.min(BATCH_RECORDS_MAX))?;
            if page.is_empty() {
                break;
            }
            for envelope in &page {
                frame_record(local_chain, source, envelope);
            }
        }

        // The stream is ours if it is empty, or if both chains have the same hash at its end.
        let is_empty = *seq == 0;
        let has_same_hash = local_chain.chain.0 == lake_hash[..];
        let is_ours = local_chain.seq == *seq && (is_empty || has_same_hash);
        if !is_ours {
            self.cursor = ShippingCursor::default();
            self.foreign_streams.insert(source.to_owned(), lake_position.clone());
        }
        Ok(is_ours)
    }
}

#[cfg(test)]
mod tests {
    use writ_control_core::EVENT_BYTES_MAX;

    use super::*;

    /// Returns an event with a text of `bytes` bytes.
    fn event_of_size(bytes: usize) -> EventEnvelope {
        let reason = "x".repeat(bytes);
        let zeros = "0".repeat(64);
        let event = format!(r#"{{"type":"approval_cancelled","id":"apr-1","reason":"{reason}"}}"#);
        let text = format!(
            r#"{{"seq":1,"at":7,"actor":{{"by":"system"}},"epoch":1,"event":{event},"previous_hash":"{zeros}","hash":"{zeros}"}}"#
        );
        EventEnvelope::from_stored_json(&text).expect("an event")
    }

    fn shipped_event(envelope: &EventEnvelope) -> ControlEvent {
        let mut chain = ChainState::default();
        let framed = frame_record(&mut chain, "control-plane:1", envelope);
        let record = Record::decode(&framed.record).expect("the lake takes it");
        let RecordBody::ControlEvent(event) = record.body else { panic!("{:?}", record.body) };
        event
    }

    #[test]
    fn event_at_the_size_limit_is_shipped_with_its_full_payload() {
        // Its actor and kind are short, and everything else of the record is of a fixed size.
        let envelope = event_of_size(EVENT_BYTES_MAX - 400);
        assert_eq!(shipped_event(&envelope).payload, envelope.payload_json());
    }
}
