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

/// Turns the `events` of one command into entries of the hash-chained event log, following the last
/// entry in `state`.
///
/// An epoch is a version of the configuration that edges (proxies) receive. If any event changes
/// that configuration, all of them get the same new epoch (E5). If any needs a newer log format, a
/// `LevelRaised` event is inserted first.
pub fn chain_events(
    state: &ControlState,
    submission: &Submission,
    events: Vec<Event>,
) -> Result<Vec<EventEnvelope>, ChainError> {
    let events = raise_level_if_needed(state, events);
    let epoch = epoch_after_events(state, &events);

    // Each event gets the next sequence number, and is chained to the hash of the previous one.
    let mut seq = state.last;
    let mut previous_hash = state.last_hash;
    let mut envelopes = Vec::with_capacity(events.len());
    let mut actor = submission.actor.clone();
    for event in events {
        // A configuration change that needs approval is applied in the same command as its final
        // vote. `ApprovalUsed` separates the two parts: the events before it are the voter's, and
        // from it on they are logged under the name of the change's author.
        if let Event::ApprovalUsed { id, .. } = &event
            && let Some(approval) = state.approvals.get(id)
            && approval.request.config().is_some()
        {
            actor = ActorName::Principal(approval.request.principal.clone());
        }

        seq = EventSeq(seq.0.saturating_add(1));
        let body = EventBody { seq, at: submission.at, actor: actor.clone(), epoch, event };
        let envelope = EventEnvelope::serialize_and_chain(&body, previous_hash)?;
        previous_hash = envelope.hash();
        envelopes.push(envelope);
    }

    Ok(envelopes)
}

/// Returns `events`, preceded by a `LevelRaised` event if any of them needs a higher log level.
fn raise_level_if_needed(state: &ControlState, mut events: Vec<Event>) -> Vec<Event> {
    let required_level = events.iter().map(Event::min_format_level).max().unwrap_or(0);
    // A command that raises the level explicitly does so in its first event.
    let allowed_level = match events.first() {
        Some(Event::LevelRaised { level, .. }) => *level,
        _ => state.log.level,
    };
    if required_level > allowed_level {
        events.insert(0, level_raised_event(required_level));
    }
    events
}

/// Returns the epoch under which the `events` of one command are logged.
fn epoch_after_events(state: &ControlState, events: &[Event]) -> Epoch {
    // After a restore, a node may hold a higher epoch than the log. The new epoch must exceed it.
    let mut epoch = state.epoch;
    for event in events {
        if let Event::EpochPassed { node_epoch, .. } = event {
            epoch = Epoch::max(epoch, *node_epoch);
        }
    }
    if events.iter().any(Event::changes_configuration) {
        epoch = Epoch(epoch.0.saturating_add(1));
    }
    epoch
}
