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
    let level = events.iter().map(Event::min_format_level).max().unwrap_or(0);
    let allowed = match events.first() {
        Some(Event::LevelRaised { level, .. }) => *level,
        _ => state.log.level,
    };
    let mut events = events;
    if level > allowed {
        events.insert(0, level_raised_event(level));
    }

    let mut epoch = state.epoch;
    for event in &events {
        if let Event::EpochPassed { node_epoch, .. } = event {
            epoch = Epoch::max(epoch, *node_epoch);
        }
    }
    if events.iter().any(Event::changes_configuration) {
        epoch = Epoch(epoch.0.saturating_add(1));
    }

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
        let at = submission.at;
        let actor = actor.clone();
        let body = EventBody { seq, at, actor, epoch, event };
        let envelope = EventEnvelope::serialize_and_chain(&body, previous_hash)?;
        previous_hash = envelope.hash();
        sealed.push(envelope);
    }

    Ok(sealed)
}
