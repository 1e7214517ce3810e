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

pub(super) fn decide(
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
