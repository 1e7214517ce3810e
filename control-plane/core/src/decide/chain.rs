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
    let raised = (level > allowed).then(|| level_raised_event(level));
    let events: Vec<Event> = raised.into_iter().chain(events).collect();

    let changes = events.iter().any(Event::changes_configuration);
    let passed = events.iter().filter_map(|event| match event {
        Event::EpochPassed { node_epoch, .. } => Some(*node_epoch),
        _ => None,
    });
    let before = passed.fold(state.epoch, Epoch::max);
    let epoch = Epoch(before.0.saturating_add(u64::from(changes)));

    let mut seq = state.last;
    let mut previous_hash = state.last_hash;
    let mut sealed = Vec::with_capacity(events.len());
    let mut actor = submission.actor.clone();
    for event in events {
        // The vote is the approver's, but the change that follows it is its author's.
        if let Event::ApprovalUsed { id, .. } = &event
            && let Some(change) = state.approvals.get(id).filter(|it| it.request.config().is_some())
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
