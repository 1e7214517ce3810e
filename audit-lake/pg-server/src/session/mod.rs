//! An auditor's SQL session, served on a Unix socket.
//!
//! The user has already been authenticated, so nothing here checks credentials. Nothing that
//! happens here affects the ingestion process, unless the lake is configured to run both in one
//! process.
//!
//! A session holds the protocol state, its settings and the SQL of its statements. A
//! [runner](crate::runners) plans and executes its queries. [`remote_query`] is the session's side of
//! that exchange, [`runner`] is the runner's side, and [`runner_protocol`] defines the messages.

mod cancellation;
mod client;
mod commands;
mod copy_out;
mod limits;
mod message_stream;
mod parsing;
mod portals;
mod protocol;
mod quotas;
mod remote_query;
mod rows;
mod runner;
mod runner_protocol;
mod settings;
mod transaction;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use bytes::Bytes;
pub use cancellation::STATEMENT_TIME_MAX;
use client::ClientConnection;
use message_stream::MessageStream;
use pgwire::api::{ConnectionHandle, ConnectionManager};
use pgwire::messages::PgWireBackendMessage;
use pgwire::messages::startup::{Authentication, BackendKeyData, SecretKey};
use portals::{Portal, PreparedStatement};
use quotas::QuotaRegistry;
use remote_query::QueryDispatcher;
pub(crate) use remote_query::RunnerLocation;
pub(crate) use runner::QueryExecutor;
use settings::SessionSettings;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use transaction::Transaction;
use writ_lake_pg_dialect::error::PgError;
use writ_lake_pg_dialect::{DATABASE, SessionIdentity};

use super::auditor::AuditorHeader;
use super::query_report::QueryReporter;
use crate::listen::DisconnectDetector;

/// The maximum size of a cancel request, in bytes.
const CANCEL_BYTES_MAX: usize = 512;
/// The size of the cancel key in bytes, as (protocol 3.0, later versions).
const CANCEL_KEY_BYTES: (usize, usize) = (4, 32);

/// Serves sessions that share their runners.
#[derive(Debug, Clone)]
pub(crate) struct SqlSessions {
    runners: RunnerLocation,
    quotas: Arc<QuotaRegistry>,
    running: Arc<ConnectionManager>,
    /// The number to assign to the next session.
    next_number: Arc<AtomicI32>,
}

/// The state of one SQL session.
struct Session {
    client: ClientConnection,
    auditor: AuditorHeader,
    identity: SessionIdentity,
    dispatcher: QueryDispatcher,
    cancel: Arc<ConnectionHandle>,
    settings: SessionSettings,
    /// The setting values last reported to the client.
    reported: HashMap<&'static str, String>,
    transaction: Option<Transaction>,
    statements: HashMap<String, Arc<PreparedStatement>>,
    /// The open portals, including cursors.
    portals: HashMap<String, Portal>,
}

impl SqlSessions {
    pub(crate) fn new(runners: RunnerLocation) -> Self {
        Self {
            runners,
            quotas: Default::default(),
            running: Default::default(),
            next_number: Arc::new(AtomicI32::new(1)),
        }
    }

    /// Serves one connection until it ends. It carries either a session or a cancel request.
    pub(crate) async fn serve_connection(&self, mut stream: UnixStream) -> io::Result<()> {
        let auditor = AuditorHeader::read(&mut stream).await?;
        if auditor.is_anonymous() {
            return self.handle_cancel_request(stream).await;
        }
        // Cancel any running work when the client disconnects.
        let same = DisconnectDetector::from_socket(&stream)?;
        let gone = CancellationToken::new();
        let tell = gone.clone().drop_guard();
        let _watch = AbortOnDropHandle::new(tokio::spawn(async move {
            let _tell = tell;
            same.wait_closed().await
        }));
        self.run_session(MessageStream::new(stream), auditor, gone).await
    }

    /// Completes the startup exchange for an authenticated `auditor`, and then serves the session
    /// until it ends. `disconnected` is cancelled when the client goes away.
    async fn run_session(
        &self,
        stream: MessageStream,
        auditor: AuditorHeader,
        disconnected: CancellationToken,
    ) -> io::Result<()> {
        let dispatcher = QueryDispatcher {
            runners: self.runners.clone(),
            quota: self.quotas.quota_for(&auditor.responsible),
            read_flag: Default::default(),
            ended_queries: Default::default(),
            disconnected: disconnected.clone(),
        };

        let reporter = QueryReporter::new(Arc::clone(&dispatcher.read_flag));
        let mut client = ClientConnection::new(stream, reporter);
        let Some(startup) = client.read_startup().await? else {
            return Ok(());
        };

        // An invalid startup parameter ends the connection.
        let settings = match SessionSettings::new(&startup.parameters) {
            Ok(settings) => settings,
            Err(error) => {
                client.send_error("FATAL", &PgError::from_datafusion(&error));
                return client.flush().await;
            }
        };

        // A cancel request must present the session's number and this random key.
        let (short_key_len, long_key_len) = CANCEL_KEY_BYTES;
        let is_protocol_3_0 = startup.protocol_number_minor == 0;
        let key_len = if is_protocol_3_0 { short_key_len } else { long_key_len };
        let mut key_bytes = vec![0; key_len];
        writ_node::random::fill(&mut key_bytes[..]);
        let key = SecretKey::Bytes(key_bytes.into());
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let (cancel, _registration) = self.running.register(number, key.clone());

        // Confirm the login, and give the client its cancel key.
        let key_data = BackendKeyData::new(number, key);
        client.queue_message(&PgWireBackendMessage::Authentication(Authentication::Ok));
        client.queue_message(&PgWireBackendMessage::BackendKeyData(key_data));

        let database = startup.parameters.get("database").map_or(DATABASE, String::as_str);
        let identity = SessionIdentity {
            user: auditor.principal.clone(),
            scope: auditor.scope.describe(),
            database: database.to_owned(),
            session: number,
        };

        let session = Session {
            client,
            auditor,
            identity,
            dispatcher,
            cancel,
            settings,
            reported: Default::default(),
            transaction: Default::default(),
            statements: Default::default(),
            portals: Default::default(),
        };
        session.serve().await
    }

    /// Cancels the statement that another session is running. The packet was validated where the
    /// connection was accepted.
    async fn handle_cancel_request(&self, mut stream: UnixStream) -> io::Result<()> {
        let length = stream.read_u32().await? as usize;
        let mut packet = vec![0; length.saturating_sub(size_of::<u32>()).min(CANCEL_BYTES_MAX)];
        stream.read_exact(&mut packet).await?;
        // The code of the request, the number of the session, and its key.
        if let Some((_, session)) = packet.split_first_chunk::<4>()
            && let Some((number, key)) = session.split_first_chunk::<4>()
        {
            let key = SecretKey::Bytes(Bytes::copy_from_slice(key));
            self.running.cancel(i32::from_be_bytes(*number), &key).await;
        }
        Ok(())
    }
}
