//! A minimal PostgreSQL client for a session of the same edge. It runs one statement at a time, with
//! results in text format and in bounded memory.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};
use futures::FutureExt;
use postgres_protocol::message::frontend;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream};
use tokio::sync::mpsc::UnboundedReceiver;
use writ_edge_mcp::Refusal;
use writ_edge_mcp::gateway::{
    Caller, CancelHandle, Completed, Failed, GatewaySession, HoldCallback,
};
use writ_edge_postgres::wire::write::DiagnosticFrame;
use writ_enforcement::{CancelRequest, DiagnosticMessage, ReportedDecision};
use writ_model::Secret;

use crate::supervision::SessionServices;

/// The part of a message that is kept, in bytes. No result has room for more.
const MESSAGE_BYTES_MAX: u64 = 256 * 1024;
/// The size of a message's tag and length, in bytes.
const FRAME_HEADER_BYTES: usize = 5;
/// The OIDs of `boolean`, and of `bigint`, `smallint` and `integer`.
const BOOLEAN_OID: u32 = 16;
const INTEGER_OIDS: [u32; 3] = [20, 21, 23];
/// The largest integer that every JSON parser reads exactly.
pub(super) const EXACT_INTEGER_MAX: u64 = 1 << 53;

/// A logged-in session. Dropping it cancels its statement and ends it.
pub(crate) struct PostgresClient {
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

pub(super) fn session_ended_refusal() -> Refusal {
    Refusal::unavailable("the session ended unexpectedly")
}

impl PostgresClient {
    /// Logs in with the caller's token. The stream continues the protocol after the startup message.
    pub(crate) async fn open(
        stream: DuplexStream,
        reports: UnboundedReceiver<DiagnosticMessage>,
        caller: &Caller,
        services: Arc<SessionServices>,
    ) -> Result<Self, Refusal> {
        let mut connection = Self {
            stream: BufReader::new(stream),
            decisions: DecisionReports { incoming: reports, unmatched: Vec::new() },
            services,
            key: None,
            is_running: false,
            had_notice: false,
        };
        connection.log_in(caller).await.map_err(|_| session_ended_refusal())??;
        Ok(connection)
    }

    async fn log_in(&mut self, caller: &Caller) -> io::Result<Result<(), Refusal>> {
        loop {
            match self.read_message().await? {
                (b'R', request) if request != [0; 4] => {
                    let mut out = BytesMut::new();
                    frontend::password_message(caller.token.expose().as_bytes(), &mut out)?;
                    self.stream.write_all(&out).await?;
                }
                (b'K', body) => {
                    self.key = body.split_first_chunk().map(|(id, key)| CancelRequest {
                        process_id: i32::from_be_bytes(*id),
                        key: Secret::new(key.to_vec()),
                    })
                }
                (b'E', body) => return Ok(Err(Diagnostic(&body).to_refusal(None))),
                (b'Z', _) => return Ok(Ok(())),
                _ => {}
            }
        }
    }

    /// Reads a message's tag and the start of its body.
    async fn read_message(&mut self) -> io::Result<(u8, Vec<u8>)> {
        let tag = self.stream.read_u8().await?;
        let length = u64::from(self.stream.read_u32().await?).saturating_sub(4);
        let kept = length.min(MESSAGE_BYTES_MAX);
        let mut body = vec![0; usize::try_from(kept).map_err(io::Error::other)?];
        self.stream.read_exact(&mut body).await?;
        if length > kept {
            tokio::io::copy(&mut (&mut self.stream).take(length - kept), &mut tokio::io::sink())
                .await?;
        }
        Ok((tag, body))
    }

