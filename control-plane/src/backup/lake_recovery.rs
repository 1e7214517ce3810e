//! Recovers the events that were written after a backup. The lake has every event, and returns them
//! to a caller that authenticates as this control plane.

use std::time::Duration;

use tokio_stream::StreamExt;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use writ_audit::{Record, RecordBody, STREAMS_MAX, stream_name};
use writ_control_core::{ChainLinks, EventHash, RecordedEvent};
use writ_model::{Epoch, EventSeq};
use writ_proto::v1::control_log_service_client::ControlLogServiceClient;
use writ_proto::v1::ingest_service_client::IngestServiceClient;
use writ_proto::{GRPC_MESSAGE_BYTES_MAX, v1};

use crate::event_shipper;
use crate::pki::keys::ControlPlaneKeys;
use crate::pki::log_head;
use crate::raft::RaftStore;
use crate::raft::peer_connector::PeerConnector;

/// Timeout for a reply from the lake. It is long because the lake scans its newest files to find
/// the first events.
const REPLY_TIMEOUT: Duration = Duration::from_secs(600);

/// The lake that the control plane ships its events to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LakeEndpoint {
    /// `host:port` of the lake's ingest endpoint.
    pub address: String,
    /// The id of the control plane node.
    pub node_id: u64,
}

/// A range of events in the lake that were not recovered, because no signed log head proves that
/// this control plane wrote them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnprovenEvents {
    /// The stream that holds the events.
    pub source: String,
    /// The sequence number of the first event.
    pub first: u64,
    /// The sequence number of the last event.
    pub last: u64,
}

/// The last position of a log's hash chain, and the epoch at that position.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogEnd {
    pub(super) links: ChainLinks,
    pub(super) epoch: Epoch,
}

/// The reason why recovery from a stream stopped.
#[derive(Debug)]
enum RecoveryStop {
    /// The event with this number belongs to another log.
    Foreign(u64),
    /// The lake did not return the events.
    Lake(String),
    /// The events continue this log, but the signed head that proves their origin is missing.
    Unproven(UnprovenEvents),
}

impl From<Status> for RecoveryStop {
    fn from(status: Status) -> Self {
        Self::Lake(status.message().to_owned())
    }
}

impl From<RecoveryStop> for String {
    fn from(stop: RecoveryStop) -> Self {
        match stop {
            RecoveryStop::Foreign(event) => {
                format!("event {event} in the lake is not what this control plane wrote")
            }
            RecoveryStop::Lake(reason) => reason,
            RecoveryStop::Unproven(UnprovenEvents { source, first, last }) => format!(
                "events {first} to {last} of {source} continue the backup, but their signed log head is missing from the lake, which has one only for an older log"
            ),
        }
    }
}

/// A reader of one lake stream, starting after the end of the local log.
struct LakeEventReader {
    end: LogEnd,
    /// The signed log head. Events up to it are proven.
    head: (EventSeq, EventHash),
    replies: Streaming<v1::ReadBackReply>,
}

impl LakeEventReader {
    async fn open_stream(
        logs: &mut ControlLogServiceClient<Channel>,
        source: &str,
        end: LogEnd,
        keys: &ControlPlaneKeys,
    ) -> Result<Self, RecoveryStop> {
        let after = end.links.seq().0;
        let request = v1::ReadBackRequest { source: source.to_owned(), after };
        let mut replies = logs.read_back(request).await?.into_inner();
        let first = replies.next().await.transpose()?;
        let head = first.and_then(|reply| {
            log_head::verify(&reply.head?, &keys.current_key_set().current.config)
        });
        Ok(Self { end, head: head.unwrap_or_default(), replies })
    }

    /// Returns the next proven events in their stored form. The result is empty when there are no
    /// more.
    async fn next_proven_events(&mut self) -> Result<Vec<String>, RecoveryStop> {
        while self.end.links.seq() < self.head.0 {
            let reply = tokio::time::timeout(REPLY_TIMEOUT, self.replies.next()).await;
            let reply =
                reply.map_err(|_| RecoveryStop::Lake("the lake did not respond".to_owned()))?;
            let lost =
                || RecoveryStop::Lake("the lake has fewer events than it acknowledged".to_owned());
            let records = reply.ok_or_else(lost)??.records;
            if !records.is_empty() {
                return records
                    .iter()
                    .map_while(|record| self.decode_event_if_proven(record).transpose())
                    .collect();
            }
        }
        Ok(Vec::new())
    }

    /// Returns true if the stream's first event continues this log, whether or not it is proven.
    async fn is_continuation_of_log(&mut self) -> Result<bool, RecoveryStop> {
        while let Some(reply) = self.replies.next().await {
            if let Some(first) = reply?.records.first() {
                return Ok(decode_next_event(self.end, first).is_some());
            }
        }
        Ok(false)
    }

