//! A minimal PostgreSQL client for a session of the same edge. It runs one statement at a time, with
//! results in text format and in bounded memory.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};
use futures::FutureExt;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream};
use tokio::sync::mpsc::UnboundedReceiver;
use writ_edge_postgres::wire::write::DiagnosticFrame;
use writ_enforcement::{CancelRequest, DiagnosticMessage, ReportedDecision};
use writ_model::Secret;

use crate::local_client::LocalClient;
use crate::local_client::results::{
    CancelHandle, FailureKind, ROW_BYTES_MAX, RawValue, ResultSink, StatementError, ValueKind,
};
use crate::supervision::SessionServices;

/// The size of a message's tag and length, in bytes.
const FRAME_HEADER_BYTES: usize = 5;

/// A logged-in session. Dropping it cancels its statement and ends it.
pub(super) struct PostgresClient {
    stream: BufReader<DuplexStream>,
    decisions: DecisionReports,
    services: Arc<SessionServices>,
    key: Option<CancelRequest>,
    is_running: bool,
    had_notice: bool,
}

impl Drop for PostgresClient {
    fn drop(&mut self) {
        if self.is_running {
            self.cancel_handle()();
        }
        // Terminate lets the session record a normal end.
        let _ = self.stream.write_all(b"X\0\0\0\x04").now_or_never();
    }
}

impl PostgresClient {
    /// Logs in with a token. The stream continues the protocol after the startup message.
    pub(super) async fn open(
        stream: DuplexStream,
        reports: UnboundedReceiver<DiagnosticMessage>,
        token: &Secret<String>,
        services: Arc<SessionServices>,
    ) -> Result<Self, StatementError> {
        let mut connection = Self {
            stream: BufReader::new(stream),
            decisions: DecisionReports { incoming: reports, unmatched: Vec::new() },
            services,
            key: None,
            is_running: false,
            had_notice: false,
        };
        connection.log_in(token).await.map_err(|_| StatementError::session_ended())??;
        Ok(connection)
    }

    async fn log_in(&mut self, token: &Secret<String>) -> io::Result<Result<(), StatementError>> {
        loop {
            match self.read_message().await? {
                (b'R', request) if request != [0; 4] => {
                    let mut out = BytesMut::new();
                    frontend::password_message(token.expose().as_bytes(), &mut out)?;
                    self.stream.write_all(&out).await?;
                }
                (b'K', body) => {
                    self.key = body.split_first_chunk().map(|(id, key)| CancelRequest {
                        process_id: i32::from_be_bytes(*id),
                        key: Secret::new(key.to_vec()),
                    })
                }
                (b'E', body) => return Ok(Err(Diagnostic(&body).to_error(None))),
                (b'Z', _) => return Ok(Ok(())),
                _ => {}
            }
        }
    }

    /// Reads a message's tag and the start of its body.
    async fn read_message(&mut self) -> io::Result<(u8, Vec<u8>)> {
        let tag = self.stream.read_u8().await?;
        let length = u64::from(self.stream.read_u32().await?).saturating_sub(4);
        let kept = length.min(ROW_BYTES_MAX as u64);
        let mut body = vec![0; usize::try_from(kept).map_err(io::Error::other)?];
        self.stream.read_exact(&mut body).await?;
        if length > kept {
            tokio::io::copy(&mut (&mut self.stream).take(length - kept), &mut tokio::io::sink())
                .await?;
        }
        Ok((tag, body))
    }

