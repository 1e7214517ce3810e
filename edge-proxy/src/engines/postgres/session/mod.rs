//! The task of one PostgreSQL session. It moves bytes between the two sockets and the session core, and
//! executes the core's effects.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};
use futures::future::BoxFuture;
use tokio::io::AsyncWriteExt;
use writ_edge_postgres::policy_gate::PolicyGate;
use writ_edge_postgres::{Outbox, Session, StepContext, closing, login_change};
use writ_model::Timestamp;

use self::main_login::MainLoginLink;
use super::database::dry_run::SharedDryRun;
use super::database::served::PostgresDatabase;
use super::upstream::CancelKey;
use super::upstream::pool::{AcquireError, LeasedConnection, PoolKey};
use crate::database::ddl_tracker::DdlGuard;
use crate::refusal::ClientRefusal;
use crate::stream::ClientStream;
use crate::supervision::SessionSupervisor;
use crate::supervision::event_loop::finish_closing;
use crate::upstream::UpstreamStream;
use crate::upstream::buffering::buffered_peer::BufferedPeer;

mod approval;
mod effects;
mod engine_task;
pub(crate) mod greeting;
mod io;
pub mod main_login;
mod pooling;

/// The inputs for building a `PostgresTask`.
pub(crate) struct PostgresTaskParts {
    /// The session core.
    pub(crate) session: Session<PolicyGate>,
    /// The connection to the client.
    pub(crate) client: ClientStream,
    /// The connection to the server.
    pub(crate) link: UpstreamLink,
    /// The way to the main login, if the session uses the writer role.
    pub(crate) main_login: Option<Box<MainLoginLink>>,
    /// The database.
    pub(crate) database: Arc<PostgresDatabase>,
}

/// The connection to the server.
pub enum UpstreamLink {
    /// A dedicated connection.
    Own {
        /// The connection.
        peer: BufferedPeer<UpstreamStream>,
        /// The server's cancel key.
        cancel_key: CancelKey,
    },
    /// A pooled connection, held for one transaction at a time.
    Shared(PooledLink),
}

/// The state of a session that uses transaction pooling.
pub struct PooledLink {
    /// The pool key, which selects the connections that the session may use.
    pub key: PoolKey,
    /// The ParameterStatus values that the client has received.
    pub reported_parameters: Arc<Vec<(String, String)>>,
    /// The connection that the session currently holds.
    pub(crate) leased: Option<LeasedConnection>,
    /// The pending wait for a connection.
    pub(crate) acquiring: Option<BoxFuture<'static, AcquireResult>>,
}

pub(crate) type AcquireResult = Result<LeasedConnection, AcquireError<ClientRefusal>>;

impl PooledLink {
    /// Creates the state of a session that holds no connection yet.
    #[must_use]
    pub fn new(key: PoolKey, reported_parameters: Arc<Vec<(String, String)>>) -> Self {
        Self { key, reported_parameters, leased: None, acquiring: None }
    }
}

impl UpstreamLink {
    pub(crate) fn peer_mut(&mut self) -> Option<&mut BufferedPeer<UpstreamStream>> {
        match self {
            Self::Own { peer, .. } => Some(peer),
            Self::Shared(sharing) => Some(&mut sharing.leased.as_mut()?.pooled.peer),
        }
    }

    /// Sends Terminate, and closes the connection.
    pub(crate) async fn terminate(&mut self) -> std::io::Result<()> {
        let Some(side) = self.peer_mut() else { return Ok(()) };
        side.stream.write_all(b"X\0\0\0\x04").await?;
        side.stream.shutdown().await
    }

    fn poll_pool_acquire(&mut self, cx: &mut Context<'_>) -> Poll<AcquireResult> {
        match self {
            Self::Shared(PooledLink { acquiring: Some(acquiring), .. }) => {
                acquiring.as_mut().poll(cx)
            }
            _ => Poll::Pending,
        }
    }
}

