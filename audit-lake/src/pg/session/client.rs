//! The messages of one session. Whatever is said goes through here, and so behind the question that it answers.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use datafusion::error::DataFusionError;
use pgwire::messages::data::{FieldDescription, RowDescription};
use pgwire::messages::response::{CommandComplete, ErrorResponse};
use pgwire::messages::startup::Startup;
use pgwire::messages::{
    DecodeContext, Message, PgWireBackendMessage, PgWireFrontendMessage, ProtocolVersion,
};
use writ_model::sqlstate::PROTOCOL_VIOLATION;

use super::link::{LONG_BYTES, Link};
use super::rows::{Column, Formats};
use super::turns::{InTransit, Turns};
use crate::dialect::fault::Fault;
use crate::pg::asked::Questions;

/// How often the bytes of a message are there until it is answered: as they came, for the record, for the runner, and in hexadecimal.
const COPIES: usize = 8;
/// The types of Sync, Flush and Terminate.
const WITHOUT_BODY: &[u8] = b"SHX";

/// What a client has sent.
pub(super) enum Next {
    Message(PgWireFrontendMessage),
    /// A long message of this type that was ended before all of it was heard.
    Ended {
        kind: u8,
        is_unnamed: bool,
        why: DataFusionError,
    },
    Skipped,
}

pub(super) struct Client {
    link: Link,
    context: DecodeContext,
    /// Counts the last message, where that is long, until the next is asked for.
    room: Option<InTransit>,
    pub(super) questions: Questions,
}

impl Client {
    pub(super) fn new(link: Link, questions: Questions) -> Self {
        let mut context = DecodeContext::new(ProtocolVersion::PROTOCOL3_0);
        context.awaiting_frontend_ssl = false;
        Self { link, context, room: None, questions }
    }

    /// The first message, which has no type and is short; `None`: it has gone.
    pub(super) async fn startup(&mut self) -> io::Result<Option<Startup>> {
        while self.link.hear().await? {
            if let Some(startup) = Startup::decode(&mut self.link.heard, &self.context)? {
                self.context.awaiting_frontend_startup = false;
                return Ok(Some(startup));
            }
        }
        Ok(None)
    }

    /// The next message; `None`: it has gone. All that was said is sent before it is waited for. A long one has until `end` to find room
    /// and to arrive. While it `is_skipping`, those without a body are heard alone.
    pub(super) async fn next(
        &mut self,
        turns: &Turns,
        is_skipping: bool,
        end: impl Future<Output = DataFusionError>,
    ) -> io::Result<Option<Next>> {
        // The last question may be long, and the client may be silent for long.
        self.link();
        self.questions.end();
        self.room = None;
        self.link.drain().await?;
        let Ok((kind, bytes)) = self.link.head().await else { return Ok(None) };
        let mut message = match (WITHOUT_BODY.contains(&kind), COPIES * bytes > LONG_BYTES) {
            (true, true) => return self.refuse_format().await,
            (false, _) if is_skipping => {
                return self.link.skip().await.map(|_| Some(Next::Skipped));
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
                        return Ok(Some(Next::Ended { kind, is_unnamed, why }));
                    }
                }
            }
        };
        // The library panics over a message that is shorter than its parts.
        let decode = || PgWireFrontendMessage::decode(&mut message, &self.context);
        match catch_unwind(AssertUnwindSafe(decode)) {
            Ok(Ok(Some(decoded))) => Ok(Some(Next::Message(decoded))),
            _ => self.refuse_format().await,
        }
    }

    async fn refuse_format(&mut self) -> io::Result<Option<Next>> {
        let text = "invalid message format".to_owned();
        self.refuse("FATAL", Fault { state: PROTOCOL_VIOLATION, text });
        self.flush().await.map(|()| None)
    }

    /// Where the statement has read the lake, that is said first.
    pub(super) fn link(&mut self) -> &mut Link {
        if let Some(question) = self.questions.to_say() {
            self.link.say(&question);
        }
        &mut self.link
    }

    /// The statement reads the lake. That is sent now: how long it runs is an answer too, and its client need not wait for the end.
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

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.link.flush().await
    }
}
