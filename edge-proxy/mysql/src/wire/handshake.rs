//! The packets of a login, in both directions.

use writ_model::crypto::{Sha256, legacy_sha1};

use super::packet::{FieldReader, put_counted};

/// The capability flags that the edge knows.
#[allow(missing_docs)]
pub mod capability {
    /// MariaDB clears this flag to announce its own extensions.
    pub const MYSQL: u32 = 1;
    pub const FOUND_ROWS: u32 = 1 << 1;
    pub const LONG_FLAG: u32 = 1 << 2;
    pub const CONNECT_WITH_DB: u32 = 1 << 3;
    pub const IGNORE_SPACE: u32 = 1 << 8;
    pub const PROTOCOL_41: u32 = 1 << 9;
    pub const INTERACTIVE: u32 = 1 << 10;
    pub const SSL: u32 = 1 << 11;
    pub const TRANSACTIONS: u32 = 1 << 13;
    pub const SECURE_CONNECTION: u32 = 1 << 15;
    pub const MULTI_STATEMENTS: u32 = 1 << 16;
    pub const MULTI_RESULTS: u32 = 1 << 17;
    pub const PS_MULTI_RESULTS: u32 = 1 << 18;
    pub const PLUGIN_AUTH: u32 = 1 << 19;
    pub const CONNECT_ATTRS: u32 = 1 << 20;
    pub const COUNTED_AUTH_DATA: u32 = 1 << 21;

    /// The flags of every connection, on both sides.
    pub const REQUIRED: u32 = LONG_FLAG
        | PROTOCOL_41
        | TRANSACTIONS
        | SECURE_CONNECTION
        | PLUGIN_AUTH
        | CONNECT_ATTRS
        | COUNTED_AUTH_DATA;
    /// The flags that the server gets if the client sets them. Without MULTI_STATEMENTS, the server itself refuses a
    /// second statement. Compression, local files, query attributes and other result formats are never offered.
    pub const FORWARDED: u32 =
        FOUND_ROWS | IGNORE_SPACE | INTERACTIVE | MULTI_RESULTS | PS_MULTI_RESULTS;
    /// The flags that the edge offers.
    pub const OFFERED: u32 = REQUIRED | FORWARDED | CONNECT_WITH_DB | SSL | MULTI_STATEMENTS;
}

/// The method by which clients send their token. Its "full authentication" sends the password as it is, over TLS.
pub const CACHING_SHA2_PASSWORD: &str = "caching_sha2_password";
/// The packet with which that method asks for the password.
pub const FULL_AUTHENTICATION: [u8; 2] = [1, 4];
/// The packet with which that method accepts a cached password.
pub const FAST_AUTHENTICATION: [u8; 2] = [1, 3];
/// The older method, which is the only one that some drivers have. It cannot carry a token.
pub const NATIVE_PASSWORD: &str = "mysql_native_password";
/// The collation `utf8mb4_general_ci`, which every supported server has.
pub const UTF8MB4_COLLATION: u8 = 45;
/// The size of a challenge, in bytes.
pub const CHALLENGE_BYTES: usize = 20;
/// The size of the packet that asks for TLS, in bytes. It is the start of a login request.
pub const TLS_REQUEST_BYTES: usize = 32;

/// The size of the first part of the nonce in a greeting.
const NONCE_START_BYTES: usize = 8;
/// The smallest size of the field that holds the second part, with its terminator.
const NONCE_END_FIELD_BYTES_MIN: usize = 13;
/// The number of unused bytes in a greeting, before MariaDB's own flags.
const GREETING_RESERVED_BYTES: usize = 6;
/// The same in a login request.
const LOGIN_RESERVED_BYTES: usize = 19;
/// The only flag of MariaDB's own that the edge offers. With it, a column's definition says whether the column holds JSON.
const EXTENDED_METADATA: u32 = 1 << 3;

const PROTOCOL_VERSION: u8 = 10;
const PACKET_BYTES_ANNOUNCED: u32 = 1 << 30;

/// Returns the first response of `caching_sha2_password`, which proves the password without revealing it.
#[must_use]
pub fn caching_sha2_response(password: &[u8], nonce: &[u8]) -> Vec<u8> {
    let hash = Sha256::digest(password);
    let pad = Sha256::new().chain_update(Sha256::digest(hash)).chain_update(nonce).finalize();
    hash.iter().zip(pad).map(|(byte, pad)| byte ^ pad).collect()
}

