//! Handles a session's mailbox events, and executes the effects that its core requests.

use std::sync::Arc;
use std::time::Duration;

use writ_edge_postgres::{Effect, StepContext, closing};
use writ_enforcement::{DiagnosticMessage, EndReason};

use super::{PooledLink, SessionTask, UpstreamLink};
use crate::control_plane::approvals::deployments::OUTCOME_WAIT_MAX;
use crate::database::{EstimateRequest, estimate_rows_without_values};
use crate::open_sessions::listing::SHOWN_TEXT_BYTES_MAX;
use crate::open_sessions::registry::SessionEvent;
use crate::supervision::time_limits::TimeLimitAction;
use crate::supervision::{
    DRAINED_MESSAGE, audit_sync_failed_error, revoked_error, shutdown_error,
    unrecorded_commit_error,
};
use crate::upstream::CancelKey;
use crate::upstream::pool::CancelInFlight;

/// The time between an error and the end of the session that it causes. The client reads the error meanwhile.
const CLOSE_AFTER_ERROR_DELAY: Duration = Duration::from_secs(1);

impl SessionTask {
    /// Asks the server to stop the running statement and any change that is queued behind it.
    fn cancel_running_statement(&mut self) {
        if closing::has_queued_write(&self.session) {
            self.terminate_upstream();
        } else if self.session.running_since().is_some()
            || closing::may_commit_in_flight_write(&self.session)
        {
            self.cancel_upstream(|| {});
        }
    }

    /// Closes the session if its running statement has lost its access.
    fn close_if_access_lost(&mut self) {
        let now = self.supervisor.now();
        let mut cx = StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
        if self.supervisor.closing.is_none()
            && let Some(reason) = writ_edge_postgres::lost_access_reason(&mut self.session, &mut cx)
        {
            self.begin_closing(shutdown_error(reason.to_string()), EndReason::Revoked);
        }
    }

    /// Cancels the running statement (C4), and ends the session as soon as that statement's outcome is known (E10).
    pub(crate) fn begin_closing(&mut self, message: DiagnosticMessage, reason: EndReason) {
        if self.supervisor.closing.replace(Box::new((message, reason))).is_some() {
            return;
        }
        self.cancel_running_statement();
        // Waiting must not let a statement start.
        if closing::may_commit_in_flight_write(&self.session)
            && self.outbox.upstream_bytes_mut().is_empty()
        {
            // A deployment's backend that does not answer is terminated after half of this time.
            self.supervisor.send_event_after_delay(2 * OUTCOME_WAIT_MAX, SessionEvent::Kill);
        } else {
            self.finish_closing();
        }
    }

    /// Fails the waiting statement with an ordinary error, and ends the session a moment later. Some drivers discard the
    /// SQLSTATE of a fatal error, so the client could not tell that nothing was committed.
    pub(super) fn on_sync_failed(&mut self) {
        let now = self.supervisor.now();
        let mut cx = StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
        match self.session.on_sync_failed(&mut cx) {
            true => self
                .supervisor
                .send_event_after_delay(CLOSE_AFTER_ERROR_DELAY, SessionEvent::SyncFailed),
            false => self.on_event(SessionEvent::SyncFailed),
        }
    }

    /// Ends the session now, if it is closing.
    pub(super) fn finish_closing(&mut self) {
        let Some((message, reason)) = self.supervisor.closing.as_deref() else { return };
        let now = self.supervisor.now();
        let mut cx = StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
        self.session.end_with_diagnostic(message, *reason, &mut cx);
    }

    fn enforce_time_limits(&mut self) {
        let now = self.supervisor.now();
        let state = self.session.activity(0).state;
        match self.supervisor.check_time_limits(&state, self.session.is_doing_long_work(), now) {
            None => {}
            Some(TimeLimitAction::CancelStatement) => {
                let mut cx = StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
                self.session.on_statement_timeout(&mut cx);
            }
            Some(TimeLimitAction::EndSession(end)) => {
                // The server can also be busy with a Parse or a Bind.
                if matches!(end.1, EndReason::StatementTimeout | EndReason::IdleTransactionTimeout)
                {
                    self.terminate_upstream();
                }
                self.begin_closing(end.0, end.1);
            }
        }
    }

