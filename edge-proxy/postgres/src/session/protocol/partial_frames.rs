//! Tracks frames that are streamed or discarded as they arrive.

use crate::session::{CONTROL_BYTES_MAX, StepContext};

/// The number of bytes remaining in the current frames.
#[derive(Debug)]
pub(crate) struct PartialFrames {
    /// Bytes of the client's current frame to forward.
    pub(crate) client_forward: usize,
    /// Bytes of the client's current frame to discard.
    pub(crate) client_discard: usize,
    /// Bytes of the server's current frame to forward.
    pub(crate) upstream_forward: usize,
    /// Bytes of the server's current frame to discard.
    pub(crate) upstream_discard: usize,
    /// The current limit on the size of a buffered message.
    pub(crate) message_limit: usize,
}

impl Default for PartialFrames {
    fn default() -> Self {
        Self {
            client_forward: 0,
            client_discard: 0,
            upstream_forward: 0,
            upstream_discard: 0,
            message_limit: usize::MAX,
        }
    }
}

impl PartialFrames {
    /// Returns true if a message of the client has been partly forwarded or discarded.
    pub(crate) fn is_inside_client_frame(&self) -> bool {
        self.client_forward > 0 || self.client_discard > 0
    }

    /// Returns true if both directions are at a frame boundary.
    pub(crate) fn is_at_boundary(&self) -> bool {
        self.client_forward | self.client_discard | self.upstream_forward | self.upstream_discard
            == 0
    }

    /// Sets the limit on the size of a buffered message, to no less than [`CONTROL_BYTES_MAX`].
    pub(crate) fn set_message_size_limit(&mut self, bytes: usize) {
        self.message_limit = bytes.max(CONTROL_BYTES_MAX);
    }

    /// Forwards or discards more of the client's current frame. Returns the number of bytes of
    /// `rest` consumed.
    pub(crate) fn continue_client_frame(&mut self, rest: &[u8], cx: &mut StepContext<'_>) -> usize {
        if self.client_discard > 0 {
            return subtract_up_to(&mut self.client_discard, rest.len());
        }
        let count = subtract_up_to(&mut self.client_forward, rest.len());
        cx.out.control_buffer().extend_from_slice(rest.get(..count).unwrap_or_default());
        count
    }
}

/// Subtracts up to `there_is` from `count` and returns the amount subtracted.
#[inline]
pub(crate) fn subtract_up_to(count: &mut usize, there_is: usize) -> usize {
    let taken = there_is.min(*count);
    *count -= taken;
    taken
}