/// Returns the response of `mysql_native_password`.
#[must_use]
pub fn native_password_response(password: &[u8], nonce: &[u8]) -> Vec<u8> {
    let hash = legacy_sha1(password);
    let pad = legacy_sha1(&[nonce, &legacy_sha1(&hash)].concat());
    hash.iter().zip(pad).map(|(byte, pad)| byte ^ pad).collect()
}

/// Reads MariaDB's own flags, which count only if `capabilities` lacks [`capability::MYSQL`].
fn read_extended_metadata_flag(fields: &mut FieldReader<'_>, capabilities: u32) -> Option<bool> {
    Some(fields.long()? & EXTENDED_METADATA != 0 && capabilities & capability::MYSQL == 0)
}

fn mariadb_flags(has_extended_metadata: bool) -> [u8; 4] {
    if has_extended_metadata { EXTENDED_METADATA.to_le_bytes() } else { [0; 4] }
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The first packet of a connection, which the server sends.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Greeting {
    /// The server's version. Drivers choose their SQL by it.
    pub version: String,
    /// The id that `KILL` takes.
    pub connection_id: u32,
    /// The capability flags.
    pub capabilities: u32,
    /// True if the server offers MariaDB's extended column definitions.
    pub has_extended_metadata: bool,
    /// The server's default collation.
    pub collation: u8,
    /// The status flags.
    pub status: u16,
    /// The authentication method and its challenge.
    pub challenge: AuthChallenge,
}

/// An authentication method, with its random bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuthChallenge {
    /// The method's name.
    pub method: String,
    /// The random bytes.
    pub nonce: Vec<u8>,
}

impl AuthChallenge {
    /// Parses a request to switch to another method.
    #[must_use]
    pub fn parse_switch(payload: &[u8]) -> Option<Self> {
        let mut fields = FieldReader(payload.strip_prefix(&[0xfe])?);
        let method = lossy(fields.terminated()?);
        Some(Self { method, nonce: fields.0.iter().take(CHALLENGE_BYTES).copied().collect() })
    }

    /// Returns the request to switch to this method.
    #[must_use]
    pub fn encode_switch(&self) -> Vec<u8> {
        [&[0xfe][..], self.method.as_bytes(), &[0], &self.nonce, &[0]].concat()
    }
}

impl Greeting {
    /// Parses the server's greeting. Returns `None` if it is malformed or has another protocol
    /// version.
    #[must_use]
    pub fn parse(payload: &[u8]) -> Option<Self> {
        let after_protocol = payload.strip_prefix(&[PROTOCOL_VERSION])?;
        let mut fields = FieldReader(after_protocol);
        let version = lossy(fields.terminated()?);
        let connection_id = fields.long()?;

        // The nonce and the capabilities each come in two parts.
        let nonce_start = fields.bytes(NONCE_START_BYTES)?;
        let _filler = fields.byte()?;
        let capabilities_low = fields.short()?;
        let collation = fields.byte()?;
        let status = fields.short()?;
        let capabilities_high = fields.short()?;
        let nonce_length = usize::from(fields.byte()?);
        let _reserved = fields.bytes(GREETING_RESERVED_BYTES)?;
        let capabilities = u32::from(capabilities_low) | u32::from(capabilities_high) << 16;
        let has_extended_metadata = read_extended_metadata_flag(&mut fields, capabilities)?;

        // The field with the second part of the nonce is longer than the bytes that are used.
        let remaining_length = nonce_length.saturating_sub(NONCE_START_BYTES);
        let padded_nonce_end = fields.bytes(remaining_length.max(NONCE_END_FIELD_BYTES_MIN))?;
        let nonce_end = padded_nonce_end.get(..CHALLENGE_BYTES - NONCE_START_BYTES)?;
        let method = lossy(fields.terminated()?);

        let challenge = AuthChallenge { method, nonce: [nonce_start, nonce_end].concat() };
        Some(Self {
            version,
            connection_id,
            capabilities,
            has_extended_metadata,
            collation,
            status,
            challenge,
        })
    }

