//! Buffered socket I/O for the client and server sides of a session.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::upstream::UpstreamStream;
use crate::upstream::buffering::buffer_pool::{POOLED_BUFFER_BYTES, acquire_buffer};
use crate::upstream::buffering::read_batching::ReadBatching;

/// Backpressure limit: one side is not read while this many bytes are queued for the other.
pub(crate) const BACKLOG_BYTES_MAX: usize = 256 * 1024;
/// Initial read size, in bytes. The size doubles when a read fills it, and halves when a read
/// returns little.
const READ_BYTES_MIN: u32 = POOLED_BUFFER_BYTES as u32;
/// Maximum read size, in bytes.
const READ_BYTES_MAX: u32 = 128 * 1024;

/// A connection to the client or the server, with its receive buffer.
pub struct BufferedPeer<S> {
    pub(crate) stream: S,
    /// Received bytes that have not been processed yet.
    pub(crate) inbox: BytesMut,
    read_bytes: u32,
    pub(crate) eof: bool,
    /// True if the last write has not been flushed. TLS buffers its output.
    pub(crate) unflushed: bool,
    /// The read batching state, while a large result is being received.
    batching: Option<Box<ReadBatching>>,
}

impl BufferedPeer<UpstreamStream> {
    /// Stops read batching, because the next bytes belong to another request or session.
    pub(crate) fn stop_read_batching(&mut self) {
        if let Some(mut bulk) = self.batching.take()
            && let Some(tcp) = self.stream.tcp()
        {
            bulk.stop(tcp);
        }
    }

    pub(crate) fn update_read_batching(&mut self, count: usize) {
        // The read size grows only for large results.
        if self.batching.is_none() && self.read_bytes > READ_BYTES_MIN {
            self.batching = Some(Box::default());
        }
        if let Some(bulk) = &mut self.batching
            && let Some(tcp) = self.stream.tcp()
        {
            bulk.on_received(tcp, count);
        }
    }

    pub(crate) fn poll_batch_timeout(&mut self, cx: &mut Context<'_>) {
        if let Some(bulk) = &mut self.batching
            && let Some(tcp) = self.stream.tcp()
        {
            bulk.poll_timeout(tcp, cx);
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> BufferedPeer<S> {
    /// Wraps a stream. `inbox` holds the bytes that were already read from it.
    #[must_use]
    pub fn new(stream: S, inbox: BytesMut) -> Self {
        Self {
            stream,
            inbox,
            read_bytes: READ_BYTES_MIN,
            eof: false,
            unflushed: false,
            batching: None,
        }
    }

    /// Writes all of `bytes` and flushes the stream. Bytes are removed from the buffer as they are
    /// written, so the call can be repeated after `Pending`.
    pub(crate) fn poll_send(
        &mut self,
        bytes: &mut BytesMut,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while !bytes.is_empty() {
            let count = std::task::ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            bytes.advance(count);
            self.unflushed = true;
        }
        bytes.clear();

        // TLS buffers its output, so a write is complete only after a flush.
        if self.unflushed {
            std::task::ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Reads what has arrived, and returns true if there was anything. An error counts as the end of the input.
    pub(crate) fn receive_or_end(&mut self, cx: &mut Context<'_>) -> bool {
        !self.eof && self.poll_receive(cx).map_err(|_| self.eof = true).is_ready()
    }

    /// Reads once from the stream, and appends the bytes to `inbox`. Sets `eof` at the end of the
    /// input.
    pub(crate) fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        acquire_buffer(&mut self.inbox);

        // Read directly into the buffer's spare capacity, up to the current read size.
        let wanted_bytes = self.read_bytes as usize;
        self.inbox.reserve(wanted_bytes);
        let spare = self.inbox.spare_capacity_mut();
        let room = spare.len().min(wanted_bytes);
        let Some(spare) = spare.get_mut(..room) else { return Poll::Pending };

        let mut buffer = ReadBuf::uninit(spare);
        std::task::ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buffer))?;

        // The new bytes are in the spare capacity, so the inbox is extended to include them.
        let count = buffer.filled().len();
        self.eof = count == 0;
        self.extend_receive_buffer(count);

        // The read size doubles after a full read, and halves after a small one.
        if count == room {
            self.read_bytes = (self.read_bytes * 2).min(READ_BYTES_MAX);
        } else if count < room / 4 {
            self.read_bytes = (self.read_bytes / 2).max(READ_BYTES_MIN);
        }
        Poll::Ready(Ok(()))
    }

    /// Extends the receive buffer by `count` bytes that were read into its spare capacity.
    #[allow(unsafe_code)]
    fn extend_receive_buffer(&mut self, count: usize) {
        let length = self.inbox.len() + count;
        // SAFETY: the preceding read initialized the first `count` bytes of the spare capacity, as
        // its `ReadBuf` reports, so the new length is within the capacity.
        unsafe { self.inbox.set_len(length) };
    }
}
