//! Splits large control plane messages into chunks, and reassembles them.
//!
//! A configuration grows with its environment's databases and can exceed the gRPC message limit. A
//! node that could not receive it would keep stale permissions. Chunks also let many recipients
//! share one encoding.

use bytes::Bytes;
use prost::Message;
use v1::control_to_edge::Message as ToEdge;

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
        let part = v1::Chunk { bytes, is_last: rest.is_empty() };
        parts.push(v1::ControlToEdge { message: Some(ToEdge::Chunk(part)) });
    }
    parts
}

/// The reason why chunks cannot be reassembled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChunkError {
    /// The message is too large.
    #[error("a message from the control plane exceeds {REASSEMBLED_BYTES_MAX} bytes")]
    TooLarge,
    /// The joined bytes are not a message.
    #[error("could not decode a chunked message: {0}")]
    Undecodable(prost::DecodeError),
    /// The message is itself a chunk.
    #[error("a chunked message contains a nested chunk")]
    Nested,
}

/// The chunks of a message received so far on one connection.
#[derive(Debug, Default)]
pub struct ChunkAssembler(Vec<u8>);

impl ChunkAssembler {
    /// Adds a chunk. Returns the complete message after its last chunk.
    pub fn add(&mut self, part: &v1::Chunk) -> Result<Option<v1::ControlToEdge>, ChunkError> {
        let bytes = self.0.len().saturating_add(part.bytes.len());
        if bytes > REASSEMBLED_BYTES_MAX {
            return Err(ChunkError::TooLarge);
        }
        self.0.extend_from_slice(&part.bytes);
        if !part.is_last {
            return Ok(None);
        }
        let whole = std::mem::take(&mut self.0);
        let message = v1::ControlToEdge::decode(whole.as_slice());
        let message = message.map_err(ChunkError::Undecodable)?;
        match message.message {
            Some(ToEdge::Chunk(_)) => Err(ChunkError::Nested),
            _ => Ok(Some(message)),
        }
    }
}
