//! Executes the effects that a MySQL session's core requests.

use writ_edge_mysql::MysqlEffect;
use writ_enforcement::StopRequest;
use writ_mysql::KillStatement;

use super::MysqlTask;
use crate::engines::mysql::upstream::kill_query;
use crate::open_sessions::registry::EffectReply;
use crate::supervision::event_loop::execute_admission_event;

impl MysqlTask {
    pub(super) fn execute_effect(&mut self, effect: MysqlEffect) {
        match effect {
            MysqlEffect::Admission(event) => execute_admission_event(self, event),
            MysqlEffect::Throttle { at, refused } => {
                self.supervisor.schedule_rate_limit_wakeup(at, refused)
            }
            MysqlEffect::ReloadCatalog => self.supervisor.reload_catalog(&self.database),
            MysqlEffect::CheckViews(views) => self.start_view_check(views),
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
        let events = self.supervisor.events.clone();
        let id = self.server.connection_id;
        let server = self.server.address.clone();
        let login = self.database.session_login(self.server.role.as_deref());
        self.supervisor.services.background_runtime.spawn(async move {
            if let Err(reason) = kill_query(login.target(), &server, id).await {
                tracing::warn!(%reason, "could not cancel a statement");
            }
            events.reply(EffectReply::CancelSent);
        });
    }
}
