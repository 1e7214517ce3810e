//! Buffers and batches the I/O of a session's two sockets.

pub(crate) mod buffer_pool;
pub mod buffered_peer;
pub(crate) mod read_batching;
