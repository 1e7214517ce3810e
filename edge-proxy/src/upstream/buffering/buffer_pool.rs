//! A thread-local pool of I/O buffers. Idle sessions hold no buffers, and busy sessions reuse them
//! without calling the allocator.

use std::cell::RefCell;

use bytes::BytesMut;

/// Capacity of a pooled buffer, in bytes.
pub(crate) const POOLED_BUFFER_BYTES: usize = 4 * 1024;
/// Maximum number of pooled buffers per thread.
const POOLED_BUFFERS_MAX: usize = 64;
/// A buffer with a larger capacity stays with its session even when empty, because it indicates a
/// bulk transfer.
const BULK_BUFFER_BYTES_MIN: usize = 16 * 1024;

thread_local! {
    static SPARES: RefCell<Vec<BytesMut>> = const { RefCell::new(Vec::new()) };
}

/// Replaces `buffer` with a pooled or new one if it has no capacity.
pub(crate) fn acquire_buffer(buffer: &mut BytesMut) {
    if buffer.capacity() == 0 {
        let spare = SPARES.with_borrow_mut(Vec::pop);
        *buffer = spare.unwrap_or_else(|| BytesMut::with_capacity(POOLED_BUFFER_BYTES));
    }
}

/// Returns `buffer` to the pool if it is empty and small.
pub(crate) fn release_buffer(buffer: &mut BytesMut) {
    let room = buffer.capacity();
    if !buffer.is_empty() || room == 0 || room > BULK_BUFFER_BYTES_MIN {
        return;
    }
    let mut spare = std::mem::take(buffer);
    SPARES.with_borrow_mut(|spares| {
        // Consuming bytes shrinks the capacity. Reclaim it, which works unless another handle
        // shares the allocation.
        if spares.len() < POOLED_BUFFERS_MAX && spare.try_reclaim(POOLED_BUFFER_BYTES) {
            spares.push(spare);
        }
    });
}

#[cfg(test)]
mod tests {
    use bytes::Buf;

    use super::*;

    fn pooled_count() -> usize {
        SPARES.with_borrow(Vec::len)
    }

    #[test]
    fn released_empty_buffer_is_reused() {
        let mut buffer = BytesMut::new();
        acquire_buffer(&mut buffer);
        assert_eq!((buffer.capacity(), pooled_count()), (POOLED_BUFFER_BYTES, 0));
        let room = buffer.as_ptr();
        buffer.extend_from_slice(b"secret of one");
        release_buffer(&mut buffer);
        assert_eq!((pooled_count(), buffer.len()), (0, 13), "it is not empty");
        buffer.advance(13);
        release_buffer(&mut buffer);
        assert_eq!((pooled_count(), buffer.capacity()), (1, 0));
        let mut next = BytesMut::new();
        acquire_buffer(&mut next);
        assert_eq!((next.as_ptr(), next.len(), next.capacity()), (room, 0, POOLED_BUFFER_BYTES));
        acquire_buffer(&mut next);
        assert_eq!(pooled_count(), 0, "it has room");
    }

    #[test]
    fn pool_rejects_large_shared_and_excess_buffers() {
        let mut large = BytesMut::with_capacity(BULK_BUFFER_BYTES_MIN + 1);
        release_buffer(&mut large);
        assert!(large.capacity() > BULK_BUFFER_BYTES_MIN && pooled_count() == 0);
        let mut shared = BytesMut::with_capacity(POOLED_BUFFER_BYTES);
        shared.extend_from_slice(b"held elsewhere");
        let held = shared.split();
        release_buffer(&mut shared);
        assert_eq!((pooled_count(), &held[..]), (0, &b"held elsewhere"[..]));
        for _ in 0..POOLED_BUFFERS_MAX + 1 {
            release_buffer(&mut BytesMut::with_capacity(POOLED_BUFFER_BYTES));
        }
        assert_eq!(pooled_count(), POOLED_BUFFERS_MAX);
    }
}
