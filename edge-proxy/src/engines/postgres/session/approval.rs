//! Measures a statement that is held for approval.

use std::sync::Arc;

use futures::future::BoxFuture;
use writ_edge_postgres::gate::approval_support::DryRunRequest;
use writ_enforcement::{ApprovalPurpose, ApprovalSubmission};

use super::PostgresTask;
use crate::engines::postgres::database::{EstimateRequest, estimate_rows};
use crate::engines::postgres::upstream::QueryParameters;
use crate::open_sessions::registry::EffectReply;

impl PostgresTask {
    /// Returns a future for the planner's estimate of the rows of a statement that is held for
    /// approval. The estimate is made on a separate connection, with the session's role and search
    /// path. The future yields `None` if that fails, or if no statement is waiting for this
    /// approval.
    pub(super) fn estimate_held_statement(
        &mut self,
        submission: &ApprovalSubmission,
    ) -> BoxFuture<'static, Option<f64>> {
        if submission.purpose != ApprovalPurpose::Waits {
            return Box::pin(std::future::ready(None));
        }

        // The future outlives this call, so it needs its own copy of each input.
        let role = self.session.gate_mut().role().map(str::to_owned);
        let login = self.session_login();
        let search_path = submission.binding.search_path.clone();
        let principal = submission.binding.principal.clone();
        let sql = String::from_utf8_lossy(&submission.forwarded_text).into_owned();
        let bind = submission.binding.bind.clone();

        Box::pin(async move {
            let request = EstimateRequest {
                search_path: &search_path,
                role: role.as_deref(),
                principal: &principal,
                sql: &sql,
                parameters: QueryParameters { types: &[], bind_tail: &bind },
            };
            estimate_rows(login.target(), request).await
        })
    }

    pub(crate) fn start_dry_run(&mut self, request: Box<DryRunRequest>) {
        let served = Arc::clone(&self.database);
        let events = self.supervisor.events.clone();
        let principal = self.session.profile().principal.clone();
        let catalog = Arc::clone(&self.session.gate_mut().state().catalog);
        let login = self.session_login();
        let shared = served.dry_runs.shared_result_slot(&request);
        self.dry_run = (!request.is_recheck).then(|| Arc::clone(&shared));
        self.supervisor.services.background_runtime.spawn(async move {
            let run = async || {
                let main_login = served.main_login_target();
                served
                    .dry_runs
                    .run(login.target(), main_login, &principal, &catalog, &request)
                    .await
            };
            let result = Box::new(shared.get_or_init(run).await.clone());
            events.reply(EffectReply::DryRun(request.number, result));
        });
    }
}
