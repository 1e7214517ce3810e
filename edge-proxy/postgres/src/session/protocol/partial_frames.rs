//! Tracks frames that are streamed or discarded as they arrive.

use crate::session::{CONTROL_BYTES_MAX, StepContext};

/// The number of bytes remaining in the current frames.
#[derive(Debug)]
pub(crate) struct PartialFrames {
    /// Bytes of the client's current frame to forward.
    pub(crate) client_pass: usize,
    /// Bytes of the client's current frame to discard.
    pub(crate) client_drop: usize,
    /// Bytes of the server's current frame to forward.
    pub(crate) upstream_pass: usize,
    /// Bytes of the server's current frame to discard.
    pub(crate) upstream_drop: usize,
    /// The current limit on the size of a buffered message.
    pub(crate) message_room: usize,
}

impl Default for PartialFrames {
    fn default() -> Self {
        Self {
            client_pass: 0,
            client_drop: 0,
            upstream_pass: 0,
            upstream_drop: 0,
            message_room: usize::MAX,
        }
    }
}

impl PartialFrames {
    /// Returns true if both directions are at a frame boundary.
    pub(crate) fn are_whole(&self) -> bool {
        self.client_pass | self.client_drop | self.upstream_pass | self.upstream_drop == 0
    }

    /// Sets the limit on the size of a buffered message, to no less than [`CONTROL_BYTES_MAX`].
    pub(crate) fn set_message_room(&mut self, bytes: usize) {
        self.message_room = bytes.max(CONTROL_BYTES_MAX);
    }

    /// Forwards or discards more of the client's current frame. Returns the number of bytes of
    /// `rest` consumed.
    pub(crate) fn continue_client(&mut self, rest: &[u8], cx: &mut StepContext<'_>) -> usize {
        if self.client_drop > 0 {
            return take(&mut self.client_drop, rest.len());
        }
        let count = take(&mut self.client_pass, rest.len());
        cx.out.control().extend_from_slice(rest.get(..count).unwrap_or_default());
        count
    }
}

/// Subtracts up to `there_is` from `count` and returns the amount subtracted.
pub(crate) fn take(count: &mut usize, there_is: usize) -> usize {
    let taken = there_is.min(*count);
    *count -= taken;
    taken
}
