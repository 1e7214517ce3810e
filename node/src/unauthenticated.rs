//! Limits on unauthenticated connections.
//!
//! Each one holds a file descriptor, and a client that answers pings looks alive indefinitely. Both
//! their number and their lifetime are therefore limited. At the limit, the oldest connection is
//! evicted, so that no client can lock others out.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep};
use tonic::transport::server::Connected;

/// The point from which an unauthenticated connection's timeout is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeoutStart {
    /// From when the connection was accepted.
    Arrival,
    /// From the last write to the client. For ports without authentication, where a client may send
    /// several requests.
    LastAnswer,
}

/// The unauthenticated connections of one port.
#[derive(Debug)]
pub struct UnauthenticatedConnections {
    max: usize,
    timeout: Duration,
    timeout_start: TimeoutStart,
    registry: Mutex<ConnectionRegistry>,
}

#[derive(Debug, Default)]
struct ConnectionRegistry {
    last_id: u64,
    /// The connections, oldest first.
    connections: BTreeMap<u64, RegisteredConnection>,
}

#[derive(Debug)]
struct RegisteredConnection {
    address: SocketAddr,
    /// Sending evicts the connection. Dropping the sender lifts its limits.
    evict: oneshot::Sender<()>,
}

impl UnauthenticatedConnections {
    /// Allows at most `max` connections at a time, each with the timeout `lasts`.
    #[must_use]
    pub fn new(max: usize, lasts: Duration, timeout_start: TimeoutStart) -> Arc<Self> {
        Arc::new(Self { max, timeout: lasts, timeout_start, registry: Mutex::default() })
    }

    /// Registers a new connection. Evicts the oldest one if the limit is reached.
    pub fn register<S>(self: &Arc<Self>, stream: S, address: SocketAddr) -> EvictableConnection<S> {
        let (evict, close_signal) = oneshot::channel();
        let mut open = self.registry.lock();
        if open.connections.len() >= self.max
            && let Some((_, oldest)) = open.connections.pop_first()
        {
            // The connection may already be closed.
            let _ = oldest.evict.send(());
        }

        open.last_id = open.last_id.wrapping_add(1);
        let id = open.last_id;
        open.connections.insert(id, RegisteredConnection { address, evict });
        drop(open);

        let timer = Box::pin(tokio::time::sleep(self.timeout));
        let renewed = (self.timeout_start == TimeoutStart::LastAnswer).then_some(self.timeout);
        let place = RegistrationGuard { connections: Arc::clone(self), id };
        EvictableConnection {
            stream,
            deadline: ConnectionDeadline::Until { timer, close_signal, renewed },
            _registration: Some(place),
        }
    }

    /// Returns true if the connection from `address` is registered as unauthenticated.
    #[must_use]
    pub fn contains(&self, address: SocketAddr) -> bool {
        self.registry.lock().connections.values().any(|guest| guest.address == address)
    }

    /// Marks the connection from `address` as authenticated. It no longer times out or counts
    /// against the limit.
    pub fn mark_authenticated(&self, address: SocketAddr) {
        self.registry.lock().connections.retain(|_, guest| guest.address != address);
    }
}

/// A guard that unregisters a connection when dropped.
#[derive(Debug)]
struct RegistrationGuard {
    connections: Arc<UnauthenticatedConnections>,
    id: u64,
}

impl Drop for RegistrationGuard {
    fn drop(&mut self) {
        self.connections.registry.lock().connections.remove(&self.id);
    }
}

/// The remaining lifetime of a connection.
#[derive(Debug)]
enum ConnectionDeadline {
    Always,
    Until {
        timer: Pin<Box<Sleep>>,
        close_signal: oneshot::Receiver<()>,
        /// The timeout to restart after each write, if any.
        renewed: Option<Duration>,
    },
    Over,
}

impl ConnectionDeadline {
    fn poll_deadline(&mut self, cx: &mut Context<'_>) {
        let Self::Until { timer, close_signal, .. } = self else { return };
        match Pin::new(close_signal).poll(cx) {
            Poll::Ready(Err(_)) => *self = Self::Always,
            Poll::Ready(Ok(())) => *self = Self::Over,
            Poll::Pending if timer.as_mut().poll(cx).is_ready() => *self = Self::Over,
            Poll::Pending => {}
        }
    }

    /// Fails if the connection's time is over. Otherwise, the task is woken when it is.
    fn check_not_expired(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.poll_deadline(cx);
        if matches!(self, Self::Over) {
            let text = "the client did not authenticate in time";
            return Err(io::Error::new(io::ErrorKind::TimedOut, text));
        }
        Ok(())
    }

    fn extend_after_response(&mut self) {
        if let Self::Until { timer, renewed: Some(lasts), .. } = self {
            timer.as_mut().reset(Instant::now() + *lasts);
        }
    }
}

