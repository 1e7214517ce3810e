//! Chooses the database login of a session (E9).

use std::sync::Arc;

use writ_decision::logins::ddl_probes;
use writ_model::config::LoginKind;
use writ_model::{ColumnMasks, Decision, StatementFacts, Verdict};
use writ_postgres::decision::DecisionRequest;
use writ_postgres::hardening::{is_maintenance, masks_all_sensitive, needs_main_login};

use super::PolicyGate;
use super::state::ScopeKey;
use crate::gate::SessionNames;
use crate::policy_gate::StatementEvaluator;

/// The rule in the refusal of a statement that the session's role cannot run correctly.
const ROLE_RULE: &str = "database-role";

impl PolicyGate {
    /// Returns the login that the session connects with.
    #[must_use]
    pub fn login_kind(&self) -> LoginKind {
        self.evaluator.login
    }
}

impl StatementEvaluator {
    /// Chooses the database role that a new session connects with, so that the database itself
    /// limits what the session can do.
    ///
    /// There are up to three. `Restricted` can only read unmasked columns, `Writer` can also change
    /// rows, and `Main` can do everything. The result is the weakest one that suffices for what the
    /// user may do without an approval.
    pub(super) fn least_privileged_login(&self) -> LoginKind {
        let state = self.inputs.state();
        let authorization = self.inputs.authorization();

        // The restricted login suits only read-only sessions. Both limited logins are optional.
        let can_use_restricted =
            state.database.restricted.is_some() && authorization.is_read_only();
        let can_use_writer = state.database.writer.is_some();
        if !can_use_restricted && !can_use_writer {
            return LoginKind::Main;
        }

        // Migrations always get the main login, and so do scripts that were approved to use it.
        let is_deployment = authorization.deployment().is_some();
        if is_deployment || authorization.client().channel.grants_main_login() {
            return LoginKind::Main;
        }

        // The choice depends on which columns would be masked for this user under the main login. A
        // "scope" holds those masks, and caches the choice for the user's later sessions.
        let key = ScopeKey { login: LoginKind::Main, names: Arc::default(), ..self.scope_key() };
        let scope = state.get_or_create_scope(key, authorization, self.inputs.refreshed_at());
        *scope.chosen_login.get_or_init(|| {
            let sees_sensitive_data = match scope.masks.as_deref() {
                Ok(masks) => !masks_all_sensitive(masks, state.sensitive_columns()),
                // If the masks cannot be evaluated, every column counts as hidden.
                Err(_) => false,
            };

            // A limited login can neither read sensitive columns nor run DDL.
            if sees_sensitive_data {
                LoginKind::Main
            } else if can_use_restricted {
                LoginKind::Restricted
            } else if self.may_run_ddl_without_approval() {
                LoginKind::Main
            } else {
                LoginKind::Writer
            }
        })
    }

    /// Keeps the writer role's name while the session is on the main login, so that an approval means the same on both.
    pub(super) fn keep_writer_role_name(&self, names: &mut SessionNames) {
        if self.login == LoginKind::Writer && !self.names.role.is_empty() {
            names.role.clone_from(&self.names.role);
        }
    }

    /// Asks policy about creating, altering and dropping a table in each schema.
    fn may_run_ddl_without_approval(&self) -> bool {
        let mut context = self.inputs.context_at_refresh();
        // What an agent reads changes from statement to statement, and must not end its session.
        if let Some(delegated) = &mut context.delegated {
            Arc::make_mut(delegated).has_read.clear();
        }
        let no_masks = ColumnMasks::default();
        let question = self.decision_request(&context, &no_masks);
        let state = self.inputs.state();
        let known = state.roles.privileges.values().flat_map(|it| &it.schemas).map(String::as_str);
        ddl_probes(&state.config.policies, known, "public").iter().any(|facts| {
            question.apply_session_rules(facts, question.evaluate_policy(facts)).0.verdict
                == Verdict::Allow
        })
    }

    /// Returns a refusal if the statement uses a table for which the session's role is not set up correctly.
    pub(super) fn misconfigured_role_refusal(
        &self,
        question: &DecisionRequest<'_>,
        facts: &StatementFacts,
    ) -> Option<Decision> {
        let denial = self.inputs.state().roles.misconfiguration_denial(
            &self.inputs.state().database,
            self.catalog(),
            self.login,
            facts,
        )?;

        let moves_to_main_login = is_maintenance(facts)
            || (needs_main_login(facts)
                && question.evaluate_policy(facts).verdict != Verdict::Allow);
        if moves_to_main_login {
            return None;
        }

        Some(writ_decision::builtin_denial(ROLE_RULE, denial, self.inputs.state().config.epoch))
    }
}
