//! Reads and writes the packets of a MySQL login.

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use writ_edge_mysql::wire::error::ErrorPacket;
use writ_edge_mysql::wire::handshake::Greeting;
use writ_edge_mysql::wire::packet::put_packet;

use crate::failure::{Failure, Result};

/// The largest packet of a login, in bytes.
const PACKET_BYTES_MAX: usize = 64 * 1024;

/// A stream, and the sequence number of its next packet.
pub(super) struct LoginStream<S> {
    pub(super) stream: S,
    pub(super) sequence: u8,
}

impl<S: AsyncRead + AsyncWrite + Unpin> LoginStream<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, sequence: 0 }
    }

    /// Reads one packet, and no byte after it.
    pub(super) async fn read(&mut self) -> Result<Vec<u8>> {
        let [low, middle, high, number] =
            self.stream.read_u32().await.map_err(Failure::connection_lost)?.to_be_bytes();
        let length = u32::from_le_bytes([low, middle, high, 0]) as usize;
        if length > PACKET_BYTES_MAX || number != self.sequence {
            return Err(Failure::other("the peer does not speak the MySQL protocol"));
        }
        let mut payload = vec![0; length];
        self.stream.read_exact(&mut payload).await.map_err(Failure::connection_lost)?;
        self.sequence = number.wrapping_add(1);
        Ok(payload)
    }

    pub(super) async fn write(&mut self, payload: &[u8]) -> Result<()> {
        let mut bytes = BytesMut::new();
        put_packet(&mut bytes, &mut self.sequence, payload);
        self.stream.write_all(&bytes).await.map_err(Failure::connection_lost)?;
        self.stream.flush().await.map_err(Failure::connection_lost)
    }

    /// Reads a server's greeting, or fails with the error that it sends instead.
    pub(super) async fn read_greeting(&mut self) -> Result<Greeting> {
        let payload = self.read().await?;
        let error = || {
            ErrorPacket::parse(&payload)
                .map_or("the greeting is invalid".to_owned(), |it| it.message)
        };
        Greeting::parse(&payload).ok_or_else(|| Failure::other(error()))
    }
}
