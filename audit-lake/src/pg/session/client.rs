//! The messages of one session. Whatever is said goes through here, and so behind the question that it answers.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::{BufMut, BytesMut};
use pgwire::messages::data::{FieldDescription, RowDescription};
use pgwire::messages::response::{CommandComplete, ErrorResponse};
use pgwire::messages::{
    DecodeContext, PgWireBackendMessage, PgWireFrontendMessage, ProtocolVersion,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use writ_model::sqlstate::PROTOCOL_VIOLATION;

use super::rows::{Column, Formats};
use crate::dialect::fault::Fault;
use crate::pg::asked::Questions;

/// So much is gathered before it is sent, in bytes.
const BUFFER_BYTES: usize = 32 * 1024;

pub(super) struct Client {
    stream: UnixStream,
    heard: BytesMut,
    /// Whole messages alone: a statement may be dropped wherever it waits.
    unsent: BytesMut,
    context: DecodeContext,
    pub(super) questions: Questions,
}

impl Client {
    pub(super) fn new(stream: UnixStream, questions: Questions) -> Self {
        let mut context = DecodeContext::new(ProtocolVersion::PROTOCOL3_0);
        context.awaiting_frontend_ssl = false;
        Self { stream, heard: BytesMut::new(), unsent: BytesMut::new(), context, questions }
    }

    /// The next message; `None`: it has gone. All that was said is sent before it is waited for.
    pub(super) async fn next(&mut self) -> io::Result<Option<PgWireFrontendMessage>> {
        loop {
            // The library panics over a message that is shorter than its parts.
            let decode = || PgWireFrontendMessage::decode(&mut self.heard, &self.context);
            let Ok(Ok(decoded)) = catch_unwind(AssertUnwindSafe(decode)) else {
                let text = "invalid message format".to_owned();
                self.refuse("FATAL", Fault { state: PROTOCOL_VIOLATION, text });
                return self.flush().await.map(|()| None);
            };
            if let Some(message) = decoded {
                self.context.awaiting_frontend_startup = false;
                self.drain().await?;
                return Ok(Some(message));
            }
            self.flush().await?;
            if self.heard.is_empty() {
                // An idle session keeps nothing of its longest message.
                (self.heard, self.unsent) = Default::default();
            }
            self.heard.reserve(BUFFER_BYTES / 4);
            if self.stream.read_buf(&mut self.heard).await? == 0 {
                return Ok(None);
            }
        }
    }

    /// Where the statement has read the lake, that is said first.
    fn buffer(&mut self) -> &mut BytesMut {
        if let Some(question) = self.questions.to_say() {
            encode(&question, &mut self.unsent);
        }
        &mut self.unsent
    }

    /// Sends that question now: how long a statement runs is an answer too, and its client need not wait for the end.
    pub(super) async fn announce(&mut self) -> io::Result<()> {
        if self.unsent.len() < self.buffer().len() { self.flush().await } else { Ok(()) }
    }

    pub(super) fn say(&mut self, message: &PgWireBackendMessage) {
        encode(message, self.buffer());
    }

    /// A message of this type, which the library has no shape for that could be filled in place.
    pub(super) fn say_bytes(&mut self, kind: u8, body: &[u8]) {
        let buffer = self.buffer();
        buffer.put_u8(kind);
        buffer.put_u32((body.len() + size_of::<u32>()) as u32);
        buffer.put_slice(body);
    }

    pub(super) fn complete(&mut self, tag: &str) {
        self.say(&PgWireBackendMessage::CommandComplete(CommandComplete::new(tag.to_owned())));
    }

    pub(super) fn refuse(&mut self, severity: &str, fault: Fault) {
        let fields =
            [(b'S', severity), (b'V', severity), (b'C', fault.state.0), (b'M', &fault.text)];
        let fields = fields.map(|(kind, text)| (kind, text.replace('\0', "")));
        self.say(&PgWireBackendMessage::ErrorResponse(ErrorResponse::new(fields.into())));
    }

    pub(super) fn describe(&mut self, columns: &[Column], formats: &Formats) {
        let field = |(at, (name, kind)): (usize, &Column)| {
            FieldDescription::new(
                name.replace('\0', ""),
                0,
                0,
                kind.wire().oid(),
                -1,
                -1,
                formats.is_binary(at).into(),
            )
        };
        self.say(&PgWireBackendMessage::RowDescription(RowDescription::new(
            columns.iter().enumerate().map(field).collect(),
        )));
    }

    /// Sends what was said, where that is much: however long an answer is, it takes no memory.
    pub(super) async fn drain(&mut self) -> io::Result<()> {
        if self.unsent.len() >= BUFFER_BYTES { self.flush().await } else { Ok(()) }
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all_buf(&mut self.unsent).await
    }
}

fn encode(message: &PgWireBackendMessage, to: &mut BytesMut) {
    if let Err(error) = message.encode(to) {
        tracing::error!(%error, "a message for an auditor could not be written");
    }
}
