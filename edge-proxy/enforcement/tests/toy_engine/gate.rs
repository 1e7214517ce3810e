//! The toy engine's gate. It has no catalog, masks or cache, so it only says where its configuration comes from.

use std::sync::{Arc, Mutex};

use writ_enforcement::usage::ledger::UsageLedger;
use writ_enforcement::{
    AuthorizationError, ConnectCache, EngineGate, EngineState, InputSource, PolicyInputs,
    SessionInputs,
};
use writ_model::Timestamp;
use writ_model::config::{Database, EdgeConfig};
use writ_policy::Policies;

pub(crate) struct ToyState {
    pub(crate) config: EdgeConfig,
    pub(crate) policies: Arc<Policies>,
    pub(crate) database: Database,
    pub(crate) connect_cache: ConnectCache,
}

/// Stands for the shell.
pub(crate) struct ToySource {
    pub(crate) state: Mutex<Arc<ToyState>>,
    pub(crate) last_contact_at: Timestamp,
    pub(crate) ledger: Arc<UsageLedger>,
}

impl InputSource for ToySource {
    fn last_contact_at(&self, _: Timestamp) -> Timestamp {
        self.last_contact_at
    }
    fn catalog_as_of(&self) -> Timestamp {
        Timestamp(i64::MAX)
    }
    fn has_unread_ddl(&self) -> bool {
        false
    }
    fn ledger(&self) -> Arc<UsageLedger> {
        Arc::clone(&self.ledger)
    }
}

impl EngineState for ToyState {
    type Source = ToySource;

    fn latest(source: &ToySource) -> Option<Arc<Self>> {
        Some(Arc::clone(&source.state.lock().expect("no panic")))
    }
    fn is_latest(state: &Arc<Self>, source: &ToySource) -> bool {
        Self::latest(source).is_some_and(|latest| Arc::ptr_eq(&latest, state))
    }
    fn policy_inputs(&self) -> PolicyInputs<'_> {
        let Self { config, policies, database, connect_cache } = self;
        PolicyInputs { config, policies, database, connect_cache }
    }
    fn keeps_decisions_of(&self, _: &Self) -> bool {
        false
    }
}

pub(crate) struct ToyGate(pub(crate) SessionInputs<ToyState>);

impl EngineGate for ToyGate {
    type State = ToyState;
    const REAUTHORIZES_ON_NEW_TAGS: bool = true;

    fn inputs(&self) -> &SessionInputs<ToyState> {
        &self.0
    }
    fn inputs_mut(&mut self) -> &mut SessionInputs<ToyState> {
        &mut self.0
    }
    fn check_next_state(&self, _: &ToyState) -> Result<(), AuthorizationError> {
        Ok(())
    }
    fn reset_decisions(&mut self, _: Timestamp) -> Result<(), AuthorizationError> {
        Ok(())
    }
    fn check_login(&self, _: Timestamp) -> Result<(), AuthorizationError> {
        Ok(())
    }
}
