//! A buffered connection that carries messages in PostgreSQL's framing.
//!
//! Its methods are cancel-safe unless noted: dropping a future neither loses nor truncates a
//! message.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use pgwire::messages::PgWireBackendMessage;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::quotas::TransitPermit;

/// The amount of output that is buffered before it is sent, in bytes.
const BUFFER_BYTES: usize = 32 * 1024;
/// The size in bytes above which a message is long. There is not enough memory for a long message
/// in every session.
pub(super) const LONG_MESSAGE_BYTES: usize = 512 * 1024;
/// The size of a message's type and length fields.
const HEADER_BYTES: usize = 5;

pub(super) struct MessageStream {
    stream: UnixStream,
    pub(super) received: BytesMut,
    /// Pending output. Only whole messages are added.
    unsent: BytesMut,
    /// The memory reservation for a long message in `unsent`, held until it is sent.
    pub(super) permit: Option<TransitPermit>,
}

impl MessageStream {
    pub(super) fn new(stream: UnixStream) -> Self {
        Self { stream, received: BytesMut::new(), unsent: BytesMut::new(), permit: None }
    }

    /// Flushes pending output and then waits for more input. Returns false at end of stream.
    pub(super) async fn flush_and_read(&mut self) -> io::Result<bool> {
        self.flush().await?;
        self.free_empty_buffers();
        self.received.reserve(BUFFER_BYTES / 4);
        Ok(self.stream.read_buf(&mut self.received).await? > 0)
    }

    /// Frees the buffers that are empty, so that they do not keep the capacity of their longest
    /// message.
    pub(super) fn free_empty_buffers(&mut self) {
        for buffer in [&mut self.received, &mut self.unsent].into_iter().filter(|it| it.is_empty())
        {
            *buffer = BytesMut::new();
        }
    }

    async fn read_more(&mut self) -> io::Result<()> {
        if self.flush_and_read().await? { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    /// Returns the type and the length in bytes of the next message, without consuming it.
    pub(super) async fn peek_header(&mut self) -> io::Result<(u8, usize)> {
        loop {
            match self.received.first_chunk::<HEADER_BYTES>() {
                Some(&[kind, ref length @ ..]) => {
                    return Ok((
                        kind,
                        (1 + u32::from_be_bytes(*length) as usize).max(HEADER_BYTES),
                    ));
                }
                None => self.read_more().await?,
            }
        }
    }

    /// Reads the next message, including its header.
    pub(super) async fn read_raw_message(&mut self) -> io::Result<BytesMut> {
        let (_, bytes) = self.peek_header().await?;
        while self.received.len() < bytes {
            self.received.reserve(bytes - self.received.len() + BUFFER_BYTES);
            self.read_more().await?;
        }
        let message = self.received.split_to(bytes);
        if bytes > LONG_MESSAGE_BYTES {
            // Copy the remaining bytes, which would otherwise keep the long message's allocation
            // alive.
            self.received = BytesMut::from(&self.received[..]);
        }
        Ok(message)
    }

    /// Discards the next message and returns the first byte of its body. Not cancel-safe: do not
    /// read again after dropping this future.
    pub(super) async fn skip_message(&mut self) -> io::Result<Option<u8>> {
        let (_, mut left) = self.peek_header().await?;
        while self.received.len() < left.min(HEADER_BYTES + 1) {
            self.read_more().await?;
        }
        let first = (left > HEADER_BYTES).then(|| self.received[HEADER_BYTES]);
        while left > self.received.len() {
            left -= std::mem::take(&mut self.received).len();
            self.read_more().await?;
        }
        self.received.advance(left);
        Ok(first)
    }

    /// Reads the next message and returns its type and body.
    pub(super) async fn next_message(&mut self) -> io::Result<(u8, Bytes)> {
        let mut message = self.read_raw_message().await?;
        let kind = message[0];
        message.advance(HEADER_BYTES);
        Ok((kind, message.freeze()))
    }

    pub(super) fn queue_message(&mut self, message: &PgWireBackendMessage) {
        if let Err(error) = message.encode(&mut self.unsent) {
            tracing::error!(%error, "a message for an auditor could not be written");
        }
    }

    /// Queues a message from its type and raw body, for messages that pgwire cannot build in place.
    pub(super) fn queue_raw_message(&mut self, kind: u8, body: &[u8]) {
        self.unsent.put_u8(kind);
        self.unsent.put_u32((body.len() + size_of::<u32>()) as u32);
        self.unsent.put_slice(body);
    }

    /// Flushes the output if the buffer is full, so that memory use does not grow with the size of
    /// a result.
    pub(super) async fn flush_if_full(&mut self) -> io::Result<()> {
        if self.unsent.len() >= BUFFER_BYTES { self.flush().await } else { Ok(()) }
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all_buf(&mut self.unsent).await?;
        if self.permit.take().is_some() {
            self.free_empty_buffers();
        }
        Ok(())
    }

    /// Shuts down writing, and waits until the peer has closed its side too.
    pub(super) async fn close_and_wait_for_peer(self) -> io::Result<()> {
        let Self { mut stream, .. } = self;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.map(drop)
    }
}
