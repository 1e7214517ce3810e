//! Switches the gate to the latest configuration and catalog before each statement.

use std::sync::Arc;

use writ_model::Timestamp;
use writ_model::config::{ClassificationSource, ColumnClassification};

use super::connection::database_removed_denial;
use super::state::DatabaseState;
use super::{PolicyGate, basis};
use crate::policy_gate::StatementEvaluator;

/// The maximum age of a cached decision if rules depend on time or recent usage, in microseconds.
const DECISION_CACHE_TTL_US: i64 = 10_000_000;

/// Returns the cache period that `now` falls in. If no rule depends on time, there is a single
/// endless period.
pub(super) fn decision_cache_period_number(state: &DatabaseState, now: Timestamp) -> i64 {
    let policies = &state.policies;
    // Row estimates change with the data.
    let passes = policies.depends_on_time()
        || policies.needs_usage_counters()
        || policies.needs_row_estimates();
    if passes { now.0.div_euclid(DECISION_CACHE_TTL_US) } else { 0 }
}

/// How the inputs to a session's decisions have changed.
#[derive(Default)]
pub(super) struct InputChanges {
    /// Increases with every change.
    pub(super) version: u64,
    /// See [`crate::Gate::take_access_change`].
    pub(super) has_access_changed: bool,
}

/// Returns the classifications that people have set. Unlike the known columns, they do not follow a rename.
fn manual_classifications(
    state: &super::DatabaseState,
) -> impl Iterator<Item = &ColumnClassification> {
    let all = state.config.classifications.get(&state.database.name).into_iter().flatten();
    all.filter(|it| it.source == ClassificationSource::Override)
}

impl PolicyGate {
    /// Returns the limits and the notices of a session that starts now.
    #[must_use]
    pub fn session_limits_and_notices(&self) -> writ_model::limits::SessionTerms {
        self.evaluator.state.policies.session_terms(
            &self.evaluator.state.policy_inputs().subject(self.evaluator.authorization.actor()),
            &self.evaluator.authorization.request_context(self.evaluator.now),
        )
    }

    /// See [`crate::Gate::refresh`].
    #[inline]
    pub(super) fn refresh_inputs(&mut self, now: Timestamp) -> Result<(), String> {
        if self.evaluator.authorization.client().delegated.is_some()
            && self
                .evaluator
                .authorization
                .refresh_delegation_tags(now)
                .map_err(|error| error.to_string())?
        {
            self.switch_decision_cache_scope(now);
        }

        // Fast path for messages that arrive together: nothing has changed.
        if now == self.evaluator.now
            && self.evaluator.stale.is_fresh()
            && self.source.is_newest(&self.evaluator.state)
        {
            return Ok(());
        }

        self.evaluator.now = now;
        let stale = self.staleness(now);
        let as_before = decision_cache_period_number(&self.evaluator.state, now)
            == self.evaluator.period
            && stale == self.evaluator.stale
            && !self.evaluator.authorization.actor().has_expired_membership(now);
        if as_before && self.source.is_newest(&self.evaluator.state) {
            return Ok(());
        }

        let state = self.source.state().ok_or_else(|| database_removed_denial().reason)?;
        let stale = stale.with_freshness(self.source.catalog_freshness(false));
        if as_before && !stale.needs_reload() && self.evaluator.has_same_decision_inputs(&state) {
            self.evaluator.state = state;
            return Ok(());
        }

        if let Some(change) =
            state.roles.session_ending_change(&self.evaluator.state.roles, self.evaluator.login)
        {
            return Err(format!("the {} {change}", self.evaluator.login.as_str()));
        }

        let period = decision_cache_period_number(&state, now);
        self.changes.has_access_changed |= (period != self.evaluator.period
            && state.policies.depends_on_time())
            || state.config.policies != self.evaluator.state.config.policies
            || !manual_classifications(&state).eq(manual_classifications(&self.evaluator.state));

        // E5: never go back to an older epoch.
        if state.config.epoch >= self.evaluator.state.config.epoch {
            self.evaluator.state = state;
        }
        self.evaluator.period = period;
        let inputs = self.evaluator.state.policy_inputs();
        let has_changed = self.evaluator.authorization.reauthorize(inputs, now);
        if has_changed.map_err(|error| error.to_string())? {
            self.changes.has_access_changed = true;
            self.evaluator.chain_digest =
                Arc::new(basis::delegation_chain_digest(self.evaluator.authorization.actor()));
        }

        self.evaluator.stale = stale;
        self.switch_decision_cache_scope(now);

        let login = self.evaluator.least_privileged_login();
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
    fn has_same_decision_inputs(&self, state: &DatabaseState) -> bool {
        state.config.epoch >= self.state.config.epoch
            && state.shares_cache_with(&self.state)
            && self.authorization.has_same_actor(&state.config, self.now)
    }
}
