//! Chooses the database login of a session (E9).

use std::sync::Arc;

use writ_decision::limited_roles::{LimitedRole, MaskEvaluator};
use writ_decision::logins::ddl_probes;
use writ_model::config::LoginKind;
use writ_model::facts::WriteExtent;
use writ_model::{ColumnMasks, Decision, StatementFacts, StatementKind, Verdict};
use writ_postgres::decision::DecisionRequest;
use writ_postgres::hardening::{hex_encoded_sql_text, is_maintenance, needs_main_login};

use super::PolicyGate;
use super::state::ScopeKey;
use crate::gate::SessionNames;
use crate::policy_gate::StatementEvaluator;

/// The rule in the refusal of a statement that the session's role cannot run correctly.
const ROLE_RULE: &str = "database-role";

/// The call with which `writ whoami` asks for the kind of the session's login, its role, and the masked columns that it reads.
pub(super) const SESSION_LOGIN_QUERY: &str = "SELECT * FROM writ.session_login()";

impl PolicyGate {
    /// Returns the kind of login that the session connects with.
    #[must_use]
    pub fn login_kind(&self) -> LoginKind {
        self.evaluator.login_kind()
    }

    /// Returns the role that the session connects with, or `None` for the main login.
    #[must_use]
    pub fn limited_role(&self) -> Option<&Arc<LimitedRole>> {
        self.evaluator.role.as_ref()
    }
}

impl StatementEvaluator {
    #[inline]
    pub(super) fn login_kind(&self) -> LoginKind {
        self.role.as_ref().map_or(LoginKind::Main, |role| role.kind)
    }

    /// Chooses the weakest database role that suffices for what the principal may do without an approval, so that the
    /// database itself limits the session. Returns `None` for the main login.
    pub(super) fn least_privileged_role(&self) -> Option<Arc<LimitedRole>> {
        let state = self.inputs.state();
        let authorization = self.inputs.authorization();
        let settings = state.database.limited_roles.as_deref()?;

        // Migrations always get the main login, and so do scripts that were approved to use it.
        let is_deployment = authorization.deployment().is_some();
        if is_deployment || authorization.client().channel.grants_main_login() {
            return None;
        }

        // The scope of the main login has the principal's masks, and caches the choice for later sessions.
        let key = ScopeKey { login: LoginKind::Main, names: Arc::default(), ..self.scope_key() };
        let scope = state.get_or_create_scope(key, authorization, self.inputs.refreshed_at());
        let chosen = scope.chosen_role.get_or_init(|| {
            let masks = scope.masks.as_deref().ok();
            if masks.is_some_and(ColumnMasks::is_empty) {
                return None;
            }

            let kind = if !authorization.needs_writer_role() {
                LoginKind::Restricted
            } else if self.may_run_ddl_without_approval() {
                return None;
            } else {
                LoginKind::Writer
            };

            // If the masks cannot be evaluated, the role reads no sensitive column (C5).
            let evaluator = MaskEvaluator {
                policies: &state.policies,
                files: &state.config.policies,
                subject: self.inputs.subject(),
                context: &self.inputs.context_at_refresh(),
                sensitive: state.sensitive_columns(),
            };
            let access = masks.and_then(|masks| evaluator.access_for_session(masks).ok());
            let owned = authorization.owned_schemas();
            Some(Arc::new(LimitedRole::owning(settings, kind, access.unwrap_or_default(), owned)))
        });
        chosen.clone()
    }

    /// Returns the facts of [`SESSION_LOGIN_QUERY`], and the query that the server gets instead.
    pub(super) fn answer_session_login_call(&self) -> (StatementFacts, String) {
        let facts = StatementFacts {
            kinds: [StatementKind::Select].into(),
            statements: 1,
            extent: WriteExtent::Bounded,
            functions: ["writ.session_login".to_owned()].into(),
            ..StatementFacts::default()
        };

        let reads_masked = self.role.as_ref().map(|role| role.describe_masked());
        let query = format!(
            "SELECT '{}' AS login, SESSION_USER AS role, {} AS reads_masked",
            self.login_kind().as_str(),
            hex_encoded_sql_text(&reads_masked.unwrap_or_default())
        );
        (facts, query)
    }

    /// Keeps the writer role's name while the session is on the main login, so that an approval means the same on both.
    pub(super) fn keep_writer_role_name(&self, names: &mut SessionNames) {
        if self.login_kind() == LoginKind::Writer && !self.names.role.is_empty() {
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
        let known =
            state.roles.iter().flat_map(|(_, privileges)| &privileges.schemas).map(String::as_str);
        let owned = self.inputs.authorization().owned_schemas();
        ddl_probes(&state.config.policies, known, "public", owned).iter().any(|facts| {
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
            self.role.as_deref()?,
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
