//! The commands for notification channels and Slack accounts.

use writ_model::{ApprovalId, ChannelName, EdgeId, EventSeq, Timestamp};

use crate::types::notifications::Channel;
use crate::types::notifications::slack::{SlackAccount, SlackMessage};

/// A command that acts on channels or raises an alert. Only the system may submit the last four.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum NotificationCommand {
    /// Adds a channel. With `replace`, an existing channel gets these settings and keeps its cursor.
    AddChannel {
        channel: Channel,
        replace: bool,
    },
    RemoveChannel {
        name: ChannelName,
    },
    AdvanceChannel {
        name: ChannelName,
        delivered: EventSeq,
    },
    ReportSilence {
        edge: EdgeId,
    },
    ReportRecovery {
        edge: EdgeId,
    },
    ReportGap {
        edge: EdgeId,
        at: Timestamp,
    },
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
