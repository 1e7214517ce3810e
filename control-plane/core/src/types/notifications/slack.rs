//! The links between users and Slack accounts, and the messages that show requests.
//!
//! A link is a credential: it lets a Slack account vote as a user. It ends with the user's tokens, and after a fixed time.

use serde::{Deserialize, Serialize};
use writ_model::{ChannelName, Timestamp};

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
