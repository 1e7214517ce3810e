//! Applies the events of service passwords.

use writ_model::PrincipalId;

use crate::event::{Event, EventEnvelope};
use crate::state::ControlState;
use crate::types::identity::password::{ServicePassword, ServicePasswords};

/// Applies a `PasswordSet` event.
pub(crate) fn apply_set(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::PasswordSet { id, number, salt, keys, environments } = &envelope.event else {
        return;
    };
    let mut list = state.passwords.get(id).map(|known| known.list.clone()).unwrap_or_default();
    list.push(ServicePassword {
        number: *number,
        set_at: envelope.at,
        keys: keys.clone(),
        environments: environments.clone(),
    });
    state.passwords.insert_mut(id.clone(), ServicePasswords { salt: *salt, last: *number, list });
}

/// Applies a `PasswordRemoved` event.
pub(crate) fn apply_removed(state: &mut ControlState, id: &PrincipalId, number: u32) {
    if let Some(known) = state.passwords.get_mut(id) {
        known.list.retain(|password| password.number != number);
    }
}
