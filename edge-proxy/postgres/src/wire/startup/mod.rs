//! Parses the packets that precede a session and decides how to answer them. Follows PostgreSQL
//! 18's `ProcessStartupPacket`, and is stricter only where noted.

use std::ops::RangeInclusive;

use bytes::{BufMut, BytesMut};
use writ_enforcement::{CancelRequest, DiagnosticMessage};
use writ_model::{Secret, sqlstate};

use crate::wire::frame::{take_array, take_cstr};
use crate::wire::write::framed;

#[cfg(test)]
mod tests;

/// The maximum size of a startup packet in bytes, excluding its length field. PostgreSQL has the
/// same limit.
pub const STARTUP_BYTES_MAX: usize = 10_000;
/// The valid lengths of a cancel key, in bytes.
pub const CANCEL_KEY_BYTES: RangeInclusive<usize> = 4..=256;
/// The length of cancel keys for protocol 3.0 and 3.1, in bytes. Those versions allow no more.
const CANCEL_KEY_BYTES_SHORT: usize = 4;
/// The length of cancel keys for protocol 3.2, in bytes. It matches PostgreSQL's and is too long to
/// guess.
const CANCEL_KEY_BYTES_LONG: usize = 32;

/// The protocol's name in ALPN.
pub const ALPN: &[u8] = b"postgresql";
/// The response that accepts an SSLRequest. The TLS handshake follows.
pub const TLS_ACCEPTED: &[u8] = b"S";
/// The response that declines an encryption request. The client may continue without it or request
/// another kind.
pub const ENCRYPTION_DECLINED: &[u8] = b"N";

/// The first byte of a TLS handshake. As a packet's length it would be hundreds of megabytes.
const TLS_HANDSHAKE_FIRST_BYTE: u8 = 0x16;
/// The size of a packet's length field, in bytes. The length includes the field itself.
const LENGTH_BYTES: usize = 4;
/// A packet's version or request code, in bytes.
const CODE_BYTES: usize = 4;
/// The prefix of protocol extension options.
const OPTION_PREFIX: &str = "_pq_.";

const CANCEL_REQUEST: u32 = 80_877_102;
const SSL_REQUEST: u32 = 80_877_103;
const GSSENC_REQUEST: u32 = 80_877_104;

/// A version of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProtocolVersion {
    /// The major version. Different major versions are incompatible.
    pub major: u16,
    /// The minor version. Later minor versions extend earlier ones.
    pub minor: u16,
}

impl ProtocolVersion {
    /// The oldest supported version.
    pub const OLDEST: Self = Self { major: 3, minor: 0 };
    /// The newest supported version. Version 3.1 was never defined.
    pub const NEWEST: Self = Self { major: 3, minor: 2 };

    fn from_code(code: u32) -> Self {
        let [a, b, c, d] = code.to_be_bytes();
        Self { major: u16::from_be_bytes([a, b]), minor: u16::from_be_bytes([c, d]) }
    }

    fn code(self) -> u32 {
        u32::from(self.major) << 16 | u32::from(self.minor)
    }
}

/// Returns true if a connection with this first byte starts TLS directly, without an SSLRequest.
#[must_use]
pub fn is_direct_tls(first: u8) -> bool {
    first == TLS_HANDSHAKE_FIRST_BYTE
}

/// Returns true if ALPN selected PostgreSQL, which direct TLS requires. This prevents
/// cross-protocol attacks, in which a peer believes that it talks to another service with the same
/// certificate.
#[must_use]
pub fn is_postgres_alpn(negotiated: Option<&[u8]>) -> bool {
    negotiated == Some(ALPN)
}

/// A parsed StartupMessage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartupMessage {
    /// Name and value, in the client's order.
    pub parameters: Vec<(String, String)>,
    /// The version that the client requested. Its major version is supported.
    pub requested: ProtocolVersion,
    /// The names of the protocol extension options that the client sent. The edge supports none.
    pub unknown_options: Vec<String>,
}