    /// Returns the payload.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (first, second) = self.challenge.nonce.split_at_checked(8).unwrap_or_default();
        let [flags0, flags1, flags2, flags3] = self.capabilities.to_le_bytes();
        let start = [
            &[PROTOCOL_VERSION][..],
            self.version.as_bytes(),
            &[0],
            &self.connection_id.to_le_bytes(),
            first,
            &[0],
        ]
        .concat();
        let flags = [
            &[flags0, flags1, self.collation][..],
            &self.status.to_le_bytes(),
            &[flags2, flags3, CHALLENGE_BYTES as u8 + 1],
            &[0; GREETING_RESERVED_BYTES],
            &mariadb_flags(self.has_extended_metadata),
        ]
        .concat();
        [&start[..], &flags, second, &[0], self.challenge.method.as_bytes(), &[0]].concat()
    }
}

/// A client's answer to the greeting.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct LoginRequest {
    /// The capability flags.
    pub capabilities: u32,
    /// True if the client asks for MariaDB's extended column definitions.
    pub has_extended_metadata: bool,
    /// The collation, which implies the character set.
    pub collation: u8,
    /// The user's name.
    pub user: String,
    /// The first response of the authentication method.
    pub response: Vec<u8>,
    /// The default database. It can be empty.
    pub database: String,
    /// The authentication method.
    pub method: String,
    /// The connection attributes, such as `program_name`.
    pub attributes: Vec<(String, String)>,
}

impl LoginRequest {
    /// Returns true if a payload asks for TLS.
    #[must_use]
    pub fn is_tls_request(payload: &[u8]) -> bool {
        payload.len() == TLS_REQUEST_BYTES
            && FieldReader(payload).long().is_some_and(|it| it & capability::SSL != 0)
    }

    /// Parses a client's login request. Returns `None` if it is malformed or older than protocol
    /// 4.1.
    #[must_use]
    pub fn parse(payload: &[u8]) -> Option<Self> {
        let mut fields = FieldReader(payload);
        let capabilities = fields.long()?;
        let has = |flag: u32| capabilities & flag != 0;
        if !has(capability::PROTOCOL_41) {
            return None;
        }

        let _packet_bytes_max = fields.long()?;
        let collation = fields.byte()?;
        let _reserved = fields.bytes(LOGIN_RESERVED_BYTES)?;
        let has_extended_metadata = read_extended_metadata_flag(&mut fields, capabilities)?;
        let user = lossy(fields.terminated()?);

        // The length of the authentication response is either length-encoded or a single byte.
        let response_length =
            if has(capability::COUNTED_AUTH_DATA) { fields.count()? } else { fields.integer(1)? };
        let response_length = usize::try_from(response_length).ok()?;
        let response = fields.bytes(response_length)?.to_vec();

        // The remaining fields are optional, and a missing one is empty.
        let mut database = String::new();
        if has(capability::CONNECT_WITH_DB) {
            database = lossy(fields.terminated().unwrap_or_default());
        }
        let mut method = String::new();
        if has(capability::PLUGIN_AUTH) {
            method = lossy(fields.terminated().unwrap_or_default());
        }

        let mut attribute_fields = FieldReader(fields.counted().unwrap_or_default());
        let mut attributes = Vec::new();
        while let Some(name) = attribute_fields.counted()
            && let Some(value) = attribute_fields.counted()
        {
            attributes.push((lossy(name), lossy(value)));
        }

        Some(Self {
            capabilities,
            has_extended_metadata,
            collation,
            user,
            response,
            database,
            method,
            attributes,
        })
    }

    /// Returns the payload. Its first [`TLS_REQUEST_BYTES`] are the request for TLS.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let capabilities = self.capabilities | capability::REQUIRED | capability::CONNECT_WITH_DB;
        let mut out = [
            &capabilities.to_le_bytes()[..],
            &PACKET_BYTES_ANNOUNCED.to_le_bytes(),
            &[self.collation],
            &[0; LOGIN_RESERVED_BYTES],
            &mariadb_flags(self.has_extended_metadata),
            self.user.as_bytes(),
            &[0],
        ]
        .concat();
        put_counted(&mut out, &self.response);
        out.extend([self.database.as_bytes(), &[0], self.method.as_bytes(), &[0]].concat());
        let mut pairs = Vec::new();
        for text in self.attributes.iter().flat_map(|(name, value)| [name, value]) {
            put_counted(&mut pairs, text.as_bytes());
        }
        put_counted(&mut out, &pairs);
        out
    }

    /// Returns the name of the client's program, or else of its driver.
    #[must_use]
    pub fn application_name(&self) -> &str {
        let find = |wanted| self.attributes.iter().find(|(name, _)| name == wanted);
        find("program_name").or_else(|| find("_client_name")).map_or("", |(_, value)| value)
    }
}
