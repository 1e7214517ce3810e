//! Applies the events of environments and databases.

pub(super) mod classifications;

use writ_model::DatabaseKey;
use writ_model::config::{Database, Environment};

use crate::state::ControlState;

pub(super) fn apply_environment_set(state: &mut ControlState, environment: &Environment) {
    state.environments.insert_mut(environment.name.clone(), environment.clone());
}

pub(super) fn apply_database_set(
    state: &mut ControlState,
    database: &Database,
    key: Option<&DatabaseKey>,
) {
    let key = key.cloned().unwrap_or_else(|| DatabaseKey::from_unique_name(&database.name));
    state.databases.insert_mut(key, database.clone());
}

pub(super) fn apply_database_removed(state: &mut ControlState, name: &DatabaseKey) {
    state.databases.remove_mut(name);
    state.classifications.remove_mut(name);
}
