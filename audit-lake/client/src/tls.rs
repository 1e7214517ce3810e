//! TLS for `tokio-postgres` connections to Writ's own servers.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::Socket;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_rustls::TlsConnector;
use writ_node::peer::{self, ExpectedPeer};

use crate::LakeError;

/// A rustls connector that trusts one CA and requires one peer role.
#[derive(Clone)]
pub struct RustlsConnector(Arc<rustls::ClientConfig>);

impl RustlsConnector {
    /// Creates a connector that trusts the certificates in the file `ca`.
    pub fn new(ca: &Path, peer: impl Into<ExpectedPeer>) -> Result<Self, LakeError> {
        let file = |error: &dyn std::fmt::Display| LakeError(format!("{}: {error}", ca.display()));
        let pem = std::fs::read(ca).map_err(|error| file(&error))?;
        let verifier = peer::build_verifier(&pem, peer).map_err(|error| file(&error))?;
        let builder = peer::client_config_builder().map_err(|error| file(&error))?.dangerous();
        let config = builder.with_custom_certificate_verifier(verifier).with_no_client_auth();
        Ok(Self(Arc::new(config)))
    }

    /// Returns the TLS settings.
    #[must_use]
    pub fn config(self) -> Arc<rustls::ClientConfig> {
        self.0
    }
}

impl MakeTlsConnect<Socket> for RustlsConnector {
    type Stream = RustlsStream;
    type TlsConnect = RustlsHandshake;
    type Error = rustls::pki_types::InvalidDnsNameError;
    fn make_tls_connect(&mut self, host: &str) -> Result<RustlsHandshake, Self::Error> {
        let name = ServerName::try_from(host)?.to_owned();
        Ok(RustlsHandshake { name, config: Arc::clone(&self.0) })
    }
}

/// A TLS handshake that has not started yet.
pub struct RustlsHandshake {
    name: ServerName<'static>,
    config: Arc<rustls::ClientConfig>,
}

impl TlsConnect<Socket> for RustlsHandshake {
    type Stream = RustlsStream;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<RustlsStream>> + Send>>;
    fn connect(self, stream: Socket) -> Self::Future {
        Box::pin(async move {
            let stream = TlsConnector::from(self.config).connect(self.name, stream).await?;
            Ok(RustlsStream(Box::new(stream)))
        })
    }
}

/// A TLS connection to a PostgreSQL server.
pub struct RustlsStream(Box<tokio_rustls::client::TlsStream<Socket>>);

impl TlsStream for RustlsStream {
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

impl AsyncRead for RustlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for RustlsStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_shutdown(cx)
    }
}
