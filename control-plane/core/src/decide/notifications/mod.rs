//! Decides the commands for notification channels.

pub(super) mod slack;

use crate::GROUP_ADMINS;
use crate::command::CommandContext;
use crate::command::notifications::NotificationCommand;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::{require_group_member, require_system_caller};
use crate::types::notifications::{Channel, NotificationState};
use crate::types::refusal::Refusal;
use crate::types::text::check_length;

/// The maximum number of channels.
const CHANNELS_MAX: usize = 100;

/// Returns the events of a command that configures a notification channel or reports on channels
/// and edges.
pub(super) fn decide(
    state: &ControlState,
    (actor, _): CommandContext<'_>,
    command: &NotificationCommand,
) -> Result<Vec<Event>, Refusal> {
    use NotificationCommand as Command;

    // Administrators configure the channels. Only the system sends reports.
    match command {
        Command::AddChannel { .. } | Command::RemoveChannel { .. } => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
        }
        _ => require_system_caller(actor)?,
    }

    // A command causes an event only if it changes the state, so it is safe to repeat.
    let NotificationState { silent_edges, gaps, .. } = &state.log.notifications;
    let mut events = Vec::new();
    match command.clone() {
        Command::AddChannel { channel, replace } => {
            check_channel(state, &channel, replace)?;
            let is_same = state.channel(&channel.name).is_ok_and(|old| old.channel == channel);
            if !is_same {
                events.push(Event::ChannelSet { channel });
            }
        }
        Command::RemoveChannel { name } => {
            state.channel(&name)?;
            events.push(Event::ChannelRemoved { name });
        }
        Command::AdvanceChannel { name, delivered } => {
            let channel = state.channel(&name)?;
            if channel.delivered < delivered {
                events.push(Event::ChannelAdvanced { name, delivered });
            }
        }
        Command::ReportSilence { edge } => {
            if !silent_edges.contains_key(&edge) {
                events.push(Event::EdgeFellSilent { name: edge });
            }
        }
        Command::ReportRecovery { edge } => {
            if silent_edges.contains_key(&edge) {
                events.push(Event::EdgeRecovered { name: edge });
            }
        }
        Command::ReportGap { edge, at } => {
            if gaps.get(&edge) != Some(&at) {
                events.push(Event::AuditGapReported { name: edge, at });
            }
        }
    }

    Ok(events)
}

/// Checks that `channel` can be added. With `replace`, it may replace a channel of the same name.
fn check_channel(state: &ControlState, channel: &Channel, replace: bool) -> Result<(), Refusal> {
    let Channel { name, destination, filter, .. } = channel;
    check_length("the destination", destination)?;

    let channels = &state.log.notifications.channels;
    let exists = channels.contains_key(name);
    if exists && !replace {
        return Err(Refusal::Conflict(format!(
            "channel {name} already exists; to change it, add --replace"
        )));
    }
    if !exists && channels.size() >= CHANNELS_MAX {
        return Err(Refusal::Conflict(format!(
            "the limit of {CHANNELS_MAX} channels is reached; remove one"
        )));
    }

    // A misspelt name would silently match nothing.
    for environment in filter.environments.iter() {
        if !state.environments.contains_key(environment) {
            return Err(Refusal::NotFound {
                kind: "environment",
                name: environment.to_string(),
                list: "writ environments list",
            });
        }
    }
    for group in filter.groups.iter() {
        if !state.groups.contains(group) {
            return Err(Refusal::NotFound {
                kind: "group",
                name: group.to_string(),
                list: "writ identities list",
            });
        }
    }

    // A filter on groups selects by approver group, so every kind of event must have approvers.
    if !filter.groups.is_empty()
        && let Some(kind) = filter.events.iter().find(|kind| !kind.has_approvers())
    {
        return Err(Refusal::Invalid(format!(
            "{kind} has no approver group; remove --group, or use another channel for it"
        )));
    }
    Ok(())
}
