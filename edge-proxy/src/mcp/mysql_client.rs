//! A minimal MySQL client for a session of the same edge. It runs one statement at a time, in the text protocol.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use serde_json::Value;
use tokio::io::DuplexStream;
use tokio::sync::mpsc::UnboundedReceiver;
use writ_edge_mcp::Refusal;
use writ_edge_mcp::gateway::{CancelHandle, Completed, Failed, GatewaySession, HoldCallback};
use writ_edge_mysql::wire::command;
use writ_edge_mysql::wire::error::ErrorPacket;
use writ_edge_mysql::wire::packet::FieldReader;
use writ_edge_mysql::wire::reply::{ColumnDefinition, ReplyPart, ReplyReader};
use writ_enforcement::{CancelRequest, DiagnosticMessage};

use super::postgres_client::{EXACT_INTEGER_MAX, session_ended_refusal};
use crate::supervision::SessionServices;
use crate::upstream::mysql::packets::PacketStream;

/// The codes of the integer types.
const INTEGER_TYPES: [u8; 6] = [1, 2, 3, 8, 9, 13];
/// The part of a value that is kept, in bytes. No result has room for more.
const VALUE_BYTES_MAX: usize = 256 * 1024;

/// A logged-in session. Dropping it cancels its statement and ends it.
pub(crate) struct MysqlClient {
    packets: PacketStream<DuplexStream>,
    /// The session's own errors and notices. They bypass the stream, so no database can imitate one.
    reports: UnboundedReceiver<DiagnosticMessage>,
    cancel: CancelHandle,
    /// The time after which a statement is cancelled.
    time_limit: Option<Duration>,
    is_running: bool,
}

impl Drop for MysqlClient {
    fn drop(&mut self) {
        if self.is_running {
            (self.cancel)();
        }
        // The command lets the session record a normal end.
        self.packets.sequence = 0;
        let _ = self.packets.write(&[command::QUIT]).now_or_never();
    }
}

impl MysqlClient {
    pub(crate) fn new(
        (stream, reports): (DuplexStream, UnboundedReceiver<DiagnosticMessage>),
        (services, key): (Arc<SessionServices>, CancelRequest),
        time_limit: Option<Duration>,
    ) -> Self {
        let cancel = Arc::new(move || drop(services.sessions.cancel(&key, (services.clock)())));
        Self {
            packets: PacketStream::new(stream, 0),
            reports,
            cancel,
            time_limit,
            is_running: false,
        }
    }