impl StartupMessage {
    /// Returns a parameter's value. As in PostgreSQL, the last occurrence wins.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.parameters.iter().rfind(|(n, _)| n == name).map(|(_, value)| value.as_str())
    }

    /// Returns the negotiated protocol version.
    #[must_use]
    pub fn version(&self) -> ProtocolVersion {
        self.requested.min(ProtocolVersion::NEWEST)
    }

    /// Returns the length of the client's cancel key, in bytes.
    #[must_use]
    pub fn cancel_key_bytes(&self) -> usize {
        if self.version() >= ProtocolVersion::NEWEST {
            CANCEL_KEY_BYTES_LONG
        } else {
            CANCEL_KEY_BYTES_SHORT
        }
    }

    /// Returns the NegotiateProtocolVersion to send before authentication, if the client requested
    /// an unsupported version or option. A request for 3.1 is accepted and behaves like 3.0.
    #[must_use]
    pub fn negotiation_message(&self) -> Option<BytesMut> {
        if self.requested <= ProtocolVersion::NEWEST && self.unknown_options.is_empty() {
            return None;
        }
        let mut out = BytesMut::new();
        framed(b'v', &mut out, |out| {
            out.put_u32(self.version().code());
            out.put_i32(i32::try_from(self.unknown_options.len()).unwrap_or(i32::MAX));
            for option in &self.unknown_options {
                out.put_slice(option.as_bytes());
                out.put_u8(0);
            }
        });
        Some(out)
    }
}

/// The next action for a connection that is starting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartupAction {
    /// Read this many more bytes and none beyond them, so that plaintext sent before TLS is never
    /// treated as encrypted (CVE-2021-23222).
    Read(usize),
    /// Send [`TLS_ACCEPTED`] and perform the handshake. The next packet arrives over TLS.
    StartTls,
    /// Send [`ENCRYPTION_DECLINED`]. The next packet arrives on the same transport.
    Decline,
    /// Start a session.
    Session(StartupMessage),
    /// Cancel another session's statement, and send no response.
    Cancel(CancelRequest),
    /// Send this error and close the connection.
    Refuse(DiagnosticMessage),
    /// Close the connection without a response, because the peer may not be a PostgreSQL client.
    Close(String),
}

/// The encryption negotiation that precedes a session. Each kind of encryption may be requested
/// once.
#[derive(Debug)]
pub struct StartupNegotiation {
    tls: bool,
    tls_settled: bool,
    gssenc_settled: bool,
}

impl StartupNegotiation {
    /// Creates the initial state. `direct_tls` is true if TLS was started without an SSLRequest.
    #[must_use]
    pub fn new(direct_tls: bool) -> Self {
        Self { tls: direct_tls, tls_settled: false, gssenc_settled: false }
    }

    /// Returns the next action. `received` has the bytes of the current packet read so far, and is
    /// empty at first.
    pub fn next_action(&mut self, received: &[u8]) -> StartupAction {
        // A packet has a length, which includes itself, then a version or request code, and a body.
        let mut unread = received;
        let Some(length_bytes) = take_array(&mut unread) else {
            return StartupAction::Read(LENGTH_BYTES.saturating_sub(received.len()));
        };

        // A length that does not fit in a usize is too large anyway.
        let length = usize::try_from(u32::from_be_bytes(length_bytes)).unwrap_or(usize::MAX);
        let header_len = LENGTH_BYTES + CODE_BYTES;
        if length < header_len {
            return StartupAction::Close(format!("a start-up packet of {length} bytes"));
        }

        let Some(code_bytes) = take_array(&mut unread) else {
            return StartupAction::Read(header_len.saturating_sub(received.len()));
        };
        let code = u32::from_be_bytes(code_bytes);
        if length > LENGTH_BYTES + STARTUP_BYTES_MAX {
            return reject_oversized(length, code);
        }

        // The packet is handled once exactly its bytes have been read.
        if received.len() < length {
            return StartupAction::Read(length - received.len());
        }
        if received.len() > length {
            return StartupAction::Close("extra bytes after a start-up packet".to_owned());
        }
        self.on_packet(code, unread)
    }

    /// Handles a complete start-up packet. `code` is a request code or a protocol version.
    ///
    /// Before its StartupMessage, a client may ask for TLS once and for GSSAPI encryption once. The
    /// `_settled` fields are true when that request is no longer allowed.
    fn on_packet(&mut self, code: u32, body: &[u8]) -> StartupAction {
        match code {
            CANCEL_REQUEST => parse_cancel_request(body),
            // Stricter than PostgreSQL: reject trailing bytes instead of ignoring them.
            SSL_REQUEST | GSSENC_REQUEST if !body.is_empty() => {
                StartupAction::Close("an encryption request with trailing bytes".to_owned())
            }
            SSL_REQUEST if !self.tls_settled => {
                self.tls_settled = true;
                // TLS cannot be started on a connection that already uses it.
                if self.tls {
                    return StartupAction::Decline;
                }

                // GSSAPI encryption cannot be requested on top of TLS.
                self.tls = true;
                self.gssenc_settled = true;
                StartupAction::StartTls
            }
            GSSENC_REQUEST if !self.gssenc_settled => {
                self.gssenc_settled = true;
                StartupAction::Decline
            }
            // Any other code is the protocol version of a StartupMessage. A repeated encryption
            // request also ends up here, and is rejected as an unsupported version.
            _ => parse_startup(ProtocolVersion::from_code(code), body),
        }
    }
}

