//! Applies the events of notification channels, and the alerts that only channels consume.

pub(super) mod slack;

use writ_model::EdgeId;

use crate::event::{Event, EventEnvelope};
use crate::state::ControlState;
use crate::types::notifications::{ChannelCursor, NotificationState};

pub(super) fn evolve(state: &mut ControlState, envelope: &EventEnvelope) {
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
        Event::EdgeFellSilent { name } => _ = silent_edges.insert(name, envelope.at),
        Event::EdgeRecovered { name } => _ = silent_edges.remove(&name),
        Event::AuditGapReported { name, at } => gaps.insert_mut(name, at),
        _ => {}
    }
}

/// Forgets the alerts of a removed edge, so that a new edge with its name starts without them.
pub(super) fn clear_edge_alerts(state: &mut ControlState, name: &EdgeId) {
    state.log.notifications.silent_edges.remove(name);
    state.log.notifications.gaps.remove_mut(name);
}
