//! Error packets, and the MySQL error numbers of the edge's own errors.

use writ_enforcement::DiagnosticMessage;
use writ_model::sqlstate::SqlState;

use super::packet::FieldReader;

/// Clients show this many bytes of a message.
const MESSAGE_BYTES_MAX: usize = 511;
/// The part of that for the reason, so that the rule and the request always fit behind it.
const REASON_BYTES_MAX: usize = 280;

/// The code of a command that the edge does not accept.
pub const UNKNOWN_COMMAND: SqlState = SqlState("08S01");
/// The code of a prepared statement that the client must prepare again.
pub const NEEDS_PREPARE: SqlState = SqlState("55000");
/// The code of a `KILL` for a session that is not the principal's own.
pub const NOT_OWN_SESSION: SqlState = SqlState("42704");
/// The code of a packet that exceeds the size limit.
pub const PACKET_TOO_LARGE: SqlState = SqlState("54001");

/// The content of an error packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErrorPacket {
    /// The error number.
    pub number: u16,
    /// The SQLSTATE.
    pub sqlstate: String,
    /// The message.
    pub message: String,
}

impl std::fmt::Display for ErrorPacket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} (error {})", self.message, self.number)
    }
}

impl ErrorPacket {
    /// Parses a payload that starts with 0xff. An error before the login has no SQLSTATE.
    #[must_use]
    pub fn parse(payload: &[u8]) -> Option<Self> {
        let mut fields = FieldReader(payload.strip_prefix(&[0xff])?);
        let number = fields.short()?;
        let sqlstate =
            if fields.0.starts_with(b"#") { fields.bytes(6)?.get(1..)? } else { b"HY000" };
        let [sqlstate, message] =
            [sqlstate, fields.0].map(|it| String::from_utf8_lossy(it).into_owned());
        Some(Self { number, sqlstate, message })
    }

    /// Returns the payload.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        [
            &[0xff][..],
            &self.number.to_le_bytes(),
            b"#",
            self.sqlstate.as_bytes(),
            self.message.as_bytes(),
        ]
        .concat()
    }

    /// Returns the payload that takes the place of a greeting. Clients expect no SQLSTATE there.
    #[must_use]
    pub fn encode_as_greeting(&self) -> Vec<u8> {
        [&[0xff][..], &self.number.to_le_bytes(), self.message.as_bytes()].concat()
    }
}

/// Returns the error number and the SQLSTATE that MySQL uses for the same condition. Audit records keep the edge's own
/// SQLSTATE, which is the same for every engine.
fn error_codes(code: SqlState) -> (u16, &'static str) {
    match code.0 {
        "42501" => (1227, "42000"),
        "42601" => (1064, "42000"),
        "42P01" => (1146, "42S02"),
        "42704" => (1095, "HY000"),
        "57014" => (1317, "70100"),
        "57P01" | "57P03" | "57P05" | "25P03" => (1053, "08S01"),
        "54000" | "53400" => (1226, "42000"),
        "54001" | "53200" => (1153, "08S01"),
        "55000" => (1615, "HY000"),
        "53300" => (1040, "08004"),
        "28000" | "28P01" => (1045, "28000"),
        "3D000" => (1049, "42000"),
        "26000" => (1243, "HY000"),
        "0A000" => (1235, "42000"),
        "08S01" => (1047, "08S01"),
        "08P01" => (1835, "HY000"),
        "08006" | "08007" => (1158, "08S01"),
        _ => (1105, "HY000"),
    }
}

impl From<&DiagnosticMessage> for ErrorPacket {
    fn from(error: &DiagnosticMessage) -> Self {
        let (number, sqlstate) = error_codes(error.code);
        let mut message = error.message.clone();
        if !error.detail.is_empty() {
            message.truncate(message.floor_char_boundary(REASON_BYTES_MAX));
            message = format!("{message} ({})", error.detail);
        }
        if !error.hint.is_empty() {
            message = format!("{message}; {}", error.hint);
        }
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        Self { number, sqlstate: sqlstate.to_owned(), message }
    }
}
