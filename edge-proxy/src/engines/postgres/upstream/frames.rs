//! Framing of PostgreSQL protocol messages: a tag, a length and a body.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};

/// The size of a message's tag and length, in bytes.
const HEADER_BYTES: usize = 5;
/// The buffer space reserved for each read, in bytes.
const READ_BYTES: usize = 16 * 1024;

/// A message from the server.
#[derive(Debug)]
pub(super) struct BackendFrame {
    /// The message type.
    pub(super) tag: u8,
    /// The bytes after the tag and length.
    pub(super) body: Bytes,
}

/// An error while reading or writing a message.
#[derive(Debug, thiserror::Error)]
pub(super) enum FrameIoError {
    /// The connection failed.
    #[error("{0}")]
    Io(io::Error),
    /// The server closed the connection.
    #[error("the server closed the connection")]
    Closed,
    /// The message length is invalid or too large.
    #[error("invalid message length {0}")]
    Length(i32),
}

/// Reads one message. Any bytes after it stay in `buffer`.
pub(super) async fn read_frame(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    body_bytes_max: usize,
) -> Result<BackendFrame, FrameIoError> {
    loop {
        if let Some(message) = take_frame(buffer, body_bytes_max)? {
            return Ok(message);
        }
        buffer.reserve(READ_BYTES);
        if stream.read_buf(buffer).await.map_err(FrameIoError::Io)? == 0 {
            return Err(FrameIoError::Closed);
        }
    }
}

fn take_frame(
    buffer: &mut BytesMut,
    body_bytes_max: usize,
) -> Result<Option<BackendFrame>, FrameIoError> {
    let Some((header, _)) = buffer.split_first_chunk::<HEADER_BYTES>() else { return Ok(None) };
    let [tag, length @ ..] = *header;
    let length = i32::from_be_bytes(length);
    let body = length.checked_sub(4).and_then(|body| usize::try_from(body).ok());
    let body = body.filter(|b| *b <= body_bytes_max).ok_or(FrameIoError::Length(length))?;
    if buffer.len() < HEADER_BYTES + body {
        return Ok(None);
    }
    buffer.advance(HEADER_BYTES);
    Ok(Some(BackendFrame { tag, body: buffer.split_to(body).freeze() }))
}

/// Appends a message to `out`. Returns `None` if the body is too long for the protocol.
pub(super) fn put_frame(out: &mut BytesMut, tag: u8, body: &[&[u8]]) -> Option<()> {
    out.put_u8(tag);
    let start = out.len();
    out.put_i32(0);
    body.iter().for_each(|part| out.put_slice(part));
    fill_in_length_field(out, start)
}

/// Fills in the length field at `start` with the number of bytes from there to the end of `out`.
pub(super) fn fill_in_length_field(out: &mut BytesMut, start: usize) -> Option<()> {
    let length = i32::try_from(out.len().checked_sub(start)?).ok()?;
    out.get_mut(start..start + 4)?.copy_from_slice(&length.to_be_bytes());
    Some(())
}

/// Returns the NUL-terminated string at the start of `bytes`, and the remaining bytes.
pub(super) fn split_cstr(bytes: &[u8]) -> Option<(String, &[u8])> {
    let end = bytes.iter().position(|byte| *byte == 0)?;
    let text = String::from_utf8_lossy(bytes.get(..end)?).into_owned();
    Some((text, bytes.get(end + 1..)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_split_by_their_length_field() {
        let mut buffer = BytesMut::from(&b"Z\0\0\0\x05IN\0\0"[..]);
        let message = take_frame(&mut buffer, 10).expect("valid").expect("whole");
        assert_eq!((message.tag, message.body.as_ref()), (b'Z', &b"I"[..]));
        assert!(take_frame(&mut buffer, 10).expect("valid").is_none());
        assert_eq!(buffer.as_ref(), b"N\0\0");
    }

    #[test]
    fn invalid_frame_lengths_are_rejected_at_the_header() {
        for header in [&b"Z\0\0\0\x03"[..], b"Z\xff\xff\xff\xff", b"Z\0\0\0\x0f"] {
            let mut buffer = BytesMut::from(header);
            assert!(matches!(take_frame(&mut buffer, 10), Err(FrameIoError::Length(_))));
        }
        assert!(take_frame(&mut BytesMut::from(&b"Z\0\0\0\x0e"[..]), 10).expect("valid").is_none());
    }
}
