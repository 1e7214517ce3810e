//! Splits large control plane messages into chunks, and reassembles them.
//!
//! A configuration grows with its environment's databases and can exceed the gRPC message limit. A
//! node that could not receive it would keep stale permissions. Chunks also let many recipients
//! share one encoding.

use bytes::Bytes;
use prost::Message;
use v1::control_to_edge::Message as Said;

use crate::v1;

/// The size of the largest message that is sent without chunking, in bytes. A larger message is
/// encoded once for all recipients.
pub const UNCHUNKED_BYTES_MAX: usize = 64 * 1024;
/// The maximum size of a chunk, in bytes.
pub const CHUNK_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The maximum size of a reassembled message, in bytes. This is about 10 million classified
/// columns.
pub const REASSEMBLED_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// Returns the messages to send: `message` itself, or its chunks in order. Clones of a chunk share
/// its bytes.
#[must_use]
pub fn split_into_chunks(message: v1::ControlToEdge) -> Vec<v1::ControlToEdge> {
    if message.encoded_len() <= UNCHUNKED_BYTES_MAX {
        return vec![message];
    }
    let mut rest = Bytes::from(message.encode_to_vec());
    drop(message);
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let bytes = rest.split_to(rest.len().min(CHUNK_BYTES_MAX));
        let part = v1::Part { bytes, is_last: rest.is_empty() };
        parts.push(v1::ControlToEdge { message: Some(Said::Part(part)) });
    }
    parts
}

/// The chunks of a message received so far on one connection.
#[derive(Debug, Default)]
pub struct ChunkAssembler(Vec<u8>);

impl ChunkAssembler {
    /// Adds a chunk. Returns the complete message after its last chunk.
    pub fn add(&mut self, part: &v1::Part) -> Result<Option<v1::ControlToEdge>, String> {
        let bytes = self.0.len().saturating_add(part.bytes.len());
        if bytes > REASSEMBLED_BYTES_MAX {
            return Err(format!(
                "a message from the control plane exceeds {REASSEMBLED_BYTES_MAX} bytes"
            ));
        }
        self.0.extend_from_slice(&part.bytes);
        if !part.is_last {
            return Ok(None);
        }
        let whole = std::mem::take(&mut self.0);
        let message = v1::ControlToEdge::decode(whole.as_slice());
        let message = message.map_err(|e| format!("could not decode a chunked message: {e}"))?;
        match message.message {
            Some(Said::Part(_)) => Err("a chunked message contains a nested chunk".to_owned()),
            _ => Ok(Some(message)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(bytes: usize) -> v1::ControlToEdge {
        let resource = v1::KeyedResource { key: "policies".into(), resource: vec![7; bytes] };
        let snapshot = v1::Snapshot { signed: None, resources: vec![resource] };
        v1::ControlToEdge { message: Some(Said::Snapshot(snapshot)) }
    }

    #[test]
    fn messages_of_any_size_survive_chunking_and_reassembly() {
        assert_eq!(
            split_into_chunks(snapshot(1_000)),
            [snapshot(1_000)],
            "small ones go as they are"
        );
        for bytes in [UNCHUNKED_BYTES_MAX, CHUNK_BYTES_MAX, 3 * CHUNK_BYTES_MAX] {
            assert_round_trip(&snapshot(bytes));
        }
    }

    fn assert_round_trip(large: &v1::ControlToEdge) {
        let parts = split_into_chunks(large.clone());
        assert!(parts.iter().all(|part| part.encoded_len() < CHUNK_BYTES_MAX + 100));
        let mut joined = ChunkAssembler::default();
        let mut whole = Vec::new();
        for part in parts {
            let Some(Said::Part(part)) = part.message else { panic!("a large one is in parts") };
            whole.extend(joined.add(&part).expect("joined"));
        }
        assert_eq!(whole, std::slice::from_ref(large));
    }

    #[test]
    fn a_chunk_nested_in_a_chunk_is_rejected() {
        let inner = v1::ControlToEdge { message: Some(Said::Part(v1::Part::default())) };
        let part = v1::Part { bytes: inner.encode_to_vec().into(), is_last: true };
        assert!(ChunkAssembler::default().add(&part).is_err());
    }
}
