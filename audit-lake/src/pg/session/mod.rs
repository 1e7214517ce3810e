//! One auditor's SQL session, behind a Unix socket. Who it is for was proven before: nothing here asks, and nothing
//! that happens here reaches the process that takes records in, unless the lake was told to run both together.

mod client;
mod commands;
mod copy_out;
mod limits;
mod portals;
mod protocol;
mod rows;
mod running;
mod settings;
mod transaction;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use bytes::Bytes;
use datafusion::execution::session_state::SessionState;
use pgwire::api::{ConnectionHandle, ConnectionManager};
use pgwire::messages::startup::{Authentication, BackendKeyData, SecretKey};
use pgwire::messages::{PgWireBackendMessage, PgWireFrontendMessage};
use tokio::io::{AsyncReadExt, Interest};
use tokio::net::UnixStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::asked::Questions;
use super::auditor::Auditor;
use crate::asking::Asking;
use crate::dialect::Who;
use crate::dialect::fault::Fault;
use crate::resident::Resident;
use crate::shares::Share;
use crate::sql::{DATABASE, SqlEngine};
use client::Client;
use portals::{Portal, Prepared};
use running::Work;
use settings::Settings;
use transaction::Transaction;

pub use running::STATEMENT_MAX;

/// The longest request to cancel, in bytes.
const CANCEL_BYTES_MAX: usize = 512;
/// The key for it, in bytes: in the protocol's first version, and in later ones.
const KEY_BYTES: (usize, usize) = (4, 32);

/// Serves sessions that share an engine.
#[derive(Debug, Clone)]
pub(crate) struct SqlSessions {
    engine: SqlEngine,
    running: Arc<ConnectionManager>,
    /// That of the next session.
    number: Arc<AtomicI32>,
    resident: Resident,
}

/// One of them.
struct Session {
    client: Client,
    /// What each statement begins as.
    state: SessionState,
    who: Arc<Who>,
    share: Arc<Share>,
    cancel: Arc<ConnectionHandle>,
    /// Whether its client has.
    gone: CancellationToken,
    work: Work,
    resident: Resident,
    settings: Settings,
    /// What the client has been told of them.
    reported: HashMap<&'static str, String>,
    transaction: Option<Transaction>,
    statements: HashMap<String, Arc<Prepared>>,
    /// Cursors are among them.
    portals: HashMap<String, Portal>,
}

impl SqlSessions {
    /// Sessions of this engine, which take the memory that `resident` tells of.
    pub(crate) fn new(engine: SqlEngine, resident: Resident) -> Self {
        Self { engine, running: Arc::default(), number: Arc::new(AtomicI32::new(1)), resident }
    }

    /// Serves one connection until it ends: a session, or a request to cancel what another one runs.
    pub(crate) async fn serve(&self, mut stream: UnixStream) -> io::Result<()> {
        let auditor = Auditor::read(&mut stream).await?;
        if auditor.is_nobody() {
            return self.cancel(stream).await;
        }
        let stream = stream.into_std()?;
        let other_end = UnixStream::from_std(stream.try_clone()?)?;
        // Where whoever asked has gone, what still runs is for nobody. The session's own thread may be too busy to see it.
        let gone = CancellationToken::new();
        let tell = gone.clone().drop_guard();
        let _watch = AbortOnDropHandle::new(tokio::spawn(async move {
            let _tell = tell;
            closed(&other_end).await
        }));
        self.session(UnixStream::from_std(stream)?, auditor, gone).await
    }

    async fn session(
        &self,
        stream: UnixStream,
        auditor: Auditor,
        gone: CancellationToken,
    ) -> io::Result<()> {
        let share = self.engine.share(&auditor.responsible);
        let mut state = self
            .engine
            .session_of(Arc::clone(&share), &auditor.scope)
            .await
            .map_err(io::Error::other)?
            .state();
        let mut client = Client::new(stream, Questions::new(Asking::of(state.config_mut())));
        let Some(PgWireFrontendMessage::Startup(startup)) = client.next().await? else {
            return Ok(());
        };
        let settings = match Settings::new(&startup.parameters) {
            Ok(settings) => settings,
            Err(error) => {
                client.refuse("FATAL", Fault::of(&error));
                return client.flush().await;
            }
        };
        let mut key =
            vec![0; if startup.protocol_number_minor == 0 { KEY_BYTES.0 } else { KEY_BYTES.1 }];
        rand::fill(&mut key[..]);
        let (number, key) =
            (self.number.fetch_add(1, Ordering::Relaxed), SecretKey::Bytes(key.into()));
        let (cancel, _known) = self.running.register(number, key.clone());
        client.say(&PgWireBackendMessage::Authentication(Authentication::Ok));
        client.say(&PgWireBackendMessage::BackendKeyData(BackendKeyData::new(number, key)));
        let database =
            startup.parameters.get("database").map_or(DATABASE, String::as_str).to_owned();
        let who = Arc::new(Who {
            user: auditor.principal,
            scope: auditor.scope.words(),
            database,
            session: number,
        });
        let (reported, transaction, statements, portals) = Default::default();
        Session {
            client,
            gone,
            work: Work::of(&mut state),
            state,
            who,
            share,
            cancel,
            resident: self.resident,
            settings,
            reported,
            transaction,
            statements,
            portals,
        }
        .serve()
        .await
    }

    /// Cancels what another session runs. The packet was looked at where the connection came in.
    async fn cancel(&self, mut stream: UnixStream) -> io::Result<()> {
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

/// Returns when the other side has closed the connection, also while nobody reads from it.
async fn closed(stream: &UnixStream) -> io::Result<()> {
    while !stream.ready(Interest::READABLE).await?.is_read_closed() {
        // There is something to read, for somebody else: wait for the next event.
        let wait = || -> io::Result<()> { Err(io::ErrorKind::WouldBlock.into()) };
        let _waits = stream.try_io(Interest::READABLE, wait);
    }
    Ok(())
}
