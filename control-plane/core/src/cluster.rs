//! The control plane's own nodes: who may join them, and which there were. A number is given once: a node that comes back without its log
//! must not vote as the one that it was.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use writ_model::{DurationMs, Timestamp};

use crate::GROUP_ADMINS;
use crate::decide::{By, level_raised, needs, needs_system};
use crate::envelope::EventEnvelope;
use crate::event::{Event, EventHash, LEVEL};
use crate::refusal::Refusal;
use crate::state::State;
use crate::table::Table;

/// The longest time in which a node may join.
pub const INVITATION_VALID_MAX: DurationMs = DurationMs::from_seconds(24 * 60 * 60);
/// The longest address of a node, in bytes: a name of 253 letters and a port.
const ADDRESS_BYTES_MAX: usize = 260;

/// What can be asked about the control plane's nodes.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Only the system: a node gets all keys, so it takes who has them.
    InviteNode {
        hash: EventHash,
        expires_at: Timestamp,
    },
    /// `above`: the highest number that the replicated log knows.
    JoinNode {
        hash: EventHash,
        address: String,
        above: u64,
    },
    RemoveNode {
        id: u64,
    },
    /// From now on the log may hold all that this version knows, and no earlier one starts on it.
    FinalizeUpgrade,
}

/// Who keeps the log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlNodes {
    /// The last number that was given; 0: only the first node's, which is not from here.
    pub last: u64,
    /// Join tokens that are out, by their hashes, with their ends.
    pub invitations: Table<EventHash, Timestamp>,
    /// Those that are out for good.
    pub removed: BTreeSet<u64>,
}

impl ControlNodes {
    /// Whether this number was given to a node that has not been shut out.
    #[must_use]
    pub fn is_admitted(&self, id: u64) -> bool {
        (1..=self.last).contains(&id) && !self.removed.contains(&id)
    }

    /// Whether the control plane never had another node than its first.
    #[must_use]
    pub fn is_untouched(&self) -> bool {
        self.last == 0 && self.invitations.is_empty() && self.removed.is_empty()
    }
}

pub(crate) fn decide(
    state: &State,
    (actor, at): By<'_>,
    command: &Command,
) -> Result<Vec<Event>, Refusal> {
    let nodes = &state.log.nodes;
    match command {
        Command::InviteNode { hash, expires_at } => {
            needs_system(actor)?;
            if *expires_at > at.plus(INVITATION_VALID_MAX) {
                return Err(Refusal::Invalid("a node has at most 24 hours to join".to_owned()));
            }
            // Several nodes begin with all that their version has. After that it takes an administrator.
            let raised = raised(state).filter(|_| nodes.is_untouched());
            let invited = Event::ControlNodeInvited { hash: *hash, expires_at: *expires_at };
            Ok(raised.into_iter().chain([invited]).collect())
        }
        Command::JoinNode { hash, address, above } => {
            needs_system(actor)?;
            let ends = nodes.invitations.get(hash);
            let ends = ends.ok_or(Refusal::JoinToken("is not known or was used already"))?;
            if *ends <= at {
                return Err(Refusal::JoinToken("has expired"));
            }
            let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
            if port.is_none() || address.len() > ADDRESS_BYTES_MAX {
                return Err(Refusal::Invalid(format!("`{address}` is no address: host:port")));
            }
            let id = nodes.last.max(*above).saturating_add(1);
            Ok(vec![Event::ControlNodeJoined { hash: *hash, id, address: address.clone() }])
        }
        Command::RemoveNode { id } => {
            needs(state, actor, &[GROUP_ADMINS])?;
            let is_news = !nodes.removed.contains(id);
            Ok(is_news.then_some(Event::ControlNodeRemoved { id: *id }).into_iter().collect())
        }
        Command::FinalizeUpgrade => {
            needs(state, actor, &[GROUP_ADMINS])?;
            Ok(raised(state).into_iter().collect())
        }
    }
}

fn raised(state: &State) -> Option<Event> {
    (state.log.level < LEVEL).then(|| level_raised(LEVEL))
}

pub(crate) fn invited(state: &mut State, envelope: &EventEnvelope) {
    let Event::ControlNodeInvited { hash, expires_at } = &envelope.event else { return };
    let invitations = &mut state.log.nodes.invitations;
    invitations.retain(|_, ends| *ends > envelope.at);
    invitations.insert(*hash, *expires_at);
}

pub(crate) fn joined(state: &mut State, hash: &EventHash, id: u64) {
    state.log.nodes.invitations.remove(hash);
    state.log.nodes.last = state.log.nodes.last.max(id);
}
