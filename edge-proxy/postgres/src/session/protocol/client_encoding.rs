//! Decodes the client's SQL, and chooses the bytes in which it is forwarded.
//!
//! The server must read exactly the SQL that was decided (E1). Its decoding depends on
//! `client_encoding`, which any statement can change and which is reported only with the next
//! ReadyForQuery. SQL is therefore forwarded unchanged only if it is ASCII, or if the server is
//! idle and uses UTF-8. Otherwise it is rewritten in ASCII, which every encoding reads the same
//! way.

use std::borrow::Cow;
use std::sync::Arc;

use writ_model::sqlstate::{self, SqlState};
use writ_postgres::{Charset, CharsetError};

use crate::gate::{Gate, PostgresDecision};
use crate::session::protocol::ProtocolState;
use crate::wire::write;

/// untranslatable_character.
const UNTRANSLATABLE_SQLSTATE: SqlState = SqlState("22P05");

impl ProtocolState {
    /// Records the `client_encoding` that the server has reported.
    #[inline]
    pub(crate) fn set_client_encoding(&mut self, name: &str) {
        self.set_probed_encoding(name);
        self.has_reported_utf8 = self.charset.is_utf8();
    }

    /// Records the `client_encoding` that a probe has read. The server can return to the reported one without a new
    /// report. An unknown name is an encoding that PostgreSQL supports and the edge does not.
    #[inline]
    pub(crate) fn set_probed_encoding(&mut self, name: &str) {
        // This runs whenever a pooled connection is attached, so skip the lookup in the common
        // case.
        self.charset = match name {
            "UTF8" => Charset::UTF8,
            name => Charset::from_name(name).unwrap_or(Charset::NOT_KNOWN),
        };
    }

    /// Decodes the client's SQL to UTF-8, or returns a refusal that explains why it cannot.
    pub(crate) fn decode_sql<'t>(
        &self,
        text: &'t [u8],
        gate: &mut impl Gate,
    ) -> Result<Cow<'t, [u8]>, Arc<PostgresDecision>> {
        self.charset.decode(text).map_err(|error| match error {
            CharsetError::Character { .. } => gate.refuse(
                UNTRANSLATABLE_SQLSTATE,
                &error.to_string(),
                "send the SQL in the encoding set by client_encoding, or SET client_encoding",
            ),
            CharsetError::Encoding(_) => gate.refuse(
                sqlstate::REFUSED,
                &format!("{error}, and the statement is not ASCII"),
                "SET client_encoding = 'UTF8' and send it again",
            ),
        })
    }

    /// Returns true if the server is certain to read UTF-8, because nothing in flight could change
    /// its encoding.
    pub(crate) fn server_reads_utf8(&self) -> bool {
        let is_idle = self.replies.pending.is_empty() && !self.replies.awaits_sync;
        is_idle && self.has_reported_utf8 && self.charset.is_utf8()
    }

    /// Refuses a statement if it has no form that the server is certain to read as it was decided.
    pub(crate) fn refuse_unencodable(
        &self,
        decision: &PostgresDecision,
        gate: &mut impl Gate,
    ) -> Option<Arc<PostgresDecision>> {
        let sure = self.server_reads_utf8()
            || decision.sql_to_send().is_ascii()
            || decision.ascii_sql().is_some();
        (!sure).then(|| {
            gate.refuse(
                sqlstate::REFUSED,
                "a non-ASCII character combined with UESCAPE cannot be forwarded in this client_encoding or in a pipeline",
                "write the constant without U& and UESCAPE",
            )
        })
    }

    /// Returns the bytes to send for a decided statement, given the server's current encoding.
    #[inline]
    pub(crate) fn encoded_sql<'r>(&self, decision: &'r PostgresDecision) -> &'r [u8] {
        let sent = decision.sql_to_send();
        if self.server_reads_utf8() || sent.is_ascii() {
            return sent;
        }
        // A statement without an ASCII form was already refused. If not, fail closed.
        decision.ascii_sql().unwrap_or(write::FAILING_SUBSTITUTE_SQL)
    }

    /// Returns true if the server is certain to read a portal or statement name as the edge does.
    pub(crate) fn is_name_encoding_unambiguous(&self, name: &[u8]) -> bool {
        name.is_ascii() || self.server_reads_utf8()
    }
}

/// Builds the refusal for a non-ASCII name that could be confused with another.
pub(crate) fn refuse_non_ascii_name(gate: &mut impl Gate) -> Arc<PostgresDecision> {
    gate.refuse(
        sqlstate::REFUSED,
        "the name of a prepared statement or portal is not in ASCII",
        "name it in ASCII, or use SQL's PREPARE or DECLARE",
    )
}
