//! The task that runs one MySQL session. It moves bytes between the two sockets and the session core.

pub(crate) mod connection_ids;
mod events;
pub(crate) mod server_link;

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::BytesMut;
use futures::future::BoxFuture;
use tokio::io::AsyncWriteExt;
use writ_edge_mysql::wire::command;
use writ_edge_mysql::wire::packet::put_packet;
use writ_edge_mysql::{MysqlOutbox, MysqlSession, MysqlStep};
use writ_enforcement::EndReason;

use self::connection_ids::SessionIds;
use self::server_link::{FinishedWork, ServerLink};
use crate::database::ddl_tracker::DdlGuard;
use crate::database::registry::DatabaseHandle;
use crate::open_sessions::registry::SessionEvent;
use crate::spool::journal::SpoolJournal;
use crate::stream::ClientStream;
use crate::supervision::{
    DRAINED_MESSAGE, FINAL_FLUSH_TIMEOUT, SessionSummary, SessionSupervisor, shutdown_error,
};
use crate::telemetry::SessionWaits;
use crate::upstream::buffering::buffer_pool::{acquire_buffer, release_buffer};
use crate::upstream::buffering::buffered_peer::{BACKLOG_BYTES_MAX, BufferedPeer};
use crate::upstream::mysql::MysqlConnection;

/// A session with its two connections.
pub(crate) struct MysqlTask {
    session: MysqlSession,
    client: BufferedPeer<ClientStream>,
    server: ServerLink,
    /// The session's own connection, while a statement runs on one of the main login.
    parked: Option<Box<ServerLink>>,
    /// The work that the session waits for.
    pending: Option<BoxFuture<'static, FinishedWork>>,
    ids: SessionIds,
    outbox: MysqlOutbox,
    supervisor: SessionSupervisor,
    database: Arc<DatabaseHandle>,
    journal: SpoolJournal,
    /// Held while the server runs DDL of this session.
    ddl_guard: Option<DdlGuard>,
}

impl MysqlTask {
    pub(crate) fn new(
        session: MysqlSession,
        client: ClientStream,
        server: MysqlConnection,
        database: Arc<DatabaseHandle>,
        ids: SessionIds,
        supervisor: SessionSupervisor,
    ) -> Box<Self> {
        let mut journal = supervisor.services.journal.for_session(session.profile());
        journal.masked_columns_report = client.masked_columns_report();
        journal.trace().into_iter().for_each(|it| it.engine = database.database().engine);

        Box::new(Self {
            journal,
            server: ServerLink::new(server, session.gate().login_kind()),
            session,
            client: BufferedPeer::new(client, BytesMut::new()),
            parked: None,
            pending: None,
            ids,
            outbox: MysqlOutbox::default(),
            supervisor,
            database,
            ddl_guard: None,
        })
    }

    /// Runs the session until it ends.
    pub(crate) async fn run(mut self: Box<Self>) -> SessionSummary {
        while self.supervisor.end_reason.is_none() {
            if let Some(event) = std::future::poll_fn(|cx| self.poll_wakeup(cx)).await {
                self.on_event(event);
            }
            self.enforce_buffer_budget();
            self.process_input();
        }
        let summary = self.supervisor.finish(self.session.statement_count());
        Box::pin(self.flush_and_close()).await;
        summary
    }

