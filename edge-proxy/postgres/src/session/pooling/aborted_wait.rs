//! Handles a message whose wait for a pooled connection is aborted by a cancel request, a
//! disconnect or the end of the session.
//!
//! The edge answers the message as the server would, and records that it did not run.

use std::sync::Arc;

use bytes::BufMut;
use writ_audit::ProtocolKind;
use writ_enforcement::DiagnosticMessage;
use writ_model::sqlstate::{self, SqlState};

use super::lease::ConnectionLease;
use crate::gate::{Gate, PostgresDecision};
use crate::outbox::Effect;
use crate::session::protocol::prepared_names::PreparedNames;
use crate::session::running::record_statement_outcome;
use crate::session::{PostgresEnforcer, PostgresUsage, Session, StepContext};
use crate::wire::frame::{self, BindParameters, FrameScan, client_tag, server_tag};
use crate::wire::write::{self};

impl ConnectionLease {
    /// Aborts the wait for a connection. The waiting message is answered with the error `code`.
    pub(crate) fn abort_wait(&mut self, code: SqlState) {
        if let Self::None { is_requested: true, abort_code } = self {
            *abort_code = Some(code);
        }
    }

    /// Clears the request for a connection. Returns true if there was one.
    fn clear_connection_request(&mut self) -> bool {
        match self {
            Self::None { is_requested, .. } => std::mem::take(is_requested),
            Self::Own | Self::Shared { .. } | Self::Changing => false,
        }
    }

    /// Cancels the message that is waiting for a connection. Returns true if there was one.
    pub(crate) fn cancel_wait_for_connection(&mut self, enforcer: &PostgresEnforcer) -> bool {
        let held = enforcer.admission.held().is_some();
        match self {
            ConnectionLease::None { is_requested, abort_code } if *is_requested || held => {
                *abort_code = Some(sqlstate::CANCELLED);
                true
            }
            _ => false,
        }
    }

    /// Clears the request for a connection if the session ends during an admission, which records
    /// the waiting statement itself.
    pub(crate) fn clear_wait_if_admitting(&mut self, enforcer: &PostgresEnforcer) {
        if enforcer.admission.is_pending() {
            let _ = self.clear_connection_request();
        }
    }
}

impl<G: Gate> Session<G> {
    /// Records the statement that was waiting for a connection when the session ended. `input` is
    /// the client's unprocessed input.
    pub fn record_abandoned_wait(&mut self, input: &[u8], cx: &mut StepContext<'_>) {
        let ConnectionLease::None { is_requested: true, abort_code: Some(code) } = self.lease
        else {
            return;
        };
        let _ = self.lease.clear_connection_request();
        if self.end_reason.is_none() {
            return;
        }
        if let FrameScan::Frame(header) = frame::scan_header(input) {
            let whole = input.get(..header.total_len).unwrap_or_default();
            let _ = self.record_statement_not_run(header.tag, whole, code, cx);
        }
    }

    /// Writes the audit records for a client message that gave up waiting for a pooled connection,
    /// and so never reached a server. `whole` is the encoded message.
    ///
    /// Returns the error for the client, which has the SQLSTATE `code`. Returns `None` for a
    /// message that gets no error, such as Sync.
    fn record_statement_not_run(
        &mut self,
        tag: u8,
        whole: &[u8],
        code: SqlState,
        cx: &mut StepContext<'_>,
    ) -> Option<DiagnosticMessage> {
        let body = frame::body(whole);
        let protocol = match tag {
            client_tag::QUERY => ProtocolKind::Simple,
            client_tag::PARSE => ProtocolKind::Parse,
            client_tag::BIND | client_tag::EXECUTE => ProtocolKind::Execute,
            client_tag::FUNCTION_CALL => ProtocolKind::FunctionCall,
            // These messages fail too, but they have no statement to record.
            client_tag::CLOSE | client_tag::DESCRIBE => return Some(aborted_wait_error(code)),
            _ => return None,
        };
        let error = aborted_wait_error(code);

        // Only a Bind has parameters. Their types come from the prepared statement that it names.
        let bind = if tag == client_tag::BIND { frame::read_bind(body) } else { None };
        let statements = &self.protocol.prepared.statements;
        let bound_statement = bind.as_ref().and_then(|bind| statements.get(bind.statement));
        let known_types =
            bound_statement.map(|statement| Arc::clone(statement.known_parameter_types()));
        let types = known_types.as_deref().unwrap_or_default();
        let parameters = bind.as_ref().map(|bind| BindParameters { tail: bind.tail, types });

        // An audit record includes the policy decision. Query and Parse carry SQL to decide, and a
        // Bind reuses its statement's decision. Anything else is recorded as a refusal.
        let known_decision = match tag {
            client_tag::QUERY => frame::query_text(body).map(|text| self.gate.decide(text, cx.now)),
            client_tag::PARSE => {
                frame::read_parse_message(body).map(|parse| self.gate.decide(parse.text, cx.now))
            }
            _ => bound_statement.map(|statement| Arc::clone(&statement.decision)),
        };
        let decision: Arc<PostgresDecision> =
            known_decision.unwrap_or_else(|| self.gate.refuse(code, &error.message, &error.hint));

        // The audit log has one record for the statement and one for its outcome, "cancelled".
        let run = writ_enforcement::record_unrunnable_statement(
            &mut self.admission_engine(protocol, parameters, cx),
            &decision,
            error.clone(),
        );
        let is_cancelled = true;
        let prepared = &mut self.protocol.prepared;
        record_statement_outcome(&self.gate, &run, is_cancelled, prepared, &mut self.enforcer, cx);

        Some(error)
    }

