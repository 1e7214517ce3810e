//! Decides the links between users and Slack accounts, and records the messages that show requests.

use crate::command::CommandContext;
use crate::command::notifications::SlackCommand;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::approvals::eligibility::token_generation;
use crate::state::callers::require_system_caller;
use crate::types::actor::ActorName;
use crate::types::refusal::Refusal;
use crate::types::text::check_length;

/// Returns the events of a command that links or unlinks the caller's Slack account, or records a
/// message that was posted to Slack.
pub(crate) fn decide(
    state: &ControlState,
    (actor, _): CommandContext<'_>,
    command: &SlackCommand,
) -> Result<Vec<Event>, Refusal> {
    let require_person = || match actor {
        ActorName::Principal(id) if state.is_individual_human(id) => {
            state.resolve_actor_chain(id)?;
            Ok(id.clone())
        }
        _ => Err(Refusal::Invalid(
            "only a person can link a Slack account; log in under your own name".to_owned(),
        )),
    };

    match command.clone() {
        SlackCommand::LinkSlackAccount { account, generation, single_sign_on } => {
            let id = require_person()?;
            check_length("an id", &account.workspace)?;
            check_length("an id", &account.user)?;

            // The generation changes when the caller's tokens are revoked, which also invalidates
            // the one-time code.
            if generation != token_generation(state, &id) {
                return Err(Refusal::Conflict(
                    "the login that got this code has ended; get a new code".to_owned(),
                ));
            }

            // A Slack account can be linked to only one principal.
            if let Some((other, _)) = state.find_slack_link(&account)
                && *other != id
            {
                return Err(Refusal::Conflict(format!(
                    "your Slack account is linked to {other}; run `/writ unlink` first"
                )));
            }

            Ok(vec![Event::SlackAccountLinked { id, account, single_sign_on }])
        }
        SlackCommand::UnlinkSlackAccount => {
            let id = require_person()?;
            if state.slack_link(&id).is_none() {
                return Ok(Vec::new());
            }
            Ok(vec![Event::SlackAccountUnlinked { id }])
        }
        SlackCommand::RecordSlackMessage { approval, message } => {
            require_system_caller(actor)?;
            check_length("an id", &message.workspace)?;
            check_length("an id", &message.conversation)?;
            check_length("an id", &message.ts)?;

            // A message is recorded only while its approval request is still in the state.
            if !state.approvals.contains_key(&approval) {
                return Ok(Vec::new());
            }
            Ok(vec![Event::SlackMessagePosted { approval, message }])
        }
    }
}
