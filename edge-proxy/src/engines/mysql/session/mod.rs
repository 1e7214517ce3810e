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

    /// Writes to both peers and reads from them. Returns true if the core may be able to continue.
    fn exchange_bytes(&mut self, cx: &mut Context<'_>) -> bool {
        let Self { session, client, server: ServerLink { peer: server, .. }, outbox, .. } = self;
        let eof_before = (client.eof, server.eof);
        let was_backlogged = outbox.to_client.len() >= BACKLOG_BYTES_MAX;

        // A peer that cannot be written to counts as ended.
        let sent_to_client = client.poll_send(&mut outbox.to_client, cx);
        if matches!(sent_to_client, Poll::Ready(Err(_))) {
            // The reply must still be read, for its outcome.
            client.eof = true;
            outbox.to_client.clear();
        }
        let sent_to_server = server.poll_send(&mut outbox.to_server, cx);
        if matches!(sent_to_server, Poll::Ready(Err(_))) {
            server.eof = true;
        }

        // A full inbox is read further only if the core is waiting for a packet, whose size it
        // limits. The server is not read while the client's output is backlogged.
        let has_room = outbox.to_client.len() < BACKLOG_BYTES_MAX;
        let reads_client =
            client.inbox.len() < BACKLOG_BYTES_MAX || (has_room && session.wants_command());
        let reads_server =
            has_room && (server.inbox.len() < BACKLOG_BYTES_MAX || session.wants_reply());
        let has_read_client = reads_client && client.receive_or_end(cx);
        let has_read_server = reads_server && server.receive_or_end(cx);

        let has_peer_ended = eof_before != (client.eof, server.eof);
        let has_backlog_cleared = was_backlogged && has_room;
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