    /// Returns true if the unproven events rotate the keys. Their head then has a key that the backup lacks.
    async fn has_key_rotation(&mut self) -> Result<bool, RecoveryStop> {
        let rotates = |it: &v1::FramedRecord| matches!(Record::decode(&it.record), Ok(Record { body: RecordBody::ControlEvent(event), .. }) if event.kind == "keys_rotated");
        while let Some(reply) = self.replies.next().await {
            if reply?.records.iter().any(rotates) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the event in `record` in its stored form, or `None` if it lies beyond the signed
    /// head.
    fn decode_event_if_proven(
        &mut self,
        record: &v1::FramedRecord,
    ) -> Result<Option<String>, RecoveryStop> {
        if self.end.links.seq() >= self.head.0 {
            return Ok(None);
        }
        let (stored, next) =
            decode_next_event(self.end, record).ok_or(RecoveryStop::Foreign(record.seq))?;
        // The lake is not trusted: the chain must end in the hash that this control plane signed.
        if next.links.seq() == self.head.0 && next.links.hash() != self.head.1 {
            return Err(RecoveryStop::Foreign(record.seq));
        }
        self.end = next;
        Ok(Some(stored))
    }
}

/// Returns the stored form of the event in `record` and the new end of the log, if the event
/// directly follows `end`.
fn decode_next_event(end: LogEnd, record: &v1::FramedRecord) -> Option<(String, LogEnd)> {
    let Record { at, body, .. } = Record::decode(&record.record).ok()?;
    let RecordBody::ControlEvent(event) = body else { return None };
    let recorded = RecordedEvent {
        seq: EventSeq(event.event_seq),
        at,
        actor: &event.actor,
        payload_json: &event.payload,
        hash: EventHash(event.hash),
    };
    let (stored, epoch) = recorded.rebuild_stored_json(end.epoch, end.links.hash())?;
    let links =
        ChainLinks::parse_and_verify(stored.as_bytes()).ok()?.check_follows(&end.links).ok()?;
    Some((stored, LogEnd { links, epoch }))
}

/// Completes a log that was restored from a backup, by appending the later events from the lake
/// (the audit store). The log in `store` currently ends at `end`.
///
/// The lake keeps one numbered stream for each copy of the log that has written to it. An event is
/// "proven" if it is covered by a log head (a position and hash) that this control plane signed.
/// Only proven events are appended, and only from one stream.
///
/// Returns the range of events that the lake has but that are not proven, or `None` if there are
/// none. Fails if the lake cannot be read, or if an older stream is used although a newer one
/// continues the log without proof.
pub(super) async fn recover_events(
    store: &RaftStore,
    end: LogEnd,
    connector: &PeerConnector,
    lake: &LakeEndpoint,
) -> Result<Option<UnprovenEvents>, String> {
    // The backup may predate the lake's enrollment. The events are verified by their signatures.
    let channel =
        connector.lake_channel(&lake.address, &writ_node::peer::PeerRole::Lake.into()).await?;
    let mut ingest_client = IngestServiceClient::new(channel.clone());
    let mut log_client =
        ControlLogServiceClient::new(channel).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);

    let base_name = event_shipper::base_stream_name(lake.node_id);
    let first_wanted = end.links.seq().0.saturating_add(1);
    // The unproven events of the newest stream that has any.
    let mut newest_unproven = None;
    // The same, but only for a stream whose events link to the end of this log.
    let mut skipped_continuation = None;

    // A higher number means a more recent stream, so try those first.
    for number in (1..=STREAMS_MAX).rev() {
        let source = stream_name(&base_name, number);
        let resume = v1::ResumeRequest { source: source.clone() };
        let reply = ingest_client.resume(resume).await.map_err(RecoveryStop::from)?;
        let last_in_lake = reply.into_inner().seq;
        if last_in_lake < first_wanted {
            continue;
        }

        // A stream can link to this log although its signed head covers none of the wanted events.
        // One cause is a key rotation after the backup, which is reported as an error.
        let mut reader =
            LakeEventReader::open_stream(&mut log_client, &source, end, &connector.keys).await?;
        let is_unsigned_continuation =
            reader.head.0 < EventSeq(first_wanted) && reader.is_continuation_of_log().await?;
        if is_unsigned_continuation {
            check_no_key_rotation(&mut log_client, &source, end, &connector.keys).await?;
        }

        // Append what is proven. The rest of the stream is unproven.
        let last_proven = append_proven_events(store, &mut reader, end.links).await?;
        let first_missing = last_proven.seq().0.saturating_add(1);
        let unproven = if first_missing <= last_in_lake {
            Some(UnprovenEvents { source, first: first_missing, last: last_in_lake })
        } else {
            None
        };

        let has_recovered_events = first_missing > first_wanted;
        if has_recovered_events {
            // An attacker could remove the newest stream's signature to make the restore use an
            // older history. The restore therefore fails if such a stream was skipped.
            return match skipped_continuation {
                Some(newer) => Err(RecoveryStop::Unproven(newer).into()),
                None => Ok(unproven),
            };
        }

        // Nothing was recovered, so an older stream is tried next.
        if is_unsigned_continuation && skipped_continuation.is_none() {
            skipped_continuation = unproven.clone();
        }
        newest_unproven = newest_unproven.or(unproven);
    }

    Ok(newest_unproven)
}

/// Checks that the events of the stream `source` after `end` do not rotate the keys. After a
/// rotation, the backup lacks the key that signed the stream's head.
async fn check_no_key_rotation(
    logs: &mut ControlLogServiceClient<Channel>,
    source: &str,
    end: LogEnd,
    keys: &ControlPlaneKeys,
) -> Result<(), String> {
    let mut reader = LakeEventReader::open_stream(logs, source, end, keys).await?;
    if reader.has_key_rotation().await? {
        return Err("the keys were rotated after this backup; restore a backup that was made after the rotation".to_owned());
    }
    Ok(())
}

/// Appends the proven events of `reader` to `store`, which ends at `last`. Returns the new end.
async fn append_proven_events(
    store: &RaftStore,
    reader: &mut LakeEventReader,
    mut last: ChainLinks,
) -> Result<ChainLinks, String> {
    let first_wanted = last.seq().0.saturating_add(1);
    loop {
        let events = match reader.next_proven_events().await {
            Ok(events) if events.is_empty() => return Ok(last),
            Ok(events) => events,
            // The stream belongs to another log from its first new event on.
            Err(RecoveryStop::Foreign(event)) if event == first_wanted => return Ok(last),
            Err(stop) => return Err(stop.into()),
        };
        last = store.append_stored_events(last, &events).map_err(|error| error.to_string())?;
    }
}
