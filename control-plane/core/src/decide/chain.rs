//! Numbers a command's events, gives them their epoch, and links them into the hash chain (C1).

use writ_model::{Epoch, EventSeq};

use crate::command::Submission;
use crate::event::{ChainError, Event, EventBody, EventEnvelope};
use crate::state::ControlState;
use crate::types::actor::ActorName;

/// Returns the event that raises the log level and names this version as the minimum.
pub(super) fn level_raised_event(level: u32) -> Event {
    Event::LevelRaised { level, required_version: env!("CARGO_PKG_VERSION").to_owned() }
}

/// Numbers `events` and chains them to the end of `state`'s log.
///
/// If any event changes the edge configuration, all of them get one new epoch (E5: one command, one
/// epoch). If any needs a higher log level, a `LevelRaised` event is inserted first.
pub fn chain_events(
    state: &ControlState,
    submission: &Submission,
    events: Vec<Event>,
) -> Result<Vec<EventEnvelope>, ChainError> {
    // A command that raises the level explicitly does so in its first event.
    let required_level = events.iter().map(Event::min_format_level).max().unwrap_or(0);
    let allowed_level = match events.first() {
        Some(Event::LevelRaised { level, .. }) => *level,
        _ => state.log.level,
    };
    let mut events = events;
    if required_level > allowed_level {
        events.insert(0, level_raised_event(required_level));
    }

    // After a restore, a node may hold a higher epoch than the log. The new epoch must exceed it.
    let mut epoch = state.epoch;
    for event in &events {
        if let Event::EpochPassed { node_epoch, .. } = event {
            epoch = Epoch::max(epoch, *node_epoch);
        }
    }
    if events.iter().any(Event::changes_configuration) {
        epoch = Epoch(epoch.0.saturating_add(1));
    }

    // Each event gets the next sequence number, and is chained to the hash of the previous one.
    let mut seq = state.last;
    let mut previous_hash = state.last_hash;
    let mut sealed = Vec::with_capacity(events.len());
    let mut actor = submission.actor.clone();
    for event in events {
        // The vote is the approver's, but the change that follows it is its author's.
        if let Event::ApprovalUsed { id, .. } = &event
            && let Some(change) = state.approvals.get(id)
            && change.request.config().is_some()
        {
            actor = ActorName::Principal(change.request.principal.clone());
        }

        seq = EventSeq(seq.0.saturating_add(1));
        let body = EventBody { seq, at: submission.at, actor: actor.clone(), epoch, event };
        let envelope = EventEnvelope::serialize_and_chain(&body, previous_hash)?;
        previous_hash = envelope.hash();
        sealed.push(envelope);
    }

    Ok(sealed)
}
