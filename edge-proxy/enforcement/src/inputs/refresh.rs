//! Switches a gate to the latest configuration and catalog, and checks that its session may go on.

use std::sync::Arc;

use writ_model::config::ClassificationSource;
use writ_model::{ColumnRef, Tag, Timestamp};

use super::source::{EngineState, InputSource};
use super::staleness::Staleness;
use super::{SessionInputs, basis, cache_period};
use crate::authorization::{AuthorizationError, PolicyInputs};

/// The part of an engine that decides a session's statements. It gets [`RefreshInputs`] in return. No method has a default (C9).
pub trait EngineGate {
    /// The engine's view of a database.
    type State: EngineState;

    /// True if the connection is checked again as soon as the session's delegation has read a further tag. Otherwise, only
    /// statements are decided with that tag until another input changes.
    const REAUTHORIZES_ON_NEW_TAGS: bool;

    /// Returns the session's inputs.
    fn inputs(&self) -> &SessionInputs<Self::State>;
    /// Like [`Self::inputs`].
    fn inputs_mut(&mut self) -> &mut SessionInputs<Self::State>;
    /// Fails if the session cannot move from its current state to `next`.
    fn check_next_state(&self, next: &Self::State) -> Result<(), AuthorizationError>;
    /// Replaces the masks, the cached decisions and everything else that was derived from earlier inputs.
    fn reset_decisions(&mut self, now: Timestamp) -> Result<(), AuthorizationError>;
    /// Fails if the session's database login no longer suits its principal (E9).
    fn check_login(&self, now: Timestamp) -> Result<(), AuthorizationError>;
}

/// A gate whose inputs can be brought up to date. Every [`EngineGate`] is one, and tests use scripted gates.
pub trait RefreshInputs {
    /// Switches to the latest inputs. An error ends the session. Later calls fail too, while its cause remains.
    fn refresh_inputs(&mut self, now: Timestamp) -> Result<(), AuthorizationError>;
    /// See [`SessionInputs::counts_usage`].
    fn counts_usage(&self) -> bool;
    /// See [`SessionInputs::staleness`].
    fn staleness(&self) -> Staleness;
}

impl<G: EngineGate> RefreshInputs for G {
    #[inline]
    fn refresh_inputs(&mut self, now: Timestamp) -> Result<(), AuthorizationError> {
        refresh_gate(self, now).inspect_err(|_| self.inputs_mut().must_reauthorize = true)
    }

    #[inline]
    fn counts_usage(&self) -> bool {
        self.inputs().counts_usage()
    }

    #[inline]
    fn staleness(&self) -> Staleness {
        self.inputs().staleness
    }
}

#[inline]
fn refresh_gate<G: EngineGate>(gate: &mut G, now: Timestamp) -> Result<(), AuthorizationError> {
    let inputs = gate.inputs_mut();
    if inputs.authorization.client().delegated.is_some()
        && inputs.authorization.refresh_delegation_tags(now)?
    {
        if G::REAUTHORIZES_ON_NEW_TAGS {
            inputs.must_reauthorize = true;
        } else {
            inputs.note_change();
            gate.reset_decisions(now)?;
        }
    }

    let Some(change) = gate.inputs_mut().find_change(now)? else { return Ok(()) };
    gate.check_next_state(&change.state)?;

    // The new state is adopted even if the principal has lost its access, so the decisions must follow it.
    let reauthorized = gate.inputs_mut().apply_change(change, now);
    let reset = gate.reset_decisions(now);
    reauthorized.and(reset)?;

    gate.check_login(now)
}

/// Inputs under which the session's decisions may differ.
struct InputChange<S> {
    state: Arc<S>,
    staleness: Staleness,
}

