//! Applies detected classifications and manual overrides.

use writ_model::config::ColumnClassification;
use writ_model::{ColumnRef, DatabaseKey};

use crate::persistent_map::PersistentMapExt;
use crate::state::ControlState;

pub(crate) fn apply_detected(
    state: &mut ControlState,
    database: &DatabaseKey,
    columns: &[ColumnClassification],
    continued: bool,
) {
    state.classifications.update(database, |known| known.set_detected(columns, continued));
}

pub(crate) fn apply_overridden(
    state: &mut ControlState,
    database: &DatabaseKey,
    classification: &ColumnClassification,
) {
    state.classifications.update(database, |known| {
        known.overrides.retain(|c| c.column != classification.column);
        known.overrides.push(classification.clone());
        known.overrides.sort_by(|a, b| a.column.cmp(&b.column));
    });
}

pub(crate) fn apply_reset(state: &mut ControlState, database: &DatabaseKey, column: &ColumnRef) {
    if let Some(known) = state.classifications.get_mut(database) {
        known.overrides.retain(|entry| entry.column != *column);
    }
}
