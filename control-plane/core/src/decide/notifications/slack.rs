//! The links between users and Slack accounts, and the messages that show requests.
//!
//! A link is a credential: it lets a Slack account vote as a user. It ends with the user's tokens, and after a fixed time.

use serde::{Deserialize, Serialize};
use writ_model::{ApprovalId, ChannelName, DurationMs, PrincipalId, Timestamp};

use crate::approvals::approval::Approval;
use crate::approvals::eligibility::token_generation;
use crate::decide::{CommandContext, check_length, require_system_caller};
use crate::envelope::EventEnvelope;
use crate::event::{ActorName, Event};
use crate::identity::holders::ASSUMED_SESSION_LIFETIME;
use crate::refusal::Refusal;
use crate::state::ControlState;

/// How long a link works after its user's latest single sign-on. Without SCIM, only a login shows that the user's groups still apply.
const SINGLE_SIGN_ON_LIFETIME: DurationMs = DurationMs::from_seconds(7 * 24 * 60 * 60);
/// How long any other link works. Whoever held the login that made it is remembered for as long.
const LOGIN_KEY_LIFETIME: DurationMs = ASSUMED_SESSION_LIFETIME;

/// An account in a Slack workspace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SlackAccount {
    /// The workspace's id with the server that reported it, such as `slack.com/T0123`. Another server cannot speak for it.
    pub workspace: String,
    /// The user's id, such as `U0123`.
    pub user: String,
}

/// A user's link to a Slack account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlackLink {
    /// The account.
    pub account: SlackAccount,
    /// The time from which the account cannot vote.
    pub expires_at: Timestamp,
    /// True if the link was made after a single sign-on. Each further one then renews it.
    pub single_sign_on: bool,
}

/// The message in which one channel shows a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SlackMessage {
    /// Writ's channel.
    pub channel: ChannelName,
    /// The workspace, as in [`SlackAccount`].
    pub workspace: String,
    /// The id of the Slack channel.
    pub conversation: String,
    /// Slack's id of the message in that channel.
    pub ts: String,
}

/// A command about Slack.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SlackCommand {
    /// Links the caller to an account. `generation` is the caller's token generation when the one-time code was issued.
    LinkSlackAccount { account: SlackAccount, generation: u32, single_sign_on: bool },
    /// Ends the caller's link.
    UnlinkSlackAccount,
    /// Records a posted message, so that any leader can update it. Only the system may submit this.
    RecordSlackMessage { approval: ApprovalId, message: SlackMessage },
}

impl ControlState {
    /// Returns a user's link, which may have expired.
    #[must_use]
    pub fn slack_link(&self, user: &PrincipalId) -> Option<&SlackLink> {
        self.log.notifications.slack_links.get(user)
    }

    /// Returns the user that is linked to `account`, with the link, which may have expired.
    #[must_use]
    pub fn find_slack_link(&self, account: &SlackAccount) -> Option<(&PrincipalId, &SlackLink)> {
        self.log.notifications.slack_links.iter().find(|(_, it)| it.account == *account)
    }

    /// Returns the user as whom `account` may vote at `at`.
    pub fn slack_voter(
        &self,
        account: &SlackAccount,
        at: Timestamp,
    ) -> Result<&PrincipalId, Refusal> {
        let problem = match self.find_slack_link(account) {
            Some((user, link)) if at < link.expires_at => return Ok(user),
            Some((_, link)) if link.single_sign_on => {
                "you have not signed in to Writ for a week; sign in to the console, and click again"
            }
            Some(_) => "the link of your Slack account has expired; get a new code in the console",
            None => "your Slack account is not linked to a user of Writ; get a code in the console",
        };
        Err(Refusal::Conflict(problem.to_owned()))
    }

    /// Returns the request that a message shows.
    #[must_use]
    pub fn find_approval_of_slack_message(
        &self,
        workspace: &str,
        conversation: &str,
        ts: &str,
    ) -> Option<&Approval> {
        let is_same = |it: &SlackMessage| {
            (&*it.workspace, &*it.conversation, &*it.ts) == (workspace, conversation, ts)
        };
        self.approvals.values().find(|it| it.slack_messages.iter().any(is_same))
    }
}

pub(crate) fn decide(
    state: &ControlState,
    (actor, _): CommandContext<'_>,
    command: &SlackCommand,
) -> Result<Vec<Event>, Refusal> {
    let user = || match actor {
        ActorName::Principal(id) if state.is_individual_human(id) => {
            state.resolve_actor_chain(id)?;
            Ok(id.clone())
        }
        _ => Err(Refusal::Invalid(
            "only a person can link a Slack account; log in under your own name".to_owned(),
        )),
    };

    let event = match command.clone() {
        SlackCommand::LinkSlackAccount { account, generation, single_sign_on } => {
            let id = user()?;
            [&account.workspace, &account.user]
                .into_iter()
                .try_for_each(|it| check_length("an id", it))?;
            if generation != token_generation(state, &id) {
                return Err(Refusal::Conflict(
                    "the login that got this code has ended; get a new code".to_owned(),
                ));
            }
            if let Some((other, _)) =
                state.find_slack_link(&account).filter(|(other, _)| **other != id)
            {
                return Err(Refusal::Conflict(format!(
                    "your Slack account is linked to {other}; run `/writ unlink` first"
                )));
            }

            Some(Event::SlackAccountLinked { id, account, single_sign_on })
        }
        SlackCommand::UnlinkSlackAccount => {
            let id = user()?;
            state.slack_link(&id).is_some().then_some(Event::SlackAccountUnlinked { id })
        }
        SlackCommand::RecordSlackMessage { approval, message } => {
            require_system_caller(actor)?;
            [&message.workspace, &message.conversation, &message.ts]
                .into_iter()
                .try_for_each(|it| check_length("an id", it))?;
            state
                .approvals
                .contains_key(&approval)
                .then_some(Event::SlackMessagePosted { approval, message })
        }
    };

    Ok(event.into_iter().collect())
}

/// Applies the events of Slack, and the effects that other events have on links.
pub(crate) fn evolve(state: &mut ControlState, envelope: &EventEnvelope) {
    use crate::federation::trust::Trust;
    let links = &mut state.log.notifications.slack_links;
    let at = envelope.at;

    match &envelope.event {
        Event::SlackAccountLinked { id, account, single_sign_on } => {
            let expires_at =
                at.plus(if *single_sign_on { SINGLE_SIGN_ON_LIFETIME } else { LOGIN_KEY_LIFETIME });
            links.insert_mut(
                id.clone(),
                SlackLink { account: account.clone(), expires_at, single_sign_on: *single_sign_on },
            );
        }
        Event::LoggedIn { id, .. } => {
            if let Some(link) = links.get_mut(id).filter(|it| it.single_sign_on) {
                link.expires_at = at.plus(SINGLE_SIGN_ON_LIFETIME);
            }
        }
        Event::SlackAccountUnlinked { id }
        | Event::PrincipalDisabled { id }
        | Event::TokensEnded { id } => _ = links.remove_mut(id),
        // This replaces every other way to act as the user.
        Event::TrustAdded { trust } => {
            if let Trust::Link { user, .. } = &**trust {
                links.remove_mut(user);
            }
        }
        Event::SlackMessagePosted { approval, message } => {
            if let Some(approval) = state.approvals.get_mut(approval) {
                approval.slack_messages.push(message.clone());
            }
        }
        _ => {}
    }
}
