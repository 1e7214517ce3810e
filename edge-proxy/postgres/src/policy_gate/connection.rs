//! Connection checks and the database role that a session uses.
//!
//! In some databases, each principal acts as its own role for the whole session. The role is a
//! startup parameter, so RESET, DISCARD and the end of a transaction return to it and not to the
//! edge's login role.

use std::sync::Arc;

use writ_enforcement::OwnSessionPredicate;
use writ_model::StatementFacts;
use writ_model::label::LabelText;
use writ_postgres::DefaultSearchPath;

use super::PolicyGate;
use crate::gate::{Gate, SessionNames};
use crate::policy_gate::StatementEvaluator;

impl PolicyGate {
    /// Sets the session's initial name resolution state. `own_path` is true if the client set its
    /// own search path.
    pub fn set_initial_name_resolution(&mut self, names: &SessionNames, own_path: bool) {
        let (schemas, missing) = match own_path {
            true => (names.login_path.clone(), Vec::new()),
            false => (names.search_path.clone(), names.missing_schemas.clone()),
        };
        self.default_path = Arc::new(DefaultSearchPath { schemas, missing });
        self.set_names(SessionNames::clone(names));
    }

    /// Returns the role that the session must start with, or `None` for the edge's login role.
    #[must_use]
    pub fn role(&self) -> Option<&str> {
        self.evaluator.inputs.authorization().role()
    }

    /// Sets how the gate finds out whether `pg_cancel_backend` or `pg_terminate_backend` would stop a session.
    pub fn set_session_ownership_check(&mut self, own_sessions: OwnSessionPredicate) {
        self.evaluator.connection.own_sessions = Some(own_sessions);
    }

    /// Sets the label that always prefixes `application_name` on this session's upstream
    /// connection.
    pub fn set_application_name_label(&mut self, label: Option<LabelText>) {
        self.evaluator.connection.label = label;
    }
}

impl StatementEvaluator {
    /// Returns true if the SQL to send contains this session's label, so that its decision cannot
    /// be shared.
    pub(super) fn embeds_session_label(&self, facts: &StatementFacts) -> bool {
        self.connection.label.is_some()
            && facts.settings.contains(writ_model::label::APPLICATION_NAME)
    }
}
