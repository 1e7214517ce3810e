//! Looks up channels, Slack accounts and Slack messages.

use writ_model::{ChannelName, PrincipalId, Timestamp};

use super::ControlState;
use crate::types::approvals::Approval;
use crate::types::notifications::ChannelCursor;
use crate::types::notifications::slack::{SlackAccount, SlackLink, SlackMessage};
use crate::types::refusal::Refusal;

impl ControlState {
    /// Returns the channel with this name.
    pub fn channel(&self, name: &ChannelName) -> Result<&ChannelCursor, Refusal> {
        self.log.notifications.channels.get(name).ok_or_else(|| Refusal::NotFound {
            kind: "channel",
            name: name.to_string(),
            list: "writ channels list",
        })
    }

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
