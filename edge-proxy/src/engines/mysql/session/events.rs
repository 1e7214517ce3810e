//! Handles a MySQL session's mailbox events, and executes the effects that its core requests.

use std::sync::Arc;

use writ_edge_mysql::estimate::RowEstimate;
use writ_edge_mysql::{CancelCause, MysqlEffect};
use writ_enforcement::{
    AdmissionEvent, ApprovalSubmission, ApprovalUpdate, DiagnosticMessage, EndReason, StopRequest,
};
use writ_mysql::KillStatement;

use super::MysqlTask;
use crate::control_plane::approvals::ApprovalRequester;
use crate::control_plane::approvals::deployments::OUTCOME_WAIT_MAX;
use crate::database::mysql::estimate::estimate_rows;
use crate::open_sessions::listing::SHOWN_TEXT_BYTES_MAX;
use crate::open_sessions::registry::SessionEvent;
use crate::supervision::time_limits::TimeLimitAction;
use crate::supervision::{
    DRAINED_MESSAGE, approval_ended_error, audit_sync_failed_error, revoked_error, shutdown_error,
};
use crate::upstream::mysql::kill_query;

impl MysqlTask {
    /// Cancels the running statement (C4), and ends the session as soon as that statement's outcome is known (E10).
    pub(super) fn begin_closing(&mut self, error: DiagnosticMessage, reason: EndReason) {
        if self.supervisor.closing.is_some() {
            return;
        }
        self.supervisor.closing = Some(Box::new((error.clone(), reason)));
        if self.step(|session, cx| session.begin_closing(error, reason, cx)) {
            self.supervisor.send_event_after_delay(2 * OUTCOME_WAIT_MAX, SessionEvent::Kill);
        }
    }

    fn enforce_time_limits(&mut self) {
        let now = self.supervisor.now();
        let state = self.session.activity(0).state;
        let is_long_work = writ_edge_mysql::is_doing_long_work(&self.session);
        match self.supervisor.check_time_limits(&state, is_long_work, now) {
            None => {}
            Some(TimeLimitAction::CancelStatement) => {
                self.step(|session, cx| session.on_cancel(CancelCause::Timeout, cx))
            }
            Some(TimeLimitAction::EndSession(end)) => self.begin_closing(end.0, end.1),
        }
    }

    pub(super) fn on_event(&mut self, event: SessionEvent) {
        match event {
            SessionEvent::Cancel(_) => {
                self.step(|session, cx| session.on_cancel(CancelCause::Request, cx))
            }
            SessionEvent::CancelSent => self.session.on_cancel_sent(),
            SessionEvent::Wake => self.session.on_wake(),
            SessionEvent::DatabaseFresh | SessionEvent::DatabaseUnread => {
                self.session.on_catalog_reloaded()
            }
            SessionEvent::Approval(number, ApprovalUpdate::Ended(reason))
                if !self.session.is_held() && self.session.is_running(number) =>
            {
                self.begin_closing(approval_ended_error(&reason), EndReason::Revoked);
            }
            SessionEvent::Approval(number, update) => {
                self.step(|session, cx| session.on_approval(number, update, cx))
            }
            SessionEvent::RequestDetails(details) => self.session.on_request_details(details),
            SessionEvent::TimeLimit => self.enforce_time_limits(),
            SessionEvent::Describe(answers) => {
                let activity = self.session.activity(SHOWN_TEXT_BYTES_MAX);
                self.supervisor.report_activity(
                    self.session.profile().session.clone(),
                    activity,
                    &answers,
                );
            }
            SessionEvent::Revoked => self.begin_closing(revoked_error(), EndReason::Revoked),
            SessionEvent::Killed(notice) => {
                let error = self.supervisor.on_killed(notice);
                self.begin_closing(error, EndReason::Killed);
            }
            SessionEvent::Recheck | SessionEvent::GraceEnded => {
                if let Some(reason) = self.step(|session, cx| session.find_lost_access(cx)) {
                    self.begin_closing(shutdown_error(reason.to_string()), EndReason::Revoked);
                }
            }
            SessionEvent::SyncFailed => {
                self.begin_closing(audit_sync_failed_error(), EndReason::Unavailable)
            }
            SessionEvent::Drain => self.supervisor.draining = true,
            SessionEvent::Resume => self.supervisor.draining = false,
            SessionEvent::Kill => match self.supervisor.closing.clone() {
                Some(closing) => self.step(|session, cx| session.end(&closing.0, closing.1, cx)),
                None => self
                    .begin_closing(shutdown_error(DRAINED_MESSAGE.to_owned()), EndReason::Drained),
            },
            // Only PostgreSQL sessions ask for these.
            SessionEvent::Estimate(_)
            | SessionEvent::DryRun(..)
            | SessionEvent::RollbackOverdue => {}
        }
    }

