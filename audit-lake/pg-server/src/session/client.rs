//! A session's connection to its client. All output passes through here, which guarantees that a
//! query is reported for auditing before its results are sent.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::BytesMut;
use datafusion::error::DataFusionError;
use pgwire::messages::data::{FieldDescription, RowDescription};
use pgwire::messages::response::{CommandComplete, ErrorResponse};
use pgwire::messages::startup::Startup;
use pgwire::messages::{
    DecodeContext, Message, PgWireBackendMessage, PgWireFrontendMessage, ProtocolVersion,
};
use writ_lake_pg_dialect::error::PgError;
use writ_model::sqlstate::PROTOCOL_VIOLATION;

use super::message_stream::{LONG_MESSAGE_BYTES, MessageStream};
use super::quotas::{PersonQuota, TransitPermit};
use super::rows::{FormatCodes, ResultColumn};
use crate::query_report::QueryReporter;

/// The factor by which a message's size is multiplied in memory until it is answered: it is held as
/// received, for the record, for the runner, and hex-encoded.
const MESSAGE_MEMORY_FACTOR: usize = 8;
/// The type bytes of Sync, Flush and Terminate.
const BODYLESS_MESSAGE_TYPES: &[u8] = b"SHX";

/// The result of reading the next client message.
pub(super) enum ClientInput {
    Message(PgWireFrontendMessage),
    /// A long message of type `kind` that was cancelled or timed out before it was fully received.
    Ended {
        kind: u8,
        is_unnamed: bool,
        error: DataFusionError,
    },
    Skipped,
}

pub(super) struct ClientConnection {
    stream: MessageStream,
    context: DecodeContext,
    /// The memory reservation for the last message, if it was long. Released when the next one is
    /// read.
    permit: Option<TransitPermit>,
    pub(super) reporter: QueryReporter,
}

impl ClientConnection {
    pub(super) fn new(stream: MessageStream, reporter: QueryReporter) -> Self {
        let mut context = DecodeContext::new(ProtocolVersion::PROTOCOL3_0);
        context.awaiting_frontend_ssl = false;
        Self { stream, context, permit: None, reporter }
    }

    /// Reads the startup message. Returns `None` if the client disconnects.
    pub(super) async fn read_startup(&mut self) -> io::Result<Option<Startup>> {
        while self.stream.flush_and_read().await? {
            if let Some(startup) = Startup::decode(&mut self.stream.received, &self.context)? {
                self.context.awaiting_frontend_startup = false;
                return Ok(Some(startup));
            }
        }
        Ok(None)
    }

    /// Reads the client's next message, flushing all pending output before it waits. Returns `None`
    /// if the client disconnects.
    ///
    /// A long message is read only once the person's `quota` has memory for it, and is abandoned if
    /// `interrupted` completes first. `is_skipping` is set after an error in the extended protocol,
    /// which discards all messages but Sync, Flush and Terminate.
    pub(super) async fn next_message(
        &mut self,
        quota: &PersonQuota,
        is_skipping: bool,
        interrupted: impl Future<Output = DataFusionError>,
    ) -> io::Result<Option<ClientInput>> {
        // The client may now stay idle for a long time, so we release what the last statement
        // holds: its text and its memory permit. If its audit report is still due, that is queued
        // first.
        self.queue_report_and_get_stream();
        self.reporter.end_statement();
        self.permit = None;
        self.stream.flush_if_full().await?;

        // The header decides how the message is read. Sync, Flush and Terminate have no body.
        let Ok((kind, message_bytes)) = self.stream.peek_header().await else { return Ok(None) };
        let is_bodyless = BODYLESS_MESSAGE_TYPES.contains(&kind);
        // A message is copied several times while it is handled.
        let memory_needed = MESSAGE_MEMORY_FACTOR * message_bytes;
        let is_long = memory_needed > LONG_MESSAGE_BYTES;
        if is_bodyless && is_long {
            return self.reject_malformed_message().await;
        }
        if is_skipping && !is_bodyless {
            self.stream.skip_message().await?;
            return Ok(Some(ClientInput::Skipped));
        }
        if is_long {
            return self.read_long_message(kind, memory_needed, quota, interrupted).await;
        }

        let message = self.stream.read_raw_message().await?;
        self.decode_or_reject(message).await
    }

