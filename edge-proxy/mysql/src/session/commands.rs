//! Reads the client's next command. A command that is not listed here is refused (C9).

use std::collections::HashMap;
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use writ_enforcement::{DiagnosticMessage, EndReason};
use writ_model::{Denial, sqlstate};
use writ_mysql::quote_name;

use super::exchange::{Exchange, ExchangeStep};
use super::{MysqlSession, PreparedStatement, RequestForm, SessionPhase, StatementRequest};
use crate::outbox::MysqlStep;
use crate::wire::command;
use crate::wire::error::{PACKET_TOO_LARGE, UNKNOWN_COMMAND};
use crate::wire::packet::{
    FRAME_SEQUENCE_OFFSET, FieldReader, PacketError, put_packet, read_packet,
};
use crate::wire::reply::{eof_packet, ok_packet};

const REPORT_DRIVER_HINT: &str =
    "the client violated the protocol; try another driver or driver version";

fn malformed_refusal() -> DiagnosticMessage {
    DiagnosticMessage::error(
        sqlstate::PROTOCOL_VIOLATION,
        "the command is malformed",
        REPORT_DRIVER_HINT,
    )
}

/// Returns the phase in which the session admits the statement `text`.
fn admitting(text: &[u8], form: RequestForm) -> SessionPhase {
    SessionPhase::Admitting(Box::new(StatementRequest::new(text.into(), form)))
}

impl MysqlSession {
    /// Starts the next statement of the current query, or else the client's next command. Returns true if there was one.
    pub(super) fn read_command(&mut self, input: &mut BytesMut, cx: &mut MysqlStep<'_>) -> bool {
        /// Commands are not read while this many bytes of replies wait for the client.
        const UNSENT_BYTES_MAX: usize = 256 * 1024;
        /// Each command restarts the numbering of packets.
        const FIRST_SEQUENCE: u8 = 0;

        if cx.out.to_client.len() >= UNSENT_BYTES_MAX {
            return false;
        }

        let version = self.gate.state().tables.catalog.version;
        if let Some(request) = self.queries.next_statement(version, &self.server.names) {
            self.phase = SessionPhase::Admitting(Box::new(request));
            return true;
        }

        let packet = match read_packet(input, FIRST_SEQUENCE, self.packet_bytes_max) {
            Ok(Some(packet)) => packet,
            Ok(None) => return false,
            Err(error) => {
                // The error continues the numbering of the packet that the client sent.
                let received_sequence = input.get(FRAME_SEQUENCE_OFFSET).copied();
                self.sequence = received_sequence.unwrap_or(FIRST_SEQUENCE).wrapping_add(1);
                let refusal = bad_packet_refusal(self.packet_bytes_max, error);
                self.end_for_bad_packet(&refusal, cx);
                return false;
            }
        };
        self.sequence = packet.next_sequence;

        // The first byte is the command code. An empty packet gets code 0, which is unsupported.
        let code = packet.payload.first().copied().unwrap_or(0);
        let body = packet.payload.get(1..).unwrap_or_default();
        if let Err(refusal) = self.start_command(code, body, cx) {
            self.record_denial(&format!("command {code}"), &refusal, cx);
            self.send_error(&refusal, cx);
        }

        let consumed = packet.consumed;
        input.advance(consumed);
        true
    }

    /// Ends a session whose input cannot be split into packets any more.
    pub(super) fn end_for_bad_packet(&mut self, error: &DiagnosticMessage, cx: &mut MysqlStep<'_>) {
        self.record_denial("invalid packet", error, cx);
        self.end(error, EndReason::Protocol, cx);
    }

    /// Records a refusal that is not policy's. `description` stands for the SQL in the record.
    pub(super) fn record_denial(
        &mut self,
        description: &str,
        error: &DiagnosticMessage,
        cx: &mut MysqlStep<'_>,
    ) {
        let denial = Denial { reason: error.message.clone(), next_step: error.hint.clone() };
        let decision = self.gate.refuse_command(description, error.code, denial, cx.now);
        let request = StatementRequest::new(Arc::default(), RequestForm::Query);
        let run = writ_enforcement::record_unrunnable_statement(
            &mut self.engine(&request, cx),
            &decision,
            error.clone(),
        );
        self.record_outcome(&run, false, cx);
    }

    /// Starts the command `code`, whose arguments are in `body`. Returns the error for the client
    /// if the command is malformed or unsupported.
    fn start_command(
        &mut self,
        code: u8,
        body: &[u8],
        cx: &mut MysqlStep<'_>,
    ) -> Result<(), DiagnosticMessage> {
        match code {
            command::QUERY => {
                let version = self.gate.state().tables.catalog.version;
                let request = self.queries.start(body, version, &self.server.names);
                self.phase = SessionPhase::Admitting(Box::new(request));
            }
            // The only option turns several statements in a query on (0) or off (1).
            command::SET_OPTION => {
                let [option @ (0 | 1), 0] = body else { return Err(malformed_refusal()) };
                self.queries.is_enabled = *option == 0;
                self.send_to_client(&eof_packet(self.server.status), cx);
            }
            command::STMT_PREPARE => self.phase = admitting(body, RequestForm::Prepare),
            // A change of the default database is decided as the equivalent SQL statement.
            command::INIT_DB => {
                let database = std::str::from_utf8(body).map_err(|_| malformed_refusal())?;
                let sql = format!("USE {}", quote_name(database));
                self.phase = admitting(sql.as_bytes(), RequestForm::Query);
            }
            command::PING => {
                self.phase = Exchange::without_statement([ExchangeStep::Command(command::PING)])
            }
            command::RESET_CONNECTION => self.start_reset(),
            command::QUIT => self.end_silently(EndReason::Terminated, cx),
            command::STMT_EXECUTE | command::STMT_RESET => {
                self.use_prepared_statement(code, body, cx)?
            }
            // The client expects no reply to these two, not even an error.
            command::STMT_CLOSE => close_prepared_statement(&mut self.prepared, body, cx),
            command::STMT_SEND_LONG_DATA => self.store_long_data(body, cx),
            _ => {
                return Err(DiagnosticMessage::error(
                    UNKNOWN_COMMAND,
                    format!("Writ does not support the protocol command {code}"),
                    "use an SQL statement instead",
                ));
            }
        }
        Ok(())
    }

