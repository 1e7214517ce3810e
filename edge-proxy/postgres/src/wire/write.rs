//! Encodes the messages that the edge itself sends to clients and servers.

use bytes::{BufMut, BytesMut};
use writ_enforcement::DiagnosticMessage;
use writ_model::sqlstate::{self};
use writ_postgres::Charset;

use crate::wire::frame::{self, field_tag, server_tag};

/// The SQL sent in place of a refused statement (E4). It is a syntax error in every session state,
/// so the server itself raises the error, fails the transaction and skips to Sync.
pub const FAILING_SUBSTITUTE_SQL: &[u8] = b"writ_refused";

/// The hint of a refusal that imitates a PostgreSQL error exactly. Such a refusal has no hint and no rule.
pub(crate) const NO_HINT: &str = "";
/// The PostgreSQL routine that reports a missing prepared statement. postgres.js checks for it and prepares the statement again.
const STATEMENT_LOOKUP_ROUTINE: &str = "FetchPreparedStatement";

/// Encodes a message as an ErrorResponse or a NoticeResponse.
pub trait DiagnosticFrame {
    /// Appends it as a frame with `tag`: `E` or `N`.
    fn write_frame(&self, tag: u8, out: &mut BytesMut);
    /// Like `write_frame`, but in the client's encoding.
    fn write_encoded(&self, charset: Charset, tag: u8, out: &mut BytesMut);
}

impl DiagnosticFrame for DiagnosticMessage {
    fn write_frame(&self, tag: u8, out: &mut BytesMut) {
        self.write_encoded(Charset::UTF8, tag, out);
    }

    fn write_encoded(&self, charset: Charset, tag: u8, out: &mut BytesMut) {
        let field = |code: u8, text: &str, out: &mut BytesMut| {
            out.put_u8(code);
            cstr(&charset.encode(text), out);
        };
        framed(tag, out, |out| {
            field(b'S', self.severity, out);
            field(b'V', self.severity, out);
            field(b'C', self.code.0, out);
            field(b'M', &self.message, out);
            let is_lookup = self.code == sqlstate::UNKNOWN_STATEMENT && self.hint == NO_HINT;
            let routine = if is_lookup { STATEMENT_LOOKUP_ROUTINE } else { "" };
            let rest = [(b'D', &*self.detail), (b'H', &*self.hint), (b'R', routine)];
            for (code, text) in rest {
                if !text.is_empty() {
                    field(code, text, out);
                }
            }
            out.put_u8(0);
        });
    }
}

/// Appends `text` and a zero byte; zero bytes inside are left out, as the protocol cannot carry them.
fn cstr(text: &[u8], out: &mut BytesMut) {
    if !text.is_empty() && memchr::memchr(0, text).is_some() {
        out.extend(text.iter().filter(|b| **b != 0));
    } else {
        out.extend_from_slice(text);
    }
    out.extend_from_slice(&[0]);
}

/// Appends a frame with `tag` whose body `write` writes.
pub fn framed(tag: u8, out: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
    let at = out.len() + 1;
    // Unlike `put_u8` and its like, this is inlined.
    out.extend_from_slice(&[tag, 0, 0, 0, 0]);
    write(out);
    let length = u32::try_from(out.len() - at).unwrap_or(u32::MAX);
    if let Some(place) = out.get_mut(at..at + 4) {
        place.copy_from_slice(&length.to_be_bytes());
    }
}

/// Appends a Query.
pub fn query_frame(text: &[u8], out: &mut BytesMut) {
    framed(b'Q', out, |out| cstr(text, out));
}

/// Appends a FunctionCall with OID 0, which the server rejects in place of a refused call (E4).
/// Unlike a Query, it keeps the unnamed statement, as the client's call would.
pub fn failing_function_call(out: &mut BytesMut) {
    const OID_FORMATS_ARGUMENTS_FORMAT: [u8; 10] = [0; 10];
    framed(b'F', out, |out| out.extend_from_slice(&OID_FORMATS_ARGUMENTS_FORMAT));
}

/// Appends a Parse; `types` is the raw count and OIDs.
pub fn parse_frame(name: &[u8], text: &[u8], types: &[u8], out: &mut BytesMut) {
    framed(b'P', out, |out| {
        cstr(name, out);
        cstr(text, out);
        out.put_slice(if types.is_empty() { &[0, 0] } else { types });
    });
}

/// Appends a Bind without values, all results as text.
pub fn bind_without_values(portal: &[u8], statement: &[u8], out: &mut BytesMut) {
    framed(b'B', out, |out| {
        cstr(portal, out);
        cstr(statement, out);
        out.put_slice(&[0; 6]);
    });
}

/// Appends an Execute without a row limit.
pub fn execute_frame(portal: &[u8], out: &mut BytesMut) {
    framed(b'E', out, |out| {
        cstr(portal, out);
        out.put_i32(0);
    });
}

/// Appends a Describe of a portal.
pub fn describe_portal(name: &[u8], out: &mut BytesMut) {
    framed(b'D', out, |out| {
        out.put_u8(b'P');
        cstr(name, out);
    });
}

