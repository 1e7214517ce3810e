//! Plugs the gate into the refresh that all engines share.

use std::sync::Arc;

use writ_enforcement::{AuthorizationError, EngineGate, SessionInputs};
use writ_model::Timestamp;
use writ_model::config::LoginKind;
use writ_model::limits::SessionTerms;

use super::state::{DatabaseState, DecisionScope};
use super::{PolicyGate, StatementEvaluator};

impl PolicyGate {
    /// Returns the limits and the notices of a session that starts now.
    #[must_use]
    pub fn session_limits_and_notices(&self) -> SessionTerms {
        self.evaluator.inputs.session_terms()
    }
}

impl StatementEvaluator {
    pub(super) fn switch_decision_cache_scope(&mut self, now: Timestamp) {
        self.inputs.note_change();

        let state = self.inputs.state();
        let authorization = self.inputs.authorization();
        self.scope = match &self.local_catalog {
            None => state.get_or_create_scope(self.scope_key(), authorization, now),
            Some(own) => {
                let sensitive = own.sensitive.list();
                let masks =
                    state.masks(self.login_kind(), authorization, now, sensitive, &own.catalog);
                DecisionScope::unshared(masks.map(Arc::new))
            }
        };

        // E5: decisions made while stale must not share a cache with fresh ones. Neither may those that depend on the
        // contents of temporary tables.
        let has_copies =
            !self.sql_names.temporary_copies.is_empty() || self.flow_state().holds_sensitive_data();
        if self.inputs.staleness().affects_decisions() || has_copies {
            self.scope = DecisionScope::unshared(self.scope.masks.clone());
        }
    }
}

impl EngineGate for PolicyGate {
    type State = DatabaseState;
    const REAUTHORIZES_ON_NEW_TAGS: bool = false;

    #[inline]
    fn inputs(&self) -> &SessionInputs<DatabaseState> {
        &self.evaluator.inputs
    }

    #[inline]
    fn inputs_mut(&mut self) -> &mut SessionInputs<DatabaseState> {
        &mut self.evaluator.inputs
    }

    fn check_next_state(&self, next: &DatabaseState) -> Result<(), AuthorizationError> {
        let Some(role) = &self.evaluator.role else { return Ok(()) };
        match next.roles.session_ending_change(&self.state().roles, &role.name) {
            Some(change) => Err(AuthorizationError::LoginChanged(format!(
                "the {} {change}",
                role.kind.as_str()
            ))),
            None => Ok(()),
        }
    }

    fn reset_decisions(&mut self, now: Timestamp) -> Result<(), AuthorizationError> {
        self.evaluator.switch_decision_cache_scope(now);
        Ok(())
    }

    fn check_login(&self, _: Timestamp) -> Result<(), AuthorizationError> {
        let role = self.evaluator.least_privileged_role();
        if role == self.evaluator.role {
            return Ok(());
        }

        let login = match role {
            Some(role) => format!("{} {}", role.kind.as_str(), role.name),
            None => LoginKind::Main.as_str().to_owned(),
        };
        Err(AuthorizationError::LoginChanged(format!(
            "this principal's access has changed, so its sessions now use the {login}"
        )))
    }
}
