//! The task of one MySQL session. It moves bytes between the two sockets and the session core.

pub(crate) mod connection_ids;
mod effects;
mod engine_task;
pub(crate) mod server_link;

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::BytesMut;
use futures::future::BoxFuture;
use writ_edge_mysql::{MysqlOutbox, MysqlSession, MysqlStep};
use writ_enforcement::EndReason;

use self::connection_ids::SessionIds;
use self::server_link::{FinishedWork, ServerLink};
use super::database::served::MysqlDatabase;
use super::upstream::MysqlConnection;
use crate::database::ddl_tracker::DdlGuard;
use crate::stream::ClientStream;
use crate::supervision::SessionSupervisor;
use crate::supervision::event_loop::begin_closing;
use crate::upstream::buffering::buffered_peer::{BACKLOG_BYTES_MAX, BufferedPeer};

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
    database: Arc<MysqlDatabase>,
    /// Held while the server runs DDL of this session.
    ddl_guard: Option<DdlGuard>,
}

impl MysqlTask {
    pub(crate) fn new(
        session: MysqlSession,
        client: ClientStream,
        server: MysqlConnection,
        database: Arc<MysqlDatabase>,
        ids: SessionIds,
        mut supervisor: SessionSupervisor,
    ) -> Box<Self> {
        supervisor.journal.masked_columns_report = client.masked_columns_report();

        Box::new(Self {
            server: ServerLink::new(server, session.gate().limited_role().cloned()),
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

    /// Calls the session core with the current time, the journal and the outbox.
    fn step<T>(&mut self, call: impl FnOnce(&mut MysqlSession, &mut MysqlStep<'_>) -> T) -> T {
        call(
            &mut self.session,
            &mut MysqlStep {
                now: self.supervisor.now(),
                journal: &mut self.supervisor.journal,
                out: &mut self.outbox,
            },
        )
    }

    /// Writes queued output to the client and the server, and reads their input into their inboxes.
    ///
    /// Returns true if the session's protocol state machine may now be able to continue: input has
    /// arrived, a peer has ended, or the client's output is no longer backlogged.
    fn exchange_bytes(&mut self, cx: &mut Context<'_>) -> bool {
        let Self { session, client, server: ServerLink { peer: server, .. }, outbox, .. } = self;
        let eof_before = (client.eof, server.eof);
        let was_backlogged = outbox.to_client.len() >= BACKLOG_BYTES_MAX;

        // A peer that cannot be written to counts as ended.
        let sent_to_client = client.poll_send(&mut outbox.to_client, cx);
        if matches!(sent_to_client, Poll::Ready(Err(_))) {
            // The client is gone, so its output is discarded. The server's reply is still read,
            // because the statement's outcome must be recorded.
            client.eof = true;
            outbox.to_client.clear();
        }
        let sent_to_server = server.poll_send(&mut outbox.to_server, cx);
        if matches!(sent_to_server, Poll::Ready(Err(_))) {
            server.eof = true;
        }

        // Reading stops when buffers fill up, so that a fast peer cannot exhaust memory. A full
        // inbox is read further only if the session needs the rest of a packet, whose size it
        // limits. The server is not read at all while the client's output is backlogged.
        let client_keeps_up = outbox.to_client.len() < BACKLOG_BYTES_MAX;
        let may_read_client =
            client.inbox.len() < BACKLOG_BYTES_MAX || (client_keeps_up && session.wants_command());
        let may_read_server =
            client_keeps_up && (server.inbox.len() < BACKLOG_BYTES_MAX || session.wants_reply());
        let has_read_client = may_read_client && client.receive_or_end(cx);
        let has_read_server = may_read_server && server.receive_or_end(cx);

        let has_peer_ended = eof_before != (client.eof, server.eof);
        let has_backlog_cleared = was_backlogged && client_keeps_up;
        has_read_client || has_read_server || has_peer_ended || has_backlog_cleared
    }

    /// Executes the core's effects. Returns false if it had none.
    fn execute_effects(&mut self) -> bool {
        let effects = std::mem::take(&mut self.outbox.effects);
        let had_effects = !effects.is_empty();

        for effect in effects {
            self.execute_effect(effect);
        }
        had_effects
    }

    /// Ends the session if one of its connections has ended.
    fn close_if_disconnected(&mut self) {
        if self.server.peer.eof {
            self.step(MysqlSession::on_server_closed);
        } else if self.client.eof && !self.supervisor.is_closing() {
            let unread = self.client.inbox.split();
            let error = self.step(|session, cx| session.on_client_closed(&unread, cx));
            begin_closing(self, error, EndReason::ClientGone);
        }
    }
}
