//! Chooses the account of a session (E9).

use std::sync::Arc;

use writ_decision::logins::ddl_probes;
use writ_model::config::LoginKind;
use writ_model::{Timestamp, Verdict};
use writ_mysql::NameScope;
use writ_mysql::hardening::needs_main_login;

use super::MysqlGate;
use super::decision::MysqlDecision;

impl MysqlGate {
    /// Returns the account that the session connects with.
    #[must_use]
    pub fn login_kind(&self) -> LoginKind {
        self.login
    }

    /// Returns the name of that account.
    #[must_use]
    pub fn account_name(&self) -> String {
        let database = &self.state().database;
        match &database.limited_roles {
            Some(settings) if self.login != LoginKind::Main => settings.base_role_name(self.login),
            Some(_) | None => database.username.clone(),
        }
    }

    /// Returns true if a statement runs on a connection of its own, because the session's account may not run it.
    pub(crate) fn moves_to_main_login(&self, decision: &MysqlDecision) -> bool {
        match self.login {
            LoginKind::Main => false,
            // The privilege to see triggers is also that to create them. Without it, a dump would silently have none.
            _ if decision.session.shows_triggers => true,
            LoginKind::Writer => needs_main_login(&decision.facts),
            LoginKind::Restricted => false,
        }
    }

    /// Returns the account with the fewest privileges that suffice for what the principal may do without an approval.
    pub(super) fn least_privileged_login(&self, now: Timestamp) -> LoginKind {
        let has_accounts = self.state().database.limited_roles.is_some();
        if !has_accounts
            || !self.has_masked_data()
            || self.authorization().client().channel.grants_main_login()
        {
            LoginKind::Main
        } else if self.authorization().is_read_only() {
            LoginKind::Restricted
        } else if !self.may_run_ddl_without_approval(now) {
            LoginKind::Writer
        } else {
            LoginKind::Main
        }
    }

    fn may_run_ddl_without_approval(&self, now: Timestamp) -> bool {
        let mut context = self.authorization().request_context(now);
        // What an agent reads changes from statement to statement, and must not end its session.
        if let Some(delegated) = &mut context.delegated {
            Arc::make_mut(delegated).has_read.clear();
        }
        let names = NameScope::default();
        let state = self.state();
        let request = self.request(&context, &names);
        let probes = ddl_probes(
            &state.config.policies,
            state.tables.catalog.schemas(),
            &state.database.dbname,
        );
        probes.iter().any(|facts| request.evaluate_policy(facts).verdict == Verdict::Allow)
    }
}
