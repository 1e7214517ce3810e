//! Connects a MySQL session to the event loop.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use futures::future::BoxFuture;
use tokio::io::AsyncWriteExt;
use tokio::sync::oneshot;
use writ_audit::SessionProfile;
use writ_edge_mysql::estimate::RowEstimate;
use writ_edge_mysql::wire::command;
use writ_edge_mysql::wire::packet::put_packet;
use writ_edge_mysql::{CancelCause, CatalogCheck, MysqlStep};
use writ_enforcement::throttle::rate_limit::TokenBucket;
use writ_enforcement::{
    ActivitySnapshot, ApprovalSubmission, ApprovalUpdate, DiagnosticMessage, EndReason,
};
use writ_model::{Catalog, DurationMs, Timestamp};

use super::MysqlTask;
use crate::database::registry::served::ServedDatabase;
use crate::engines::mysql::database::estimate::estimate_rows;
use crate::open_sessions::registry::EffectReply;
use crate::supervision::engine_task::{BufferSizes, EngineTask};
use crate::supervision::{FINAL_FLUSH_TIMEOUT, SessionSupervisor};
use crate::telemetry::SessionWaits;
use crate::upstream::buffering::buffer_pool::{acquire_buffer, release_buffer};

impl EngineTask for MysqlTask {
    fn supervisor(&mut self) -> &mut SessionSupervisor {
        &mut self.supervisor
    }

    fn database(&self) -> Arc<dyn ServedDatabase> {
        Arc::clone(&self.database) as Arc<dyn ServedDatabase>
    }

    fn profile(&self) -> &SessionProfile {
        self.session.profile()
    }

    fn catalog(&mut self) -> &Catalog {
        &self.session.gate().state().tables.catalog.shared
    }

    fn statement_count(&self) -> u64 {
        self.session.statement_count()
    }

    fn activity(&self, text_bytes_max: usize) -> ActivitySnapshot {
        self.session.activity(text_bytes_max)
    }

    fn is_idle(&self) -> bool {
        self.session.is_idle()
    }

    fn is_held(&self) -> bool {
        self.session.is_held()
    }

    fn is_running_approved(&self, number: u64) -> bool {
        self.session.is_running(number)
    }

    fn is_doing_long_work(&self) -> bool {
        writ_edge_mysql::is_doing_long_work(&self.session)
    }

    fn set_rate(&mut self, rate: Option<Arc<TokenBucket>>) {
        self.session.set_rate(rate);
    }

    fn set_message_size_limit(&mut self, bytes: usize) {
        self.session.set_packet_size_limit(bytes);
    }

    fn waits(&self) -> SessionWaits {
        SessionWaits {
            input_pending: !self.client.inbox.is_empty(),
            held: self.session.is_held(),
            connection: false,
        }
    }

    fn awaited_record_seq(&self) -> Option<u64> {
        self.session.awaited_record_seq()
    }

    fn undecided_bytes(&self) -> usize {
        writ_edge_mysql::undecided_bytes(&self.session, &self.client.inbox)
    }

    fn buffer_sizes(&mut self) -> BufferSizes {
        BufferSizes {
            from_server_bytes: self.server.peer.inbox.capacity(),
            other_bytes: self.client.inbox.capacity()
                + self.outbox.to_client.capacity()
                + self.outbox.to_server.capacity()
                + self.session.stored_bytes(),
        }
    }

    fn poll_work(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(pending) = &mut self.pending else { return Poll::Pending };
        let finished = ready!(pending.as_mut().poll(cx));

        self.pending = None;
        self.on_work_finished(finished);
        Poll::Ready(())
    }

    fn poll_io(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.exchange_bytes(cx) {
            return Poll::Ready(());
        }

        // Sessions are idle most of the time, so return empty buffers to the pool.
        release_buffer(&mut self.client.inbox);
        release_buffer(&mut self.server.peer.inbox);
        release_buffer(&mut self.outbox.to_client);
        release_buffer(&mut self.outbox.to_server);
        Poll::Pending
    }

