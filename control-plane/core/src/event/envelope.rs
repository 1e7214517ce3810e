//! The stored form of an event, and the log's hash chain (C1).
//!
//! The hash covers the bytes as originally written, not what the current structs would serialize
//! to. Adding a field with a default therefore does not affect existing events.

use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use serde_json::value::RawValue;
use writ_model::crypto::Sha256;
use writ_model::{Epoch, EventSeq, Timestamp};

use super::Event;
use crate::types::actor::ActorName;
use crate::types::hash::EventHash;

/// The maximum stored size of an event, in bytes.
///
/// The lake stores events whole and in order, so an event too large for one record would block the
/// auditing of all later ones.
pub const EVENT_BYTES_MAX: usize = 15 * 1024 * 1024;

/// The fields that the hash chain covers, in serialization order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct EventBody {
    /// The sequence number, from 1 and without gaps.
    pub seq: EventSeq,
    /// The time at which the leader decided the command.
    pub at: Timestamp,
    /// The actor that caused the event.
    pub actor: ActorName,
    /// The epoch after the event's command.
    pub epoch: Epoch,
    /// The event.
    pub event: Event,
}

/// An immutable event as stored in the log. Dereferences to [`EventBody`].
///
/// Every envelope is parsed from its own stored JSON, so applying it now gives the same state as a
/// later replay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventEnvelope {
    body: EventBody,
    previous_hash: EventHash,
    hash: EventHash,
    /// The JSON of the body, then `previous_hash` and `hash` as its last two fields, without spaces.
    stored_json: Arc<str>,
}

/// The reason why an event cannot be appended to a log (C1).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// A sequence number is missing or duplicated.
    #[error("event {found} does not follow event {last}")]
    Gap {
        /// The log's last sequence number.
        last: u64,
        /// The new event's sequence number.
        found: u64,
    },
    /// The event was altered, or is chained to a different predecessor.
    #[error("event {0} does not continue the hash chain")]
    Hash(u64),
    /// This version cannot interpret the event as its writer did.
    #[error("the log was written by a newer version: {0}")]
    Newer(NewerLogError),
    /// The event is too large for the lake.
    #[error(
        "the event would have {bytes} bytes, but the audit lake can store at most {EVENT_BYTES_MAX}; nothing changed: shorten the input, or split the command"
    )]
    TooLarge {
        /// The event's stored size.
        bytes: usize,
    },
    /// The event does not survive a serialization round trip.
    #[error("event {0} cannot be encoded: {1}")]
    Encode(u64, String),
}

/// The reason why an intact log needs a newer version of Writ.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NewerLogError {
    /// A `LevelRaised` event demands a newer version.
    #[error("from event {event} on it needs Writ {required_version} or later; start that version")]
    Level {
        /// The first event that is too new.
        event: u64,
        /// The version that wrote it.
        required_version: String,
    },
    /// An event matches its hash but does not parse.
    #[error("this version cannot read event {event} ({reason}); start the version that ran last")]
    Event {
        /// The first event that is too new.
        event: u64,
        /// The parse error.
        reason: String,
    },
}

/// The reason why a stored event cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EventReadError {
    /// The stored bytes are corrupt.
    #[error("an event is damaged: {0}")]
    Damaged(String),
    /// The event is intact, but a newer version wrote it.
    #[error("the log was written by a newer version: {0}")]
    Newer(NewerLogError),
}

/// The stored fields of an envelope, with the event left as raw JSON.
#[derive(Deserialize)]
struct RawEnvelope<'a> {
    seq: EventSeq,
    at: Timestamp,
    actor: ActorName,
    epoch: Epoch,
    #[serde(borrow)]
    event: &'a RawValue,
    previous_hash: EventHash,
    hash: EventHash,
}

/// An event's sequence number and hashes, without its payload. Cheap to parse, and sufficient to
/// verify a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
pub struct ChainLinks {
    seq: EventSeq,
    previous_hash: EventHash,
    hash: EventHash,
}

impl ChainLinks {
    /// Parses the links of the event stored as `text`, and verifies its hash.
    pub fn parse_and_verify(text: &[u8]) -> Result<Self, EventReadError> {
        let damaged = |error: String| EventReadError::Damaged(error);
        let text = std::str::from_utf8(text).map_err(|e| damaged(e.to_string()))?;
        let links: Self = serde_json::from_str(text).map_err(|e| damaged(e.to_string()))?;
        match matches_stored_hash(text, links.previous_hash, links.hash) {
            true => Ok(links),
            false => Err(damaged(ChainError::Hash(links.seq.0).to_string())),
        }
    }

    /// Returns the event's sequence number, or 0 before the first event.
    #[must_use]
    pub fn seq(&self) -> EventSeq {
        self.seq
    }

    /// Returns the event's hash.
    #[must_use]
    pub fn hash(&self) -> EventHash {
        self.hash
    }

    /// Returns `self`, or an error unless its event directly follows that of `before`.
    pub fn check_follows(self, before: &Self) -> Result<Self, ChainError> {
        let last = before.seq.0;
        let found = self.seq.0;
        if found != last.saturating_add(1) {
            return Err(ChainError::Gap { last, found });
        }
        if self.previous_hash != before.hash {
            return Err(ChainError::Hash(found));
        }
        Ok(self)
    }
}