fn reject_oversized(length: usize, code: u32) -> StartupAction {
    if ProtocolVersion::from_code(code).major != ProtocolVersion::NEWEST.major {
        return StartupAction::Close(format!("a start-up packet of {length} bytes"));
    }
    StartupAction::Refuse(DiagnosticMessage::fatal(
        sqlstate::PROTOCOL_VIOLATION,
        format!("a start-up packet of {length} bytes exceeds the limit of {STARTUP_BYTES_MAX}"),
        "pass fewer or shorter connection parameters; send a token as the password",
    ))
}

fn parse_cancel_request(body: &[u8]) -> StartupAction {
    let mut key = body;
    match take_array(&mut key) {
        Some(process_id) if CANCEL_KEY_BYTES.contains(&key.len()) => {
            StartupAction::Cancel(CancelRequest {
                process_id: i32::from_be_bytes(process_id),
                key: Secret::new(key.to_vec()),
            })
        }
        _ => StartupAction::Close("a cancel request with an invalid key length".to_owned()),
    }
}

fn parse_startup(version: ProtocolVersion, body: &[u8]) -> StartupAction {
    if version.major != ProtocolVersion::NEWEST.major {
        return StartupAction::Refuse(unsupported_version_error(version));
    }
    match parse_parameters(version, body) {
        Ok(startup) if startup.get("user").is_none_or(str::is_empty) => {
            StartupAction::Refuse(DiagnosticMessage::fatal(
                sqlstate::AUTHENTICATION,
                "no PostgreSQL user name specified in startup packet",
                "connect with user= and the name of the token's principal",
            ))
        }
        Ok(startup) => StartupAction::Session(startup),
        Err(reason) => StartupAction::Refuse(DiagnosticMessage::fatal(
            sqlstate::PROTOCOL_VIOLATION,
            reason,
            "the driver violated the protocol; try another version or another driver",
        )),
    }
}

fn unsupported_version_error(version: ProtocolVersion) -> DiagnosticMessage {
    let oldest = ProtocolVersion::OLDEST;
    let newest = ProtocolVersion::NEWEST;
    DiagnosticMessage::fatal(
        sqlstate::NOT_SUPPORTED,
        format!(
            "unsupported frontend protocol {}.{}: this edge speaks {}.{} to {}.{}",
            version.major, version.minor, oldest.major, oldest.minor, newest.major, newest.minor
        ),
        "use a driver that speaks version 3, as all do since PostgreSQL 7.4",
    )
}

/// Parses the body of a StartupMessage: pairs of null-terminated names and values, followed by an
/// empty name. The error says what is malformed.
fn parse_parameters(
    requested: ProtocolVersion,
    body: &[u8],
) -> Result<StartupMessage, &'static str> {
    const BAD_LAYOUT: &str = "invalid startup packet layout: expected terminator as last byte";
    const NOT_UTF8: &str = "a start-up parameter is not UTF-8";

    let mut startup =
        StartupMessage { parameters: Vec::new(), requested, unknown_options: Vec::new() };
    let mut unread = body;

    loop {
        let name = take_cstr(&mut unread).ok_or(BAD_LAYOUT)?;
        if name.is_empty() {
            // The empty name is the terminator, and nothing may follow it.
            return if unread.is_empty() { Ok(startup) } else { Err(BAD_LAYOUT) };
        }
        let value = take_cstr(&mut unread).ok_or(BAD_LAYOUT)?;

        // Stricter than PostgreSQL, which allows other encodings: Writ's names are UTF-8.
        let name = std::str::from_utf8(name).map_err(|_| NOT_UTF8)?;
        if name.starts_with(OPTION_PREFIX) {
            // The edge supports no protocol extensions, so only the option's name is kept.
            startup.unknown_options.push(name.to_owned());
        } else {
            let value = std::str::from_utf8(value).map_err(|_| NOT_UTF8)?;
            startup.parameters.push((name.to_owned(), value.to_owned()));
        }
    }
}
