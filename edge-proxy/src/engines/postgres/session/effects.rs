//! Executes the effects that a PostgreSQL session's core requests.

use std::sync::Arc;

use writ_edge_postgres::{Effect, StepContext};
use writ_enforcement::AdmissionEvent;

use super::{PooledLink, PostgresTask, UpstreamLink};
use crate::database::role_setup::DatabaseLogin;
use crate::engines::postgres::database::{EstimateRequest, estimate_rows_without_values};
use crate::engines::postgres::upstream::pool::CancelInFlight;
use crate::engines::postgres::upstream::{CancelKey, send_cancel_request, terminate_backend};
use crate::open_sessions::registry::{EffectReply, SessionEvent};
use crate::supervision::CLOSE_AFTER_ERROR_DELAY;
use crate::supervision::event_loop::execute_admission_event;

impl PostgresTask {
    /// Executes one effect of the session's protocol state machine. That machine performs no I/O
    /// itself, so it requests each action as an `Effect`.
    pub(super) fn execute_effect(&mut self, effect: Effect) {
        match effect {
            // The audit log must be made durable up to the record `seq`.
            Effect::Sync(seq) => execute_admission_event(self, AdmissionEvent::Sync(seq)),
            // The session needs a pooled connection, or one with another database login.
            Effect::Acquire => self.acquire_connection(),
            Effect::StopAcquiring => self.stop_waiting_for_connection(),
            Effect::ConnectMainLogin => self.connect_main_login(),
            Effect::ReturnToWriter => self.return_to_writer_role(),
            // The rate limit delays the next statement.
            Effect::Wake { at, refused } => self.supervisor.schedule_rate_limit_wakeup(at, refused),
            // The next four effects concern a statement that needs human approval.
            Effect::RequestApproval(ask) => {
                execute_admission_event(self, AdmissionEvent::RequestApproval(ask))
            }
            Effect::DryRun(request) => self.start_dry_run(request),
            Effect::PublishFlows(publication) => {
                execute_admission_event(self, AdmissionEvent::PublishFlows(publication))
            }
            Effect::UseGrant { number, id, digest } => {
                execute_admission_event(self, AdmissionEvent::UseGrant { number, id, digest })
            }
            Effect::CancelApproval { id, reason } => {
                execute_admission_event(self, AdmissionEvent::CancelApproval { id, reason })
            }
            Effect::Estimate { search_path, text, parameters } => {
                self.start_row_estimate(search_path, text, parameters)
            }
            Effect::CancelUpstream => {
                let events = self.supervisor.events.clone();
                self.cancel_upstream(move || events.reply(EffectReply::CancelSent));
            }
            // The client wants to cancel or terminate another session of its principal.
            Effect::Stop(stop) => {
                let now = self.supervisor.now();
                let principal = &self.session.profile().principal;
                let sessions = &self.supervisor.services.sessions;
                let is_stopped =
                    sessions.stop_own_session(principal, stop, "pg_terminate_backend", now);
                if !is_stopped {
                    self.step(|session, cx| session.warn_no_session_to_stop(stop.process_id, cx));
                }
            }
            // While the guard exists, other sessions know that DDL is about to commit.
            Effect::Redefining => {
                self.ddl_guard = Some(self.database.ddl_tracker().mark_transaction_ending())
            }
            Effect::Redefined => self.ddl_guard = None,
            Effect::RefreshDatabase => self.supervisor.reload_catalog(&self.database),
            // A COMMIT or ROLLBACK could not be audited, so the failed transaction is still open.
            // The session is ended after a delay if that is still so.
            Effect::EndIfStillFailed => self.supervisor.send_event_after_delay(
                CLOSE_AFTER_ERROR_DELAY,
                SessionEvent::Reply(EffectReply::RollbackOverdue),
            ),
            Effect::Report(message) => self.client.stream.report_to_local_client(*message),
            Effect::End(reason) => {
                self.supervisor.end_reason = Some(reason);
                let now = self.supervisor.now();
                // A statement that was still waiting for a connection gets its audit record now.
                let mut cx = StepContext {
                    now,
                    journal: &mut self.supervisor.journal,
                    out: &mut self.outbox,
                };
                self.session.record_abandoned_wait(&self.client.inbox, &mut cx);
            }
        }
    }

    /// Returns the login that the session connected with.
    pub(super) fn session_login(&mut self) -> DatabaseLogin {
        let role = self.session.gate_mut().limited_role();
        self.database.login_as(role.map(|role| role.name.as_str()))
    }

    fn start_row_estimate(&mut self, search_path: Vec<String>, text: String, parameters: u32) {
        let role = self.session.gate_mut().role().map(str::to_owned);
        let login = self.session_login();
        let events = self.supervisor.events.clone();
        let principal = self.session.profile().principal.clone();

        self.supervisor.services.background_runtime.spawn(async move {
            let request = EstimateRequest {
                search_path: &search_path,
                role: role.as_deref(),
                principal: &principal,
                sql: &text,
                parameters: Default::default(),
            };
            let rows = estimate_rows_without_values(login.target(), request, parameters).await;
            events.reply(EffectReply::Estimate(rows));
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
    pub(super) fn terminate_upstream(&mut self) {
        let login = self.session_login();
        let Some((key, hold)) = self.backend_cancel_key() else { return };
        hold.iter().for_each(CancelInFlight::mark_outcome_unknown);
        self.supervisor.services.background_runtime.spawn(async move {
            let target = login.target();
            let terminated = Box::pin(terminate_backend(target, &key)).await;
            if let Err(reason) = terminated.and(send_cancel_request(target, &key).await) {
                tracing::warn!(%reason, "could not terminate the backend of a closed session");
            }
        });
    }

    /// Sends a cancel request to the server, then calls `then` whether or not the request
    /// succeeded.
    pub(super) fn cancel_upstream(&self, then: impl FnOnce() + Send + 'static) {
        let served = Arc::clone(&self.database);
        let Some((key, hold)) = self.backend_cancel_key() else { return then() };
        self.supervisor.services.background_runtime.spawn(async move {
            // Keep the connection from going to another session until the cancel request is done.
            let hold = hold;
            let asked = send_cancel_request(served.main_login_target(), &key).await;
            if let Err(reason) = asked {
                hold.iter().for_each(CancelInFlight::mark_outcome_unknown);
                tracing::warn!(%reason, "could not forward a cancel request");
            }
            then();
        });
    }
}
