//! Packets and the fields inside them. A packet of 16 MiB or more is split into several frames.

use std::borrow::Cow;

use bytes::{BufMut, BytesMut};

/// The size of a frame's header: three bytes of length, and a sequence number.
pub const FRAME_HEADER_BYTES: usize = 4;
/// The position of the sequence number in a frame's header.
pub(crate) const FRAME_SEQUENCE_OFFSET: usize = 3;
/// The payload size of a frame that another one continues.
pub const FRAME_BYTES_MAX: usize = 0xff_ffff;
/// The largest packet that the edge relays, in bytes. Each is buffered whole.
pub const PACKET_BYTES_MAX: usize = 256 * 1024 * 1024;

/// A complete packet.
#[derive(Debug, PartialEq, Eq)]
pub struct Packet<'a> {
    /// The joined payloads of its frames.
    pub payload: Cow<'a, [u8]>,
    /// The number of input bytes that it covers.
    pub consumed: usize,
    /// The sequence number of the frame after it.
    pub next_sequence: u8,
}

/// The reason why bytes are not a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PacketError {
    /// A frame has the wrong sequence number.
    OutOfOrder,
    /// The packet exceeds the size limit.
    TooLarge,
}

/// Reads the packet at the start of `input`, whose first frame must have the number `sequence`.
/// Returns `None` if the packet is not complete.
pub fn read_packet(
    input: &[u8],
    mut sequence: u8,
    bytes_max: usize,
) -> Result<Option<Packet<'_>>, PacketError> {
    // The frame headers are checked first, so an oversized packet fails before it is buffered.
    let mut consumed = 0;
    let mut payload_length = 0;
    loop {
        // A header has a three-byte little-endian length and a sequence number.
        let unread = input.get(consumed..).unwrap_or_default();
        let &[low, middle, high, frame_sequence, ..] = unread else { return Ok(None) };
        let frame_length = u32::from_le_bytes([low, middle, high, 0]) as usize;
        consumed += FRAME_HEADER_BYTES + frame_length;
        payload_length += frame_length;

        if frame_sequence != sequence {
            return Err(PacketError::OutOfOrder);
        }
        if payload_length > bytes_max {
            return Err(PacketError::TooLarge);
        }

        sequence = sequence.wrapping_add(1);
        // A full frame means that the packet continues in the next one.
        if frame_length < FRAME_BYTES_MAX {
            break;
        }
    }
    let Some(frames) = input.get(..consumed) else { return Ok(None) };

    let payload = join_frames(frames, payload_length);
    Ok(Some(Packet { payload, consumed, next_sequence: sequence }))
}

/// Returns the payload of complete `frames`. That of a single frame is borrowed, and those of
/// several frames are copied and joined.
fn join_frames(frames: &[u8], payload_length: usize) -> Cow<'_, [u8]> {
    let mut frame_payloads = frames
        .chunks(FRAME_HEADER_BYTES + FRAME_BYTES_MAX)
        .filter_map(|frame| frame.get(FRAME_HEADER_BYTES..));
    if payload_length < FRAME_BYTES_MAX {
        Cow::Borrowed(frame_payloads.next().unwrap_or_default())
    } else {
        Cow::Owned(frame_payloads.collect::<Vec<_>>().concat())
    }
}

/// Appends a packet, and advances `sequence` past its frames.
pub fn put_packet(out: &mut BytesMut, sequence: &mut u8, mut payload: &[u8]) {
    loop {
        let (frame, rest) = payload.split_at(payload.len().min(FRAME_BYTES_MAX));
        out.put_u32_le(frame.len() as u32 | u32::from(*sequence) << 24);
        out.put_slice(frame);
        *sequence = sequence.wrapping_add(1);
        payload = rest;
        if frame.len() < FRAME_BYTES_MAX {
            return;
        }
    }
}

/// Appends a string with its length before it.
pub fn put_counted(out: &mut Vec<u8>, value: &[u8]) {
    let (marker, bytes) = match value.len() {
        ..0xfb => (None, 1),
        0xfb..=0xffff => (Some(0xfc), 2),
        0x1_0000..=0xff_ffff => (Some(0xfd), 3),
        _ => (Some(0xfe), 8),
    };
    out.extend(
        marker.into_iter().chain((value.len() as u64).to_le_bytes().into_iter().take(bytes)),
    );
    out.extend_from_slice(value);
}

/// Reads fields from a payload. Each method returns `None` if the payload is too short.
#[derive(Debug, Clone, Copy)]
pub struct FieldReader<'a>(pub &'a [u8]);

impl<'a> FieldReader<'a> {
    /// Reads `count` bytes.
    pub fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    /// Reads a little-endian integer of `size` bytes, at most 8.
    pub fn integer(&mut self, size: usize) -> Option<u64> {
        Some(self.bytes(size)?.iter().rev().fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    /// Reads one byte.
    pub fn byte(&mut self) -> Option<u8> {
        self.bytes(1)?.first().copied()
    }

    /// Reads a two-byte integer.
    pub fn short(&mut self) -> Option<u16> {
        self.integer(2)?.try_into().ok()
    }

    /// Reads a four-byte integer.
    pub fn long(&mut self) -> Option<u32> {
        self.integer(4)?.try_into().ok()
    }

    /// Reads a length-encoded integer.
    pub fn count(&mut self) -> Option<u64> {
        match self.byte()? {
            value @ ..=0xfa => Some(value.into()),
            0xfc => self.integer(2),
            0xfd => self.integer(3),
            0xfe => self.integer(8),
            _ => None,
        }
    }

    /// Reads a length-encoded string.
    pub fn counted(&mut self) -> Option<&'a [u8]> {
        let length = self.count()?.try_into().ok()?;
        self.bytes(length)
    }

    /// Reads a value of a text row, which is `None` for NULL.
    pub fn text_value(&mut self) -> Option<Option<&'a [u8]>> {
        if self.0.first() == Some(&0xfb) {
            self.byte().map(|_| None)
        } else {
            self.counted().map(Some)
        }
    }

    /// Reads a string that ends with a NUL byte.
    pub fn terminated(&mut self) -> Option<&'a [u8]> {
        let length = self.0.iter().position(|byte| *byte == 0)?;
        self.bytes(length + 1)?.get(..length)
    }
}
