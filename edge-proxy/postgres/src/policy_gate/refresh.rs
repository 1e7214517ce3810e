//! Switches the gate to the latest configuration and catalog before each statement.

use std::sync::Arc;

use writ_model::Timestamp;
use writ_model::config::{ClassificationSource, ColumnClassification};

use super::connection::database_gone;
use super::state::DatabaseState;
use super::{PolicyGate, basis, period};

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
        self.state.policies.session_terms(
            &self.state.inputs().subject(self.actor()),
            &self.authorization.request_context(self.now),
        )
    }

    /// See [`crate::Gate::refresh`].
    #[inline]
    pub(super) fn take_newest(&mut self, now: Timestamp) -> Result<(), String> {
        if self.authorization.client().delegated.is_some()
            && self.authorization.renew_delegation(now)?
        {
            self.rescope(now);
        }
        // Fast path for messages that arrive together: nothing has changed.
        if now == self.now && self.stale.is_not() && self.current.is_newest(&self.state) {
            return Ok(());
        }
        self.now = now;
        let stale = self.staleness(now);
        let as_before = period(&self.state, now) == self.period
            && stale == self.stale
            && !self.actor().has_lost_access(now);
        if as_before && self.current.is_newest(&self.state) {
            return Ok(());
        }
        let state = self.current.state().ok_or_else(|| database_gone().reason)?;
        let stale = stale.with(self.current.definitions(false));
        if as_before && !stale.is_unread() && self.goes_on_under(&state) {
            self.state = state;
            return Ok(());
        }
        if let Some(change) = state.roles.change_since(&self.state.roles, self.login) {
            return Err(format!("the {} {change}", self.login.as_str()));
        }
        let period = period(&state, now);
        self.changes.has_access_changed |= (period != self.period
            && state.policies.looks_at_time())
            || state.config.policies != self.state.config.policies
            || !configured_overrides(&state).eq(configured_overrides(&self.state));
        // E5: never go back to an older epoch.
        if state.config.epoch >= self.state.config.epoch {
            self.state = state;
        }
        self.period = period;
        if self.authorization.renew(self.state.inputs(), now)? {
            self.changes.has_access_changed = true;
            self.chain = Arc::new(basis::of_chain(self.actor()));
        }
        self.stale = stale;
        self.rescope(now);
        let login = self.needed_login();
        if login != self.login {
            let login = login.as_str();
            return Err(format!(
                "this principal's access has changed, so its sessions now use the {login}"
            ));
        }
        Ok(())
    }

    /// Returns true if `state` changes none of this session's decision inputs (E5).
    fn goes_on_under(&self, state: &DatabaseState) -> bool {
        state.config.epoch >= self.state.config.epoch
            && state.decides_as(&self.state)
            && self.authorization.has_same_actor(&state.config, self.now)
    }
}
