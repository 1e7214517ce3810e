//! Applies the events that matter to the two-administrator rule.

use writ_model::{PrincipalId, PrincipalKind};

use crate::state::ControlState;

/// Applies a `TwoAdministratorRuleSet` event.
pub(crate) fn apply_rule_set(state: &mut ControlState, enabled: bool) {
    state.user_history.rule.enabled = enabled;
}

/// Applies a `LoggedIn` event.
pub(crate) fn apply_logged_in(state: &mut ControlState, id: &PrincipalId) {
    if id.kind() == PrincipalKind::User {
        state.user_history.rule.signed_in.insert_mut(id.clone(), ());
    }
}
