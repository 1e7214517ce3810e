//! Several commands that take effect together, or not at all.

use crate::command::{Command, Submission};
use crate::decide::{CommandContext, chain_events, decide_without_admin_approval};
use crate::event::Event;
use crate::policy::PolicyCheck;
use crate::refusal::Refusal;
use crate::state::ControlState;

/// Decides each command on the state that the previous ones leave, and returns the events of each.
/// An error has the index of the refused command.
pub fn decide_commands_in_order(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    commands: &[Command],
    check_policies: PolicyCheck<'_>,
) -> Result<Vec<Vec<Event>>, (usize, Refusal)> {
    let mut state = state.clone();
    let mut step = |command: &Command| {
        let submission = Submission { actor: actor.clone(), at, command: command.clone() };
        let events = decide_without_admin_approval(&state, &submission, check_policies)?;
        let applied = chain_events(&state, &submission, events.clone())
            .and_then(|sealed| sealed.iter().try_for_each(|envelope| state.apply(envelope)));
        applied.map(|()| events).map_err(|error| Refusal::Invalid(error.to_string()))
    };
    let numbered = commands.iter().enumerate();
    numbered.map(|(index, command)| step(command).map_err(|refusal| (index, refusal))).collect()
}
