//! The newest configuration and catalog, taken before each statement.

use std::sync::Arc;

use writ_decision::role_of;
use writ_model::Timestamp;

use super::acting::{database_gone, may_connect};
use super::state::DatabaseState;
use super::{PolicyGate, basis, period};

impl PolicyGate {
    /// See [`crate::Gate::refresh`].
    #[inline]
    pub(super) fn take_newest(&mut self, now: Timestamp) -> Result<(), String> {
        // Several messages come at the same time: what it decides has not changed.
        if now == self.now && self.stale.is_not() && self.current.is_newest(&self.state) {
            return Ok(());
        }
        self.now = now;
        let stale = self.staleness(now);
        let as_before = period(&self.state, now) == self.key.period && stale == self.stale;
        if as_before && self.current.is_newest(&self.state) {
            return Ok(());
        }
        let state = self.current.state().ok_or_else(|| database_gone().reason)?;
        let stale = stale.with(self.current.definitions(false));
        if as_before && !stale.is_unread() && self.goes_on_under(&state) {
            self.state = state;
            return Ok(());
        }
        let period = period(&state, now);
        // E5: a state of an older epoch than the one in use never comes back.
        if state.config.epoch >= self.state.config.epoch {
            self.state = state;
        }
        self.key.period = period;
        let usage = self.usage(now);
        let (actor, limits) =
            may_connect(&self.state, &self.key, now, usage).map_err(|denial| denial.reason)?;
        if limits.read_only && !self.key.read_only {
            return Err("this principal's sessions are read-only from now on".into());
        }
        if role_of(&self.state.database, &actor).map_err(|denial| denial.reason)? != self.acting {
            return Err("this principal acts as another role of the database from now on".into());
        }
        if actor != self.actor {
            self.key.chain = Arc::new(basis::of_chain(&actor));
            self.actor = actor;
            self.open_accounts(now);
        }
        *self.session_limits = limits;
        self.stale = stale;
        self.rescope(now);
        if !self.key.restricted && self.needs_restricted_role() {
            return Err("this principal's sessions use the restricted role from now on".into());
        }
        Ok(())
    }

    /// Whether a newer state changes nothing of what this session is decided on (E5).
    fn goes_on_under(&self, state: &DatabaseState) -> bool {
        state.config.epoch >= self.state.config.epoch
            && state.decides_as(&self.state)
            && state.config.actor(&self.key.principal).is_ok_and(|actor| actor == self.actor)
    }
}
