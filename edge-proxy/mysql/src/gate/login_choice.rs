//! Chooses the account of a session (E9).

use std::sync::Arc;

use writ_decision::limited_roles::LimitedRole;
use writ_decision::logins::ddl_probes;
use writ_enforcement::DiagnosticMessage;
use writ_model::config::LoginKind;
use writ_model::{Timestamp, Verdict, sqlstate};
use writ_mysql::NameScope;
use writ_mysql::hardening::needs_main_login;

use super::MysqlGate;
use super::decision::MysqlDecision;
use crate::wire::error::ErrorPacket;

/// The errors for a table and for a column on which the account lacks a privilege.
const MISSING_GRANT_ERRORS: [u16; 2] = [1142, 1143];

impl MysqlGate {
    /// Returns the kind of account that the session connects with.
    #[must_use]
    pub fn login_kind(&self) -> LoginKind {
        self.role.as_ref().map_or(LoginKind::Main, |role| role.kind)
    }

    /// Returns that account, or `None` for the main login.
    #[must_use]
    pub fn limited_role(&self) -> Option<&Arc<LimitedRole>> {
        self.role.as_ref()
    }

    /// Returns the name of that account.
    #[must_use]
    pub fn account_name(&self) -> &str {
        self.role.as_ref().map_or(&self.state().database.username, |role| &role.name)
    }

    /// Returns true if a statement runs on a connection of its own, because the session's account may not run it.
    pub(crate) fn moves_to_main_login(&self, decision: &MysqlDecision) -> bool {
        match self.login_kind() {
            LoginKind::Main => false,
            // The privilege to see triggers is also that to create them. Without it, a dump would silently have none.
            _ if decision.session.describes_on_main_login => true,
            LoginKind::Writer => needs_main_login(&decision.facts) && !self.runs_as_owner(decision),
            LoginKind::Restricted => false,
        }
    }

    /// Returns true if a statement needs no approval, and changes only schemas that the session's account manages.
    fn runs_as_owner(&self, decision: &MysqlDecision) -> bool {
        let Some(role) = &self.role else { return false };
        let changed = decision.facts.changed_schemas();
        decision.policy.verdict == Verdict::Allow
            && !changed.is_empty()
            && changed.iter().all(|schema| role.owned_schemas.contains_key(*schema))
    }

    /// Returns true if the tables or their classification have changed since the account's grants were last updated.
    pub(crate) fn has_outdated_grants(&self) -> bool {
        self.role.as_ref().is_some_and(|role| self.source().has_outdated_grants(&role.name))
    }

    /// Returns a refusal if the session's account can read a masked column of a table that the statement uses.
    pub(crate) fn exposed_table_refusal(
        &self,
        decision: &MysqlDecision,
    ) -> Option<DiagnosticMessage> {
        let account = &self.role.as_ref()?.name;
        let mut used = decision.facts.reads.iter().chain(&decision.facts.writes);
        let table = used.find(|it| self.source().exposes_table(account, it.oid))?;
        if self.moves_to_main_login(decision) {
            return None;
        }

        let reason = format!(
            "the account {account} can read masked columns of {}.{}, and the edge could not revoke that",
            table.schema, table.name
        );
        let database = &self.state().database.name;
        let hint =
            format!("ask an administrator to run `writ databases harden {database} --apply`");
        Some(DiagnosticMessage::error(sqlstate::UNAVAILABLE, reason, hint))
    }

    /// Returns the payload of an error with a next step, if the error says that a limited account lacks a grant.
    pub(crate) fn explain_missing_grant(&self, payload: &[u8]) -> Option<Vec<u8>> {
        self.role.as_ref()?;
        let mut error = ErrorPacket::parse(payload)?;
        if !MISSING_GRANT_ERRORS.contains(&error.number) {
            return None;
        }

        let database = &self.state().database.name;
        error.message += &format!(
            "; an administrator can find the cause with `writ databases harden {database} --check`"
        );
        Some(error.encode())
    }

    /// Returns the account with the fewest privileges that suffice for what the principal may do without an approval.
    /// Returns `None` for the main login.
    pub(super) fn least_privileged_role(&self, now: Timestamp) -> Option<LimitedRole> {
        let settings = self.state().database.limited_roles.as_deref()?;
        if !self.has_masked_data() || self.authorization().client().channel.grants_main_login() {
            return None;
        }

        let kind = if !self.authorization().needs_writer_role() {
            LoginKind::Restricted
        } else if self.may_run_ddl_without_approval(now) {
            return None;
        } else {
            LoginKind::Writer
        };
        Some(LimitedRole::owning(
            settings,
            kind,
            self.access.clone(),
            self.authorization().owned_schemas(),
        ))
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
            self.authorization().owned_schemas(),
        );
        probes.iter().any(|facts| request.evaluate_policy(facts).verdict == Verdict::Allow)
    }
}
