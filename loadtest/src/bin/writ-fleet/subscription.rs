//! A minimal gRPC client for an edge's subscription: mutual TLS, HTTP/2 and gRPC framing, all
//! driven by the owning task.
//!
//! tonic uses four tasks per connection. With ten thousand connections, that would load the machine
//! more than the node under test does.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::Connection;
use h2::{RecvStream, SendStream};
use prost::Message;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::codegen::http::{Request, Uri, header};
use writ_node::peer::PeerRole;
use writ_node::{NodeIdentity, peer};
use writ_proto::v1;

/// The size of a gRPC frame header, in bytes: the compression flag and the length.
const HEADER_BYTES: usize = 5;
/// The HTTP/2 flow control window of a real edge, in bytes.
const WINDOW_BYTES: u32 = 2 * 1024 * 1024;
/// The TLS handshake timeout of a real edge.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// The control plane's address and the TLS identity that an edge connects with.
pub(crate) struct SubscriptionConnector {
    subscribe_uri: Uri,
    tls: TlsConnector,
}

pub(crate) struct RawSubscription {
    connection: Connection<TlsStream<TcpStream>>,
    send: SendStream<Bytes>,
    receive: RecvStream,
    received: BytesMut,
}

fn encode_grpc_frame(message: v1::edge_to_control::Message) -> Bytes {
    let encoded = v1::EdgeToControl { message: Some(message) }.encode_to_vec();
    let mut frame = vec![0];
    frame.put_uint(encoded.len() as u64, HEADER_BYTES - 1);
    frame.extend(encoded);
    frame.into()
}

impl SubscriptionConnector {
    pub(crate) fn new(url: &str, identity: &NodeIdentity) -> Result<Self> {
        let verifier = peer::build_verifier(identity.ca_pem.as_bytes(), PeerRole::ControlPlane)?;
        let chain = CertificateDer::pem_slice_iter(identity.certificate_pem.as_bytes());
        let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes())?;
        let config =
            peer::client_config_builder()?.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = config.with_client_auth_cert(chain.collect::<Result<_, _>>()?, key)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.resumption = rustls::client::Resumption::disabled();
        let subscribe_uri = format!("{url}/writ.v1.EdgeService/Subscribe").parse()?;
        Ok(Self { subscribe_uri, tls: Arc::new(config).into() })
    }

    pub(crate) async fn subscribe(&self, hello: v1::EdgeHello) -> Result<RawSubscription> {
        let host = self.subscribe_uri.host().context("no host")?;
        let socket =
            TcpStream::connect((host, self.subscribe_uri.port_u16().context("no port")?)).await?;
        socket.set_nodelay(true)?;
        let handshake = self.tls.connect(ServerName::try_from(host.to_owned())?, socket);
        let socket = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        let mut http = h2::client::Builder::new();
        http.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (mut client, mut connection) = http.handshake(socket).await?;
        let request =
            Request::post(&self.subscribe_uri).header(header::CONTENT_TYPE, "application/grpc");
        let (answer, mut send) = client.send_request(request.body(())?, false)?;
        send.send_data(encode_grpc_frame(v1::edge_to_control::Message::Hello(hello)), false)?;
        let receive = tokio::select! {
            answer = answer => answer?.into_body(),
            ended = &mut connection => bail!("no answer: {ended:?}"),
        };
        Ok(RawSubscription { connection, send, receive, received: BytesMut::new() })
    }
}

impl RawSubscription {
    /// Queues a message. It is sent while `next_message` waits for the next one.
    pub(crate) fn queue_message(&mut self, message: v1::edge_to_control::Message) -> Result<()> {
        Ok(self.send.send_data(encode_grpc_frame(message), false)?)
    }

    /// Returns the next message, or `None` if the control plane ended the subscription. This method
    /// is cancel safe.
    pub(crate) async fn next_message(&mut self) -> Result<Option<v1::ControlToEdge>> {
        loop {
            let length = self.received.get(1..HEADER_BYTES).map(|mut its| its.get_u32() as usize);
            if let Some(end) =
                length.map(|its| HEADER_BYTES + its).filter(|end| *end <= self.received.len())
            {
                // Copy the remainder into a new buffer, so that the large buffer of a full snapshot
                // is freed.
                let rest = BytesMut::from(&self.received[end..]);
                let whole = std::mem::replace(&mut self.received, rest).freeze();
                return Ok(Some(Message::decode(whole.slice(HEADER_BYTES..end))?));
            }

            let data = tokio::select! {
                biased;
                ended = &mut self.connection => bail!("the connection is gone: {ended:?}"),
                data = self.receive.data() => data.transpose()?,
            };
            let Some(data) = data else { return Ok(None) };
            self.receive.flow_control().release_capacity(data.len())?;
            self.received.extend_from_slice(&data);
        }
    }
}
