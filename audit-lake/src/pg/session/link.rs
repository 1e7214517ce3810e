//! A connection that carries messages as PostgreSQL frames them. Whoever uses it may be dropped wherever it waits: nothing is lost or cut.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use pgwire::messages::PgWireBackendMessage;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::turns::InTransit;

/// So much is gathered before it is sent, in bytes.
const BUFFER_BYTES: usize = 32 * 1024;
/// A message of more bytes is long: there is no room for one in each session.
pub(super) const LONG_BYTES: usize = 512 * 1024;
/// A message's type and its length.
const HEAD_BYTES: usize = 5;

pub(super) struct Link {
    stream: UnixStream,
    pub(super) heard: BytesMut,
    /// Whole messages alone.
    unsent: BytesMut,
    /// Counts a long one of these until it is sent.
    pub(super) long: Option<InTransit>,
}

impl Link {
    pub(super) fn new(stream: UnixStream) -> Self {
        Self { stream, heard: BytesMut::new(), unsent: BytesMut::new(), long: None }
    }

    /// Waits for more bytes, once all that was said is sent; returns whether there are any.
    pub(super) async fn hear(&mut self) -> io::Result<bool> {
        self.flush().await?;
        self.rest();
        self.heard.reserve(BUFFER_BYTES / 4);
        Ok(self.stream.read_buf(&mut self.heard).await? > 0)
    }

    /// Keeps nothing of its longest message.
    pub(super) fn rest(&mut self) {
        for buffer in [&mut self.heard, &mut self.unsent].into_iter().filter(|it| it.is_empty()) {
            *buffer = BytesMut::new();
        }
    }

    async fn hear_more(&mut self) -> io::Result<()> {
        if self.hear().await? { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    /// The type of the next message, and its length in bytes.
    pub(super) async fn head(&mut self) -> io::Result<(u8, usize)> {
        loop {
            match self.heard.first_chunk::<HEAD_BYTES>() {
                Some(&[kind, ref length @ ..]) => {
                    return Ok((kind, (1 + u32::from_be_bytes(*length) as usize).max(HEAD_BYTES)));
                }
                None => self.hear_more().await?,
            }
        }
    }

    /// All of the next message.
    pub(super) async fn message(&mut self) -> io::Result<BytesMut> {
        let (_, bytes) = self.head().await?;
        while self.heard.len() < bytes {
            self.heard.reserve(bytes - self.heard.len() + BUFFER_BYTES);
            self.hear_more().await?;
        }
        let message = self.heard.split_to(bytes);
        if bytes > LONG_BYTES {
            // What is behind it would keep its memory.
            self.heard = BytesMut::from(&self.heard[..]);
        }
        Ok(message)
    }

    /// Lets the next message pass without keeping it, and returns the first byte of its body. Whoever gives this up must not read on.
    pub(super) async fn skip(&mut self) -> io::Result<Option<u8>> {
        let (_, mut left) = self.head().await?;
        while self.heard.len() < left.min(HEAD_BYTES + 1) {
            self.hear_more().await?;
        }
        let first = (left > HEAD_BYTES).then(|| self.heard[HEAD_BYTES]);
        while left > self.heard.len() {
            left -= std::mem::take(&mut self.heard).len();
            self.hear_more().await?;
        }
        self.heard.advance(left);
        Ok(first)
    }

    /// The type and the content of the next message.
    pub(super) async fn next(&mut self) -> io::Result<(u8, Bytes)> {
        let mut message = self.message().await?;
        let kind = message[0];
        message.advance(HEAD_BYTES);
        Ok((kind, message.freeze()))
    }

    pub(super) fn say(&mut self, message: &PgWireBackendMessage) {
        if let Err(error) = message.encode(&mut self.unsent) {
            tracing::error!(%error, "a message for an auditor could not be written");
        }
    }

    /// A message of this type, which the library has no shape for that could be filled in place.
    pub(super) fn say_bytes(&mut self, kind: u8, body: &[u8]) {
        self.unsent.put_u8(kind);
        self.unsent.put_u32((body.len() + size_of::<u32>()) as u32);
        self.unsent.put_slice(body);
    }

    /// Sends what was said, where that is much: however long an answer is, it takes no memory.
    pub(super) async fn drain(&mut self) -> io::Result<()> {
        if self.unsent.len() >= BUFFER_BYTES { self.flush().await } else { Ok(()) }
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all_buf(&mut self.unsent).await?;
        if self.long.take().is_some() {
            self.rest();
        }
        Ok(())
    }

    /// Says no more, and returns when the other side has closed it too.
    pub(super) async fn close(self) -> io::Result<()> {
        let Self { mut stream, .. } = self;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.map(drop)
    }
}
