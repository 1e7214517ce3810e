//! Connections that finish their handshake and then say nothing. A server of HTTP/2 waits for its client's first words without
//! end, and whoever needs no certificate could take every file that the process may open. When it stops, it waits for their last
//! words in the same way.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::Sleep;
use tonic::transport::server::Connected;

/// How long a client may take for the connection preface.
pub const PREFACE_MAX: Duration = Duration::from_secs(10);
/// The length of the preface of HTTP/2 (RFC 9113, section 3.4), in bytes. Silence after it ends by the server's own pings.
const PREFACE_BYTES: usize = 24;

/// A connection that fails where its client does not begin in time.
#[derive(Debug)]
pub struct Prefaced<S> {
    stream: S,
    /// Until when the rest of the preface has to be there; `None`: it is.
    waiting: Option<(Pin<Box<Sleep>>, usize)>,
    /// Its sender is dropped when the server waits for nobody any more; `None`: it has none.
    served: Option<oneshot::Receiver<Infallible>>,
    is_cut: bool,
}

impl<S> Prefaced<S> {
    /// The client has [`PREFACE_MAX`] from now.
    pub fn new(stream: S) -> Self {
        let deadline = Box::pin(tokio::time::sleep(PREFACE_MAX));
        Self { stream, waiting: Some((deadline, PREFACE_BYTES)), served: None, is_cut: false }
    }

    /// The same, which also fails from when `end` returns.
    #[must_use]
    pub fn until(self, end: impl Future<Output = ()> + Send + 'static) -> Self {
        let (mut serving, served) = oneshot::channel();
        tokio::spawn(async move {
            tokio::select! {
                () = end => {}
                () = serving.closed() => {}
            }
        });
        Self { served: Some(served), ..self }
    }
}

impl<S: Unpin> Prefaced<S> {
    /// The stream, unless it is cut.
    fn open(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        let is_over = |served| Future::poll(Pin::new(served), cx).is_ready();
        self.is_cut = self.is_cut || self.served.as_mut().is_some_and(is_over);
        if self.is_cut {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the server has stopped"));
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Prefaced<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.open(cx)?;
        let Self { stream, waiting, .. } = &mut *self;
        let Some((deadline, missing)) = waiting else {
            return Pin::new(stream).poll_read(cx, buffer);
        };
        if deadline.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the client did not begin to speak HTTP/2",
            )));
        }
        let before = buffer.filled().len();
        ready!(Pin::new(stream).poll_read(cx, buffer))?;
        *missing = missing.saturating_sub(buffer.filled().len() - before);
        if *missing == 0 {
            *waiting = None;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Prefaced<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.open(cx)?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.open(cx)?.poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open(cx)?.poll_shutdown(cx)
    }
}

impl<S: Connected> Connected for Prefaced<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.stream.connect_info()
    }
}