/// A session with its two connections.
pub(crate) struct PostgresTask {
    session: Session<PolicyGate>,
    client: BufferedPeer<ClientStream>,
    link: UpstreamLink,
    main_login: Option<Box<MainLoginLink>>,
    outbox: Outbox,
    supervisor: SessionSupervisor,
    database: Arc<PostgresDatabase>,
    /// Keeps the held statement's dry run available to other sessions.
    dry_run: Option<SharedDryRun>,
    /// Held while a transaction of this session that ran DDL is ending.
    ddl_guard: Option<DdlGuard>,
}

impl PostgresTask {
    /// Creates a session. It is boxed to keep the task's future small.
    pub(crate) fn new(parts: PostgresTaskParts, mut supervisor: SessionSupervisor) -> Box<Self> {
        let PostgresTaskParts { session, client, link, main_login, database } = parts;
        let journal = &mut supervisor.journal;
        journal.masked_columns_report = client.masked_columns_report();
        if let (Some(trace), UpstreamLink::Own { cancel_key, .. }) = (journal.trace(), &link) {
            trace.set_server(&database.database().dbname, &cancel_key.server);
        }

        let mut outbox = Outbox::default();
        outbox.reports_decisions = matches!(client, ClientStream::Local(..));
        Box::new(Self {
            session,
            client: BufferedPeer::new(client, BytesMut::new()),
            link,
            main_login,
            outbox,
            supervisor,
            database,
            dry_run: None,
            ddl_guard: None,
        })
    }

    /// Calls the session core with the current time, the journal and the outbox.
    fn step<T>(
        &mut self,
        call: impl FnOnce(&mut Session<PolicyGate>, &mut StepContext<'_>) -> T,
    ) -> T {
        let now = self.supervisor.now();
        let mut cx =
            StepContext { now, journal: &mut self.supervisor.journal, out: &mut self.outbox };
        call(&mut self.session, &mut cx)
    }

    /// Feeds the server's buffered replies to the core, and returns the number of bytes consumed.
    #[inline]
    fn process_replies(&mut self, now: Timestamp) -> usize {
        let is_closing = self.supervisor.is_closing();
        let mut cx =
            StepContext { now, journal: &mut self.supervisor.journal, out: &mut self.outbox };

        let (used, is_done) = self.link.peer_mut().map_or((0, true), |side| {
            let (used, is_done) = match is_closing {
                false => (self.session.on_upstream_bytes(&side.inbox, &mut cx), false),
                true => closing::on_upstream_while_closing(&mut self.session, &side.inbox, &mut cx),
            };
            side.inbox.advance(used);
            (used, is_done)
        });

        if is_closing && is_done {
            finish_closing(self);
        }
        used
    }

    /// Feeds the client's buffered messages to the core, and returns the number of bytes consumed.
    #[inline]
    fn process_requests(&mut self, now: Timestamp) -> usize {
        let is_closing = self.supervisor.is_closing();
        let mut cx =
            StepContext { now, journal: &mut self.supervisor.journal, out: &mut self.outbox };

        let used =
            if is_closing { 0 } else { self.session.on_client_bytes(&self.client.inbox, &mut cx) };
        self.client.inbox.advance(used);

        if self.main_login.as_ref().is_some_and(|it| it.is_in_use()) && self.client.inbox.is_empty()
        {
            login_change::leave_main_login_if_done(&mut self.session, &mut cx);
        }
        used
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::open_sessions::registry::SessionEvent;

    /// Maximum size of a `PostgresTask`, in bytes. It is an allocator size class.
    const IDLE_BYTES_MAX: usize = 2_560;

    #[test]
    fn session_task_and_event_structs_stay_within_their_size_limits() {
        assert!(size_of::<PostgresTask>() <= IDLE_BYTES_MAX, "{}", size_of::<PostgresTask>());
        // An empty mailbox allocates no space for events.
        assert!(size_of::<SessionEvent>() <= 64, "{}", size_of::<SessionEvent>());
    }
}
