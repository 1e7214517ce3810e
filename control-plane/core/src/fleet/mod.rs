//! Edges and lakes: which there are, by which keys, and what operators do to them.

use serde::{Deserialize, Serialize};
use writ_model::config::EdgeConfig;
use writ_model::{DurationMs, EdgeId, EnvironmentName, EventSeq, Timestamp};

use crate::GROUP_ADMINS;
use crate::decide::{By, needs, needs_edge, needs_node, needs_system, short};
use crate::envelope::EventEnvelope;
use crate::event::{ActorName, Event, EventHash, NodeKind};
use crate::refusal::Refusal;
use crate::restored::{self, Held};
use crate::state::State;

pub mod departure;
pub mod enrolment;
pub mod host_names;
pub mod known;
pub mod operations;

use enrolment::{Asked, Newcomer};
use operations::SessionToEnd;

/// A join token that is out; only its hash is known.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// What it lets in.
    pub kind: NodeKind,
    /// Where to; `None` for a lake.
    pub environment: Option<EnvironmentName>,
    /// Until when.
    pub expires_at: Timestamp,
    /// The one node that it is for, which may come with another key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<EdgeId>,
    /// Who gave it; `None`: before that was kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<ActorName>,
}

/// An enrolled edge or lake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// What it is.
    pub kind: NodeKind,
    /// Which environment it serves; `None` for a lake.
    pub environment: Option<EnvironmentName>,
    /// Names and addresses in its certificate.
    pub host_names: Vec<String>,
    /// When its newest certificate ends.
    pub certificate_expires_at: Timestamp,
    /// The SHA-256 of the public key that the name is bound to; `None`: it enrolled before names had keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<EventHash>,
    /// Whether the lake has other records under its name than it has itself.
    #[serde(default)]
    pub diverged: bool,
    /// Why it takes no new sessions; `None`: it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<NodeDrain>,
}

/// An edge's drain, until it is resumed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDrain {
    /// Who said so.
    pub by: ActorName,
    /// When its sessions end that have not ended by themselves.
    pub deadline: Timestamp,
    /// Why; empty where nobody said.
    pub reason: String,
}

/// What can be asked about nodes.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// `replaces`: the one node that it is for, which may come with another key.
    IssueJoinToken {
        hash: EventHash,
        kind: NodeKind,
        environment: Option<EnvironmentName>,
        expires_at: Timestamp,
        replaces: Option<EdgeId>,
    },
    /// `key`: the SHA-256 of the public key that asks, here and below; that it is the caller's is proven already.
    Enroll {
        token_hash: EventHash,
        name: EdgeId,
        kind: NodeKind,
        environment: Option<EnvironmentName>,
        host_names: Vec<String>,
        certificate_expires_at: Timestamp,
        key: EventHash,
    },
    RenewNode {
        certificate_expires_at: Timestamp,
        key: EventHash,
    },
    RemoveNode {
        name: EdgeId,
    },
    /// The caller proved to hold an epoch that was signed here, and that the log may not have. `known`: all of what was signed.
    PassEpoch {
        held: Held,
        known: Option<Box<EdgeConfig>>,
    },
    /// The log was restored from a copy, without all that came after it; only the system.
    GoOnFromCopy,
    /// The lake has other records under the node's name than the node has.
    ReportDivergence {
        reason: String,
    },
    /// The lake has other events under the control plane's own name `source` than this log; only the system.
    ReportLogDiverged {
        source: EdgeId,
        reason: String,
    },
    /// Ends a session.
    KillSession {
        target: SessionToEnd,
        reason: String,
    },
    /// Makes an edge take no new sessions; those that it has then end.
    DrainEdge {
        name: EdgeId,
        deadline: DurationMs,
        reason: String,
    },
    /// Makes it take sessions again.
    ResumeEdge {
        name: EdgeId,
    },
}

pub(crate) fn decide(
    state: &State,
    (actor, at): By<'_>,
    command: &Command,
) -> Result<Vec<Event>, Refusal> {
    let administers = || needs(state, actor, &[GROUP_ADMINS]).map(drop);
    match command {
        Command::IssueJoinToken { hash, kind, environment, expires_at, replaces } => {
            // An edge can forge records and approval requests, so only a person may let one in.
            crate::identity::administrators::in_person(state, actor, at)?;
            let (hash, kind, expires_at) = (*hash, *kind, *expires_at);
            let (environment, replaces) = (environment.as_ref(), replaces.as_ref());
            let asked = Asked { hash, kind, environment, expires_at, replaces };
            enrolment::issue_join_token(state, at, &asked)
        }
        Command::Enroll {
            token_hash,
            name,
            kind,
            environment,
            host_names,
            certificate_expires_at,
            key,
        } => {
            let (environment, key) = (environment.as_ref(), *key);
            let (kind, certificate_expires_at) = (*kind, *certificate_expires_at);
            let new = Newcomer { name, kind, environment, host_names, certificate_expires_at, key };
            enrolment::enroll(state, at, token_hash, &new)
        }
        Command::RenewNode { certificate_expires_at, key } => {
            enrolment::renew(state, actor, *certificate_expires_at, *key)
        }
        Command::RemoveNode { name } => {
            administers()?;
            if !state.nodes.contains_key(name) {
                return Err(enrolment::unknown(name));
            }
            Ok(vec![Event::NodeRemoved { name: name.clone() }])
        }
        Command::PassEpoch { held, known } => {
            needs_node(state, actor)?;
            Ok(pass_epoch(state, at, *held, known.as_deref()))
        }
        Command::GoOnFromCopy => {
            needs_system(actor)?;
            let given = restored::given_ends(state);
            Ok([Event::LogRestored {}].into_iter().chain(given).collect())
        }
        Command::ReportDivergence { reason } => report_divergence(state, actor, reason),
        Command::ReportLogDiverged { source, reason } => {
            needs_system(actor)?;
            // Once for each: it is found again whenever the lake is connected to.
            if state.log.diverged.as_ref() == Some(reason) {
                return Ok(Vec::new());
            }
            Ok(vec![Event::RecordsDiverged { name: source.clone(), reason: reason.clone() }])
        }
        Command::KillSession { target, reason } => operations::kill(state, actor, target, reason),
        Command::DrainEdge { name, deadline, reason } => {
            administers()?;
            operations::drain(state, at, name, *deadline, reason)
        }
        Command::ResumeEdge { name } => {
            administers()?;
            operations::resume(state, name)
        }
    }
}

