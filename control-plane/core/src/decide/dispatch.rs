//! Passes a command to its feature. The commands of a batch take effect together, or not at all.

use super::chain::chain_events;
use super::identity::{self, principals};
use super::{
    approvals, cluster, databases, federation, fleet, monitoring, notifications, policy, reviews,
};
use crate::command::policy::PolicyCheck;
use crate::command::{Command, CommandContext, Submission};
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::require_system_caller;
use crate::types::refusal::Refusal;

/// Like [`super::decide`], without the check for a second administrator. A batch gets that check as
/// a whole.
pub(super) fn decide_without_admin_approval(
    state: &ControlState,
    submission: &Submission,
    check_policies: PolicyCheck<'_>,
) -> Result<Vec<Event>, Refusal> {
    let context = (&submission.actor, submission.at);
    match &submission.command {
        Command::Bootstrap { cluster, admin, token_key } => {
            require_system_caller(&submission.actor)?;
            principals::bootstrap(state, cluster, admin, token_key)
        }
        Command::Identity(command) => identity::decide(state, context, command),
        Command::Federation(command) => federation::decide(state, context, command),
        Command::Policy(command) => policy::decide(state, context, command, check_policies),
        Command::Databases(command) => databases::decide(state, context, command),
        Command::Fleet(command) => fleet::decide(state, context, command),
        // Only the vote is decided here, not the change that it approves.
        Command::Approvals(command) | Command::ApproveChange { vote: command, .. } => {
            approvals::decide(state, context, command)
        }
        Command::Cluster(command) => cluster::decide(state, context, command),
        Command::Notifications(command) => notifications::decide(state, context, command),
        Command::Monitoring(command) => monitoring::decide(state, context, command),
        Command::Review(command) => reviews::decide(state, context, command),
        Command::Slack(command) => notifications::slack::decide(state, context, command),
        Command::Batch(commands) => {
            match decide_commands_in_order(state, context, commands, check_policies) {
                Ok(events_by_command) => Ok(events_by_command.concat()),
                Err((_index, refusal)) => Err(refusal),
            }
        }
    }
}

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