    /// Handles one mailbox event.
    pub(super) fn on_event(&mut self, event: SessionEvent) {
        let now = self.supervisor.now();
        let mut cx = StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
        match event {
            SessionEvent::Cancel(done) => {
                if self.session.on_cancel(&mut cx) {
                    self.cancel_upstream(move || drop(done));
                }
            }
            SessionEvent::Estimate(rows) => self.session.on_estimate(rows),
            SessionEvent::DryRun(number, result) => {
                self.session.on_dry_run(number, *result, &mut cx)
            }
            SessionEvent::TimeLimit => self.enforce_time_limits(),
            SessionEvent::Wake => self.session.on_wake(),
            SessionEvent::CancelSent => self.session.on_cancel_sent(),
            SessionEvent::Approval(number, news) => self.on_approval(number, news),
            SessionEvent::DatabaseFresh => self.session.on_catalog_reloaded(),
            SessionEvent::DatabaseUnread => self.session.on_catalog_reload_failed(),
            SessionEvent::Revoked => self.begin_closing(revoked_error(), EndReason::Revoked),
            SessionEvent::Killed(killed) => {
                let message = self.supervisor.on_killed(killed);
                self.begin_closing(message, EndReason::Killed);
            }
            SessionEvent::Describe(answers) => {
                let activity = self.session.activity(SHOWN_TEXT_BYTES_MAX);
                self.supervisor.report_activity(self.session.id().clone(), activity, &answers);
            }
            SessionEvent::Recheck => {
                match writ_edge_postgres::write_grace_period(&self.session, now) {
                    Some(grace) => self.supervisor.send_event_after_delay(
                        Duration::from_millis(grace.0),
                        SessionEvent::GraceEnded,
                    ),
                    None => self.close_if_access_lost(),
                }
            }
            SessionEvent::GraceEnded => self.close_if_access_lost(),
            SessionEvent::SyncFailed => {
                self.begin_closing(audit_sync_failed_error(), EndReason::Unavailable)
            }
            SessionEvent::RollbackOverdue if self.session.is_transaction_failed() => {
                self.begin_closing(unrecorded_commit_error(), EndReason::Unavailable)
            }
            SessionEvent::RollbackOverdue | SessionEvent::RequestDetails(_) => {}
            SessionEvent::Drain => self.supervisor.draining = true,
            SessionEvent::Resume => self.supervisor.draining = false,
            SessionEvent::Kill if self.supervisor.closing.is_some() => {
                // Code can ignore a cancel request.
                self.terminate_upstream();
                self.finish_closing();
            }
            SessionEvent::Kill => {
                self.begin_closing(shutdown_error(DRAINED_MESSAGE.to_owned()), EndReason::Drained)
            }
        }
    }