    /// Sends messages that end with Sync, and adds the replies to `completed`.
    async fn send_and_collect_replies(
        &mut self,
        messages: io::Result<BytesMut>,
        mut completed: Completed,
        on_held: impl Fn(&str),
    ) -> io::Result<Result<Completed, Failed>> {
        self.stream.write_all(&messages?).await?;
        let (mut types, mut error) = (Vec::new(), None);
        loop {
            let (tag, body) = self.read_message().await?;
            self.had_notice |= tag == b'N';
            match tag {
                b'T' => {
                    let names;
                    (names, types) = parse_row_description(&body).into_iter().unzip();
                    completed.rows.set_columns(names);
                }
                b'D' if completed.rows.has_room_for_rows() => {
                    completed.rows.add_row(parse_data_row(&body, &types));
                    completed.rows.truncated |= body.len() as u64 == MESSAGE_BYTES_MAX;
                }
                b'C' => completed.command = take_cstring(&mut &body[..]),
                b'N' => match self.decisions.take_for(&body).and_then(|it| it.request) {
                    Some(request) => on_held(request.as_str()),
                    None => completed.rows.add_notice(&Diagnostic(&body).field(b'M')),
                },
                b'E' => match Diagnostic(&body).to_failure(self.decisions.take_for(&body).as_ref())
                {
                    lost @ Failed::Lost(_) => return Ok(Err(lost)),
                    failed => error = error.or(Some(failed)),
                },
                // The transaction commits at Sync, so only now is the outcome certain.
                b'Z' => return Ok(error.map_or(Ok(completed), Err)),
                _ => {}
            }
        }
    }
}

#[async_trait::async_trait]
impl GatewaySession for PostgresClient {
    async fn run(
        &mut self,
        sql: &str,
        rows_max: i32,
        on_held: &HoldCallback<'_>,
    ) -> Result<Completed, Failed> {
        self.is_running = true;
        // Parse goes first, by itself. If it is refused, the other messages would each leave an audit
        // record too. Its Sync also releases the tables' locks before any wait for approval.
        let result = match self
            .send_and_collect_replies(encode_parse(sql), Completed::default(), &on_held)
            .await
        {
            Ok(Ok(parsed)) => {
                self.send_and_collect_replies(encode_execute(rows_max), parsed, &on_held).await
            }
            failed => failed,
        };
        let result = result.unwrap_or_else(|_| Err(Failed::Lost(session_ended_refusal())));
        self.is_running = matches!(result, Err(Failed::Lost(_)));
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
        let (services, key) = (Arc::clone(&self.services), self.key.clone());
        Arc::new(move || {
            if let Some(key) = &key {
                services.sessions.cancel(key, (services.clock)());
            }
        })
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

/// Returns the name and the type OID of each column in a RowDescription.
fn parse_row_description(mut body: &[u8]) -> Vec<(String, u32)> {
    let count = body.try_get_u16().unwrap_or(0);
    let column = |_| {
        let name = take_cstring(&mut body);
        let (attributes, rest) = body.split_first_chunk::<18>()?;
        body = rest;
        Some((name, (&attributes[6..]).get_u32()))
    };
    (0..count).map_while(column).collect()
}

/// Converts a DataRow. If the message was cut, so are its last values.
fn parse_data_row(mut body: &[u8], types: &[u32]) -> Vec<Value> {
    let _count = body.try_get_u16();
    let value = |oid: &u32| {
        let Ok(length) = body.try_get_i32() else { return Value::from("…") };
        let Ok(length) = usize::try_from(length) else { return Value::Null };
        let (bytes, rest) = body.split_at(length.min(body.len()));
        body = rest;
        let text = String::from_utf8_lossy(bytes);
        let integer = text.parse::<i64>().ok().filter(|it| it.unsigned_abs() <= EXACT_INTEGER_MAX);
        match integer {
            Some(integer) if INTEGER_OIDS.contains(oid) => Value::from(integer),
            _ if *oid == BOOLEAN_OID => Value::from(text == "t"),
            _ => Value::from(text),
        }
    };
    types.iter().map(value).collect()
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
        [b'V', b'S'].iter().any(|code| matches!(self.field(*code).as_str(), "FATAL" | "PANIC"))
    }

    fn to_refusal(&self, decision: Option<&ReportedDecision>) -> Refusal {
        let detail = self.field(b'D');
        let message = match decision.is_some() || detail.is_empty() {
            true => self.field(b'M'),
            false => format!("{}: {detail}", self.field(b'M')),
        };
        let refusal = Refusal::from_sqlstate(&self.field(b'C'), message, self.field(b'H'));
        match decision {
            Some(decision) => refusal.with_deciding_rules(&decision.rules),
            None => refusal,
        }
    }

    fn to_failure(&self, decision: Option<&ReportedDecision>) -> Failed {
        let refusal = self.to_refusal(decision);
        match decision {
            _ if self.ends_session() => Failed::Lost(refusal),
            Some(ReportedDecision { holds_retry: true, .. }) => Failed::NeedsApproval(refusal),
            _ => Failed::Rejected(refusal),
        }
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
        let mut read = || Diagnostic(&body).to_failure(decisions.take_for(&body).as_ref());

        assert!(matches!(read(), Failed::Rejected(it) if it.rule.is_empty()), "from the database");
        report.send(message).expect("a receiver");
        assert!(matches!(read(), Failed::NeedsApproval(it) if it.rule == "pack.limit"));
        assert!(matches!(read(), Failed::Rejected(_)), "a report counts once");
    }
}
