//! The parts of a session that handle a statement that is held for approval or runs under one.

use std::sync::Arc;

use writ_edge_postgres::StepContext;
use writ_edge_postgres::gate::approval_support::DryRunRequest;
use writ_enforcement::{ApprovalPurpose, ApprovalSubmission, ApprovalUpdate, EndReason};
use writ_model::approval::impact::DryRunResult;

use crate::control_plane::approvals::ApprovalRequester;
use crate::database::{EstimateRequest, estimate_rows};
use crate::open_sessions::registry::SessionEvent;
use crate::session::task::SessionTask;
use crate::upstream::QueryParameters;

impl SessionTask {
    pub(crate) fn request_approval(&mut self, mut ask: ApprovalSubmission) {
        let profile = self.session.profile().clone();
        let requester = ApprovalRequester::for_request(
            &mut ask,
            &profile,
            self.database.database(),
            self.session.gate_mut().catalog(),
        );

        let served = Arc::clone(&self.database);
        let role = self.session.gate_mut().role().map(str::to_owned);
        let login = self.session.gate_mut().login_kind();
        let path = ask.binding.search_path.clone();
        let principal = ask.binding.principal.clone();
        let text = String::from_utf8_lossy(&ask.forwarded_text).into_owned();
        let bind = ask.binding.bind.clone();
        let runs_now = ask.purpose == ApprovalPurpose::Waits;
        let rows = async move {
            if !runs_now {
                return None;
            }
            let request = EstimateRequest {
                search_path: &path,
                role: role.as_deref(),
                principal: &principal,
                sql: &text,
                parameters: QueryParameters { types: &[], bind_tail: &bind },
            };
            estimate_rows(served.connect_target_for_login(login)?, request).await
        };

        self.supervisor.request_approval(ask, requester, rows);
    }

    pub(crate) fn start_dry_run(&mut self, request: Box<DryRunRequest>) {
        let served = Arc::clone(&self.database);
        let events = self.supervisor.events.clone();
        let principal = self.session.profile().principal.clone();
        let gate = self.session.gate_mut();
        let catalog = Arc::clone(&gate.state().catalog);
        let login = gate.login_kind();
        let shared = served.dry_runs.shared_result_slot(&request);
        self.dry_run = (!request.is_recheck).then(|| Arc::clone(&shared));
        self.supervisor.services.background_runtime.spawn(async move {
            let run = async || match served.connect_target_for_login(login) {
                Some(target) => served.dry_runs.run(target, &principal, &catalog, &request).await,
                None => DryRunResult::not_measured("the session's role is no longer configured"),
            };
            let result = Box::new(shared.get_or_init(run).await.clone());
            // Sending fails only if the session has ended.
            let _ = events.send(SessionEvent::DryRun(request.number, result));
        });
    }

    pub(crate) fn on_approval(&mut self, number: u64, news: ApprovalUpdate) {
        let ended = match &news {
            ApprovalUpdate::Ended(reason) => Some(reason.clone()),
            _ => None,
        };
        // If the session is holding another statement, the update is about that one.
        let runs = !self.session.is_held() && self.session.is_running_approved(number);
        let now = self.supervisor.now();
        let mut cx = StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
        match ended {
            Some(reason) if runs => {
                self.begin_closing(
                    crate::supervision::approval_ended_error(&reason),
                    EndReason::Revoked,
                );
            }
            _ => self.session.on_approval(number, news, &mut cx),
        }
    }
}
