//! Handles a session's mailbox events, and executes the effects that its core requests.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use writ_edge_core::approval_support::ApprovalSupport;
use writ_edge_core::wire::write::DiagnosticMessage;
use writ_edge_core::{Effect, EndReason, StepContext};
use writ_model::{Timestamp, sqlstate};

use super::{PooledLink, SessionTask, UpstreamLink};
use crate::control_plane::approvals::deployments::OUTCOME_WAIT_MAX;
use crate::database::{EstimateRequest, expected_rows};
use crate::session::listing::SHOWN_TEXT_BYTES_MAX;
use crate::session::registry::{ActivityReport, SessionEvent};
use crate::upstream::pool::CancelInFlight;

impl SessionTask {
    /// Asks the server to cancel the running statement, if there is one.
    pub(crate) fn cancel_running(&self) {
        if self.session.running_since().is_some() {
            self.cancel_upstream(|| {});
        }
    }

    /// Ends the session, and cancels its running statement, if that statement has lost its access.
    fn recheck(&mut self) {
        let now = (self.shared.clock)();
        let mut cx = StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
        if let Some(reason) = writ_edge_core::lost_access(&mut self.session, &mut cx) {
            self.cancel_running();
            let mut cx = StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
            self.session.end_with(sqlstate::ADMIN_SHUTDOWN, &reason, EndReason::Revoked, &mut cx);
        }
    }

    /// Returns true if `event` would end a deployment's session while a statement runs. The statement is cancelled
    /// and its answer awaited, because it may have committed already (E10). The deployment's end terminates a backend
    /// that does not answer.
    fn waits_for_outcome(&mut self, event: &SessionEvent) -> bool {
        let now = (self.shared.clock)();
        let Some(expires_at) = self.session.gate_mut().deployment().map(|it| it.expires_at) else {
            return false;
        };
        match event {
            _ if !self.session.is_running() => return false,
            SessionEvent::Recheck | SessionEvent::GraceEnded
                if self.is_closing || now >= expires_at =>
            {
                return true;
            }
            SessionEvent::Revoked => {}
            SessionEvent::Killed(notice) if notice.event.is_none() => {
                self.killed = Some(Arc::clone(notice))
            }
            _ => return false,
        }
        if !std::mem::replace(&mut self.is_closing, true) {
            self.cancel_running();
            self.send_after(2 * OUTCOME_WAIT_MAX, SessionEvent::Kill);
        }
        true
    }

    fn send_after(&self, delay: Duration, event: SessionEvent) {
        let events = self.events.clone();
        self.shared.background.spawn(async move {
            tokio::time::sleep(delay).await;
            // Sending fails only if the session has ended.
            let _ = events.send(event);
        });
    }

