//! Connects a PostgreSQL session to the event loop.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use tokio::io::AsyncWriteExt;
use tokio::sync::oneshot;
use writ_audit::SessionProfile;
use writ_edge_postgres::{StepContext, closing, undecided_bytes};
use writ_enforcement::throttle::rate_limit::TokenBucket;
use writ_enforcement::{
    ActivitySnapshot, ApprovalSubmission, ApprovalUpdate, DiagnosticMessage, EndReason,
};
use writ_model::{Catalog, DurationMs, Timestamp, sqlstate};

use super::io::{FailedPeer, poll_sockets};
use super::{PooledLink, PostgresTask, UpstreamLink};
use crate::database::registry::served::ServedDatabase;
use crate::open_sessions::registry::EffectReply;
use crate::supervision::engine_task::{BufferSizes, EngineTask};
use crate::supervision::event_loop::begin_closing;
use crate::supervision::{FINAL_FLUSH_TIMEOUT, SessionSupervisor};
use crate::telemetry::SessionWaits;
use crate::upstream::buffering::buffer_pool::acquire_buffer;

/// Returns the error that ends a session whose COMMIT or ROLLBACK could not be recorded.
fn unrecorded_commit_error() -> DiagnosticMessage {
    DiagnosticMessage::fatal(
        sqlstate::UNAVAILABLE,
        "the edge ended the session to roll back its transaction, because the COMMIT or ROLLBACK could not be recorded",
        "nothing of the transaction was committed; connect again",
    )
}