/// The next epoch is behind what a node holds, and what ended by what it knows ends here.
fn pass_epoch(state: &State, at: Timestamp, held: Held, known: Option<&EdgeConfig>) -> Vec<Event> {
    if !restored::is_news(state, at, held) {
        return Vec::new();
    }
    let event = Some(held.event.unwrap_or_default());
    let mut events = vec![Event::EpochPassed { held: held.epoch, event }];
    // Somebody copied the log back by hand, and nobody noticed until now.
    if restored::lately(state, at).is_none() {
        events.extend(restored::given_ends(state));
    }
    events.extend(known.into_iter().flat_map(|known| known::taken_away(state, at, known)));
    events
}

fn report_divergence(
    state: &State,
    actor: &ActorName,
    reason: &str,
) -> Result<Vec<Event>, Refusal> {
    let (name, node) = needs_edge(state, actor)?;
    short("the reason", reason)?;
    // Once is enough: what is in the lake does not get better by itself.
    if node.diverged {
        return Ok(Vec::new());
    }
    Ok(vec![Event::RecordsDiverged { name: name.clone(), reason: reason.to_owned() }])
}

pub(crate) fn join_token_issued(state: &mut State, envelope: &EventEnvelope) {
    let Event::JoinTokenIssued { hash, kind, environment, expires_at, replaces } = &envelope.event
    else {
        return;
    };
    state.join_tokens.retain(|_, token| token.expires_at > envelope.at);
    let token = JoinToken {
        kind: *kind,
        environment: environment.clone(),
        expires_at: *expires_at,
        replaces: replaces.clone(),
        by: Some(envelope.actor.clone()),
    };
    state.join_tokens.insert(*hash, token);
}

pub(crate) fn enrolled(state: &mut State, envelope: &EventEnvelope) {
    let Event::NodeEnrolled { name, kind, environment, host_names, certificate_expires_at, key } =
        &envelope.event
    else {
        return;
    };
    departure::note(state, envelope.seq, name, *key);
    let node = Node {
        kind: *kind,
        environment: environment.clone(),
        host_names: host_names.clone(),
        certificate_expires_at: *certificate_expires_at,
        key: *key,
        diverged: false,
        // One that lost its disk is as drained as it was.
        drain: state.nodes.get(name).and_then(|known| known.drain.clone()),
    };
    state.nodes.insert(name.clone(), node);
}

pub(crate) fn renewed(state: &mut State, envelope: &EventEnvelope) {
    let Event::NodeRenewed { name, certificate_expires_at, key } = &envelope.event else { return };
    // Builds up to 0.1 let a renewal bring another key.
    if key.is_some() {
        departure::note(state, envelope.seq, name, *key);
    }
    if let Some(node) = state.nodes.get_mut(name) {
        node.certificate_expires_at = *certificate_expires_at;
        node.key = key.or(node.key);
    }
}

pub(crate) fn removed(state: &mut State, event: EventSeq, name: &EdgeId) {
    departure::note(state, event, name, None);
    state.nodes.remove(name);
}

pub(crate) fn diverged(state: &mut State, actor: &ActorName, name: &EdgeId, reason: &str) {
    if *actor == ActorName::System {
        state.log.diverged = Some(reason.to_owned());
    } else if let Some(node) = state.nodes.get_mut(name) {
        node.diverged = true;
    }
}

pub(crate) fn drained(state: &mut State, envelope: &EventEnvelope) {
    let Event::EdgeDrained { name, deadline, reason } = &envelope.event else { return };
    let by = envelope.actor.clone();
    if let Some(node) = state.nodes.get_mut(name) {
        node.drain = Some(NodeDrain { by, deadline: *deadline, reason: reason.clone() });
    }
}

pub(crate) fn resumed(state: &mut State, name: &EdgeId) {
    if let Some(node) = state.nodes.get_mut(name) {
        node.drain = None;
    }
}
