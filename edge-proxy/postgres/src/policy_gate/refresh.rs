//! Switches the gate to the latest configuration and catalog before each statement.

use std::sync::Arc;

use writ_model::Timestamp;
use writ_model::config::{ClassificationSource, ColumnClassification};

use super::connection::database_gone;
use super::state::DatabaseState;
use super::{PolicyGate, basis, period};
use crate::policy_gate::StatementEvaluator;

/// How the inputs to a session's decisions have changed.
#[derive(Default)]
pub(super) struct InputChanges {
    /// Increases with every change.
    pub(super) stamp: u64,
    /// See [`crate::Gate::take_access_change`].
    pub(super) has_access_changed: bool,
}

/// Returns the classifications that people have set. Unlike the known columns, they do not follow a rename.
fn configured_overrides(
    state: &super::DatabaseState,
) -> impl Iterator<Item = &ColumnClassification> {
    let all = state.config.classifications.get(&state.database.name).into_iter().flatten();
    all.filter(|it| it.source == ClassificationSource::Override)
}

impl PolicyGate {
    /// Returns the limits and the notices of a session that starts now.
    #[must_use]
    pub fn session_terms(&self) -> writ_model::limits::SessionTerms {
        self.evaluator.state.policies.session_terms(
            &self.evaluator.state.inputs().subject(self.evaluator.authorization.actor()),
            &self.evaluator.authorization.request_context(self.evaluator.now),
        )
    }

    /// See [`crate::Gate::refresh`].
    #[inline]
    pub(super) fn take_newest(&mut self, now: Timestamp) -> Result<(), String> {
        if self.evaluator.authorization.client().delegated.is_some()
            && self.evaluator.authorization.renew_delegation(now)?
        {
            self.rescope(now);
        }
        // Fast path for messages that arrive together: nothing has changed.
        if now == self.evaluator.now
            && self.evaluator.stale.is_not()
            && self.current.is_newest(&self.evaluator.state)
        {
            return Ok(());
        }
        self.evaluator.now = now;
        let stale = self.staleness(now);
        let as_before = period(&self.evaluator.state, now) == self.evaluator.period
            && stale == self.evaluator.stale
            && !self.evaluator.authorization.actor().has_lost_access(now);
        if as_before && self.current.is_newest(&self.evaluator.state) {
            return Ok(());
        }
        let state = self.current.state().ok_or_else(|| database_gone().reason)?;
        let stale = stale.with(self.current.definitions(false));
        if as_before && !stale.is_unread() && self.evaluator.goes_on_under(&state) {
            self.evaluator.state = state;
            return Ok(());
        }
        if let Some(change) =
            state.roles.session_ending_change(&self.evaluator.state.roles, self.evaluator.login)
        {
            return Err(format!("the {} {change}", self.evaluator.login.as_str()));
        }
        let period = period(&state, now);
        self.changes.has_access_changed |= (period != self.evaluator.period
            && state.policies.depends_on_time())
            || state.config.policies != self.evaluator.state.config.policies
            || !configured_overrides(&state).eq(configured_overrides(&self.evaluator.state));
        // E5: never go back to an older epoch.
        if state.config.epoch >= self.evaluator.state.config.epoch {
            self.evaluator.state = state;
        }
        self.evaluator.period = period;
        if self.evaluator.authorization.renew(self.evaluator.state.inputs(), now)? {
            self.changes.has_access_changed = true;
            self.evaluator.chain = Arc::new(basis::of_chain(self.evaluator.authorization.actor()));
        }
        self.evaluator.stale = stale;
        self.rescope(now);
        let login = self.evaluator.needed_login();
        if login != self.evaluator.login {
            let login = login.as_str();
            return Err(format!(
                "this principal's access has changed, so its sessions now use the {login}"
            ));
        }
        Ok(())
    }
}

impl StatementEvaluator {
    /// Returns true if `state` changes none of this session's decision inputs (E5).
    fn goes_on_under(&self, state: &DatabaseState) -> bool {
        state.config.epoch >= self.state.config.epoch
            && state.decides_as(&self.state)
            && self.authorization.has_same_actor(&state.config, self.now)
    }
}
