//! A minimal MySQL client for a session of the same edge. It runs one statement at a time, in the text protocol.

use std::io;
use std::sync::Arc;

use futures::FutureExt;
use tokio::io::DuplexStream;
use tokio::sync::mpsc::UnboundedReceiver;
use writ_edge_mysql::wire::command;
use writ_edge_mysql::wire::error::ErrorPacket;
use writ_edge_mysql::wire::packet::FieldReader;
use writ_edge_mysql::wire::reply::{ColumnDefinition, ReplyPart, ReplyReader};
use writ_enforcement::{CancelRequest, DiagnosticMessage};

use super::upstream::packets::PacketStream;
use crate::local_client::results::{
    CancelHandle, FailureKind, ROW_BYTES_MAX, RawValue, ResultSink, StatementError, ValueKind,
};
use crate::local_client::{LocalClient, first_keyword};
use crate::supervision::SessionServices;

/// A logged-in session. Dropping it cancels its statement and ends it.
pub(super) struct MysqlClient {
    packets: PacketStream<DuplexStream>,
    /// The session's own errors and notices. They bypass the stream, so no database can imitate one.
    reports: UnboundedReceiver<DiagnosticMessage>,
    cancel: CancelHandle,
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
    pub(super) fn new(
        stream: DuplexStream,
        reports: UnboundedReceiver<DiagnosticMessage>,
        services: Arc<SessionServices>,
        key: CancelRequest,
    ) -> Self {
        let cancel = Arc::new(move || drop(services.sessions.cancel(&key, (services.clock)())));
        Self { packets: PacketStream::new(stream, 0), reports, cancel, is_running: false }
    }

    /// Sends a query through a session of this edge, and passes its result to `sink`.
    ///
    /// Returns `Ok(Ok(tag))` with a command tag such as `SELECT 3`, `Ok(Err(_))` if the statement
    /// failed, or `Err(_)` if the connection failed.
    async fn exchange(
        &mut self,
        sql: &str,
        sink: &mut dyn ResultSink,
    ) -> io::Result<Result<String, StatementError>> {
        self.send_query(sql).await?;

        let mut reader = ReplyReader::Result;
        let mut columns = Vec::new();
        let mut row_count = 0;
        let mut edge_error = None;
        while reader != ReplyReader::Done {
            // The edge's session reports its own errors and notices on a separate channel. That is
            // read first, because an error is reported before its packet is sent.
            let payload = tokio::select! {
                biased;
                Some(report) = self.reports.recv() => {
                    match report.severity {
                        "NOTICE" => Self::note_announced_hold(&report, sink),
                        "FATAL" => return Ok(Err(report.into())),
                        // The error's packet follows, and is then combined with this report.
                        _ => edge_error = Some(report),
                    }
                    continue;
                }
                payload = self.packets.read() => payload?,
            };

            match reader.advance(&payload).ok_or(io::ErrorKind::InvalidData)? {
                // A new result set begins.
                ReplyPart::ColumnCount => {
                    columns = Vec::new();
                    row_count = 0;
                }
                ReplyPart::Column => {
                    columns.push(parse_column(&payload).ok_or(io::ErrorKind::InvalidData)?);
                }
                // The column definitions are complete.
                ReplyPart::Metadata => sink.set_columns(columns.clone()),
                ReplyPart::Row => {
                    row_count += 1;
                    sink.add_row(&parse_row(&payload, columns.len()));
                }
                ReplyPart::End { changed_rows, .. } => row_count += changed_rows,
                ReplyPart::Error => return Ok(Err(self.statement_error(edge_error, &payload))),
                ReplyPart::Prepared { .. } => return Err(io::ErrorKind::InvalidData.into()),
            }
        }

        // MySQL sends no command tag, so one is built from the statement's first keyword.
        let keyword = first_keyword(sql);
        let verb = if keyword.is_empty() { "OK" } else { &keyword };
        Ok(Ok(format!("{verb} {row_count}")))
    }

    /// Sends a query command, which starts a new sequence of packets.
    async fn send_query(&mut self, sql: &str) -> io::Result<()> {
        self.packets.sequence = 0;
        let query = [&[command::QUERY], sql.as_bytes()].concat();
        self.packets.write(&query).await
    }

    /// Tells `sink` if `notice` says that the statement is held for approval.
    fn note_announced_hold(notice: &DiagnosticMessage, sink: &mut dyn ResultSink) {
        if let Some(decision) = &notice.decision
            && let Some(request) = &decision.request
        {
            sink.note_hold(request.as_str());
        }
    }

    /// Returns the error of a failed statement. The edge's own report takes precedence over the
    /// error packet.
    fn statement_error(
        &mut self,
        edge_error: Option<DiagnosticMessage>,
        error_packet: &[u8],
    ) -> StatementError {
        match edge_error.or_else(|| self.reports.try_recv().ok()) {
            Some(report) => report.into(),
            None => server_error(error_packet),
        }
    }
}

#[async_trait::async_trait]
impl LocalClient for MysqlClient {
    /// Runs one statement. The session has its row limit since its login.
    async fn run(
        &mut self,
        sql: &str,
        _rows_max: i32,
        sink: &mut dyn ResultSink,
    ) -> Result<String, StatementError> {
        self.is_running = true;
        let result = self.exchange(sql, sink).await;
        let result = result.unwrap_or_else(|_| Err(StatementError::session_ended()));
        self.is_running = result.as_ref().is_err_and(|it| it.kind == FailureKind::Lost);
        result
    }

    fn is_usable(&mut self) -> bool {
        // A session that has ended has sent the reason.
        !self.is_running && self.packets.read().now_or_never().is_none()
    }

    fn cancel_handle(&self) -> CancelHandle {
        Arc::clone(&self.cancel)
    }

    fn had_notice(&self) -> bool {
        false
    }

    fn enforces_time_limit(&self) -> bool {
        false
    }
}

fn parse_column(payload: &[u8]) -> Option<(String, ValueKind)> {
    let column = ColumnDefinition::parse(payload)?;
    let kind = match column.type_code {
        // The integer types and YEAR; DECIMAL, FLOAT and DOUBLE.
        1..=3 | 8 | 9 | 13 => ValueKind::Integer,
        0 | 4 | 5 | 246 => ValueKind::Fraction,
        _ => ValueKind::Other,
    };
    Some((String::from_utf8_lossy(column.name).into_owned(), kind))
}

fn parse_row(payload: &[u8], columns: usize) -> Vec<RawValue<'_>> {
    let mut fields = FieldReader(payload);
    let mut room = ROW_BYTES_MAX;
    let value = |_| {
        let whole = fields.text_value().flatten();
        let bytes = whole.map(|it| it.get(..room).unwrap_or(it));
        room -= bytes.map_or(0, <[u8]>::len);
        RawValue { bytes, is_truncated: bytes.map(<[u8]>::len) < whole.map(<[u8]>::len) }
    };
    (0..columns).map(value).collect()
}

fn server_error(payload: &[u8]) -> StatementError {
    let Some(error) = ErrorPacket::parse(payload) else { return StatementError::session_ended() };
    // Callers choose their advice by PostgreSQL's codes.
    let state = match error.number {
        1205 => "55P03",
        1317 | 1969 | 3024 => "57014",
        1044 | 1142 | 1227 => "42501",
        _ => &error.sqlstate,
    };
    StatementError::rejected(state, error.to_string(), String::new())
}
