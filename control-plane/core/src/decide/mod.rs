//! Decides a command against the state, yielding events or a refusal. Authorization is checked
//! here, so that no caller can omit it.

use writ_model::{EdgeId, Epoch, EventSeq, PrincipalId, Timestamp};

use crate::command::{Command, Submission};
use crate::envelope::{ChainError, EventBody, EventEnvelope};
use crate::event::{ActorName, Event, NodeKind};
use crate::fleet::FleetNode;
use crate::identity::principals;
use crate::policy::PolicyCheck;
use crate::refusal::Refusal;
use crate::state::ControlState;
use crate::{approvals, cluster, databases, federation, fleet, identity, notifications, policy};

/// The maximum length of free text in a command, such as a reason or a display name, in bytes.
pub const TEXT_BYTES_MAX: usize = 4_096;

/// The actor and the time of a command.
pub(crate) type CommandContext<'a> = (&'a ActorName, Timestamp);

/// Returns the events that a command causes. The list is empty if the command would change nothing.
pub fn decide(
    state: &ControlState,
    submission: &Submission,
    check_policies: PolicyCheck<'_>,
) -> Result<Vec<Event>, Refusal> {
    let events = decide_without_admin_approval(state, submission, check_policies)?;
    let mut events = crate::gate::enforce_approval(state, submission, events)?;
    if let Command::ApproveChange { change, .. } = &submission.command {
        events.extend(approvals::config_changes::decide_approved_change(
            state,
            submission.at,
            &events,
            change,
        )?);
    }
    events.extend(identity::administrator_rule::auto_enable_event(state, submission, &events));
    Ok(events)
}

/// Like [`decide`], without the check for a second administrator. A batch gets that check as a whole.
pub(crate) fn decide_without_admin_approval(
    state: &ControlState,
    submission: &Submission,
    check_policies: PolicyCheck<'_>,
) -> Result<Vec<Event>, Refusal> {
    let by = (&submission.actor, submission.at);
    match &submission.command {
        Command::Bootstrap { cluster, admin, token_key } => {
            require_system_caller(&submission.actor)?;
            principals::bootstrap(state, cluster, admin, token_key)
        }
        Command::Identity(command) => identity::decide(state, by, command),
        Command::Federation(command) => federation::decide(state, by, command),
        Command::Policy(command) => policy::decide(state, by, command, check_policies),
        Command::Databases(command) => databases::decide(state, by, command),
        Command::Fleet(command) => fleet::decide(state, by, command),
        Command::Approvals(command) | Command::ApproveChange { vote: command, .. } => {
            approvals::decide(state, by, command)
        }
        Command::Cluster(command) => cluster::decide(state, by, command),
        Command::Notifications(command) => notifications::decide(state, by, command),
        Command::Monitoring(command) => crate::monitoring::decide(state, by, command),
        Command::Review(command) => crate::reviews::decide(state, by, command),
        Command::Slack(command) => notifications::slack::decide(state, by, command),
        Command::Batch(commands) => {
            let decided =
                crate::batch::decide_commands_in_order(state, by, commands, check_policies);
            decided.map(|events| events.concat()).map_err(|(_, refusal)| refusal)
        }
    }
}

/// Returns the calling principal, or an error unless it is enabled and in one of `groups`.
pub(crate) fn require_group_member<'a>(
    state: &ControlState,
    actor: &'a ActorName,
    groups: &[&str],
) -> Result<&'a PrincipalId, Refusal> {
    let forbidden =
        || Refusal::Forbidden { actor: actor.to_string(), required: groups.join(" or ") };
    let ActorName::Principal(id) = actor else { return Err(forbidden()) };
    state.resolve_actor_chain(id)?;
    if state.is_member(id, groups) { Ok(id) } else { Err(forbidden()) }
}

/// Returns the calling node, or an error unless the caller is an enrolled node.
pub(crate) fn require_node_caller<'a, 's>(
    state: &'s ControlState,
    actor: &'a ActorName,
) -> Result<(&'a EdgeId, &'s FleetNode), Refusal> {
    let forbidden = || Refusal::Forbidden {
        actor: actor.to_string(),
        required: "the fleet; enrol this node again with `writ join-token`".to_owned(),
    };
    let ActorName::Node(name) = actor else { return Err(forbidden()) };
    let node = state.nodes.get(name).ok_or_else(forbidden)?;
    Ok((name, node))
}

/// Returns the calling edge, or an error unless the caller is an enrolled edge. A lake has no
/// authority over databases or their users.
pub(crate) fn require_edge_caller<'a, 's>(
    state: &'s ControlState,
    actor: &'a ActorName,
) -> Result<(&'a EdgeId, &'s FleetNode), Refusal> {
    let (name, node) = require_node_caller(state, actor)?;
    match node.kind {
        NodeKind::Edge => Ok((name, node)),
        NodeKind::Lake => {
            let required = "the fleet as an edge, and this node is a lake".to_owned();
            Err(Refusal::Forbidden { actor: actor.to_string(), required })
        }
    }
}

pub(crate) fn require_system_caller(actor: &ActorName) -> Result<(), Refusal> {
    if *actor == ActorName::System {
        return Ok(());
    }
    Err(Refusal::Forbidden { actor: actor.to_string(), required: "the control plane".to_owned() })
}

pub(crate) fn check_length(what: &str, text: &str) -> Result<(), Refusal> {
    if text.len() <= TEXT_BYTES_MAX {
        return Ok(());
    }
    Err(Refusal::Invalid(format!(
        "{what} has {} bytes; shorten it to at most {TEXT_BYTES_MAX}",
        text.len()
    )))
}

/// Returns the event that raises the log level and names this version as the minimum.
pub(crate) fn level_raised_event(level: u32) -> Event {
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