    /// Sends extended-query `messages` that end with Sync, and passes the replies to `sink`.
    ///
    /// Returns `Ok(Ok(tag))` with the command tag, which may be empty, `Ok(Err(_))` if the
    /// statement failed, or `Err(_)` if the messages could not be encoded or the connection failed.
    async fn exchange(
        &mut self,
        messages: io::Result<BytesMut>,
        sink: &mut dyn ResultSink,
    ) -> io::Result<Result<String, StatementError>> {
        const MESSAGE_FIELD: u8 = b'M';

        let messages = messages?;
        self.stream.write_all(&messages).await?;

        let mut command = String::new();
        let mut first_error: Option<StatementError> = None;
        loop {
            let (tag, body) = self.read_message().await?;
            self.had_notice |= tag == b'N';
            match tag {
                // RowDescription, DataRow and CommandComplete make up the result.
                b'T' => sink.set_columns(parse_row_description(&body)),
                b'D' => sink.add_row(&parse_data_row(&body)),
                b'C' => command = take_cstring(&mut &body[..]),
                // NoticeResponse. The edge's session reports its policy decisions separately. If
                // the one for this notice names an approval request, the statement is being held.
                b'N' => {
                    let decision = self.decisions.take_for(&body);
                    match decision.and_then(|decision| decision.request) {
                        Some(request) => sink.note_hold(request.as_str()),
                        None => sink.add_notice(&Diagnostic(&body).field(MESSAGE_FIELD)),
                    }
                }
                // ErrorResponse. ReadyForQuery still follows, unless the session has ended.
                b'E' => {
                    let decision = self.decisions.take_for(&body);
                    let failure = Diagnostic(&body).to_error(decision);
                    if failure.kind == FailureKind::Lost {
                        return Ok(Err(failure));
                    }
                    first_error.get_or_insert(failure);
                }
                // The start of COPY. Its data would be missing from the result.
                b'G' | b'H' | b'W' => return Err(io::ErrorKind::Unsupported.into()),
                // ReadyForQuery. The transaction commits at Sync, so only now is the outcome known.
                b'Z' => match first_error {
                    Some(failure) => return Ok(Err(failure)),
                    None => return Ok(Ok(command)),
                },
                _ => {}
            }
        }
    }
}

#[async_trait::async_trait]
impl LocalClient for PostgresClient {
    async fn run(
        &mut self,
        sql: &str,
        rows_max: i32,
        sink: &mut dyn ResultSink,
    ) -> Result<String, StatementError> {
        self.is_running = true;
        // Parse goes first, by itself. If it is refused, the other messages would each leave an audit
        // record too. Its Sync also releases the tables' locks before any wait for approval.
        let result = match self.exchange(encode_parse(sql), sink).await {
            Ok(Ok(_)) => self.exchange(encode_execute(rows_max), sink).await,
            failed => failed,
        };
        let result = result.unwrap_or_else(|_| Err(StatementError::session_ended()));
        self.is_running = result.as_ref().is_err_and(|it| it.kind == FailureKind::Lost);
        result
    }

    fn is_usable(&mut self) -> bool {
        // A session that has ended has sent the reason.
        !self.is_running && self.stream.fill_buf().now_or_never().is_none()
    }

    fn had_notice(&self) -> bool {
        self.had_notice
    }

    fn cancel_handle(&self) -> CancelHandle {
        let services = Arc::clone(&self.services);
        let key = self.key.clone();
        Arc::new(move || {
            if let Some(key) = &key {
                services.sessions.cancel(key, (services.clock)());
            }
        })
    }

    fn enforces_time_limit(&self) -> bool {
        true
    }
}

/// Encodes Parse and Sync for a statement without parameters.
fn encode_parse(sql: &str) -> io::Result<BytesMut> {
    let mut out = BytesMut::new();
    frontend::parse("", sql, [], &mut out)?;
    frontend::sync(&mut out);
    Ok(out)
}

/// Encodes Bind, Describe, Execute and Sync for that statement.
fn encode_execute(rows_max: i32) -> io::Result<BytesMut> {
    let mut out = BytesMut::new();
    // Two empty names, then no formats, no values and no result formats.
    out.put_slice(b"B\0\0\0\x0c\0\0\0\0\0\0\0\0");
    frontend::describe(b'P', "", &mut out)?;
    frontend::execute("", rows_max, &mut out)?;
    frontend::sync(&mut out);
    Ok(out)
}

/// Takes a NUL-terminated string off the front of `body`.
fn take_cstring(body: &mut &[u8]) -> String {
    let (text, rest) = body.split_at(body.iter().position(|byte| *byte == 0).unwrap_or(body.len()));
    *body = rest.get(1..).unwrap_or_default();
    String::from_utf8_lossy(text).into_owned()
}

/// Returns the name and the kind of each column in a RowDescription.
fn parse_row_description(mut body: &[u8]) -> Vec<(String, ValueKind)> {
    let count = body.try_get_u16().unwrap_or(0);
    let column = |_| {
        let name = take_cstring(&mut body);
        let (attributes, rest) = body.split_first_chunk::<18>()?;
        body = rest;
        let kind = match (&attributes[6..]).get_u32() {
            16 => ValueKind::Boolean,
            // bigint, smallint and integer; real, double precision and numeric
            20 | 21 | 23 => ValueKind::Integer,
            700 | 701 | 1700 => ValueKind::Fraction,
            _ => ValueKind::Other,
        };
        Some((name, kind))
    };
    (0..count).map_while(column).collect()
}