impl<S: EngineState> SessionInputs<S> {
    /// Checks whether the session's cached policy decisions are still valid. Returns `None` if they
    /// are, or else the inputs to switch to. Fails if the database has been removed.
    ///
    /// Decisions depend on the state (configuration and catalog), on the time, and on staleness,
    /// which says whether either part of the state is too old to be trusted. A newer state that
    /// changes no decision is adopted here, as a side effect.
    #[inline]
    fn find_change(
        &mut self,
        now: Timestamp,
    ) -> Result<Option<InputChange<S>>, AuthorizationError> {
        let source = &*self.source;

        // Messages that arrive together have the same `now`, so the checks of time can be skipped.
        if now == self.refreshed_at
            && !self.must_reauthorize
            && self.staleness.is_fresh()
            && S::is_latest(&self.state, source)
        {
            return Ok(None);
        }

        // Time alone can change decisions: rules that read the time enter a new cache period, the
        // state becomes stale, or a group membership expires.
        self.refreshed_at = now;
        let PolicyInputs { config, policies, .. } = self.state.policy_inputs();
        let current_staleness = Staleness::at(now, config, source, self.authorization.client());
        let is_unchanged_by_time = !self.must_reauthorize
            && cache_period(policies, now) == self.period
            && current_staleness == self.staleness
            && !self.authorization.actor().has_expired_membership(now);
        if is_unchanged_by_time && S::is_latest(&self.state, source) {
            return Ok(None);
        }

        let next_state = S::latest(source).ok_or(AuthorizationError::DatabaseRemoved)?;

        // The configuration itself defines when it is stale. That rule must come from the newest
        // version (epoch), even if the session was idle when that arrived (E5).
        let next_config = next_state.policy_inputs().config;
        let newest_config = if next_config.epoch >= config.epoch { next_config } else { config };
        let next_staleness = Staleness::at(now, newest_config, source, self.authorization.client());
        let is_unchanged_by_time_and_staleness =
            is_unchanged_by_time && next_staleness == self.staleness;

        // If DDL has run since the catalog was read, the catalog needs a reload, which counts as a
        // change. Otherwise the new state is adopted silently if it changes no decision.
        let next_staleness = next_staleness.with_unread_ddl(source.has_unread_ddl());
        if is_unchanged_by_time_and_staleness
            && !next_staleness.needs_reload()
            && self.has_same_decisions_under(&next_state, now)
        {
            self.state = next_state;
            return Ok(None);
        }

        Ok(Some(InputChange { state: next_state, staleness: next_staleness }))
    }

    /// Returns true if `next` changes none of this session's decisions (E5).
    fn has_same_decisions_under(&self, next: &S, now: Timestamp) -> bool {
        let config = next.policy_inputs().config;
        config.epoch >= self.policy_inputs().config.epoch
            && next.keeps_decisions_of(&self.state)
            && self.authorization.has_same_actor(config, now)
    }

    /// Switches the session to a new configuration and catalog, and checks that it may stay
    /// connected under them. An error ends the session, but does not undo the switch.
    fn apply_change(
        &mut self,
        change: InputChange<S>,
        now: Timestamp,
    ) -> Result<(), AuthorizationError> {
        let InputChange { state, staleness } = change;
        let current = self.state.policy_inputs();
        let next = state.policy_inputs();

        // `has_access_changed` tells the engine that the user may now be allowed less or more than
        // before. That can follow from the time, from the policies, or from the sensitivity tags
        // that people have set on columns. Rules that read the time are reevaluated once per
        // period.
        let period = cache_period(next.policies, now);
        let may_change_with_time = period != self.period && next.policies.depends_on_time();
        self.has_access_changed |= may_change_with_time
            || next.config.policies != current.config.policies
            || next.config.flows_of(&next.database.name)
                != current.config.flows_of(&current.database.name)
            || !manual_classifications(next).eq(manual_classifications(current));

        // The epoch is the configuration's version. A session never goes back to an older one (E5).
        if next.config.epoch >= current.config.epoch {
            self.state = state;
        }
        self.period = period;

        // The actor is the principal with its delegation chain. Shared caches are keyed by its
        // digest.
        let has_actor_changed = self.authorization.reauthorize(self.state.policy_inputs(), now)?;
        if has_actor_changed {
            self.has_access_changed = true;
            self.chain_digest =
                Arc::new(basis::delegation_chain_digest(self.authorization.actor()));
        }

        self.staleness = staleness;
        self.must_reauthorize = false;
        // Raise the version of the inputs, which invalidates the decisions made under the old ones.
        self.note_change();
        Ok(())
    }
}

/// Returns the tags that people have set. Unlike the known columns, they do not follow a rename.
fn manual_classifications(
    inputs: PolicyInputs<'_>,
) -> impl Iterator<Item = (&ColumnRef, &Option<Tag>)> {
    let all = inputs.config.classifications.get(&inputs.database.name).into_iter().flatten();
    all.filter(|it| it.source == ClassificationSource::Override).map(|it| (&it.column, &it.tag))
}
