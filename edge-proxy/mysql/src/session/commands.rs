//! Reads the client's next command. A command that is not listed here is refused (C9).

use std::sync::Arc;

use bytes::{Buf, BytesMut};
use writ_enforcement::{DiagnosticMessage, EndReason};
use writ_model::{Denial, sqlstate};
use writ_mysql::quote_name;

use super::exchange::{Exchange, ExchangeStep};
use super::{MysqlSession, RequestForm, SessionPhase, StatementRequest};
use crate::outbox::MysqlStep;
use crate::wire::command;
use crate::wire::error::{PACKET_TOO_LARGE, UNKNOWN_COMMAND};
use crate::wire::packet::{FieldReader, PacketError, put_packet, read_packet};
use crate::wire::reply::ok_packet;

const REPORT_DRIVER_HINT: &str =
    "the client violated the protocol; try another driver or driver version";

fn malformed_refusal() -> DiagnosticMessage {
    DiagnosticMessage::error(
        sqlstate::PROTOCOL_VIOLATION,
        "the command is malformed",
        REPORT_DRIVER_HINT,
    )
}

impl MysqlSession {
    /// Returns true if a command was consumed.
    pub(super) fn read_command(&mut self, input: &mut BytesMut, cx: &mut MysqlStep<'_>) -> bool {
        /// Commands are not read while this many bytes of replies wait for the client.
        const UNSENT_BYTES_MAX: usize = 256 * 1024;

        if cx.out.to_client.len() >= UNSENT_BYTES_MAX {
            return false;
        }

        let packet = match read_packet(input, 0, self.packet_bytes_max) {
            Ok(Some(packet)) => packet,
            Ok(None) => return false,
            Err(error) => {
                self.sequence = input.get(3).map_or(1, |it| it.wrapping_add(1));
                let refusal = match error {
                    PacketError::OutOfOrder => DiagnosticMessage::error(
                        sqlstate::PROTOCOL_VIOLATION,
                        "the packets are out of order",
                        REPORT_DRIVER_HINT,
                    ),
                    PacketError::TooLarge => DiagnosticMessage::error(
                        PACKET_TOO_LARGE,
                        format!("the packet has more than {} bytes", self.packet_bytes_max),
                        "send smaller statements",
                    ),
                };
                self.end_for_bad_packet(&refusal, cx);
                return false;
            }
        };

        self.sequence = packet.next_sequence;
        let (code, body) =
            packet.payload.split_first().map_or((0, &[][..]), |(code, body)| (*code, body));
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

    fn start_command(
        &mut self,
        code: u8,
        body: &[u8],
        cx: &mut MysqlStep<'_>,
    ) -> Result<(), DiagnosticMessage> {
        let admit = |text: &[u8], form| {
            SessionPhase::Admitting(Box::new(StatementRequest::new(text.into(), form)))
        };

        match code {
            command::QUERY => self.phase = admit(body, RequestForm::Query),
            command::STMT_PREPARE => self.phase = admit(body, RequestForm::Prepare),
            command::INIT_DB => {
                let name = std::str::from_utf8(body).map_err(|_| malformed_refusal())?;
                self.phase =
                    admit(format!("USE {}", quote_name(name)).as_bytes(), RequestForm::Query);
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
            command::STMT_CLOSE => self.close_prepared_statement(body, cx),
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

    fn use_prepared_statement(
        &mut self,
        code: u8,
        body: &[u8],
        cx: &mut MysqlStep<'_>,
    ) -> Result<(), DiagnosticMessage> {
        let mut fields = FieldReader(body);
        let id = fields.long().ok_or_else(malformed_refusal)?;

        let unknown = || {
            DiagnosticMessage::error(
                sqlstate::UNKNOWN_STATEMENT,
                format!("unknown prepared statement {id}"),
                "prepare it again",
            )
        };
        let prepared = self.prepared.get_mut(&id).ok_or_else(unknown)?;

        if code == command::STMT_RESET {
            prepared.parameters.long_data.clear();
            self.send_to_client(&ok_packet(self.server.status), cx);
            return Ok(());
        }

        let values = prepared.parameters.read_values(fields.0).ok_or_else(malformed_refusal)?;
        let request =
            StatementRequest::new(Arc::clone(&prepared.text), RequestForm::Execute(id, values));
        self.phase = SessionPhase::Admitting(Box::new(StatementRequest {
            decided: prepared.decided.clone(),
            ..request
        }));
        Ok(())
    }

    fn close_prepared_statement(&mut self, body: &[u8], cx: &mut MysqlStep<'_>) {
        if let Some(closed) = FieldReader(body).long().and_then(|id| self.prepared.remove(&id)) {
            close_on_server(closed.server_id, cx);
        }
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

    /// Returns the bytes of parameters that wait for their execution.
    #[must_use]
    pub fn stored_bytes(&self) -> usize {
        self.prepared.values().flat_map(|it| it.parameters.long_data.values()).map(Vec::len).sum()
    }
}

pub(super) fn close_on_server(id: u32, cx: &mut MysqlStep<'_>) {
    put_packet(
        &mut cx.out.to_server,
        &mut 0,
        &[&[command::STMT_CLOSE][..], &id.to_le_bytes()].concat(),
    );
}
