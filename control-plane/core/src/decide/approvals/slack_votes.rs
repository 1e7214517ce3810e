//! Decides which requests may be approved in Slack, and the votes that are cast there.

use writ_model::ApprovalId;
use writ_model::approval::{HIDDEN_VALUES_NOTE, OMITTED_SETTINGS_NOTE};
use writ_model::text::is_invisible_char;

use super::approval::ApprovalRequest;
use super::votes::{ApprovingVote, decide_approve_vote, decide_deny_vote};
use crate::decide::CommandContext;
use crate::event::{ActorName, Event};
use crate::notifications::slack::SlackAccount;
use crate::refusal::Refusal;
use crate::state::ControlState;

/// The most characters of SQL and bind values that a message shows. Slack's limit for one text is 3,000.
const SHOWN_CHARS_MAX: usize = 2_000;
/// The most lines of SQL and bind values that a message shows, so that no part is far from the buttons.
const SHOWN_LINES_MAX: usize = 30;

/// A click on Approve or Deny.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlackVote {
    /// The account that clicked.
    pub account: SlackAccount,
    /// The request that the message shows.
    pub id: ApprovalId,
    /// True for Approve.
    pub approve: bool,
    /// The text in the message's field for a reason.
    pub reason: String,
    /// A fresh id for the request to which further waiting sessions move.
    pub follow_up: ApprovalId,
}

impl ApprovalRequest {
    /// Returns the reason why the request cannot be approved in Slack, or `None` if it can.
    ///
    /// A message has the request's SQL only if this is `None`.
    #[must_use]
    pub fn slack_approval_obstacle(&self) -> Option<&'static str> {
        match self.access() {
            _ if self.step_up => Some("its rule requires a fresh login"),
            _ if self.config().is_some() || self.is_for_observe_mode() => {
                Some("it changes the configuration")
            }
            _ if self.deployment().is_some() => Some("it gives a migration the owner's access"),
            _ if self.template().is_some() => Some("it adds a template"),
            Some(access) if access.emergency => Some("a review needs the requester's activity"),
            Some(_) => None,
            None if !self.approve_in_slack => Some("its rules do not allow its SQL in Slack"),
            None => self.slack_display_obstacle(),
        }
    }

    fn slack_display_obstacle(&self) -> Option<&'static str> {
        let text = format!("{}\n{}", self.statement_text, self.bind_summary).replace("\r\n", "\n");
        if text.chars().count() > SHOWN_CHARS_MAX || text.lines().count() > SHOWN_LINES_MAX {
            return Some("its SQL is too long to show in Slack");
        }
        if [HIDDEN_VALUES_NOTE, OMITTED_SETTINGS_NOTE].iter().any(|it| text.contains(it)) {
            return Some("some of its values or settings are not shown");
        }
        text.contains(is_invisible_char)
            .then_some("its SQL has characters that Slack would not show")
    }
}

pub(super) fn decide(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    SlackVote { account, id, approve, reason, follow_up }: &SlackVote,
) -> Result<Vec<Event>, Refusal> {
    if *actor != ActorName::Principal(state.slack_voter(account, at)?.clone()) {
        return Err(Refusal::Conflict(
            "the link of your Slack account has just changed; try again".to_owned(),
        ));
    }

    if !approve {
        return decide_deny_vote(state, (actor, at), id, reason, Some(account));
    }

    if let Some(obstacle) =
        super::decide::find_approval(state, id)?.request.slack_approval_obstacle()
    {
        return Err(Refusal::Conflict(format!(
            "{id} cannot be approved in Slack, because {obstacle}; use the console"
        )));
    }

    // A message can change under the pointer, so its button never covers more than one session.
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
