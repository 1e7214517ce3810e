//! A timeout for clients that complete the handshake and then send nothing.
//!
//! An HTTP/2 server waits indefinitely for the client's connection preface, so clients without a
//! certificate could use up the process's file descriptors. At shutdown, it also waits indefinitely
//! for clients to close.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::Sleep;
use tonic::transport::server::Connected;

/// The default timeout for receiving the connection preface.
pub const PREFACE_WAIT_MAX: Duration = Duration::from_secs(10);
/// The length of the HTTP/2 preface (RFC 9113, section 3.4), in bytes. After it, the server's pings
/// detect silent clients.
const PREFACE_BYTES: usize = 24;

/// A connection that fails if the client does not send the HTTP/2 preface in time.
#[derive(Debug)]
pub struct PrefaceTimeout<S> {
    stream: S,
    /// The deadline and the number of preface bytes still missing, or `None` once the preface is
    /// complete.
    pending_preface: Option<(Pin<Box<Sleep>>, usize)>,
    /// A signal whose sender is dropped when the server stops waiting for clients, if one was set.
    shutdown: Option<oneshot::Receiver<Infallible>>,
    is_shut_down: bool,
}

impl<S> PrefaceTimeout<S> {
    /// Wraps `stream`, and gives the client `timeout` from now.
    pub fn new(stream: S, timeout: Duration) -> Self {
        let deadline = Box::pin(tokio::time::sleep(timeout));
        Self {
            stream,
            pending_preface: Some((deadline, PREFACE_BYTES)),
            shutdown: None,
            is_shut_down: false,
        }
    }

    /// Also makes the connection fail once `end` completes.
    #[must_use]
    pub fn with_shutdown(self, end: impl Future<Output = ()> + Send + 'static) -> Self {
        let (mut serving, served) = oneshot::channel();
        tokio::spawn(async move {
            tokio::select! {
                () = end => {}
                () = serving.closed() => {}
            }
        });
        Self { shutdown: Some(served), ..self }
    }
}

impl<S: Unpin> PrefaceTimeout<S> {
    /// Returns the stream, or an error if the server has stopped.
    fn stream_unless_stopped(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        let is_over = |served| Future::poll(Pin::new(served), cx).is_ready();
        self.is_shut_down = self.is_shut_down || self.shutdown.as_mut().is_some_and(is_over);
        if self.is_shut_down {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the server has stopped"));
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PrefaceTimeout<S> {
    /// Reads from the client, and fails if it has not sent the HTTP/2 connection preface by the
    /// deadline. This keeps a silent client from holding the connection open.
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // This is called only for its error, which it returns once the connection must stop.
        self.stream_unless_stopped(cx)?;

        // Once the preface is complete, reads have no deadline.
        let Self { stream, pending_preface, .. } = &mut *self;
        let Some((deadline, missing_bytes)) = pending_preface else {
            return Pin::new(stream).poll_read(cx, buffer);
        };

        if deadline.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the client did not send the HTTP/2 preface in time",
            )));
        }

        // Count the bytes of this read toward the preface.
        let filled_before = buffer.filled().len();
        ready!(Pin::new(stream).poll_read(cx, buffer))?;
        let read_bytes = buffer.filled().len() - filled_before;
        *missing_bytes = missing_bytes.saturating_sub(read_bytes);
        if *missing_bytes == 0 {
            *pending_preface = None;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PrefaceTimeout<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream_unless_stopped(cx)?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream_unless_stopped(cx)?.poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream_unless_stopped(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream_unless_stopped(cx)?.poll_shutdown(cx)
    }
}

impl<S: Connected> Connected for PrefaceTimeout<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.stream.connect_info()
    }
}
