//! The task that runs one session. It moves bytes between the two sockets and the session core, and
//! executes the core's effects.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};
use futures::future::BoxFuture;
use tokio::io::AsyncWriteExt;
use writ_edge_postgres::policy_gate::PolicyGate;
use writ_edge_postgres::{Outbox, Session, StepContext, closing};
use writ_enforcement::EndReason;
use writ_model::sqlstate;

use crate::database::ddl_tracker::DdlGuard;
use crate::database::dry_run::SharedDryRun;
use crate::database::registry::DatabaseHandle;
use crate::open_sessions::registry::SessionEvent;
use crate::refusal::ClientRefusal;
use crate::session::main_login::{ConnectResult, MainLoginLink};
use crate::spool::journal::SpoolJournal;
use crate::stream::ClientStream;
use crate::supervision::{DRAINED_MESSAGE, FINAL_FLUSH_TIMEOUT, SessionSummary, SessionSupervisor};
use crate::telemetry::SessionWaits;
use crate::upstream::buffering::buffer_pool::acquire_buffer;
use crate::upstream::buffering::buffered_peer::{BufferedPeer, FailedPeer, poll_io};
use crate::upstream::pool::{AcquireError, LeasedConnection, PoolKey};
use crate::upstream::{CancelKey, UpstreamStream};

pub(crate) mod effects;

