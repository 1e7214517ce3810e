//! Authenticates a connection: TLS first, then a token as the password. No session state exists
//! before login, and all messages have small size limits.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use writ_audit::record::ConnectionRefused;
use writ_model::sqlstate::{AUTHENTICATION, BAD_PASSWORD, NOT_SUPPORTED, PROTOCOL_VIOLATION};

use super::wire::{FatalError, encode_message};
use super::{AuditorIdentity, AuthError, PgPorts};

/// The maximum size of a packet before the password, in bytes. This is PostgreSQL's own limit.
const STARTUP_BYTES_MAX: usize = 10_000;
/// The maximum size of the password message, in bytes. It fits a token with room to spare.
const PASSWORD_BYTES_MAX: usize = 16_384;
/// The size of the length and code fields that start every pre-login packet, in bytes.
const PACKET_HEADER_BYTES: usize = 8;

/// The request codes of packets that do not start a session.
const SSL_REQUEST: u32 = 80_877_103;
const GSS_REQUEST: u32 = 80_877_104;
const CANCEL_REQUEST: u32 = 80_877_102;
/// The major protocol version, which is the upper half of the startup code.
const MAJOR_VERSION: u32 = 3;
/// The newest supported minor protocol version. There is no version 3.1.
const MINOR_VERSION: u32 = 2;
/// The prefix of protocol extension options. None is supported.
const PROTOCOL_OPTION_PREFIX: &str = "_pq_.";

/// The outcome of the login phase.
pub(super) enum LoginResult {
    /// The client has authenticated.
    Session(Box<AuthenticatedClient>),
    /// The token was refused, and the client has been told.
    Refused(ConnectionRefused),
    /// A cancel request: the whole packet and, if it came over TLS, the connection, which must be
    /// shut down cleanly.
    Cancel(Vec<u8>, Option<Box<TlsStream<TcpStream>>>),
}

/// A connection whose client has logged in.
pub(super) struct AuthenticatedClient {
    /// The connection to the client.
    pub(super) client: TlsStream<TcpStream>,
    /// The authenticated identity.
    pub(super) identity: AuditorIdentity,
    /// The start-up packet for the session.
    pub(super) startup: Vec<u8>,
    /// The client's `application_name`.
    pub(super) application: String,
}

/// Runs the login handshake. Any refusal is sent to the client.
pub(super) async fn run_login_handshake(
    mut socket: TcpStream,
    peer: SocketAddr,
    ports: &PgPorts,
) -> io::Result<LoginResult> {
    loop {
        let packet = read_startup_packet(&mut socket).await?;
        match packet.code {
            SSL_REQUEST => {
                socket.write_all(b"S").await?;
                let acceptor = TlsAcceptor::from(Arc::clone(&ports.tls.borrow()));
                let client = acceptor.accept(socket).await?;
                return log_in_over_tls(client, peer, ports).await;
            }
            GSS_REQUEST => socket.write_all(b"N").await?,
            CANCEL_REQUEST => return Ok(LoginResult::Cancel(packet.bytes, None)),
            _ => {
                let text = "the lake accepts tokens only over TLS; connect with sslmode=require or stricter";
                let refusal = FatalError::new(AUTHENTICATION, text);
                return Err(send_refusal_and_close(&mut socket, &refusal, ports).await);
            }
        }
    }
}

