//! Notification channels, and the alerts that only channels consume.
//!
//! Each channel has a cursor over the event log. The cursor is part of the replicated state, so a
//! new leader continues where the previous one stopped.

pub mod message;
pub mod slack;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use writ_model::{
    ChannelName, EdgeId, EnvironmentName, EventSeq, GroupName, PrincipalId, Timestamp,
};

use self::message::NotificationKind;
use crate::GROUP_ADMINS;
use crate::decide::{CommandContext, check_length, require_group_member, require_system_caller};
use crate::envelope::EventEnvelope;
use crate::event::Event;
use crate::persistent_map::PersistentMap;
use crate::refusal::Refusal;
use crate::state::ControlState;

/// The maximum number of channels.
pub const CHANNELS_MAX: usize = 100;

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
    /// The edges that are known to be silent.
    pub silent_edges: BTreeSet<EdgeId>,
    /// The time of each edge's latest logged gap, by the edge's clock.
    pub gaps: PersistentMap<EdgeId, Timestamp>,
    /// The Slack account of each user who has linked one.
    pub slack_links: PersistentMap<PrincipalId, slack::SlackLink>,
}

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

impl ControlState {
    /// Returns the channel with this name.
    pub fn channel(&self, name: &ChannelName) -> Result<&ChannelCursor, Refusal> {
        self.log.notifications.channels.get(name).ok_or_else(|| Refusal::NotFound {
            kind: "channel",
            name: name.to_string(),
            list: "writ channels list",
        })
    }
}

pub(crate) fn decide(
    state: &ControlState,
    (actor, _): CommandContext<'_>,
    command: &NotificationCommand,
) -> Result<Vec<Event>, Refusal> {
    use NotificationCommand as Command;
    match command {
        Command::AddChannel { .. } | Command::RemoveChannel { .. } => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
        }
        _ => require_system_caller(actor)?,
    }

    let NotificationState { silent_edges, gaps, .. } = &state.log.notifications;
    let event = match command.clone() {
        Command::AddChannel { channel, replace } => {
            check_channel(state, &channel, replace)?;
            let is_same = state.channel(&channel.name).is_ok_and(|it| it.channel == channel);
            (!is_same).then_some(Event::ChannelSet { channel })
        }
        Command::RemoveChannel { name } => {
            state.channel(&name)?;
            Some(Event::ChannelRemoved { name })
        }
        Command::AdvanceChannel { name, delivered } => (state.channel(&name)?.delivered
            < delivered)
            .then_some(Event::ChannelAdvanced { name, delivered }),
        Command::ReportSilence { edge } => {
            (!silent_edges.contains(&edge)).then_some(Event::EdgeFellSilent { name: edge })
        }
        Command::ReportRecovery { edge } => {
            silent_edges.contains(&edge).then_some(Event::EdgeRecovered { name: edge })
        }
        Command::ReportGap { edge, at } => {
            (gaps.get(&edge) != Some(&at)).then_some(Event::AuditGapReported { name: edge, at })
        }
    };

    Ok(event.into_iter().collect())
}

fn check_channel(state: &ControlState, channel: &Channel, replace: bool) -> Result<(), Refusal> {
    let Channel { name, destination, filter, .. } = channel;
    check_length("the destination", destination)?;

    let channels = &state.log.notifications.channels;
    if channels.contains_key(name) && !replace {
        return Err(Refusal::Conflict(format!(
            "channel {name} already exists; to change it, add --replace"
        )));
    }
    if !channels.contains_key(name) && channels.size() >= CHANNELS_MAX {
        return Err(Refusal::Conflict(format!(
            "the limit of {CHANNELS_MAX} channels is reached; remove one"
        )));
    }

    // A misspelt name would silently match nothing.
    if let Some(name) = filter.environments.iter().find(|it| !state.environments.contains_key(it)) {
        let name = name.to_string();
        return Err(Refusal::NotFound {
            kind: "environment",
            name,
            list: "writ environments list",
        });
    }
    if let Some(name) = filter.groups.iter().find(|it| !state.groups.contains(it)) {
        let name = name.to_string();
        return Err(Refusal::NotFound { kind: "group", name, list: "writ identities list" });
    }

    match filter.events.iter().find(|kind| !kind.has_approvers()) {
        Some(kind) if !filter.groups.is_empty() => Err(Refusal::Invalid(format!(
            "{kind} has no approver group; remove --group, or use another channel for it"
        ))),
        _ => Ok(()),
    }
}

pub(crate) fn evolve(state: &mut ControlState, envelope: &EventEnvelope) {
    let NotificationState { channels, silent_edges, gaps, .. } = &mut state.log.notifications;
    match envelope.event.clone() {
        Event::ChannelSet { channel } => {
            let delivered = channels.get(&channel.name).map_or(envelope.seq, |it| it.delivered);
            channels.insert_mut(channel.name.clone(), ChannelCursor { channel, delivered });
        }
        Event::ChannelRemoved { name } => _ = channels.remove_mut(&name),
        Event::ChannelAdvanced { name, delivered } => {
            if let Some(cursor) = channels.get_mut(&name) {
                cursor.delivered = delivered;
            }
        }
        Event::EdgeFellSilent { name } => _ = silent_edges.insert(name),
        Event::EdgeRecovered { name } => _ = silent_edges.remove(&name),
        Event::AuditGapReported { name, at } => gaps.insert_mut(name, at),
        _ => {}
    }
}

/// Forgets the alerts of a removed edge, so that a new edge with its name starts without them.
pub(crate) fn clear_edge_alerts(state: &mut ControlState, name: &EdgeId) {
    state.log.notifications.silent_edges.remove(name);
    state.log.notifications.gaps.remove_mut(name);
}
