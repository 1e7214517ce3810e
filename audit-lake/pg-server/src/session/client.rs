//! A session's connection to its client. All output passes through here, which guarantees that a
//! query is reported for auditing before its results are sent.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use datafusion::error::DataFusionError;
use pgwire::messages::data::{FieldDescription, RowDescription};
use pgwire::messages::response::{CommandComplete, ErrorResponse};
use pgwire::messages::startup::Startup;
use pgwire::messages::{
    DecodeContext, Message, PgWireBackendMessage, PgWireFrontendMessage, ProtocolVersion,
};
use writ_lake_pg_dialect::error::PgError;
use writ_model::sqlstate::PROTOCOL_VIOLATION;

use super::message_stream::{LONG_BYTES, MessageStream};
use super::quotas::{PersonQuota, TransitPermit};
use super::rows::{FormatCodes, ResultColumn};
use crate::query_report::QueryReporter;

/// The factor by which a message's size is multiplied in memory until it is answered: it is held as
/// received, for the record, for the runner, and hex-encoded.
const COPIES: usize = 8;
/// The type bytes of Sync, Flush and Terminate.
const WITHOUT_BODY: &[u8] = b"SHX";

/// The result of reading the next client message.
pub(super) enum ClientInput {
    Message(PgWireFrontendMessage),
    /// A long message of type `kind` that was cancelled or timed out before it was fully received.
    Ended {
        kind: u8,
        is_unnamed: bool,
        why: DataFusionError,
    },
    Skipped,
}

pub(super) struct ClientConnection {
    link: MessageStream,
    context: DecodeContext,
    /// The memory reservation for the last message, if it was long. Released when the next one is
    /// read.
    room: Option<TransitPermit>,
    pub(super) questions: QueryReporter,
}

impl ClientConnection {
    pub(super) fn new(link: MessageStream, questions: QueryReporter) -> Self {
        let mut context = DecodeContext::new(ProtocolVersion::PROTOCOL3_0);
        context.awaiting_frontend_ssl = false;
        Self { link, context, room: None, questions }
    }

    /// Reads the startup message. Returns `None` if the client disconnects.
    pub(super) async fn startup(&mut self) -> io::Result<Option<Startup>> {
        while self.link.hear().await? {
            if let Some(startup) = Startup::decode(&mut self.link.heard, &self.context)? {
                self.context.awaiting_frontend_startup = false;
                return Ok(Some(startup));
            }
        }
        Ok(None)
    }

    /// Reads the next message, flushing all pending output before it waits. Returns `None` if the
    /// client disconnects.
    ///
    /// A long message must obtain memory and arrive before `end` completes. If `is_skipping` is
    /// set, all messages but Sync, Flush and Terminate are discarded.
    pub(super) async fn next(
        &mut self,
        turns: &PersonQuota,
        is_skipping: bool,
        end: impl Future<Output = DataFusionError>,
    ) -> io::Result<Option<ClientInput>> {
        // Release the last query, which may be large, because the client may stay idle for a long
        // time.
        self.link();
        self.questions.end();
        self.room = None;
        self.link.drain().await?;
        let Ok((kind, bytes)) = self.link.head().await else { return Ok(None) };
        let mut message = match (WITHOUT_BODY.contains(&kind), COPIES * bytes > LONG_BYTES) {
            (true, true) => return self.refuse_format().await,
            (false, _) if is_skipping => {
                return self.link.skip().await.map(|_| Some(ClientInput::Skipped));
            }
            (_, false) => self.link.message().await?,
            (false, true) => {
                self.flush().await?;
                let whole =
                    async { (turns.heard.room(COPIES * bytes).await, self.link.message().await) };
                tokio::select! {
                    biased;
                    (room, message) = whole => {
                        self.room = room;
                        message?
                    }
                    why = end => {
                        let is_unnamed = self.link.skip().await? == Some(0);
                        return Ok(Some(ClientInput::Ended { kind, is_unnamed, why }));
                    }
                }
            }
        };
        // pgwire panics on a message that is shorter than its fields.
        let decode = || PgWireFrontendMessage::decode(&mut message, &self.context);
        match catch_unwind(AssertUnwindSafe(decode)) {
            Ok(Ok(Some(decoded))) => Ok(Some(ClientInput::Message(decoded))),
            _ => self.refuse_format().await,
        }
    }

    async fn refuse_format(&mut self) -> io::Result<Option<ClientInput>> {
        let text = "invalid message format".to_owned();
        self.refuse("FATAL", &PgError { state: PROTOCOL_VIOLATION, text });
        self.flush().await.map(|()| None)
    }

    /// Returns the connection, after queueing the audit report if the statement has read the lake.
    pub(super) fn link(&mut self) -> &mut MessageStream {
        if let Some(question) = self.questions.to_say() {
            self.link.say(&question);
        }
        &mut self.link
    }

    /// Reports immediately that the statement reads the lake. Its running time also reveals
    /// information, and the client may disconnect before it ends.
    pub(super) async fn announce(&mut self) -> io::Result<()> {
        self.questions.reads_the_lake();
        self.link().flush().await
    }

    pub(super) fn say(&mut self, message: &PgWireBackendMessage) {
        self.link().say(message);
    }

    pub(super) fn complete(&mut self, tag: &str) {
        self.say(&PgWireBackendMessage::CommandComplete(CommandComplete::new(tag.to_owned())));
    }

    pub(super) fn refuse(&mut self, severity: &str, fault: &PgError) {
        let fields =
            [(b'S', severity), (b'V', severity), (b'C', fault.state.0), (b'M', &fault.text)];
        let fields = fields.map(|(kind, text)| (kind, text.replace('\0', "")));
        self.say(&PgWireBackendMessage::ErrorResponse(ErrorResponse::new(fields.into())));
    }

    pub(super) fn describe(&mut self, columns: &[ResultColumn], formats: &FormatCodes) {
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
        self.say(&PgWireBackendMessage::RowDescription(RowDescription::new(
            columns.iter().enumerate().map(field).collect(),
        )));
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.link.flush().await
    }
}