impl EngineTask for PostgresTask {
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
        self.session.gate_mut().catalog()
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
        self.session.is_running_approved(number)
    }

    fn is_doing_long_work(&self) -> bool {
        self.session.is_doing_long_work()
    }

    fn set_rate(&mut self, rate: Option<Arc<TokenBucket>>) {
        self.session.set_rate(rate);
    }

    fn set_message_size_limit(&mut self, bytes: usize) {
        self.session.set_message_size_limit(bytes);
    }

    fn waits(&self) -> SessionWaits {
        let connection =
            matches!(self.link, UpstreamLink::Shared(PooledLink { acquiring: Some(_), .. }));
        SessionWaits {
            input_pending: !self.client.inbox.is_empty(),
            held: self.session.is_held(),
            connection,
        }
    }

    fn awaited_record_seq(&self) -> Option<u64> {
        if self.supervisor.is_closing() { None } else { self.session.awaited_record_seq() }
    }

    #[inline]
    fn undecided_bytes(&self) -> usize {
        undecided_bytes(&self.session, &self.client.inbox)
    }

    #[inline]
    fn buffer_sizes(&mut self) -> BufferSizes {
        BufferSizes {
            from_server_bytes: self.link.peer_mut().map_or(0, |side| side.inbox.capacity()),
            other_bytes: self.client.inbox.capacity()
                + self.outbox.to_client.capacity()
                + self.outbox.upstream_bytes_mut().capacity(),
        }
    }

    #[inline]
    fn poll_work(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Poll::Ready(acquired) = self.link.poll_pool_acquire(cx) {
            self.on_pool_acquire_result(acquired);
            return Poll::Ready(());
        }

        let Some(main_login) = &mut self.main_login else { return Poll::Pending };
        let connected = ready!(main_login.poll_connected(cx));
        self.on_main_login_connected(connected);
        Poll::Ready(())
    }

    #[inline]
    fn poll_io(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let result =
            ready!(poll_sockets(&mut self.client, self.link.peer_mut(), &mut self.outbox, cx));

        match result {
            Ok(()) => {}
            Err(FailedPeer::Client) => self.step(|session, cx| session.on_client_closed(cx)),
            Err(FailedPeer::Upstream) => {
                if let Some(side) = self.link.peer_mut() {
                    side.eof = true;
                }
            }
        }
        Poll::Ready(())
    }

    /// Feeds the buffered input from the server and the client to the protocol state machine, and
    /// executes the effects that it requests. Returns true if the session made any progress.
    #[inline]
    fn process_input(&mut self, now: Timestamp) -> bool {
        acquire_buffer(&mut self.outbox.to_client);
        acquire_buffer(self.outbox.upstream_bytes_mut());

        // Progress on one side can unblock the other, so repeat until a pass does nothing.
        let mut was_active = false;
        loop {
            let server_bytes = self.process_replies(now);
            if server_bytes > 0 {
                // A reply may have ended a transaction. The pooled connection is then given up
                // if other sessions are waiting for one.
                self.release_if_contended();
            }
            let client_bytes = self.process_requests(now);

            let effects = std::mem::take(&mut self.outbox.effects);
            let is_idle = effects.is_empty() && client_bytes == 0 && server_bytes == 0;
            for effect in effects {
                self.execute_effect(effect);
            }
            if is_idle || self.supervisor.end_reason.is_some() {
                break;
            }
            was_active = true;
        }

        // Tell the state machine if a peer has closed its connection. A result that the edge is
        // still holding back may contain the server's final error, so the server's close waits for
        // it.
        let mut cx =
            StepContext { now, journal: &mut self.supervisor.journal, out: &mut self.outbox };
        let can_end = !self.session.is_withholding_result() && self.session.end_reason().is_none();
        let is_upstream_closed = self.link.peer_mut().is_some_and(|peer| peer.eof);
        if is_upstream_closed && can_end {
            self.session.on_upstream_closed(&mut cx);
        } else if self.client.eof && self.session.end_reason().is_none() {
            self.session.on_client_eof(&mut cx);
        }
        was_active
    }

    #[inline]
    fn finish_step(&mut self) -> u64 {
        for effect in std::mem::take(&mut self.outbox.effects) {
            self.execute_effect(effect);
        }

        if self.link.peer_mut().is_none() && !self.outbox.upstream_bytes_mut().is_empty() {
            self.acquire_connection();
        }
        self.release_connection();

        if self.dry_run.is_some() && !self.session.is_held() {
            self.dry_run = None;
        }
        std::mem::take(&mut self.outbox.values_screened)
    }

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

    fn on_durable(&mut self, seq: u64) {
        self.session.on_durable(seq);
    }

    fn on_sync_failed(&mut self) -> bool {
        self.step(|session, cx| session.on_sync_failed(cx))
    }

    fn on_cancel(&mut self, done: oneshot::Sender<()>) {
        if self.step(|session, cx| session.on_cancel(cx)) {
            self.cancel_upstream(move || drop(done));
        }
    }

    fn on_statement_timeout(&mut self) {
        self.step(|session, cx| session.on_statement_timeout(cx));
    }

    fn on_approval(&mut self, number: u64, update: ApprovalUpdate) {
        self.step(|session, cx| session.on_approval(number, update, cx));
    }

    fn on_reply(&mut self, reply: EffectReply) {
        match reply {
            EffectReply::Estimate(rows) => self.session.on_estimate(rows),
            EffectReply::DryRun(number, result) => {
                self.step(|session, cx| session.on_dry_run(number, *result, cx));
            }
            EffectReply::Wake => self.session.on_wake(),
            EffectReply::CancelSent => self.session.on_cancel_sent(),
            EffectReply::DatabaseFresh => self.session.on_catalog_reloaded(),
            EffectReply::DatabaseUnread => self.session.on_catalog_reload_failed(),
            EffectReply::RollbackOverdue if self.session.is_transaction_failed() => {
                begin_closing(self, unrecorded_commit_error(), EndReason::Unavailable);
            }
            EffectReply::RollbackOverdue | EffectReply::RequestDetails(_) => {}
        }
    }

    fn estimate_rows(&mut self, request: &ApprovalSubmission) -> BoxFuture<'static, Option<f64>> {
        self.estimate_held_statement(request)
    }

    fn write_grace_period(&self) -> Option<DurationMs> {
        writ_edge_postgres::write_grace_period(&self.session, self.supervisor.now())
    }

    fn find_lost_access(&mut self) -> Option<String> {
        self.step(writ_edge_postgres::lost_access_reason).map(|reason| reason.to_string())
    }

    fn stop_statement(&mut self, _error: DiagnosticMessage, _reason: EndReason) -> bool {
        // A change that is queued behind the running statement must stop too.
        if closing::has_queued_write(&self.session) {
            self.terminate_upstream();
        } else if self.session.running_since().is_some()
            || closing::may_commit_in_flight_write(&self.session)
        {
            self.cancel_upstream(|| {});
        }

        // Waiting must not let a statement start.
        closing::may_commit_in_flight_write(&self.session)
            && self.outbox.upstream_bytes_mut().is_empty()
    }

    fn terminate_on_server(&mut self) {
        self.terminate_upstream();
    }

    fn end(&mut self, error: &DiagnosticMessage, reason: EndReason) {
        self.step(|session, cx| session.end_with_diagnostic(error, reason, cx));
    }
}