/// Returns the suffix of a stored event: both hashes and the closing brace.
fn hash_fields_json_suffix(previous_hash: EventHash, hash: EventHash) -> String {
    let previous = hex::encode(previous_hash.0);
    let own = hex::encode(hash.0);
    format!(r#","previous_hash":"{previous}","hash":"{own}"}}"#)
}

/// Hashes the previous hash and the body's JSON. `body` is that JSON without its closing brace.
fn chain_hash(previous_hash: EventHash, body: &str) -> EventHash {
    let mut hash = Sha256::new();
    hash.update(previous_hash.0);
    hash.update(body);
    hash.update(b"}");
    EventHash(hash.finalize())
}

fn matches_stored_hash(stored: &str, previous_hash: EventHash, hash: EventHash) -> bool {
    let body = stored.strip_suffix(&hash_fields_json_suffix(previous_hash, hash));
    body.is_some_and(|body| chain_hash(previous_hash, body) == hash)
}

/// An event as the lake records it, which omits the epoch and the previous hash.
#[derive(Debug, Clone, Copy)]
pub struct RecordedEvent<'a> {
    /// The sequence number.
    pub seq: EventSeq,
    /// The time at which it was decided.
    pub at: Timestamp,
    /// The actor, in the `Display` format of [`ActorName`].
    pub actor: &'a str,
    /// The event's JSON, as stored.
    pub payload_json: &'a str,
    /// The event's hash.
    pub hash: EventHash,
}

#[derive(Serialize)]
struct RecordedBody<'a> {
    seq: EventSeq,
    at: Timestamp,
    actor: ActorName,
    epoch: Epoch,
    event: &'a RawValue,
}

impl RecordedEvent<'_> {
    /// Reconstructs the stored JSON and the epoch, given the epoch and the hash of the preceding
    /// event. Returns `None` if the result does not match `self.hash`.
    #[must_use]
    pub fn rebuild_stored_json(
        &self,
        before: Epoch,
        previous_hash: EventHash,
    ) -> Option<(String, Epoch)> {
        let event: &RawValue = serde_json::from_str(self.payload_json).ok()?;
        let passed = match serde_json::from_str(self.payload_json) {
            Ok(Event::EpochPassed { node_epoch, .. }) => node_epoch,
            _ => before,
        };
        // A command either keeps the epoch or starts the next one.
        let next = Epoch(before.max(passed).0.saturating_add(1));
        [before, next].into_iter().find_map(|epoch| {
            let actor = self.actor.parse().ok()?;
            let body = RecordedBody { seq: self.seq, at: self.at, actor, epoch, event };
            let mut text = serde_json::to_string(&body).ok()?;
            text.pop();
            let is_it = chain_hash(previous_hash, &text) == self.hash;
            is_it.then(|| (text + &hash_fields_json_suffix(previous_hash, self.hash), epoch))
        })
    }
}

impl EventEnvelope {
    /// Serializes `body` and chains it to `previous_hash`.
    pub(crate) fn serialize_and_chain(
        body: &EventBody,
        previous_hash: EventHash,
    ) -> Result<Self, ChainError> {
        let failed = |reason: String| ChainError::Encode(body.seq.0, reason);
        let mut text = serde_json::to_string(body).map_err(|e| failed(e.to_string()))?;
        text.pop(); // the closing brace: the links go before it
        let hash = chain_hash(previous_hash, &text);
        text.push_str(&hash_fields_json_suffix(previous_hash, hash));
        if text.len() > EVENT_BYTES_MAX {
            return Err(ChainError::TooLarge { bytes: text.len() });
        }
        Self::from_stored_json(&text).map_err(|e| failed(e.to_string()))
    }

    /// Parses the event stored as `text`. [`crate::ControlState::apply`] checks its position in the chain.
    pub fn from_stored_json(text: &str) -> Result<Self, EventReadError> {
        let row = serde_json::from_str(text).map_err(|e| EventReadError::Damaged(e.to_string()))?;
        let RawEnvelope { seq, at, actor, epoch, event, previous_hash, hash } = row;
        let event = serde_json::from_str(event.get()).map_err(|error| {
            let reason = error.to_string();
            match matches_stored_hash(text, previous_hash, hash) {
                true => EventReadError::Newer(NewerLogError::Event { event: seq.0, reason }),
                false => EventReadError::Damaged(format!("event {seq}: {reason}")),
            }
        })?;
        let body = EventBody { seq, at, actor, epoch, event };
        Ok(Self { body, previous_hash, hash, stored_json: text.into() })
    }

    /// Returns the stored JSON.
    #[must_use]
    pub fn stored_json(&self) -> &str {
        &self.stored_json
    }

    /// Returns the `event` field of the stored JSON.
    #[must_use]
    pub fn payload_json(&self) -> &str {
        // Cannot fail: the envelope was parsed from this string.
        serde_json::from_str::<RawEnvelope<'_>>(&self.stored_json).map_or("", |row| row.event.get())
    }

    /// The hash of the event before; zeros for the first.
    #[must_use]
    pub fn previous_hash(&self) -> EventHash {
        self.previous_hash
    }

    /// SHA-256 over the previous hash and the JSON of the body.
    #[must_use]
    pub fn hash(&self) -> EventHash {
        self.hash
    }

    /// Returns true if the stored JSON matches its hash.
    pub(crate) fn has_valid_hash(&self) -> bool {
        matches_stored_hash(&self.stored_json, self.previous_hash, self.hash)
    }
}

impl Deref for EventEnvelope {
    type Target = EventBody;
    fn deref(&self) -> &EventBody {
        &self.body
    }
}

impl Serialize for EventEnvelope {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let raw: &RawValue = serde_json::from_str(&self.stored_json).map_err(ser::Error::custom)?;
        raw.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for EventEnvelope {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let raw = Box::<RawValue>::deserialize(deserializer)?;
        Self::from_stored_json(raw.get()).map_err(de::Error::custom)
    }
}