    /// Answers the client's next message in place of the server, if the message was waiting for a
    /// pooled connection and that wait was aborted, for example by a cancel request.
    ///
    /// `whole` is the encoded message, or empty if it has not been read. Returns true if the
    /// message was answered, and false if it must keep waiting.
    pub(crate) fn answer_aborted_wait(
        &mut self,
        tag: u8,
        whole: &[u8],
        cx: &mut StepContext<'_>,
    ) -> bool {
        let Session { enforcer, protocol, lease, .. } = self;
        if protocol.replies.skipping_to_sync {
            // An earlier aborted message made the edge skip to this Sync. No server saw those
            // messages, so the edge sends the ReadyForQuery itself.
            protocol.replies.skipping_to_sync = false;
            send_ready_for_query(&mut enforcer.usage, cx);
            return true;
        }

        // `lease` tracks the session's connection. It has an error code only if the wait was
        // aborted, and the session then stops asking the pool for a connection.
        let ConnectionLease::None { abort_code, .. } = lease else { return false };
        let Some(code) = abort_code.take() else { return false };
        if lease.clear_connection_request() {
            cx.out.effects.push(Effect::StopAcquiring);
        }

        // The statement needs an audit record. If it was already in admission (waiting for approval
        // or auditing), abandoning that writes the record. Otherwise it is written here.
        let error = self
            .abandon_admission("cancelled by the client", cx)
            .or_else(|| self.record_statement_not_run(tag, whole, code, cx));

        // The edge now does what the server does for a failed message. After an error in the
        // extended protocol, that means skipping the messages up to Sync.
        let is_simple_protocol = matches!(tag, client_tag::QUERY | client_tag::FUNCTION_CALL);
        let Session { enforcer, protocol, freshness, lease, .. } = self;
        if let Some(message) = error {
            let len_before = cx.out.to_client.len();
            cx.out.send_diagnostic(&message, protocol.charset, server_tag::ERROR);
            enforcer.usage.bytes_to_client += (cx.out.to_client.len() - len_before) as u64;
            protocol.replies.skipping_to_sync = !is_simple_protocol;
        }

        // Even a failed Query or Parse drops the unnamed statement.
        match tag {
            client_tag::QUERY => lease.note_unnamed_dropped(&mut protocol.prepared),
            client_tag::PARSE => protocol.prepared.forget_unnamed_statement(whole),
            _ => {}
        }
        if is_simple_protocol || tag == client_tag::SYNC {
            send_ready_for_query(&mut enforcer.usage, cx);
        }

        freshness.reset_per_message_state();
        enforcer.throttle.end_request();
        true
    }
}

impl PreparedNames {
    /// Drops the unnamed statement, as a failed Parse does in PostgreSQL.
    fn forget_unnamed_statement(&mut self, whole: &[u8]) {
        if frame::read_parse_message(frame::body(whole)).is_some_and(|parts| parts.name.is_empty())
        {
            self.statements.remove(b"");
        }
    }
}

fn send_ready_for_query(usage: &mut PostgresUsage, cx: &mut StepContext<'_>) {
    let before = cx.out.to_client.len();
    write::framed(b'Z', &mut cx.out.to_client, |out| out.put_u8(b'I'));
    usage.bytes_to_client += (cx.out.to_client.len() - before) as u64;
}

fn aborted_wait_error(code: SqlState) -> DiagnosticMessage {
    let what = match code {
        sqlstate::CANCELLED => {
            "cancelled by the client while it waited for a connection to the database"
        }
        _ => "the session ended while the statement waited for a connection to the database",
    };
    DiagnosticMessage::error(code, what, "nothing was run; send it again")
}
