//! Notification channels, and the alerts that only channels consume.
//!
//! Each channel has a cursor over the event log. The cursor is part of the replicated state, so a
//! new leader continues where the previous one stopped.

pub mod slack;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use writ_model::{
    ChannelName, EdgeId, EnvironmentName, EventSeq, GroupName, PrincipalId, Timestamp,
};

use crate::persistent_map::PersistentMap;

const KIND_NAMES: [(NotificationKind, &str); 12] = [
    (NotificationKind::AlertRaised, "alert.raised"),
    (NotificationKind::AlertClosed, "alert.closed"),
    (NotificationKind::ReviewStarted, "review.started"),
    (NotificationKind::EmergencyAccess, "access.emergency"),
    (NotificationKind::ConfirmationRequested, "confirmation.requested"),
    (NotificationKind::ApprovalRequested, "approval.requested"),
    (NotificationKind::ApprovalDecided, "approval.decided"),
    (NotificationKind::ApprovalExpired, "approval.expired"),
    (NotificationKind::ApprovalCancelled, "approval.cancelled"),
    (NotificationKind::EdgeSilent, "edge.silent"),
    (NotificationKind::EdgeRecovered, "edge.recovered"),
    (NotificationKind::AuditGap, "audit.gap"),
];

/// The protocol of a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChannelKind {
    /// A signed HTTP request, as in the Standard Webhooks specification.
    Webhook,
    /// A Slack incoming webhook.
    Slack,
    /// A Slack app in Socket Mode, whose messages have buttons.
    SlackApp,
    /// E-mail over SMTP.
    Email,
    /// A Microsoft Teams workflow.
    Teams,
    /// A PagerDuty service.
    Pagerduty,
}

impl ChannelKind {
    /// Returns the name used in the CLI.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Webhook => "webhook",
            Self::Slack => "slack",
            Self::SlackApp => "slack_app",
            Self::Email => "email",
            Self::Teams => "teams",
            Self::Pagerduty => "pagerduty",
        }
    }
}

/// The messages that a channel receives. An empty set matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChannelFilter {
    /// The environments.
    pub environments: BTreeSet<EnvironmentName>,
    /// The approver groups. A channel with groups receives only messages about approvals and access reviews.
    pub groups: BTreeSet<GroupName>,
    /// The kinds of message.
    pub events: BTreeSet<NotificationKind>,
}

/// The settings of a channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Channel {
    /// The channel's name.
    pub name: ChannelName,
    /// The protocol.
    pub kind: ChannelKind,
    /// The host or the recipients, for display.
    pub destination: String,
    /// The address and the credentials, encrypted by the control plane.
    pub sealed_target: String,
    /// True if the target may have a private or loopback address.
    pub allow_private: bool,
    /// The messages that the channel receives.
    pub filter: ChannelFilter,
}

/// A channel and its position in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelCursor {
    /// The channel's settings.
    pub channel: Channel,
    /// The last event that needs no further delivery.
    pub delivered: EventSeq,
}

/// The channels, and the state that keeps an alert from being raised twice.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationState {
    /// The channels.
    pub channels: PersistentMap<ChannelName, ChannelCursor>,
    /// The edges that are known to be silent, with the time at which that was noticed.
    pub silent_edges: BTreeMap<EdgeId, Timestamp>,
    /// The time of each edge's latest logged gap, by the edge's clock.
    pub gaps: PersistentMap<EdgeId, Timestamp>,
    /// The Slack account of each user who has linked one.
    pub slack_links: PersistentMap<PrincipalId, slack::SlackLink>,
}

/// The kind of a notification. Its text form is the webhook's `type`.
#[allow(missing_docs)] // `KINDS` has the names
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NotificationKind {
    ApprovalRequested,
    ApprovalDecided,
    ApprovalExpired,
    ApprovalCancelled,
    EdgeSilent,
    EdgeRecovered,
    AuditGap,
    ChannelTest,
    ConfirmationRequested,
    EmergencyAccess,
    /// No filter can select or exclude this kind.
    AdministratorRule,
    AlertRaised,
    AlertClosed,
    ReviewStarted,
}

impl NotificationKind {
    pub(crate) fn is_about_alert(self) -> bool {
        matches!(self, Self::AlertRaised | Self::AlertClosed)
    }

    pub(crate) fn has_approvers(self) -> bool {
        matches!(
            self,
            Self::EmergencyAccess
                | Self::ReviewStarted
                | Self::ConfirmationRequested
                | Self::ApprovalRequested
                | Self::ApprovalDecided
                | Self::ApprovalExpired
                | Self::ApprovalCancelled
        )
    }
}

impl fmt::Display for NotificationKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let known = KIND_NAMES.iter().find(|(kind, _)| kind == self);
        let other = if *self == Self::AdministratorRule {
            "two_administrators.changed"
        } else {
            "channel.test"
        };
        f.write_str(known.map_or(other, |(_, name)| name))
    }
}

impl FromStr for NotificationKind {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let known = KIND_NAMES.iter().find(|(_, name)| *name == text).map(|(kind, _)| *kind);
        let names = KIND_NAMES.map(|(_, name)| name).join(", ");
        known.ok_or_else(|| format!("unknown event `{text}`; the events are {names}"))
    }
}