/// Runs the part of the login that follows the TLS handshake: the startup message and the password.
/// Any refusal is sent to the client.
async fn log_in_over_tls(
    mut client: TlsStream<TcpStream>,
    peer: SocketAddr,
    ports: &PgPorts,
) -> io::Result<LoginResult> {
    let packet = read_startup_packet(&mut client).await?;
    if packet.code == CANCEL_REQUEST {
        return Ok(LoginResult::Cancel(packet.bytes, Some(Box::new(client))));
    }

    // Agree on the protocol version and options.
    let startup = match StartupRequest::parse(&packet) {
        Ok(startup) => startup,
        Err(refusal) => return Err(send_refusal_and_close(&mut client, &refusal, ports).await),
    };
    if let Some(negotiation) = startup.version_negotiation_message(&packet) {
        client.write_all(&negotiation).await?;
    }

    // Send `AuthenticationCleartextPassword`. The client answers with its token.
    let cleartext_password = 3_u32;
    client.write_all(&encode_message(b'R', &cleartext_password.to_be_bytes())).await?;
    client.flush().await?;
    let password = match read_password(&mut client).await? {
        Ok(password) => password,
        Err(refusal) => return Err(send_refusal_and_close(&mut client, &refusal, ports).await),
    };

    let user = startup.parameter("user").unwrap_or("");
    match ports.authenticator.authenticate(user, &password, (ports.clock)()) {
        Ok(identity) => {
            let application = startup.parameter("application_name").unwrap_or("").to_owned();
            let logged_in =
                AuthenticatedClient { client, identity, startup: startup.to_packet(), application };
            Ok(LoginResult::Session(Box::new(logged_in)))
        }
        Err(error) => {
            let state = match &error {
                AuthError::BadToken(_) => BAD_PASSWORD,
                AuthError::NotAllowed(_) => AUTHENTICATION,
            };
            let fatal_error = FatalError::new(state, error.to_string());
            let refusal = send_refusal_and_close(&mut client, &fatal_error, ports).await;

            // The caller writes the details of the refusal to the audit log.
            Ok(LoginResult::Refused(ConnectionRefused {
                client_address: peer.to_string(),
                user: user.to_owned(),
                database: startup.parameter("database").unwrap_or("").to_owned(),
                sqlstate: state.0.to_owned(),
                reason: format!("at the lake: {refusal}"),
            }))
        }
    }
}

/// Sends `refusal` to the client and closes the connection. Returns an error for the log.
pub(super) async fn send_refusal_and_close(
    client: &mut (impl AsyncWrite + Unpin),
    refusal: &FatalError,
    ports: &PgPorts,
) -> io::Error {
    ports.usage.refused.fetch_add(1, Ordering::Relaxed);
    // The client may already have disconnected.
    let _written = client.write_all(&refusal.to_message()).await;
    let _closed = client.shutdown().await;
    io::Error::new(io::ErrorKind::PermissionDenied, refusal.text.clone())
}