/// The inputs for building a `SessionTask`.
pub struct SessionTaskParts {
    /// The session core.
    pub session: Session<PolicyGate>,
    /// The connection to the client.
    pub client: ClientStream,
    /// The connection to the server.
    pub link: UpstreamLink,
    /// The way to the main login, if the session uses the writer role.
    pub main_login: Option<Box<MainLoginLink>>,
    /// The database.
    pub database: Arc<DatabaseHandle>,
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

pub(crate) struct SessionTask {
    pub(crate) session: Session<PolicyGate>,
    pub(crate) client: BufferedPeer<ClientStream>,
    pub(crate) link: UpstreamLink,
    pub(crate) main_login: Option<Box<MainLoginLink>>,
    pub(crate) outbox: Outbox,
    pub(crate) supervisor: SessionSupervisor,
    pub(crate) database: Arc<DatabaseHandle>,
    pub(crate) journal: SpoolJournal,
    /// Keeps the held statement's dry run available to other sessions.
    pub(crate) dry_run: Option<SharedDryRun>,
    /// Held while a transaction of this session that ran DDL is ending.
    ddl_guard: Option<DdlGuard>,
}

impl SessionTask {
    /// Creates a session. It is boxed to keep the task's future small.
    pub(crate) fn new(parts: SessionTaskParts, supervisor: SessionSupervisor) -> Box<Self> {
        let SessionTaskParts { session, client, link, main_login, database } = parts;
        let mut journal = supervisor.services.journal.for_session(session.profile());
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
            journal,
            dry_run: None,
            ddl_guard: None,
        })
    }

    /// Runs the session until it ends.
    pub(crate) async fn run(mut self: Box<Self>) -> SessionSummary {
        while self.supervisor.end_reason.is_none() {
            self.handle_next_wakeup().await;
        }
        let summary = self.supervisor.finish(self.session.statement_count());
        Box::pin(self.flush_and_close()).await;
        summary
    }

    /// Waits for one event and handles it.
    async fn handle_next_wakeup(&mut self) {
        match self.next_wakeup().await {
            SessionWakeup::Io(Ok(())) => {}
            SessionWakeup::Io(Err(FailedPeer::Client)) => {
                let now = self.supervisor.now();
                let mut cx = StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
                self.session.on_client_closed(&mut cx);
            }
            SessionWakeup::Io(Err(FailedPeer::Upstream)) => {
                if let Some(side) = self.link.peer_mut() {
                    side.eof = true;
                }
            }
            SessionWakeup::Acquired(acquired) => self.on_pool_acquire_result(*acquired),
            SessionWakeup::MainLogin(connected) => self.on_main_login_connected(*connected),
            SessionWakeup::Durable(seq) => self.session.on_durable(seq),
            SessionWakeup::SyncFailed => self.on_sync_failed(),
            SessionWakeup::Event(event) => self.on_event(event),
        }

        self.enforce_buffer_budget();
        self.process_input();
    }

    /// Waits for a mailbox event, a pooled connection, a durable record or socket I/O.
    fn next_wakeup(&mut self) -> impl Future<Output = SessionWakeup> {
        let recorded = if self.supervisor.closing.is_none() {
            self.session.awaited_record_seq()
        } else {
            None
        };
        std::future::poll_fn(move |cx| {
            // Check the mailbox first. A busy session always has I/O ready, which must not delay a
            // revocation.
            if let Some(event) = self.supervisor.incoming.try_recv() {
                return Poll::Ready(SessionWakeup::Event(event));
            }

            if let Poll::Ready(acquired) = self.link.poll_pool_acquire(cx) {
                return Poll::Ready(SessionWakeup::Acquired(Box::new(acquired)));
            }
            if let Some(Poll::Ready(connected)) =
                self.main_login.as_mut().map(|it| it.poll_connected(cx))
            {
                return Poll::Ready(SessionWakeup::MainLogin(Box::new(connected)));
            }

            // E6
            if let Some(seq) = recorded
                && let Poll::Ready(durable) = self.supervisor.services.spool.poll_durable(seq, cx)
            {
                return Poll::Ready(
                    durable.map_or(SessionWakeup::SyncFailed, SessionWakeup::Durable),
                );
            }

            if let Poll::Ready(io) =
                poll_io(&mut self.client, self.link.peer_mut(), &mut self.outbox, cx)
            {
                return Poll::Ready(SessionWakeup::Io(io));
            }

            self.supervisor.incoming.poll_recv(cx).map(SessionWakeup::Event)
        })
    }

    /// Feeds the server's buffered replies to the core, and returns the number of bytes consumed.
    #[inline]
    fn process_replies(&mut self, now: writ_model::Timestamp) -> usize {
        let mut cx = StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
        let (used, is_done) = self.link.peer_mut().map_or((0, true), |side| {
            let (used, is_done) = match self.supervisor.closing {
                None => (self.session.on_upstream_bytes(&side.inbox, &mut cx), false),
                Some(_) => {
                    closing::on_upstream_while_closing(&mut self.session, &side.inbox, &mut cx)
                }
            };
            side.inbox.advance(used);
            (used, is_done)
        });
        if is_done {
            self.finish_closing();
        }
        used
    }

    /// Feeds buffered input to the core and executes its effects, until the core makes no more
    /// progress.
    fn process_input(&mut self) {
        let before = self.session.statement_count();
        let now = self.supervisor.now();
        acquire_buffer(&mut self.outbox.to_client);
        acquire_buffer(self.outbox.upstream_bytes_mut());

        loop {
            let from_upstream = self.process_replies(now);
            if from_upstream > 0 {
                self.release_if_contended();
            }

            let mut cx = StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
            let from_client = if self.supervisor.closing.is_some() {
                0
            } else {
                self.session.on_client_bytes(&self.client.inbox, &mut cx)
            };
            self.client.inbox.advance(from_client);

            if self.main_login.as_ref().is_some_and(|it| it.is_in_use())
                && self.client.inbox.is_empty()
            {
                writ_edge_postgres::login_change::leave_main_login_if_done(
                    &mut self.session,
                    &mut cx,
                );
            }

            let effects = std::mem::take(&mut self.outbox.effects);
            let idle = effects.is_empty() && from_client == 0 && from_upstream == 0;
            for effect in effects {
                self.execute_effect(effect);
            }
            if idle || self.supervisor.end_reason.is_some() {
                break;
            }
            self.supervisor.reset_idle_timeout(now);
        }

        let mut cx = StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
        let is_over = !self.session.is_withholding_result() && self.session.end_reason().is_none();
        if self.link.peer_mut().is_some_and(|side| side.eof) && is_over {
            self.session.on_upstream_closed(&mut cx);
        } else if self.client.eof && self.session.end_reason().is_none() {
            self.session.on_client_eof(&mut cx);
        } else if self.supervisor.draining && self.session.is_idle() {
            self.session.end_with_error(
                sqlstate::ADMIN_SHUTDOWN,
                DRAINED_MESSAGE,
                EndReason::Drained,
                &mut cx,
            );
        }

        for effect in std::mem::take(&mut self.outbox.effects) {
            self.execute_effect(effect);
        }
        if self.link.peer_mut().is_none() && !self.outbox.upstream_bytes_mut().is_empty() {
            self.acquire_connection();
        }

        self.release_connection();
        self.update_metrics_and_trace(before, now);
    }

    /// Updates the metrics and the trace after a step that began at `now`, with `before` statements decided.
    fn update_metrics_and_trace(&mut self, before: u64, now: writ_model::Timestamp) {
        let is_held = self.session.is_held();
        self.dry_run.take_if(|_| !is_held);
        self.supervisor.update_hold_metrics_and_watch(is_held, |number| {
            self.session.is_running_approved(number)
        });
        let has_decided = self.session.statement_count() > before;
        let values_screened = std::mem::take(&mut self.outbox.values_screened);
        let waits = || wait_reasons(&self.session, &self.client.inbox, &self.link);
        self.supervisor.record_step(&mut self.journal, now, has_decided, values_screened, waits);
    }

    /// Flushes the remaining output to the client, and sends Terminate to the server.
    async fn flush_and_close(&mut self) {
        self.release_connection();
        let last = self.outbox.to_client.split();
        let client = &mut self.client.stream;
        let flush_client = async {
            client.write_all(&last).await?;
            client.shutdown().await
        };
        let flush_client =
            tokio::time::timeout(self.supervisor.client_flush_timeout(), flush_client);
        let parted = self.link.terminate();
        // Run both concurrently, so that a client that does not read cannot keep the server
        // connection open.
        let _ = tokio::join!(flush_client, tokio::time::timeout(FINAL_FLUSH_TIMEOUT, parted));
    }
}

/// Returns the reasons that the session is waiting, for tracing.
fn wait_reasons(
    session: &Session<PolicyGate>,
    inbox: &BytesMut,
    link: &UpstreamLink,
) -> SessionWaits {
    let connection = matches!(link, UpstreamLink::Shared(PooledLink { acquiring: Some(_), .. }));
    SessionWaits { input_pending: !inbox.is_empty(), held: session.is_held(), connection }
}

enum SessionWakeup {
    Io(Result<(), FailedPeer>),
    Acquired(Box<AcquireResult>),
    MainLogin(Box<ConnectResult>),
    Event(SessionEvent),
    Durable(u64),
    SyncFailed,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Maximum size of a `SessionTask`, in bytes. It is an allocator size class.
    const IDLE_BYTES_MAX: usize = 2_560;

    #[test]
    fn session_task_and_event_structs_stay_within_their_size_limits() {
        assert!(size_of::<SessionTask>() <= IDLE_BYTES_MAX, "{}", size_of::<SessionTask>());
        // An empty mailbox allocates no space for events.
        assert!(size_of::<SessionEvent>() <= 64, "{}", size_of::<SessionEvent>());
    }
}