/// A connection that fails if it times out or is evicted while unauthenticated. From then on, reads
/// fail, and so do writes that would have to wait.
#[derive(Debug)]
pub struct EvictableConnection<S> {
    stream: S,
    deadline: ConnectionDeadline,
    _registration: Option<RegistrationGuard>,
}

impl<S> EvictableConnection<S> {
    /// Wraps a connection that is already authenticated.
    pub fn new_authenticated(stream: S) -> Self {
        Self { stream, deadline: ConnectionDeadline::Always, _registration: None }
    }

    /// Polls an output operation. A client that does not read must not hold the connection open.
    fn poll_output_with_deadline<T>(
        &mut self,
        cx: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>>
    where
        S: Unpin,
    {
        let polled = operation(Pin::new(&mut self.stream), cx);
        if polled.is_pending() {
            self.deadline.check_not_expired(cx)?;
        }
        polled
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for EvictableConnection<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.deadline.check_not_expired(cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for EvictableConnection<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written =
            ready!(self.poll_output_with_deadline(cx, |stream, cx| stream.poll_write(cx, bytes)));
        self.deadline.extend_after_response();
        Poll::Ready(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(
            self.poll_output_with_deadline(cx, |stream, cx| stream.poll_write_vectored(cx, parts))
        );
        self.deadline.extend_after_response();
        Poll::Ready(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_output_with_deadline(cx, S::poll_flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_output_with_deadline(cx, S::poll_shutdown)
    }
}

impl<S: Connected> Connected for EvictableConnection<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.stream.connect_info()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    const LASTS: Duration = Duration::from_millis(200);

    fn address(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn connect_client(
        guests: &Arc<UnauthenticatedConnections>,
        port: u16,
    ) -> (EvictableConnection<DuplexStream>, DuplexStream) {
        let (ours, theirs) = duplex(8);
        (guests.register(ours, address(port)), theirs)
    }

    #[tokio::test]
    async fn an_unauthenticated_connection_times_out_even_while_sending_data() {
        let begun = Instant::now();
        let guests = UnauthenticatedConnections::new(4, LASTS, TimeoutStart::Arrival);
        let (mut guest, mut client) = connect_client(&guests, 1);
        let (mut friend, mut known) = connect_client(&guests, 2);
        guests.mark_authenticated(address(2));
        assert!(guests.contains(address(1)) && !guests.contains(address(2)));
        let over = loop {
            client.write_all(b"x").await.expect("written");
            if let Err(over) = guest.read_u8().await {
                break over;
            }
        };
        assert_eq!(over.kind(), io::ErrorKind::TimedOut);
        assert!(begun.elapsed() >= LASTS, "not before its time");
        assert!(guest.read_u8().await.is_err(), "and stays so");
        known.write_all(b"y").await.expect("written");
        assert_eq!(friend.read_u8().await.expect("stays"), b'y');
    }

    #[tokio::test]
    async fn each_response_extends_the_deadline_in_last_answer_mode() {
        let guests = UnauthenticatedConnections::new(4, LASTS, TimeoutStart::LastAnswer);
        let (mut guest, mut client) = connect_client(&guests, 1);
        let begun = Instant::now();
        while begun.elapsed() < 2 * LASTS {
            client.write_all(b"?").await.expect("asked");
            assert_eq!(guest.read_u8().await.expect("in time"), b'?');
            guest.write_all(b"!").await.expect("answered");
            assert_eq!(client.read_u8().await.expect("an answer"), b'!');
        }
        assert!(guest.read_u8().await.is_err(), "no more questions came");
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_is_closed_unless_it_has_authenticated() {
        let guests = UnauthenticatedConnections::new(4, LASTS, TimeoutStart::LastAnswer);
        let (mut guest, _silent) = connect_client(&guests, 1);
        let (mut known, _also_silent) = connect_client(&guests, 2);
        guests.mark_authenticated(address(2));
        let more_than_the_buffer = [0; 64];
        tokio::select! {
            failed = guest.write_all(&more_than_the_buffer) => {
                assert_eq!(failed.expect_err("timed out").kind(), io::ErrorKind::TimedOut);
            }
            ended = known.write_all(&more_than_the_buffer) => panic!("{ended:?}"),
            () = tokio::time::sleep(100 * LASTS) => panic!("the write still waits"),
        }
    }

    #[tokio::test]
    async fn the_oldest_connection_is_evicted_at_the_limit_and_closed_ones_do_not_count() {
        let guests =
            UnauthenticatedConnections::new(2, Duration::from_secs(3_600), TimeoutStart::Arrival);
        let (mut first, _one) = connect_client(&guests, 1);
        drop(connect_client(&guests, 2));
        let (mut third, mut three) = connect_client(&guests, 3);
        three.write_all(b"x").await.expect("written");
        assert_eq!(third.read_u8().await.expect("there is room"), b'x');
        let (_fourth, _four) = connect_client(&guests, 4);
        assert!(first.read_u8().await.is_err());
        assert!(
            guests.contains(address(3))
                && guests.contains(address(4))
                && !guests.contains(address(1))
        );
    }
}