/// Appends a Close of a statement (`S`) or a portal (`P`).
pub fn close_frame(what: u8, name: &[u8], out: &mut BytesMut) {
    framed(b'C', out, |out| {
        out.put_u8(what);
        cstr(name, out);
    });
}

/// Appends a frame without a body: Sync, Flush, Terminate.
pub fn empty_frame(tag: u8, out: &mut BytesMut) {
    framed(tag, out, |_| {});
}

/// The treatment of the position fields of an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorPositions {
    /// Keep the positions, which refer to the client's SQL.
    Kept,
    /// Omit the positions, which refer to SQL that the client has not seen.
    LeftOut,
    /// Replace the statement position with this one, counted in characters from 1.
    At(usize),
}

/// The parts of an ErrorResponse to hide from the client (E3).
#[derive(Debug, Clone, Copy)]
pub struct ErrorRedaction {
    /// The treatment of positions. Positions in rewritten SQL would reveal the rewrite.
    pub positions: ErrorPositions,
    /// True to replace the DETAIL, because it quotes a row with masked columns.
    pub redacts_row: bool,
}

/// The replacement for a DETAIL that quotes such a row.
const REDACTED_ROW_DETAIL: &[u8] = b"The row is not shown: some of its columns are masked for you.";

/// Appends a copy of the server's ErrorResponse `body` to `out`, without the parts that `left_out`
/// hides from the client.
///
/// The edge may have rewritten the SQL to mask columns. The error's positions would reveal that
/// rewrite, and its DETAIL can quote unmasked values.
pub fn redacted_error(body: &[u8], left_out: ErrorRedaction, out: &mut BytesMut) {
    framed(server_tag::ERROR, out, |out| {
        // Each field is a type code and a null-terminated value. A zero code ends the list.
        let mut unread = body;
        while let Some([code]) = frame::take_array(&mut unread) {
            if code == 0 {
                break;
            }
            let Some(value) = frame::take_cstr(&mut unread) else { break };

            // The detail of a constraint violation quotes the row.
            let hides_row = code == field_tag::DETAIL && left_out.redacts_row;
            let value = if hides_row { REDACTED_ROW_DETAIL } else { value };

            // Copy the field, unless it is a position that must be omitted or corrected.
            match (left_out.positions, code) {
                // These fields refer to SQL that the client has not seen.
                (
                    ErrorPositions::LeftOut,
                    field_tag::POSITION | field_tag::INTERNAL_POSITION | field_tag::INTERNAL_QUERY,
                ) => {}
                // The server's position is replaced with the one in the client's own SQL.
                (ErrorPositions::At(position), field_tag::POSITION) => {
                    out.put_u8(code);
                    cstr(position.to_string().as_bytes(), out);
                }
                _ => {
                    out.put_u8(code);
                    cstr(value, out);
                }
            }
        }

        out.put_u8(0);
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::frame::{body, error_field};

    #[test]
    fn error_frame_has_its_fields_without_nul_bytes_or_empty_ones() {
        let mut out = BytesMut::new();
        let message = DiagnosticMessage::error(writ_model::sqlstate::REFUSED, "no\0pe", "ask");
        message.write_frame(b'E', &mut out);
        assert_eq!(error_field(body(&out), b'C'), Some(&b"42501"[..]));
        assert_eq!(error_field(body(&out), b'M'), Some(&b"nope"[..]));
        assert_eq!(error_field(body(&out), b'H'), Some(&b"ask"[..]));
        assert_eq!(error_field(body(&out), b'D'), None);
    }

    #[test]
    fn error_frame_uses_the_client_encoding() {
        let mut out = BytesMut::new();
        let latin1 = Charset::from_name("LATIN1").expect("known");
        let message = DiagnosticMessage::error(writ_model::sqlstate::REFUSED, "no é", "");
        message.write_encoded(latin1, b'E', &mut out);
        assert_eq!(error_field(body(&out), b'M'), Some(&b"no \xe9"[..]));
    }

    #[test]
    fn error_redaction_removes_the_position() {
        let mut out = BytesMut::new();
        let left_out = ErrorRedaction { positions: ErrorPositions::LeftOut, redacts_row: false };
        redacted_error(b"SERROR\0C42703\0P17\0Mx\0Dd\0\0", left_out, &mut out);
        assert_eq!(error_field(body(&out), b'P'), None);
        assert_eq!(error_field(body(&out), b'M'), Some(&b"x"[..]));
        assert_eq!(error_field(body(&out), b'D'), Some(&b"d"[..]));
    }

    #[test]
    fn error_redaction_replaces_the_failing_row_detail() {
        let mut out = BytesMut::new();
        let left_out = ErrorRedaction { positions: ErrorPositions::At(12), redacts_row: true };
        redacted_error(b"SERROR\0C23514\0P17\0DFailing row contains (7).\0\0", left_out, &mut out);
        assert_eq!(error_field(body(&out), b'P'), Some(&b"12"[..]));
        assert_eq!(error_field(body(&out), b'D'), Some(REDACTED_ROW_DETAIL));
    }
}
