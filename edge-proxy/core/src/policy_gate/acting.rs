//! Databases in which principals act as roles of their own: the session begins as one, and nothing that it runs is another's.
//!
//! The role is a start-up parameter: what RESET, DISCARD and the end of a transaction go back to is the role, and not the
//! one that the edge logs in with.

use std::sync::Arc;

use writ_decision::{connect, restricted};
use writ_model::label::LabelText;
use writ_model::{Actor, Denial, Limits, StatementFacts, Timestamp, Usage};
use writ_sql::DefaultPath;

use crate::gate::{Gate, SessionNames};

use super::state::{DatabaseState, ScopeKey};
use super::{OwnSessions, PolicyGate};

/// Who acts, and within which limits of the session; or why they may not connect.
pub(super) fn may_connect(
    state: &DatabaseState,
    key: &ScopeKey,
    now: Timestamp,
    usage: Usage,
) -> Result<(Actor, Limits), Denial> {
    let actor = state
        .config
        .actor(&key.principal)
        .map_err(|e| Denial { reason: e.to_string(), next_step: "ask an administrator".into() })?;
    let limits = connect(&state.policies, &state.subject(&actor), &key.context(now, usage))?;
    Ok((actor, limits))
}

/// The database was taken out of the configuration.
pub(super) fn database_gone() -> Denial {
    Denial {
        reason: "the database is not served here any more".into(),
        next_step: "`writ databases list` shows what is".into(),
    }
}

impl PolicyGate {
    /// The session begins with these names. `own_path`: its client asked for a search path.
    pub fn begin(&mut self, names: &SessionNames, own_path: bool) {
        let (schemas, missing) = match own_path {
            true => (names.login_path.clone(), Vec::new()),
            false => (names.search_path.clone(), names.missing.clone()),
        };
        self.default_path = Arc::new(DefaultPath { schemas, missing });
        self.set_names(SessionNames::clone(names));
    }

    /// The role that the session has to begin with; `None`: the one that the edge logs in with.
    #[must_use]
    pub fn role(&self) -> Option<&str> {
        self.acting.as_deref()
    }

    /// Returns whether the session must connect as the database's restricted role.
    #[must_use]
    pub fn is_restricted(&self) -> bool {
        self.key.restricted
    }

    /// Returns whether the session only reads, may see no sensitive column, and the database has a restricted role. If policy
    /// cannot tell what is masked, the answer is yes.
    pub(super) fn needs_restricted_role(&self) -> bool {
        let hides_all = |masks| restricted::hides_everything(masks, self.sensitive().list());
        self.state.database.restricted.is_some()
            && self.key.read_only
            && self.scope.masks.as_deref().map_or(true, hides_all)
    }

    /// Sets how the gate finds out whether `pg_cancel_backend` or `pg_terminate_backend` would stop a session.
    pub fn set_own_sessions(&mut self, own_sessions: OwnSessions) {
        self.connection.own_sessions = Some(own_sessions);
    }

    /// What `application_name` begins with in this session's connection; it stays there.
    pub fn set_label(&mut self, label: Option<LabelText>) {
        self.connection.label = label;
    }

    /// Whether the text to send has the label of this session in it: it is nobody else's then.
    pub(super) fn is_labelled(&self, facts: &StatementFacts) -> bool {
        self.connection.label.is_some()
            && facts.settings.contains(writ_model::label::APPLICATION_NAME)
    }
}