    pub(super) fn execute_effect(&mut self, effect: MysqlEffect) {
        match effect {
            MysqlEffect::Admission(event) => self.execute_admission_event(event),
            MysqlEffect::Throttle { at, refused } => {
                self.supervisor.schedule_rate_limit_wakeup(at, refused)
            }
            MysqlEffect::ReloadCatalog => self.supervisor.reload_catalog(&self.database),
            MysqlEffect::RunningDdl(is_running) => {
                self.ddl_guard =
                    is_running.then(|| self.database.ddl_tracker().mark_transaction_ending())
            }
            MysqlEffect::CancelStatement => self.cancel_on_server(),
            MysqlEffect::Kill(kill) => {
                let was_found = self.stop_own_session(kill);
                self.step(|session, cx| session.on_kill_result(was_found, cx));
            }
            MysqlEffect::Call(call) => self.start_call(call),
            MysqlEffect::UseMainLogin(settings) => self.open_main_login(*settings),
            MysqlEffect::LeaveMainLogin => self.leave_main_login(),
            MysqlEffect::Report(message) => self.client.stream.report_to_local_client(*message),
            MysqlEffect::End(reason) => self.supervisor.end_reason = Some(reason),
        }
    }

    fn execute_admission_event(&mut self, event: AdmissionEvent) {
        match event {
            AdmissionEvent::Sync(seq) => self.supervisor.services.spool.request_sync(seq),
            AdmissionEvent::RequestApproval(request) => self.request_approval(*request),
            AdmissionEvent::UseGrant { number, id, digest } => {
                self.supervisor.use_grant(number, id, digest)
            }
            AdmissionEvent::CancelApproval { reason, .. } => {
                self.supervisor.withdraw_approval_request(reason)
            }
            // The session reports a notice itself, and the engine has no dry run.
            AdmissionEvent::Notice(_) | AdmissionEvent::AbandonDryRun => {}
        }
    }

    fn request_approval(&mut self, mut request: ApprovalSubmission) {
        let database = Arc::clone(&self.database);
        let estimate = self.session.row_estimate(&request, self.supervisor.now());
        let requester = ApprovalRequester::for_request(
            &mut request,
            self.session.profile(),
            database.database(),
            self.session.catalog(),
        );
        let rows = async move {
            match estimate? {
                RowEstimate::Counted(rows) => Some(rows as f64),
                RowEstimate::Planned(query) => {
                    estimate_rows(database.main_login_target(), query).await
                }
            }
        };
        self.supervisor.request_approval(request, requester, rows);
    }

    fn stop_own_session(&self, kill: KillStatement) -> bool {
        let Some(process_id) = self.ids.find_process(kill.connection) else { return false };
        let stop = StopRequest { process_id, terminates: kill.ends_session };
        let principal = &self.session.profile().principal;
        self.supervisor.services.sessions.stop_own_session(
            principal,
            stop,
            "KILL",
            self.supervisor.now(),
        )
    }

    fn cancel_on_server(&self) {
        let database = Arc::clone(&self.database);
        let events = self.supervisor.events.clone();
        let id = self.server.connection_id;
        let login = self.server.login;
        self.supervisor.services.background_runtime.spawn(async move {
            if let Some(target) = database.connect_target_for_login(login)
                && let Err(reason) = kill_query(target, id).await
            {
                tracing::warn!(%reason, "could not cancel a statement");
            }
            // Sending fails only if the session has ended.
            let _ = events.send(SessionEvent::CancelSent);
        });
    }
}
