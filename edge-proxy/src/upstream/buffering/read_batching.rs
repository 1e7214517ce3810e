//! Batches reads of large results by raising the socket's low-water mark (`SO_RCVLOWAT`).
//!
//! PostgreSQL writes results in 8 KiB pieces, and a wakeup for each piece costs more than copying
//! it. Once a result is large, the kernel wakes the session only when a larger chunk has arrived.
//! The mark is reset when the stream pauses, when a new request is sent, or when the connection
//! goes to another session.

use std::io;
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

/// Result size at which batching starts. At this size, one `LULL` at the end of the result is
/// negligible.
const START_BATCHING_BYTES_MIN: usize = 4 * 1024 * 1024;
/// Bytes after which batching resumes, following a pause in a result that was already batched.
const RESUME_BATCHING_BYTES_MIN: usize = 256 * 1024;
/// The low-water mark while batching, in bytes.
const LOW_WATERMARK_BYTES: usize = 128 * 1024;
/// Batching stops if no chunk arrives for this long.
const BATCH_IDLE_TIMEOUT: Duration = Duration::from_millis(1);

/// The read batching state of one server connection, since the last request was sent on it.
#[derive(Default)]
pub(crate) struct ReadBatching {
    bytes: usize,
    /// The timer that detects a pause. It is `Some` while batching is on.
    pause_timer: Option<Pin<Box<Sleep>>>,
}

impl ReadBatching {
    /// Records that `count` bytes arrived, and starts batching if the result is large enough.
    pub(crate) fn on_received(&mut self, tcp: &TcpStream, count: usize) {
        self.bytes = self.bytes.saturating_add(count);
        match &mut self.pause_timer {
            Some(lull) => lull.as_mut().reset(Instant::now() + BATCH_IDLE_TIMEOUT),
            None if self.bytes < START_BATCHING_BYTES_MIN => {}
            None => match set_low_watermark(tcp, LOW_WATERMARK_BYTES) {
                Ok(()) => self.pause_timer = Some(Box::pin(sleep(BATCH_IDLE_TIMEOUT))),
                // Continue without batching.
                Err(_) => self.bytes = 0,
            },
        }
    }

    /// Stops batching, so that the next byte wakes the session.
    pub(crate) fn stop(&mut self, tcp: &TcpStream) {
        self.bytes = 0;
        if self.pause_timer.take().is_some() {
            // The kernel wakes the session if data is already buffered. It accepted the larger
            // value, so it accepts this one.
            let _ = set_low_watermark(tcp, 1);
        }
    }

    /// Stops batching if the stream has paused.
    pub(crate) fn poll_timeout(&mut self, tcp: &TcpStream, cx: &mut Context<'_>) {
        if let Some(lull) = &mut self.pause_timer
            && let Poll::Ready(()) = lull.as_mut().poll(cx)
        {
            self.stop(tcp);
            self.bytes = START_BATCHING_BYTES_MIN - RESUME_BATCHING_BYTES_MIN;
        }
    }
}

/// Sets `SO_RCVLOWAT`, so that the socket becomes readable only at `bytes` buffered bytes or at end
/// of stream.
#[allow(unsafe_code)]
fn set_low_watermark(tcp: &TcpStream, bytes: usize) -> io::Result<()> {
    let bytes = libc::c_int::try_from(bytes).map_err(io::Error::other)?;
    // SAFETY: the descriptor stays open while `tcp` is borrowed, and the value is an int of the
    // given size.
    let set = unsafe {
        libc::setsockopt(
            tcp.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_RCVLOWAT,
            (&raw const bytes).cast(),
            size_of::<libc::c_int>() as libc::socklen_t,
        )
    };
    if set == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    const SOON: Duration = Duration::from_secs(20);

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("its address");
        let (server, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        (server.expect("connected"), accepted.expect("accepted").0)
    }

    /// Reads `bytes` bytes as a session does. Returns true if batching was on at some point.
    async fn read(bulk: &mut ReadBatching, tcp: &mut TcpStream, bytes: usize) -> bool {
        let mut read = 0;
        let mut waited = false;
        let mut room = vec![0; LOW_WATERMARK_BYTES];
        while read < bytes {
            let count = std::future::poll_fn(|cx| {
                let polled = std::pin::pin!(tcp.read(&mut room)).poll(cx);
                if polled.is_pending() {
                    bulk.poll_timeout(tcp, cx);
                }
                polled
            });
            let count = timeout(SOON, count).await.expect("it comes").expect("open");
            assert!(count > 0, "the server is there");
            bulk.on_received(tcp, count);
            read += count;
            waited |= bulk.pause_timer.is_some();
        }
        waited
    }

    #[tokio::test]
    async fn only_large_results_are_batched_and_their_tail_still_arrives() {
        let (mut server, mut tcp) = pair().await;
        let mut bulk = ReadBatching::default();
        let small = vec![1; 8 * 1024];
        server.write_all(&small).await.expect("sent");
        assert!(!read(&mut bulk, &mut tcp, small.len()).await, "a short answer is not waited for");
        let sends = tokio::spawn(async move {
            for _ in 0..2 * START_BATCHING_BYTES_MIN / small.len() {
                server.write_all(&small).await.expect("sent");
            }
            // The end is shorter than a piece, and nothing follows it.
            server.write_all(b"end").await.expect("sent");
            server
        });
        assert!(
            read(&mut bulk, &mut tcp, 2 * START_BATCHING_BYTES_MIN + 3).await,
            "pieces were waited for"
        );
        bulk.stop(&tcp);
        let mut server = sends.await.expect("no panic");
        server.write_all(b"next").await.expect("sent");
        assert!(!read(&mut bulk, &mut tcp, 4).await, "nor is the next one");
    }

    #[tokio::test]
    async fn low_watermark_delays_short_reads_but_not_eof() {
        let (mut server, mut tcp) = pair().await;
        let mut room = [0; 16];
        // The first read of a connection is tried without waiting for the kernel.
        server.write_all(b"hello").await.expect("sent");
        assert_eq!(tcp.read(&mut room).await.expect("open"), 5);
        set_low_watermark(&tcp, LOW_WATERMARK_BYTES).expect("set");
        server.write_all(b"less").await.expect("sent");
        let early = timeout(BATCH_IDLE_TIMEOUT * 50, tcp.read(&mut room)).await;
        assert!(early.is_err(), "control: the kernel waits for more");
        set_low_watermark(&tcp, 1).expect("set");
        let count = timeout(SOON, tcp.read(&mut room)).await.expect("woken at once");
        assert_eq!(count.expect("open"), 4);
        // The end of the connection is told whatever is waited for.
        set_low_watermark(&tcp, LOW_WATERMARK_BYTES).expect("set");
        drop(server);
        let count = timeout(SOON, tcp.read(&mut room)).await.expect("woken").expect("closed");
        assert_eq!(count, 0);
    }
}