    /// Calls the session core with the current time, the journal and the outbox.
    fn step<T>(&mut self, call: impl FnOnce(&mut MysqlSession, &mut MysqlStep<'_>) -> T) -> T {
        call(
            &mut self.session,
            &mut MysqlStep {
                now: self.supervisor.now(),
                journal: &mut self.journal,
                out: &mut self.outbox,
            },
        )
    }

    /// Returns an event, or `None` after input or a durable record.
    fn poll_wakeup(&mut self, cx: &mut Context<'_>) -> Poll<Option<SessionEvent>> {
        // A busy session always has input, which must not delay a revocation.
        if let Some(event) = self.supervisor.incoming.try_recv() {
            return Poll::Ready(Some(event));
        }

        // E6
        if let Some(seq) = self.session.awaited_record_seq()
            && let Poll::Ready(durable) = self.supervisor.services.spool.poll_durable(seq, cx)
        {
            return Poll::Ready(
                durable
                    .map(|seq| self.session.on_durable(seq))
                    .is_none()
                    .then_some(SessionEvent::SyncFailed),
            );
        }

        if let Some(Poll::Ready(finished)) = self.pending.as_mut().map(|it| it.as_mut().poll(cx)) {
            self.pending = None;
            self.on_work_finished(finished);
            return Poll::Ready(None);
        }

        if self.poll_io(cx) {
            return Poll::Ready(None);
        }

        // Sessions are idle most of the time, so return empty buffers to the pool.
        [
            &mut self.client.inbox,
            &mut self.server.peer.inbox,
            &mut self.outbox.to_client,
            &mut self.outbox.to_server,
        ]
        .into_iter()
        .for_each(release_buffer);
        self.supervisor.incoming.poll_recv(cx).map(Some)
    }

    /// Writes to both peers and reads from them. Returns true if the core may be able to continue.
    fn poll_io(&mut self, cx: &mut Context<'_>) -> bool {
        let Self { session, client, server: ServerLink { peer: server, .. }, outbox, .. } = self;
        let ended_before = (client.eof, server.eof);
        let was_backlogged = outbox.to_client.len() >= BACKLOG_BYTES_MAX;

        if matches!(client.poll_send(&mut outbox.to_client, cx), Poll::Ready(Err(_))) {
            // The reply must still be read, for its outcome.
            client.eof = true;
            outbox.to_client.clear();
        }
        server.eof |= matches!(server.poll_send(&mut outbox.to_server, cx), Poll::Ready(Err(_)));

        let has_room = outbox.to_client.len() < BACKLOG_BYTES_MAX;
        // The core limits the size of a packet that it waits for.
        let reads_client =
            client.inbox.len() < BACKLOG_BYTES_MAX || (has_room && session.wants_command());
        let reads_server =
            has_room && (server.inbox.len() < BACKLOG_BYTES_MAX || session.wants_reply());
        let has_read =
            [reads_client && client.receive_or_end(cx), reads_server && server.receive_or_end(cx)];

        has_read.contains(&true)
            || ended_before != (client.eof, server.eof)
            || (was_backlogged && has_room)
    }

    /// Feeds buffered input to the core and executes its effects, until it has none.
    fn process_input(&mut self) {
        let statements = self.session.statement_count();
        let now = self.supervisor.now();
        let unread = self.client.inbox.len() + self.server.peer.inbox.len();
        acquire_buffer(&mut self.outbox.to_client);
        acquire_buffer(&mut self.outbox.to_server);

        loop {
            let mut cx = MysqlStep { now, journal: &mut self.journal, out: &mut self.outbox };
            self.session.advance(&mut self.client.inbox, &mut self.server.peer.inbox, &mut cx);
            if self.outbox.effects.is_empty() {
                self.close_if_due();
            }
            let effects = std::mem::take(&mut self.outbox.effects);
            let is_done = effects.is_empty();
            effects.into_iter().for_each(|effect| self.execute_effect(effect));
            if is_done || self.supervisor.end_reason.is_some() {
                break;
            }
        }

        if unread != self.client.inbox.len() + self.server.peer.inbox.len() {
            self.supervisor.reset_idle_timeout(now);
        }

        let held = self.session.is_held();
        self.supervisor
            .update_hold_metrics_and_watch(held, |number| self.session.is_running(number));
        let waits =
            SessionWaits { input_pending: !self.client.inbox.is_empty(), held, connection: false };
        let has_decided = self.session.statement_count() > statements;
        let values_screened = std::mem::take(&mut self.outbox.values_screened);
        self.supervisor.record_step(&mut self.journal, now, has_decided, values_screened, || waits);
    }

    /// Ends the session if one of its connections has ended, or if it is idle during a drain.
    fn close_if_due(&mut self) {
        if self.server.peer.eof {
            self.step(MysqlSession::on_server_closed);
        } else if self.client.eof && self.supervisor.closing.is_none() {
            let unread = self.client.inbox.split();
            let error = self.step(|session, cx| session.on_client_closed(&unread, cx));
            self.begin_closing(error, EndReason::ClientGone);
        } else if self.supervisor.draining && self.session.is_idle() {
            self.begin_closing(shutdown_error(DRAINED_MESSAGE.to_owned()), EndReason::Drained);
        }
    }

    fn enforce_buffer_budget(&mut self) {
        let others = self.client.inbox.capacity()
            + self.outbox.to_client.capacity()
            + self.outbox.to_server.capacity();
        let (limit, error) = self.supervisor.charge_buffers(
            self.server.peer.inbox.capacity(),
            others + self.session.stored_bytes(),
        );
        self.session.set_packet_size_limit(limit);
        if let Some(error) = error {
            self.step(|session, cx| session.end(&error, EndReason::Unavailable, cx));
        }
    }

    /// Sends the remaining output to the client, and a quit command to the server.
    async fn flush_and_close(&mut self) {
        // E1: a statement that was not sent completely is not sent at all. Nothing may follow its first part.
        let is_between_packets = self.outbox.to_server.is_empty();
        let client = &mut self.client.stream;
        let server = &mut self.server.peer.stream;

        let to_client = async {
            client.write_all(&self.outbox.to_client).await?;
            client.shutdown().await
        };
        let to_server = async {
            let mut quit = BytesMut::new();
            if is_between_packets {
                put_packet(&mut quit, &mut 0, &[command::QUIT]);
            }
            server.write_all(&quit).await?;
            server.shutdown().await
        };

        let timeout = self.supervisor.client_flush_timeout();
        let _ = tokio::join!(
            tokio::time::timeout(timeout, to_client),
            tokio::time::timeout(FINAL_FLUSH_TIMEOUT, to_server)
        );
    }
}