    /// Reads a long message of type `kind` once the person's `quota` has the memory for it. Skips
    /// the message if `interrupted` completes first.
    async fn read_long_message(
        &mut self,
        kind: u8,
        memory_needed: usize,
        quota: &PersonQuota,
        interrupted: impl Future<Output = DataFusionError>,
    ) -> io::Result<Option<ClientInput>> {
        // The wait for memory can be long, so pending output is sent first.
        self.flush().await?;
        let reserve_and_read = async {
            let permit = quota.received.reserve(memory_needed).await;
            let message = self.stream.read_raw_message().await;
            (permit, message)
        };

        let message = tokio::select! {
            biased;
            (permit, message) = reserve_and_read => {
                self.permit = permit;
                message?
            }
            error = interrupted => {
                // A failed `Parse` must still discard the unnamed statement, so the caller needs to
                // know whether the message names one. An empty name is a single NUL byte.
                let first_body_byte = self.stream.skip_message().await?;
                let is_unnamed = first_body_byte == Some(0);
                return Ok(Some(ClientInput::Ended { kind, is_unnamed, error }));
            }
        };
        self.decode_or_reject(message).await
    }

    /// Decodes a complete message, or rejects it if it is malformed.
    async fn decode_or_reject(&mut self, mut message: BytesMut) -> io::Result<Option<ClientInput>> {
        // pgwire panics on a message that is shorter than its fields.
        let decode = || PgWireFrontendMessage::decode(&mut message, &self.context);
        match catch_unwind(AssertUnwindSafe(decode)) {
            Ok(Ok(Some(decoded))) => Ok(Some(ClientInput::Message(decoded))),
            _ => self.reject_malformed_message().await,
        }
    }

    async fn reject_malformed_message(&mut self) -> io::Result<Option<ClientInput>> {
        let text = "invalid message format".to_owned();
        self.send_error("FATAL", &PgError { state: PROTOCOL_VIOLATION, text });
        self.flush().await.map(|()| None)
    }

    /// Returns the connection, after queueing the audit report if the statement has read the lake.
    pub(super) fn queue_report_and_get_stream(&mut self) -> &mut MessageStream {
        if let Some(question) = self.reporter.take_pending_report() {
            self.stream.queue_message(&question);
        }
        &mut self.stream
    }

    /// Reports immediately that the statement reads the lake. Its running time also reveals
    /// information, and the client may disconnect before it ends.
    pub(super) async fn send_lake_read_report(&mut self) -> io::Result<()> {
        self.reporter.mark_statement_reads_lake();
        self.queue_report_and_get_stream().flush().await
    }

    pub(super) fn queue_message(&mut self, message: &PgWireBackendMessage) {
        self.queue_report_and_get_stream().queue_message(message);
    }

    pub(super) fn send_command_complete(&mut self, tag: &str) {
        self.queue_message(&PgWireBackendMessage::CommandComplete(CommandComplete::new(
            tag.to_owned(),
        )));
    }

    pub(super) fn send_error(&mut self, severity: &str, fault: &PgError) {
        let fields =
            [(b'S', severity), (b'V', severity), (b'C', fault.state.0), (b'M', &fault.text)];
        let fields = fields.map(|(kind, text)| (kind, text.replace('\0', "")));
        self.queue_message(&PgWireBackendMessage::ErrorResponse(ErrorResponse::new(fields.into())));
    }

    pub(super) fn send_row_description(&mut self, columns: &[ResultColumn], formats: &FormatCodes) {
        let field = |(at, (name, kind)): (usize, &ResultColumn)| {
            FieldDescription::new(
                name.replace('\0', ""),
                0,
                0,
                kind.to_wire().oid(),
                -1,
                -1,
                formats.is_binary(at).into(),
            )
        };
        self.queue_message(&PgWireBackendMessage::RowDescription(RowDescription::new(
            columns.iter().enumerate().map(field).collect(),
        )));
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.stream.flush().await
    }
}
