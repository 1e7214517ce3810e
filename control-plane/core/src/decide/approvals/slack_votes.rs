//! Decides the votes that are cast in Slack.

use super::pending;
use super::votes::{ApprovingVote, decide_approve_vote, decide_deny_vote};
use crate::command::CommandContext;
use crate::command::approvals::SlackVote;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::actor::ActorName;
use crate::types::refusal::Refusal;

/// Decides a vote that was cast with a button in Slack.
pub(super) fn decide(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    SlackVote { account, id, approve, reason, follow_up }: &SlackVote,
) -> Result<Vec<Event>, Refusal> {
    // The Slack account must still be linked to the user who was chosen as the actor.
    let voter = state.slack_voter(account, at)?;
    if *actor != ActorName::Principal(voter.clone()) {
        return Err(Refusal::Conflict(
            "the link of your Slack account has just changed; try again".to_owned(),
        ));
    }

    // Any request can be denied in Slack, but only some can be approved there.
    if !approve {
        return decide_deny_vote(state, (actor, at), id, reason, Some(account));
    }

    let approval = pending::find_approval(state, id)?;
    if let Some(obstacle) = approval.request.slack_approval_obstacle() {
        return Err(Refusal::Conflict(format!(
            "{id} cannot be approved in Slack, because {obstacle}; use the console"
        )));
    }

    // A message can change just before the click, so its button covers only one session.
    let vote = ApprovingVote {
        id,
        reason,
        sessions: Some(1),
        follow_up,
        authenticated_at: None,
        slack: Some(account),
    };
    decide_approve_vote(state, actor, at, &vote)
}