    /// Executes one effect.
    pub(super) fn execute_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Sync(seq) => self.supervisor.services.spool.request_sync(seq),
            Effect::Acquire => self.acquire_connection(),
            Effect::StopAcquiring => self.stop_waiting_for_connection(),
            Effect::ConnectMainLogin => self.connect_main_login(),
            Effect::ReturnToWriter => self.return_to_writer_role(),
            Effect::Wake { at, refused } => self.supervisor.schedule_rate_limit_wakeup(at, refused),
            Effect::RequestApproval(ask) => self.request_approval(*ask),
            Effect::DryRun(request) => self.start_dry_run(request),
            Effect::UseGrant { number, id, digest } => {
                self.supervisor.use_grant(number, id, digest)
            }
            Effect::CancelApproval { reason, .. } => {
                self.supervisor.withdraw_approval_request(reason)
            }
            Effect::Estimate { search_path, text, parameters } => {
                self.start_row_estimate(search_path, text, parameters)
            }
            Effect::CancelUpstream => {
                let events = self.supervisor.events.clone();
                // Sending fails only if the session has ended.
                self.cancel_upstream(move || {
                    let _ = events.send(SessionEvent::CancelSent);
                });
            }
            Effect::Stop(stop) => {
                let now = self.supervisor.now();
                let principal = &self.session.profile().principal;
                if !self.supervisor.services.sessions.stop_own_session(
                    principal,
                    stop,
                    "pg_terminate_backend",
                    now,
                ) {
                    let mut cx =
                        StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
                    self.session.warn_no_session_to_stop(stop.process_id, &mut cx);
                }
            }
            Effect::Redefining => {
                self.ddl_guard = Some(self.database.ddl_tracker().mark_transaction_ending())
            }
            Effect::Redefined => self.ddl_guard = None,
            Effect::RefreshDatabase => self.supervisor.reload_catalog(&self.database),
            Effect::EndIfStillFailed => self
                .supervisor
                .send_event_after_delay(CLOSE_AFTER_ERROR_DELAY, SessionEvent::RollbackOverdue),
            Effect::Report(message) => self.client.stream.report_to_local_client(*message),
            Effect::End(reason) => {
                self.supervisor.end_reason = Some(reason);
                let now = self.supervisor.now();
                let mut cx = StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
                self.session.record_abandoned_wait(&self.client.inbox, &mut cx);
            }
        }
    }

    fn start_row_estimate(&mut self, search_path: Vec<String>, text: String, parameters: u32) {
        let served = Arc::clone(&self.database);
        let role = self.session.gate_mut().role().map(str::to_owned);
        let login = self.session.gate_mut().login_kind();
        let events = self.supervisor.events.clone();
        let principal = self.session.profile().principal.clone();

        self.supervisor.services.background_runtime.spawn(async move {
            let rows = async {
                let request = EstimateRequest {
                    search_path: &search_path,
                    role: role.as_deref(),
                    principal: &principal,
                    sql: &text,
                    parameters: Default::default(),
                };
                estimate_rows_without_values(
                    served.connect_target_for_login(login)?,
                    request,
                    parameters,
                )
                .await
            };
            let _ = events.send(SessionEvent::Estimate(rows.await));
        });
    }

    /// Returns the key of the session's backend, and a guard that keeps a pooled one from other sessions.
    fn backend_cancel_key(&self) -> Option<(CancelKey, Option<CancelInFlight>)> {
        match &self.link {
            UpstreamLink::Own { cancel_key, .. } => Some((cancel_key.clone(), None)),
            UpstreamLink::Shared(PooledLink { leased, .. }) => leased
                .as_ref()
                .map(|it| (it.pooled.cancel_key.clone(), it.pooled.reserve_for_cancel())),
        }
    }

    /// Terminates the session's backend. A cancel request follows, because that works even if the server has no free connection.
    fn terminate_upstream(&mut self) {
        let served = Arc::clone(&self.database);
        let login = self.session.gate_mut().login_kind();
        let Some((key, hold)) = self.backend_cancel_key() else { return };
        hold.iter().for_each(CancelInFlight::mark_outcome_unknown);
        self.supervisor.services.background_runtime.spawn(async move {
            let target = served
                .connect_target_for_login(login)
                .unwrap_or_else(|| served.main_login_target());
            let terminated = Box::pin(crate::upstream::terminate_backend(target, &key)).await;
            if let Err(reason) =
                terminated.and(crate::upstream::send_cancel_request(target, &key).await)
            {
                tracing::warn!(%reason, "could not terminate the backend of a closed session");
            }
        });
    }

    /// Sends a cancel request to the server, then calls `then` whether or not the request
    /// succeeded.
    fn cancel_upstream(&self, then: impl FnOnce() + Send + 'static) {
        let served = Arc::clone(&self.database);
        let Some((key, hold)) = self.backend_cancel_key() else { return then() };
        self.supervisor.services.background_runtime.spawn(async move {
            // Keep the connection from going to another session until the cancel request is done.
            let hold = hold;
            let asked =
                crate::upstream::send_cancel_request(served.main_login_target(), &key).await;
            if let Err(reason) = asked {
                hold.iter().for_each(CancelInFlight::mark_outcome_unknown);
                tracing::warn!(%reason, "could not forward a cancel request");
            }
            then();
        });
    }
}
