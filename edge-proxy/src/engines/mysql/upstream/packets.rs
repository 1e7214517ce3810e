//! Exchanges single packets with a MySQL peer, before a session starts or on the edge's own connections.

use std::io;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use writ_edge_mysql::wire::packet::{
    FRAME_HEADER_BYTES, PACKET_BYTES_MAX, PacketError, put_packet, read_packet,
};

/// The largest packet of a login, in bytes.
const LOGIN_PACKET_BYTES_MAX: usize = 64 * 1024;
/// The size of one read of a result, in bytes.
const READ_BYTES: usize = 16 * 1024;

/// A stream, and its position in the current exchange.
pub(crate) struct PacketStream<S> {
    pub(crate) stream: S,
    /// The sequence number of the next packet, in either direction.
    pub(crate) sequence: u8,
    /// The bytes that were read but not returned yet.
    pub(crate) inbox: BytesMut,
}

impl<S: AsyncRead + AsyncWrite + Unpin> PacketStream<S> {
    pub(crate) fn new(stream: S, sequence: u8) -> Self {
        Self { stream, sequence, inbox: BytesMut::new() }
    }

    pub(crate) async fn write(&mut self, payload: &[u8]) -> io::Result<()> {
        let mut bytes = BytesMut::new();
        put_packet(&mut bytes, &mut self.sequence, payload);
        self.stream.write_all(&bytes).await?;
        self.stream.flush().await
    }

    /// Reads one packet and no byte after it. Data that an attacker injects before TLS starts therefore goes to the TLS
    /// handshake, and not to the session.
    pub(crate) async fn read_login_packet(&mut self) -> io::Result<Vec<u8>> {
        let header = self.stream.read_u32_le().await?;
        let length = (header & 0xff_ffff) as usize;
        self.inbox.extend_from_slice(&header.to_le_bytes());
        if let Some(empty) = self.take_packet(LOGIN_PACKET_BYTES_MAX)? {
            return Ok(empty);
        }
        self.inbox.resize(FRAME_HEADER_BYTES + length, 0);
        self.stream
            .read_exact(self.inbox.get_mut(FRAME_HEADER_BYTES..).unwrap_or_default())
            .await?;
        self.take_packet(LOGIN_PACKET_BYTES_MAX)?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Reads one packet of a result.
    pub(crate) async fn read(&mut self) -> io::Result<Vec<u8>> {
        loop {
            if let Some(payload) = self.take_packet(PACKET_BYTES_MAX)? {
                return Ok(payload);
            }
            self.inbox.reserve(READ_BYTES);
            if self.stream.read_buf(&mut self.inbox).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    fn take_packet(&mut self, bytes_max: usize) -> io::Result<Option<Vec<u8>>> {
        let packet = read_packet(&self.inbox, self.sequence, bytes_max).map_err(|error| {
            let reason = match error {
                PacketError::OutOfOrder => "a packet is out of order",
                PacketError::TooLarge => "a packet is too large",
            };
            io::Error::new(io::ErrorKind::InvalidData, reason)
        })?;
        let Some(packet) = packet else { return Ok(None) };
        let payload = packet.payload.into_owned();
        let consumed = packet.consumed;
        self.sequence = packet.next_sequence;
        self.inbox.advance(consumed);
        Ok(Some(payload))
    }
}
