//! Sends messages and file descriptors over a Unix socket. A message is a four-byte big-endian
//! length followed by JSON. File descriptors are attached to the first byte of their message, so
//! they arrive with it.

use std::io;
use std::io::{IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::Interest;
use tokio::net::UnixStream;

/// The maximum message size, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of file descriptors per message. Linux allows 253.
pub const DESCRIPTORS_MAX: usize = 250;
/// The size of the length prefix, in bytes.
const LENGTH_BYTES: usize = 4;
/// The size of one read, in bytes.
const READ_BYTES: usize = 4 * 1024;

/// A connection between two edge processes.
#[derive(Debug)]
pub struct TakeoverConnection {
    stream: UnixStream,
    read_buffer: Vec<u8>,
    descriptors: Vec<OwnedFd>,
}

fn invalid_data_error(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_owned())
}

impl TakeoverConnection {
    /// Wraps a connected socket.
    #[must_use]
    pub fn new(stream: UnixStream) -> Self {
        Self { stream, read_buffer: Vec::new(), descriptors: Vec::new() }
    }

    /// Returns the user ID of the peer process.
    pub fn peer_uid(&self) -> io::Result<u32> {
        Ok(self.stream.peer_cred()?.uid())
    }

    /// Sends a message with descriptors.
    pub async fn send(
        &mut self,
        message: &impl Serialize,
        descriptors: &[BorrowedFd<'_>],
    ) -> io::Result<()> {
        let body = serde_json::to_vec(message)?;
        let length = match u32::try_from(body.len()) {
            Ok(length) if body.len() <= MESSAGE_BYTES_MAX => length,
            _ => return Err(invalid_data_error("a message is too long")),
        };
        let mut bytes = length.to_be_bytes().to_vec();
        bytes.extend_from_slice(&body);
        let mut sent = 0;
        while sent < bytes.len() {
            let rest = bytes.get(sent..).unwrap_or_default();
            let with = if sent == 0 { descriptors } else { &[] };
            let write = || send_with_fds(self.stream.as_fd(), rest, with);
            sent += self.stream.async_io(Interest::WRITABLE, write).await?;
        }
        Ok(())
    }

    /// Receives the next message and its file descriptors. Returns `None` if the peer closed the
    /// connection. This method is cancel-safe.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<Option<(T, Vec<OwnedFd>)>> {
        loop {
            if let Some(message) = self.take_complete_message()? {
                return Ok(Some((message, std::mem::take(&mut self.descriptors))));
            }
            let read = &mut self.read_buffer;
            let descriptors = &mut self.descriptors;
            let stream = &self.stream;
            let more = || receive_with_fds(stream.as_fd(), read, descriptors);
            if stream.async_io(Interest::READABLE, more).await? == 0 {
                return if self.read_buffer.is_empty() {
                    Ok(None)
                } else {
                    Err(invalid_data_error("the connection closed in the middle of a message"))
                };
            }
        }
    }

    fn take_complete_message<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        let Some((length, rest)) = self.read_buffer.split_first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*length) as usize;
        if length > MESSAGE_BYTES_MAX {
            return Err(invalid_data_error("a message is too long"));
        }
        let Some(body) = rest.get(..length) else { return Ok(None) };
        let message = serde_json::from_slice(body)?;
        self.read_buffer.drain(..LENGTH_BYTES + length);
        Ok(Some(message))
    }
}

fn send_with_fds(
    socket: BorrowedFd<'_>,
    bytes: &[u8],
    with: &[BorrowedFd<'_>],
) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !with.is_empty() && !control.push(SendAncillaryMessage::ScmRights(with)) {
        return Err(invalid_data_error("too many descriptors"));
    }
    Ok(sendmsg(socket, &[IoSlice::new(bytes)], &mut control, SendFlags::NOSIGNAL)?)
}

fn receive_with_fds(
    socket: BorrowedFd<'_>,
    into: &mut Vec<u8>,
    descriptors: &mut Vec<OwnedFd>,
) -> io::Result<usize> {
    let mut bytes = [0; READ_BYTES];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut parts = [IoSliceMut::new(&mut bytes)];
    let got = recvmsg(socket, &mut parts, &mut control, RecvFlags::CMSG_CLOEXEC)?;
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(came) = message {
            descriptors.extend(came);
        }
    }
    if got.flags.contains(ReturnFlags::CTRUNC) || descriptors.len() > DESCRIPTORS_MAX {
        return Err(invalid_data_error("too many descriptors"));
    }
    into.extend_from_slice(bytes.get(..got.bytes).unwrap_or_default());
    Ok(got.bytes)
}