    /// Handles one mailbox event.
    pub(super) fn on_event(&mut self, event: SessionEvent) {
        if let SessionEvent::Describe(answers) = event {
            return self.describe(&answers);
        }
        if self.waits_for_outcome(&event) {
            return;
        }
        if matches!(event, SessionEvent::Recheck)
            && let Some(grace) = writ_edge_core::write_grace(&self.session, (self.shared.clock)())
        {
            return self.send_after(Duration::from_millis(grace.0), SessionEvent::GraceEnded);
        }
        if matches!(event, SessionEvent::Recheck | SessionEvent::GraceEnded) {
            return self.recheck();
        }
        if matches!(event, SessionEvent::Revoked | SessionEvent::Killed(_) | SessionEvent::Kill) {
            // C4: cancel the running statement, so that it does not continue after the connection
            // closes.
            self.cancel_running();
        }
        let now = (self.shared.clock)();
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
            SessionEvent::Wake => self.session.on_wake(),
            SessionEvent::CancelSent => self.session.on_cancel_sent(),
            SessionEvent::Approval(number, news) => self.on_approval(number, news),
            SessionEvent::DatabaseFresh => self.session.on_database_fresh(),
            SessionEvent::DatabaseUnread => self.session.on_database_unread(),
            SessionEvent::Revoked => {
                let text = "access was revoked for this session's principal or its credentials";
                self.session.end_with(sqlstate::ADMIN_SHUTDOWN, text, EndReason::Revoked, &mut cx);
            }
            SessionEvent::Killed(killed) => {
                let mut message = DiagnosticMessage::fatal(
                    sqlstate::ADMIN_SHUTDOWN,
                    format!("this session was ended by {}: {}", killed.by, killed.reason),
                    killed.next_step,
                );
                message.detail =
                    killed.event.map(|event| format!("event={event}")).unwrap_or_default();
                self.session.end_saying(&message, EndReason::Killed, &mut cx);
                self.killed = Some(killed);
            }
            // Handled above.
            SessionEvent::Describe(_) | SessionEvent::Recheck | SessionEvent::GraceEnded => {}
            SessionEvent::Drain => self.draining = true,
            SessionEvent::Resume => self.draining = false,
            SessionEvent::Kill => {
                self.session.end_with(
                    sqlstate::ADMIN_SHUTDOWN,
                    super::DRAINED,
                    EndReason::Drained,
                    &mut cx,
                );
            }
        }
    }

    /// Replies with the session's current activity.
    fn describe(&self, answers: &mpsc::UnboundedSender<ActivityReport>) {
        let held_since = self.held.map(|since| {
            let micros = i64::try_from(since.elapsed().as_micros()).unwrap_or(i64::MAX);
            Timestamp((self.shared.clock)().0.saturating_sub(micros))
        });
        let activity = self.session.activity(SHOWN_TEXT_BYTES_MAX);
        // The requester may have timed out.
        let session = self.session.id().clone();
        let _ = answers.send(ActivityReport { session, activity, held_since });
    }

    /// Executes one effect.
    pub(super) fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Sync(_) => self.shared.spool.request_sync(),
            Effect::Acquire => self.acquire(),
            Effect::StopAcquiring => self.stop_acquiring(),
            Effect::ConnectMainLogin => self.connect_main_login(),
            Effect::ReturnToWriter => self.return_to_writer(),
            Effect::Wake { at, refused } => self.wake_at(at, refused),
            Effect::RequestApproval(ask) => self.request_approval(*ask),
            Effect::DryRun(request) => self.dry_run(request),
            Effect::UseGrant { number, id, digest, epoch } => {
                self.use_grant(number, id, digest, epoch)
            }
            Effect::CancelApproval { reason, .. } => self.give_up_approval(reason),
            Effect::Estimate { search_path, text, parameters } => {
                self.estimate(search_path, text, parameters)
            }
            Effect::CancelUpstream => {
                let events = self.events.clone();
                // Sending fails only if the session has ended.
                self.cancel_upstream(move || {
                    let _ = events.send(SessionEvent::CancelSent);
                });
            }
            Effect::Stop(stop) => {
                let now = (self.shared.clock)();
                let principal = &self.session.profile().principal;
                if !self.shared.sessions.stop(principal, stop, now) {
                    let mut cx =
                        StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
                    self.session.on_nobody_stopped(stop.process_id, &mut cx);
                }
            }
            Effect::Redefining => self.redefining = Some(self.served.redefinitions().begin()),
            Effect::Redefined => self.redefining = None,
            Effect::RefreshDatabase => {
                let served = Arc::clone(&self.served);
                let events = self.events.clone();
                self.shared.background.spawn(async move {
                    let _ = events.send(match served.refresh().await {
                        true => SessionEvent::DatabaseFresh,
                        false => SessionEvent::DatabaseUnread,
                    });
                });
            }
            Effect::End(reason) => {
                self.end = Some(reason);
                let now = (self.shared.clock)();
                let mut cx = StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
                self.session.note_unrun(&self.client.inbox, &mut cx);
            }
        }
    }

    fn estimate(&mut self, search_path: Vec<String>, text: String, parameters: u32) {
        let served = Arc::clone(&self.served);
        let role = self.session.gate_mut().role().map(str::to_owned);
        let login = self.session.gate_mut().login();
        let (events, principal) = (self.events.clone(), self.session.profile().principal.clone());
        self.shared.background.spawn(async move {
            let rows = async {
                let request = EstimateRequest {
                    search_path: &search_path,
                    role: role.as_deref(),
                    principal: &principal,
                    sql: &text,
                    parameters: Default::default(),
                };
                expected_rows(served.session_target(login)?, request, parameters).await
            };
            let _ = events.send(SessionEvent::Estimate(rows.await));
        });
    }

    /// Sends a cancel request to the server, then calls `then` whether or not the request
    /// succeeded.
    fn cancel_upstream(&self, then: impl FnOnce() + Send + 'static) {
        let served = Arc::clone(&self.served);
        let (key, hold) = match &self.link {
            UpstreamLink::Own { cancel_key, .. } => (Some(cancel_key), None),
            UpstreamLink::Shared(PooledLink { leased: Some(leased), .. }) => {
                (Some(&leased.pooled.cancel_key), leased.pooled.hold())
            }
            UpstreamLink::Shared(_) => (None, None),
        };
        let Some(key) = key.cloned() else { return then() };
        self.shared.background.spawn(async move {
            // Keep the connection from going to another session until the cancel request is done.
            let hold = hold;
            let asked = crate::upstream::cancel(served.target(), &key).await;
            if let Err(reason) = asked {
                hold.iter().for_each(CancelInFlight::lost);
                tracing::warn!(%reason, "could not forward a cancel request");
            }
            then();
        });
    }
}