    fn process_input(&mut self, now: Timestamp) -> bool {
        let unread = self.client.inbox.len() + self.server.peer.inbox.len();
        acquire_buffer(&mut self.outbox.to_client);
        acquire_buffer(&mut self.outbox.to_server);

        loop {
            let mut cx =
                MysqlStep { now, journal: &mut self.supervisor.journal, out: &mut self.outbox };
            self.session.advance(&mut self.client.inbox, &mut self.server.peer.inbox, &mut cx);
            if self.outbox.effects.is_empty() {
                self.close_if_disconnected();
            }
            if !self.execute_effects() || self.supervisor.end_reason.is_some() {
                break;
            }
        }

        unread != self.client.inbox.len() + self.server.peer.inbox.len()
    }

    fn finish_step(&mut self) -> u64 {
        self.execute_effects();
        std::mem::take(&mut self.outbox.values_screened)
    }

    /// Sends the client its remaining output, tells the server to quit, and closes both
    /// connections. Errors are ignored, because the session is over.
    async fn flush_and_close(&mut self) {
        // Unsent output for the server may be the rest of a partly sent statement. It is dropped,
        // and QUIT is not sent either, because the server would read it as part of the statement
        // (E1).
        let is_between_packets = self.outbox.to_server.is_empty();
        let client = &mut self.client.stream;
        let server = &mut self.server.peer.stream;

        let close_client = async {
            client.write_all(&self.outbox.to_client).await?;
            client.shutdown().await
        };
        let close_server = async {
            let mut quit = BytesMut::new();
            if is_between_packets {
                let mut sequence = 0;
                put_packet(&mut quit, &mut sequence, &[command::QUIT]);
            }
            server.write_all(&quit).await?;
            server.shutdown().await
        };

        let client_timeout = self.supervisor.client_flush_timeout();
        let _ = tokio::join!(
            tokio::time::timeout(client_timeout, close_client),
            tokio::time::timeout(FINAL_FLUSH_TIMEOUT, close_server)
        );
    }

    fn on_durable(&mut self, seq: u64) {
        self.session.on_durable(seq);
    }

    fn on_sync_failed(&mut self) -> bool {
        false
    }

    fn on_cancel(&mut self, _done: oneshot::Sender<()>) {
        self.step(|session, cx| session.on_cancel(CancelCause::Request, cx));
    }

    fn on_statement_timeout(&mut self) {
        self.step(|session, cx| session.on_cancel(CancelCause::Timeout, cx));
    }

    fn on_approval(&mut self, number: u64, update: ApprovalUpdate) {
        self.step(|session, cx| session.on_approval(number, update, cx));
    }

    fn on_reply(&mut self, reply: EffectReply) {
        match reply {
            EffectReply::Wake => self.session.on_wake(),
            EffectReply::CancelSent => self.session.on_cancel_sent(),
            EffectReply::RequestDetails(details) => self.session.on_request_details(details),
            EffectReply::DatabaseFresh | EffectReply::DatabaseUnread => {
                self.session.on_catalog_checked(CatalogCheck::Reloaded)
            }
            // The core never asks for these.
            EffectReply::Estimate(_) | EffectReply::DryRun(..) | EffectReply::RollbackOverdue => {}
        }
    }

    fn estimate_rows(&mut self, request: &ApprovalSubmission) -> BoxFuture<'static, Option<f64>> {
        let database = Arc::clone(&self.database);
        let estimate = self.session.row_estimate(request, self.supervisor.now());

        Box::pin(async move {
            match estimate? {
                RowEstimate::Counted(rows) => Some(rows as f64),
                RowEstimate::Planned(query) => {
                    estimate_rows(database.main_login_target(), query).await
                }
            }
        })
    }

    fn write_grace_period(&self) -> Option<DurationMs> {
        None
    }

    fn find_lost_access(&mut self) -> Option<String> {
        self.step(|session, cx| session.find_lost_access(cx)).map(|reason| reason.to_string())
    }

    fn stop_statement(&mut self, error: DiagnosticMessage, reason: EndReason) -> bool {
        self.step(|session, cx| session.begin_closing(error, reason, cx))
    }

    /// The core cancels the running statement when it ends, and the edge has no stronger means.
    fn terminate_on_server(&mut self) {}

    fn end(&mut self, error: &DiagnosticMessage, reason: EndReason) {
        self.step(|session, cx| session.end(error, reason, cx));
    }
}