fn invalid_data_error(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// A packet without a type byte, as clients send before a session starts.
struct StartupPacket {
    code: u32,
    /// The whole packet, including its length.
    bytes: Vec<u8>,
}

async fn read_startup_packet(client: &mut (impl AsyncRead + Unpin)) -> io::Result<StartupPacket> {
    let length = client.read_u32().await?;
    let code = client.read_u32().await?;
    let size = length as usize;
    if !(PACKET_HEADER_BYTES..=STARTUP_BYTES_MAX).contains(&size) {
        return Err(invalid_data_error("this is not the PostgreSQL protocol"));
    }
    let mut bytes = [length.to_be_bytes(), code.to_be_bytes()].concat();
    bytes.resize(size, 0);
    client.read_exact(&mut bytes[PACKET_HEADER_BYTES..]).await?;
    Ok(StartupPacket { code, bytes })
}

async fn read_password(
    client: &mut (impl AsyncRead + Unpin),
) -> io::Result<Result<String, FatalError>> {
    let kind = client.read_u8().await?;
    let length = client.read_u32().await? as usize;
    if kind != b'p' || !(4..=PASSWORD_BYTES_MAX).contains(&length) {
        let text = "a password was expected; give your token as the password";
        return Ok(Err(FatalError::new(PROTOCOL_VIOLATION, text)));
    }
    let mut text = vec![0; length - 4];
    client.read_exact(&mut text).await?;
    text.pop_if(|last| *last == 0);
    Ok(String::from_utf8(text).map_err(|_| {
        FatalError::new(BAD_PASSWORD, "this is not a Writ token; get one with `writ login`")
    }))
}

/// A parsed `StartupMessage`.
#[derive(Debug, PartialEq, Eq)]
struct StartupRequest {
    minor: u32,
    parameters: Vec<(String, String)>,
    /// The requested protocol options that are not supported.
    unsupported_options: Vec<String>,
}

impl StartupRequest {
    /// Parses a `StartupMessage`, and chooses the protocol version for the session.
    fn parse(packet: &StartupPacket) -> Result<Self, FatalError> {
        // The code holds the major version in its upper half and the minor in its lower half.
        let major = packet.code >> 16;
        let minor = packet.code & 0xffff;
        if major != MAJOR_VERSION {
            let message = format!(
                "unsupported frontend protocol {major}.{minor}; use a client that supports protocol 3.0"
            );
            return Err(FatalError::new(NOT_SUPPORTED, message));
        }

        // The body holds NUL-terminated names and values in turn. An empty name ends it.
        let mut fields = packet.bytes[PACKET_HEADER_BYTES..].split(|byte| *byte == 0);
        let mut parameters = Vec::new();
        let mut unsupported_options = Vec::new();
        while let (Some(raw_name), Some(raw_value)) = (fields.next(), fields.next())
            && !raw_name.is_empty()
        {
            let name = String::from_utf8_lossy(raw_name).into_owned();
            if name.starts_with(PROTOCOL_OPTION_PREFIX) {
                unsupported_options.push(name);
            } else {
                let value = String::from_utf8_lossy(raw_value).into_owned();
                parameters.push((name, value));
            }
        }

        // Only versions 3.0 and 3.2 exist. Use the newest that does not exceed the client's.
        let negotiated_minor = if minor < MINOR_VERSION { 0 } else { MINOR_VERSION };
        Ok(Self { minor: negotiated_minor, parameters, unsupported_options })
    }

    fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    fn protocol_version(&self) -> u32 {
        (MAJOR_VERSION << 16) | self.minor
    }

    /// Returns a `NegotiateProtocolVersion` message if the client requested an unsupported version
    /// or option.
    fn version_negotiation_message(&self, packet: &StartupPacket) -> Option<Vec<u8>> {
        if packet.code == self.protocol_version() && self.unsupported_options.is_empty() {
            return None;
        }
        let count = u32::try_from(self.unsupported_options.len()).unwrap_or(u32::MAX);
        let mut body = [self.protocol_version().to_be_bytes(), count.to_be_bytes()].concat();
        for name in &self.unsupported_options {
            body.extend(name.as_bytes());
            body.push(0);
        }
        Some(encode_message(b'v', &body))
    }

    /// Builds the startup packet for the session, with the negotiated version and without
    /// unsupported options.
    fn to_packet(&self) -> Vec<u8> {
        let mut bytes = vec![0; 4];
        bytes.extend(self.protocol_version().to_be_bytes());
        for (name, value) in &self.parameters {
            for text in [name, value] {
                bytes.extend(text.as_bytes());
                bytes.push(0);
            }
        }
        bytes.push(0);
        let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        bytes[..4].copy_from_slice(&length.to_be_bytes());
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn packet_with(code: u32, parameters: &[u8]) -> io::Result<StartupPacket> {
        let length = u32::try_from(PACKET_HEADER_BYTES + parameters.len()).expect("short");
        let bytes = [length.to_be_bytes().as_slice(), &code.to_be_bytes(), parameters].concat();
        read_startup_packet(&mut bytes.as_slice()).await
    }

    #[tokio::test]
    async fn startup_packet_is_forwarded_with_the_negotiated_version_and_options() {
        let same = packet_with(3 << 16, b"user\0erin\0database\0writ\0\0").await.expect("a packet");
        let startup = StartupRequest::parse(&same).expect("understood");
        assert_eq!(
            (startup.parameter("user"), startup.version_negotiation_message(&same)),
            (Some("erin"), None)
        );
        assert_eq!(startup.to_packet(), same.bytes);

        let newer =
            packet_with((3 << 16) | 9_999, b"user\0erin\0_pq_.x\0on\0\0").await.expect("a packet");
        let startup = StartupRequest::parse(&newer).expect("understood");
        let message =
            startup.version_negotiation_message(&newer).expect("not all that was asked for");
        assert_eq!(message, b"v\0\0\0\x13\0\x03\0\x02\0\0\0\x01_pq_.x\0");
        let agreed = packet_with((3 << 16) | 2, b"user\0erin\0\0").await.expect("a packet");
        assert_eq!(startup.to_packet(), agreed.bytes);

        let older = packet_with(2 << 16, b"").await.expect("a packet");
        assert_eq!(StartupRequest::parse(&older).expect_err("too old").state, NOT_SUPPORTED);
    }

    #[tokio::test]
    async fn long_and_short_packets_are_rejected() {
        for length in [0_u32, 7, 10_001, u32::MAX] {
            let bytes = [length.to_be_bytes(), [0; 4]].concat();
            let refused = read_startup_packet(&mut bytes.as_slice()).await.err().expect("refused");
            assert_eq!(refused.kind(), io::ErrorKind::InvalidData, "{length}");
        }
        let mut longest = vec![b'p'];
        longest.extend((PASSWORD_BYTES_MAX as u32 + 1).to_be_bytes());
        let refused =
            read_password(&mut longest.as_slice()).await.expect("read").expect_err("too long");
        assert_eq!(refused.state, PROTOCOL_VIOLATION);
    }
}