/// Converts a DataRow. If the message was cut, so are its last values.
fn parse_data_row(mut body: &[u8]) -> Vec<RawValue<'_>> {
    let count = body.try_get_u16().unwrap_or(0);
    let value = |_| {
        let Ok(length) = body.try_get_i32() else {
            return RawValue { bytes: Some(&[]), is_truncated: true };
        };
        let Ok(length) = usize::try_from(length) else {
            return RawValue { bytes: None, is_truncated: false };
        };
        let (bytes, rest) = body.split_at(length.min(body.len()));
        body = rest;
        RawValue { bytes: Some(bytes), is_truncated: bytes.len() < length }
    };
    (0..count).map(value).collect()
}

/// The body of an ErrorResponse or a NoticeResponse.
struct Diagnostic<'a>(&'a [u8]);

impl Diagnostic<'_> {
    fn field(&self, code: u8) -> String {
        let mut fields = self.0.split(|byte| *byte == 0);
        String::from_utf8_lossy(fields.find_map(|it| it.strip_prefix(&[code])).unwrap_or_default())
            .into_owned()
    }

    fn ends_session(&self) -> bool {
        b"VS".iter().any(|code| matches!(self.field(*code).as_str(), "FATAL" | "PANIC"))
    }

    fn to_error(&self, decision: Option<ReportedDecision>) -> StatementError {
        let detail = self.field(b'D');
        let message = match decision.is_some() || detail.is_empty() {
            true => self.field(b'M'),
            false => format!("{}: {detail}", self.field(b'M')),
        };
        let kind = match decision {
            _ if self.ends_session() => FailureKind::Lost,
            Some(ReportedDecision { holds_retry: true, .. }) => FailureKind::NeedsApproval,
            _ => FailureKind::Rejected,
        };
        let rules = decision.map(|it| it.rules);
        StatementError { kind, sqlstate: self.field(b'C'), message, hint: self.field(b'H'), rules }
    }
}

/// The session's messages about its decisions. They bypass the stream, so no database can imitate one.
struct DecisionReports {
    incoming: UnboundedReceiver<DiagnosticMessage>,
    /// Each message whose frame has not been read yet, with the body of that frame.
    unmatched: Vec<(BytesMut, ReportedDecision)>,
}

impl DecisionReports {
    /// Returns the decision that the session sent as the error or notice `body`, which may be cut short.
    fn take_for(&mut self, body: &[u8]) -> Option<ReportedDecision> {
        while let Ok(message) = self.incoming.try_recv() {
            let mut frame = BytesMut::new();
            message.write_frame(b'E', &mut frame);
            let body = frame.split_off(FRAME_HEADER_BYTES);
            self.unmatched.extend(message.decision.map(|decision| (body, *decision)));
        }
        let at = self.unmatched.iter().position(|(sent, _)| sent.starts_with(body))?;
        self.unmatched.drain(..=at).next_back().map(|(_, decision)| decision)
    }
}

#[cfg(test)]
mod tests {
    use writ_model::sqlstate;

    use super::*;

    #[test]
    fn only_a_reported_decision_makes_an_error_need_an_approval() {
        let reported =
            ReportedDecision { rules: "pack.limit".to_owned(), request: None, holds_retry: true };
        let message = DiagnosticMessage {
            detail: "rule=pack.limit epoch=1".to_owned(),
            decision: Some(Box::new(reported)),
            ..DiagnosticMessage::error(sqlstate::LIMIT_REACHED, "too many rows", "run it again")
        };
        let mut frame = BytesMut::new();
        message.write_frame(b'E', &mut frame);
        let body = frame.split_off(FRAME_HEADER_BYTES);
        let (report, incoming) = tokio::sync::mpsc::unbounded_channel();
        let mut decisions = DecisionReports { incoming, unmatched: Vec::new() };
        let mut read = || {
            let error = Diagnostic(&body).to_error(decisions.take_for(&body));
            (error.kind, error.rules)
        };

        assert_eq!(read(), (FailureKind::Rejected, None), "from the database");
        report.send(message).expect("a receiver");
        assert_eq!(read(), (FailureKind::NeedsApproval, Some("pack.limit".to_owned())));
        assert_eq!(read(), (FailureKind::Rejected, None), "a report counts once");
    }
}
