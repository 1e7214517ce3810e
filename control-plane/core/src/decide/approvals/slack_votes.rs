//! Decides the votes that are cast in Slack.

use super::pending;
use super::votes::{ApprovingVote, decide_approve_vote, decide_deny_vote};
use crate::command::CommandContext;
use crate::command::approvals::SlackVote;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::actor::ActorName;
use crate::types::refusal::Refusal;

/// Handles a vote on the approval request `id` that was cast with a button in Slack, and returns
/// the events to log.
pub(super) fn decide(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    SlackVote { account, id, approve, reason, follow_up }: &SlackVote,
) -> Result<Vec<Event>, Refusal> {
    // The caller derived `actor` from the Slack account's link to a user. That link may have
    // changed since, so it is checked again.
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

    // Several database sessions can wait in one request, and a vote covers only those that the
    // voter saw. A Slack message can change just before the click, so this vote covers only one.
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
