//! Connections to MySQL and MariaDB servers, and the edge's own queries on them.

mod failover;
mod login;
pub(crate) mod packets;

use std::io;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use writ_edge_mysql::wire::command;
use writ_edge_mysql::wire::error::ErrorPacket;
use writ_edge_mysql::wire::handshake::{Greeting, LoginRequest, UTF8MB4_COLLATION};
use writ_edge_mysql::wire::packet::FieldReader;
use writ_edge_mysql::wire::reply::{ReplyPart, ReplyReader, parse_text_row};
use writ_model::server::ServerAddress;
use writ_mysql::catalog::TextRow;

use self::packets::PacketStream;
use crate::upstream::{
    ConnectError, ConnectLimits, ConnectTarget, UpstreamStream, UsedCredentials,
    with_connect_timeout,
};

/// The most bytes of a result of the edge's own.
const RESULT_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The timeout of the edge's own queries, in case the server's timeout does not fire.
const QUERY_WAIT_MAX: Duration = Duration::from_secs(30);

/// An error from one of the edge's own queries.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MysqlQueryError {
    /// The server refused the query.
    #[error("{0}")]
    Server(ErrorPacket),
    /// The connection must not be reused.
    #[error("the connection is lost: {0}")]
    Lost(#[from] io::Error),
}

/// An authenticated connection that waits for a command.
pub(crate) struct MysqlConnection {
    pub(crate) packets: PacketStream<UpstreamStream>,
    pub(crate) server: ServerAddress,
    pub(crate) greeting: Greeting,
    /// The status flags of the last reply.
    pub(crate) status: u16,
    /// The number of warnings of the last query that returned rows.
    pub(crate) warning_count: u16,
}

impl MysqlConnection {
    /// Connects with the database's credential. The options, the collation, the default database and the attributes
    /// are those of `request`.
    pub(crate) async fn open(
        target: ConnectTarget<'_>,
        request: &LoginRequest,
    ) -> Result<Self, ConnectError> {
        let servers =
            target.database.servers().map_err(|error| ConnectError::NoServer(error.to_string()))?;
        match servers.as_slice() {
            [server] => {
                Self::open_server(target, server, request, ConnectLimits::default().connect).await
            }
            _ => Box::pin(failover::open_writable(target, &servers, request)).await,
        }
    }

    async fn open_server(
        target: ConnectTarget<'_>,
        server: &ServerAddress,
        request: &LoginRequest,
        wait: Duration,
    ) -> Result<Self, ConnectError> {
        let database = &target.database.with_server(server);
        let target = ConnectTarget { database, ..target };
        let mut used = UsedCredentials::default();
        loop {
            let attempt = login::log_in(target, server, request.clone(), &mut used);
            match with_connect_timeout(database, wait, attempt).await {
                Err(error) if used.should_retry(&error, target).await => {}
                done => return done,
            }
        }
    }

    /// Opens a connection of the edge's own. `database` is its default database, and can be empty.
    pub(crate) async fn open_internal(
        target: ConnectTarget<'_>,
        database: &str,
    ) -> Result<Self, ConnectError> {
        Self::open(target, &internal_login(database)).await
    }

    /// Runs one statement, and returns its rows.
    pub(crate) async fn query(
        &mut self,
        sql: impl AsRef<[u8]>,
    ) -> Result<Vec<TextRow>, MysqlQueryError> {
        let answer = tokio::time::timeout(QUERY_WAIT_MAX, self.exchange(sql.as_ref())).await;
        answer.map_err(io::Error::from)?
    }

    /// Sends a query, and returns the rows of its result as text. Also records the status flags and
    /// the number of warnings that the server reports.
    async fn exchange(&mut self, sql: &[u8]) -> Result<Vec<TextRow>, MysqlQueryError> {
        const EOF_PACKET_HEADER: u8 = 0xfe;
        let invalid =
            |reason| MysqlQueryError::Lost(io::Error::new(io::ErrorKind::InvalidData, reason));

        // Each command starts a new sequence of packets.
        self.packets.sequence = 0;
        let query = [&[command::QUERY], sql].concat();
        self.packets.write(&query).await?;

        let mut reader = ReplyReader::Result;
        let mut rows = Vec::new();
        let mut reply_bytes = 0;
        while reader != ReplyReader::Done {
            let payload = self.packets.read().await?;
            reply_bytes += payload.len();
            let part = reader.advance(&payload).ok_or_else(|| invalid("the reply is invalid"))?;
            if reply_bytes > RESULT_BYTES_MAX {
                return Err(invalid("the result is too large"));
            }

            match part {
                ReplyPart::Row => {
                    let row =
                        parse_text_row(&payload).ok_or_else(|| invalid("a row is invalid"))?;
                    rows.push(row);
                }
                ReplyPart::End { status, .. } => {
                    // The number of warnings is the first field of an EOF packet.
                    let warnings = payload
                        .strip_prefix(&[EOF_PACKET_HEADER])
                        .and_then(|fields| FieldReader(fields).short());
                    self.status = status;
                    self.warning_count = warnings.unwrap_or(0);
                }
                ReplyPart::Error => {
                    let error = ErrorPacket::parse(&payload)
                        .ok_or_else(|| invalid("an error is invalid"))?;
                    return Err(MysqlQueryError::Server(error));
                }
                ReplyPart::ColumnCount
                | ReplyPart::Column
                | ReplyPart::Metadata
                | ReplyPart::Prepared { .. } => {}
            }
        }

        Ok(rows)
    }

    /// Ends the connection with a quit command, because the server counts any other end as aborted.
    pub(crate) async fn close(mut self) {
        self.packets.sequence = 0;
        if self.packets.write(&[command::QUIT]).await.is_ok() {
            let _ = self.packets.stream.shutdown().await;
        }
    }
}

/// Returns the login of a connection of the edge's own. `database` is its default database, and can be empty.
pub(crate) fn internal_login(database: &str) -> LoginRequest {
    LoginRequest {
        collation: UTF8MB4_COLLATION,
        database: database.to_owned(),
        attributes: vec![("program_name".to_owned(), "writ edge".to_owned())],
        ..LoginRequest::default()
    }
}

/// Cancels the statement of the connection with this id on `server`. An account may always stop its own connections.
pub(crate) async fn kill_query(
    target: ConnectTarget<'_>,
    server: &ServerAddress,
    connection_id: u32,
) -> Result<(), String> {
    /// The error for a connection that has ended.
    const UNKNOWN_THREAD: u16 = 1094;

    let database = &target.database.with_server(server);
    let target = ConnectTarget { database, ..target };
    let mut connection =
        MysqlConnection::open_internal(target, "").await.map_err(|it| it.to_string())?;
    let answer = connection.query(format!("KILL QUERY {connection_id}")).await;
    connection.close().await;
    match answer {
        Err(MysqlQueryError::Server(error)) if error.number == UNKNOWN_THREAD => Ok(()),
        answer => answer.map(drop).map_err(|it| it.to_string()),
    }
}
