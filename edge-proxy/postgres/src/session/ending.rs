//! The ways in which a session ends. A part of the session returns a [`SessionEnd`], and its caller passes that to
//! `Session::end`.

use writ_enforcement::{DiagnosticMessage, EndReason};
use writ_model::sqlstate::{self, SqlState};

/// The end of a session, with its last message to the client.
#[derive(Debug)]
#[must_use = "the session goes on until this is passed to `Session::end`"]
pub(crate) enum SessionEnd {
    /// The client gets no further message.
    Silent(EndReason),
    /// The client has violated the protocol, and gets this error.
    ProtocolViolation(Box<DiagnosticMessage>),
    /// The client gets this error. Its code and hint are replaced if a change may still commit (E10).
    Error(Box<DiagnosticMessage>, EndReason),
}

impl SessionEnd {
    /// Returns an end with an error that tells the client to connect again.
    #[cold]
    pub(crate) fn error(code: SqlState, message: &str, reason: EndReason) -> Self {
        Self::Error(Box::new(DiagnosticMessage::fatal(code, message, "connect again")), reason)
    }
}

/// Returns the end of a session whose client has sent `what`.
#[cold]
pub(crate) fn end_on_protocol_violation(what: &str) -> SessionEnd {
    SessionEnd::ProtocolViolation(Box::new(DiagnosticMessage::fatal(
        sqlstate::PROTOCOL_VIOLATION,
        format!("protocol violation: {what}"),
        "this is a fault of the client's driver; connect again",
    )))
}

/// Returns the end of a session whose server's replies do not match the forwarded messages.
#[cold]
pub(crate) fn end_on_unexpected_reply(what: &str) -> SessionEnd {
    let text = format!("the database sent {what}");
    SessionEnd::error(sqlstate::PROTOCOL_VIOLATION, &text, EndReason::Protocol)
}