    async fn exchange(
        &mut self,
        sql: &str,
        on_held: &HoldCallback<'_>,
    ) -> io::Result<Result<Completed, Failed>> {
        self.packets.sequence = 0;
        self.packets.write(&[&[command::QUERY], sql.as_bytes()].concat()).await?;
        let (mut reader, mut completed) = (ReplyReader::Result, Completed::default());
        let (mut columns, mut count, mut own_error) = (Vec::new(), 0, None);
        while reader != ReplyReader::Done {
            // The session reports an error before it sends the packet.
            let payload = tokio::select! {
                biased;
                Some(report) = self.reports.recv() => {
                    match (report.severity, report.decision.as_ref().and_then(|it| it.request.as_ref())) {
                        ("NOTICE", request) => request.into_iter().for_each(|it| on_held(it.as_str())),
                        ("FATAL", _) => return Ok(Err(Failed::Lost(refusal_of_edge(&report)))),
                        _ => own_error = Some(report),
                    }
                    continue;
                }
                payload = self.packets.read() => payload?,
            };
            match reader.advance(&payload).ok_or(io::ErrorKind::InvalidData)? {
                ReplyPart::ColumnCount => (columns, count, completed) = Default::default(),
                ReplyPart::Column => {
                    let column =
                        ColumnDefinition::parse(&payload).ok_or(io::ErrorKind::InvalidData)?;
                    columns.push((
                        String::from_utf8_lossy(column.name).into_owned(),
                        column.type_code,
                    ));
                }
                ReplyPart::Metadata => {
                    completed.rows.set_columns(columns.iter().map(|it| it.0.clone()).collect())
                }
                ReplyPart::Row => {
                    count += 1;
                    if completed.rows.has_room_for_rows() {
                        completed.rows.add_row(parse_row(&payload, &columns));
                    }
                }
                ReplyPart::End { changed_rows, .. } => count += changed_rows,
                ReplyPart::Error => {
                    let own_error = own_error.or_else(|| self.reports.try_recv().ok());
                    return Ok(Err(to_failure(own_error, &payload)));
                }
                ReplyPart::Prepared { .. } => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
        let verb: String = sql.trim_start().chars().take_while(char::is_ascii_alphabetic).collect();
        completed.command =
            format!("{} {count}", if verb.is_empty() { "OK" } else { &verb }).to_uppercase();
        Ok(Ok(completed))
    }
}

#[async_trait::async_trait]
impl GatewaySession for MysqlClient {
    /// The session has the row limit since its login.
    async fn run(
        &mut self,
        sql: &str,
        _: i32,
        on_held: &HoldCallback<'_>,
    ) -> Result<Completed, Failed> {
        let (cancel, limit) = (Arc::clone(&self.cancel), self.time_limit);
        let cancel_when_late = async {
            if let Some(limit) = limit {
                tokio::time::sleep(limit).await;
                cancel();
            }
            std::future::pending().await
        };
        self.is_running = true;
        let result = tokio::select! { result = self.exchange(sql, on_held) => result, never = cancel_when_late => never };
        let result = result.unwrap_or_else(|_| Err(Failed::Lost(session_ended_refusal())));
        self.is_running = matches!(result, Err(Failed::Lost(_)));
        result
    }

    fn is_usable(&mut self) -> bool {
        // A session that has ended has sent the reason.
        !self.is_running && self.packets.read().now_or_never().is_none()
    }

    fn had_notice(&self) -> bool {
        false
    }

    fn cancel_handle(&self) -> CancelHandle {
        Arc::clone(&self.cancel)
    }
}

fn parse_row(payload: &[u8], columns: &[(String, u8)]) -> Vec<Value> {
    let mut fields = FieldReader(payload);
    let value = |(_, type_code): &(String, u8)| {
        let Some(bytes) = fields.text_value().flatten() else { return Value::Null };
        let text = String::from_utf8_lossy(bytes.get(..VALUE_BYTES_MAX).unwrap_or(bytes));
        let integer = text.parse::<i64>().ok().filter(|it| it.unsigned_abs() <= EXACT_INTEGER_MAX);
        integer
            .filter(|_| INTEGER_TYPES.contains(type_code))
            .map_or_else(|| Value::from(text), Value::from)
    };
    columns.iter().map(value).collect()
}

fn refusal_of_edge(error: &DiagnosticMessage) -> Refusal {
    let refusal = Refusal::from_sqlstate(error.code.0, &error.message, &error.hint);
    match &error.decision {
        Some(decision) => refusal.with_deciding_rules(&decision.rules),
        None => refusal,
    }
}

/// Converts an error packet. `own` is the error if the edge has made it, and not the server.
fn to_failure(own: Option<DiagnosticMessage>, payload: &[u8]) -> Failed {
    match (own, ErrorPacket::parse(payload)) {
        (Some(error), _) if error.severity == "FATAL" => Failed::Lost(refusal_of_edge(&error)),
        (Some(error), _) => Failed::Rejected(refusal_of_edge(&error)),
        (None, Some(error)) => {
            // The tools choose their advice by PostgreSQL's codes.
            let state = match error.number {
                1205 => "55P03",
                1317 | 1969 | 3024 => "57014",
                1044 | 1142 | 1227 => "42501",
                _ => &error.sqlstate,
            };
            Failed::Rejected(Refusal::from_sqlstate(state, error.to_string(), ""))
        }
        (None, None) => Failed::Lost(session_ended_refusal()),
    }
}