    fn start_reset(&mut self) {
        self.prepared.clear();
        self.server.names.temporary_tables.clear();
        self.gate.forget_retained_values();
        self.server.retained_columns.clear();
        self.server.has_table_locks = false;
        let read_only =
            self.gate.authorization().is_read_only().then_some(ExchangeStep::MakeReadOnly);
        let steps = [ExchangeStep::Command(command::RESET_CONNECTION)]
            .into_iter()
            .chain(read_only)
            .chain(self.gate.lock_timeout.map(ExchangeStep::CapLockTimeout));
        self.phase = Exchange::without_statement(steps.chain([ExchangeStep::ReadSettings]));
    }

    /// Resets or executes a prepared statement. `code` is `STMT_RESET` or `STMT_EXECUTE`, and
    /// `body` starts with the statement's id.
    fn use_prepared_statement(
        &mut self,
        code: u8,
        body: &[u8],
        cx: &mut MysqlStep<'_>,
    ) -> Result<(), DiagnosticMessage> {
        let mut fields = FieldReader(body);
        let id = fields.long().ok_or_else(malformed_refusal)?;
        let Some(prepared) = self.prepared.get_mut(&id) else {
            return Err(DiagnosticMessage::error(
                sqlstate::UNKNOWN_STATEMENT,
                format!("unknown prepared statement {id}"),
                "prepare it again",
            ));
        };

        // The edge buffers long parameter values itself, so a reset does not involve the server.
        if code == command::STMT_RESET {
            prepared.parameters.long_data.clear();
            self.send_to_client(&ok_packet(self.server.status), cx);
            return Ok(());
        }

        // Policy may have changed since the statement was prepared, so every execution is checked
        // like a new statement. The last decision is passed along, to be reused if it is still
        // valid.
        let FieldReader(after_id) = fields;
        let values = prepared.parameters.read_values(after_id).ok_or_else(malformed_refusal)?;
        let form = RequestForm::Execute(id, values);
        let mut request = StatementRequest::new(Arc::clone(&prepared.text), form);
        request.decided = prepared.decided.clone();
        self.phase = SessionPhase::Admitting(Box::new(request));
        Ok(())
    }

    /// Keeps a part of a value until the execution, so that the decision and an approval cover it.
    fn store_long_data(&mut self, body: &[u8], cx: &mut MysqlStep<'_>) {
        let mut fields = FieldReader(body);
        let id = fields.long();
        let index = fields.short();
        if self.stored_bytes() + body.len() > self.packet_bytes_max {
            let reason = format!("the parameters have more than {} bytes", self.packet_bytes_max);
            let error = DiagnosticMessage::error(PACKET_TOO_LARGE, reason, "send smaller values");
            return self.end_for_bad_packet(&error, cx);
        }
        let parameters = id.and_then(|id| self.prepared.get_mut(&id)).map(|it| &mut it.parameters);
        match parameters.zip(index).filter(|(parameters, index)| *index < parameters.count) {
            Some((parameters, index)) => {
                parameters.long_data.entry(index).or_default().extend_from_slice(fields.0)
            }
            None => self.end_for_bad_packet(&malformed_refusal(), cx),
        }
    }

    /// Returns the bytes of parameters and statements that wait for their execution.
    #[must_use]
    pub fn stored_bytes(&self) -> usize {
        let parameters = self.prepared.values().flat_map(|it| it.parameters.long_data.values());
        parameters.map(Vec::len).sum::<usize>() + self.queries.waiting_bytes()
    }
}

/// Returns the error for input from the client that is not a valid packet.
fn bad_packet_refusal(packet_bytes_max: usize, error: PacketError) -> DiagnosticMessage {
    match error {
        PacketError::OutOfOrder => DiagnosticMessage::error(
            sqlstate::PROTOCOL_VIOLATION,
            "the packets are out of order",
            REPORT_DRIVER_HINT,
        ),
        PacketError::TooLarge => DiagnosticMessage::error(
            PACKET_TOO_LARGE,
            format!("the packet has more than {packet_bytes_max} bytes"),
            "send smaller statements",
        ),
    }
}

fn close_prepared_statement(
    prepared: &mut HashMap<u32, PreparedStatement>,
    body: &[u8],
    cx: &mut MysqlStep<'_>,
) {
    if let Some(closed) = FieldReader(body).long().and_then(|id| prepared.remove(&id)) {
        close_on_server(closed.server_id, cx);
    }
}

pub(super) fn close_on_server(id: u32, cx: &mut MysqlStep<'_>) {
    put_packet(
        &mut cx.out.to_server,
        &mut 0,
        &[&[command::STMT_CLOSE][..], &id.to_le_bytes()].concat(),
    );
}
