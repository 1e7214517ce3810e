//! The messages with which the edge completes a login.

use bytes::{BufMut, BytesMut};
use writ_edge_postgres::wire::write::{DiagnosticFrame, framed};
use writ_enforcement::DiagnosticMessage;
use writ_model::Secret;
use writ_model::sqlstate::SqlState;
use writ_postgres::Charset;

/// Returns the `client_encoding` that the server reported, or `UTF8` if it reported none.
pub(crate) fn client_encoding(parameters: &[(String, String)]) -> &str {
    let parameter = parameters.iter().find(|(name, _)| name == "client_encoding");
    parameter.map_or("UTF8", |(_, value)| value.as_str())
}

/// Appends a ParameterStatus message to `out`.
pub(crate) fn put_parameter_status(name: &str, value: &str, out: &mut BytesMut) {
    framed(b'S', out, |out| {
        for text in [name, value] {
            out.put_slice(text.as_bytes());
            out.put_u8(0);
        }
    });
}

/// Encodes the messages from AuthenticationOk to the first ReadyForQuery.
pub(crate) fn encode_login_success_messages(
    parameters: &[(String, String)],
    process_id: i32,
    key: &Secret<Vec<u8>>,
    notices: &[String],
) -> BytesMut {
    const AUTHENTICATION_OK: i32 = 0;
    const SUCCESSFUL_COMPLETION: SqlState = SqlState("00000");

    let mut out = BytesMut::new();
    // AuthenticationOk, followed by the server's parameters.
    framed(b'R', &mut out, |out| out.put_i32(AUTHENTICATION_OK));
    for (name, value) in parameters {
        put_parameter_status(name, value, &mut out);
    }

    // BackendKeyData: the client needs these values to send a cancel request.
    framed(b'K', &mut out, |out| {
        out.put_i32(process_id);
        out.put_slice(key.expose());
    });

    // Each notice is a NoticeResponse in the client's encoding.
    for text in notices {
        let notice = DiagnosticMessage {
            severity: "NOTICE",
            ..DiagnosticMessage::error(SUCCESSFUL_COMPLETION, text, "")
        };
        let charset = Charset::from_name(client_encoding(parameters)).unwrap_or(Charset::NOT_KNOWN);
        notice.write_encoded(charset, b'N', &mut out);
    }

    // ReadyForQuery, with the transaction status "idle".
    framed(b'Z', &mut out, |out| out.put_u8(b'I'));
    out
}
