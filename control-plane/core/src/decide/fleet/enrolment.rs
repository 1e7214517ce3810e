//! Join tokens, node enrolment and certificate renewal.
//!
//! A node name is bound to the key that enrolled it. Enrolling a different key under that name
//! requires a join token issued to replace the node, and issuing one is a logged event (C6).

use writ_model::{DurationMs, EdgeId, EnvironmentName, Timestamp};

use crate::decide::confusable_names;
use crate::decide::databases::require_environment;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::require_node_caller;
use crate::types::actor::{ActorName, NodeKind};
use crate::types::fleet::{JoinToken, host_names};
use crate::types::hash::EventHash;
use crate::types::refusal::Refusal;

/// The maximum lifetime of a join token.
const JOIN_TOKEN_LIFETIME_MAX: DurationMs = DurationMs::from_seconds(7 * 24 * 60 * 60);

fn check_environment_for_node_kind(
    kind: NodeKind,
    environment: Option<&EnvironmentName>,
) -> Result<(), Refusal> {
    match (kind, environment) {
        (NodeKind::Edge, None) => {
            Err(Refusal::Invalid("an edge serves one environment; specify which".to_owned()))
        }
        (NodeKind::Lake, Some(_)) => {
            Err(Refusal::Invalid("a lake serves all environments; do not specify one".to_owned()))
        }
        _ => Ok(()),
    }
}

/// The parameters of a join token to be issued.
pub(super) struct JoinTokenParams<'a> {
    pub(crate) hash: EventHash,
    pub(crate) kind: NodeKind,
    pub(crate) environment: Option<&'a EnvironmentName>,
    pub(crate) expires_at: Timestamp,
    pub(crate) replaces: Option<&'a EdgeId>,
}

pub(super) fn issue_join_token(
    state: &ControlState,
    at: Timestamp,
    asked: &JoinTokenParams<'_>,
) -> Result<Vec<Event>, Refusal> {
    let JoinTokenParams { hash, kind, environment, expires_at, replaces } = *asked;
    check_environment_for_node_kind(kind, environment)?;
    if let Some(environment) = environment {
        require_environment(state, environment)?;
    }
    if expires_at > at.plus(JOIN_TOKEN_LIFETIME_MAX) {
        return Err(Refusal::Invalid("a join token is valid for at most 7 days".to_owned()));
    }
    if let Some(name) = replaces {
        check_replaceable(state, name, kind, environment)?;
    }
    let environment = environment.cloned();
    let replaces = replaces.cloned();
    Ok(vec![Event::JoinTokenIssued { hash, kind, environment, expires_at, replaces }])
}

/// Checks that the node to be replaced exists with this kind and environment. Otherwise the token
/// would only fail later, on the node.
fn check_replaceable(
    state: &ControlState,
    name: &EdgeId,
    kind: NodeKind,
    environment: Option<&EnvironmentName>,
) -> Result<(), Refusal> {
    let node = state.nodes.get(name).ok_or_else(|| unknown_node_refusal(name))?;
    if node.kind == kind && node.environment.as_ref() == environment {
        return Ok(());
    }
    let place = node.environment.as_ref().map(|e| format!(" --environment {e}"));
    let token = format!("{}{}", node.kind.as_str(), place.unwrap_or_default());
    Err(Refusal::Conflict(format!(
        "{name} is a different kind of node or is in another environment; to replace it, use `writ join-token {token} --replace {name}`"
    )))
}

pub(super) fn unknown_node_refusal(name: &EdgeId) -> Refusal {
    Refusal::NotFound { kind: "node", name: name.to_string(), list: "writ edges list" }
}

/// The parameters of a node that is enrolling.
pub(super) struct EnrolmentParams<'a> {
    pub(crate) name: &'a EdgeId,
    pub(crate) kind: NodeKind,
    pub(crate) environment: Option<&'a EnvironmentName>,
    pub(crate) host_names: &'a [String],
    pub(crate) certificate_expires_at: Timestamp,
    pub(crate) key: EventHash,
}

/// Enrols the node `new` in the fleet, and uses up the join token with the hash `token_hash`.
pub(super) fn enroll(
    state: &ControlState,
    at: Timestamp,
    token_hash: &EventHash,
    new: &EnrolmentParams<'_>,
) -> Result<Vec<Event>, Refusal> {
    let EnrolmentParams { name, kind, environment, host_names, certificate_expires_at, key } = *new;

    // A token is for one kind of node in one environment, and may be for one name only.
    let token = state.require_valid_join_token(token_hash, at)?;
    if token.kind != kind || token.environment.as_ref() != environment {
        return Err(Refusal::JoinToken("is for another kind of node or another environment"));
    }
    if token.replaces.as_ref().is_some_and(|replaced| replaced != name) {
        return Err(Refusal::JoinToken("was issued to replace a different node"));
    }

    let host_names = host_names::validate_and_canonicalize(host_names)?;
    check_name_ownership(state, name, &key, token)?;

    let replaces_edge = kind == NodeKind::Edge
        && state.nodes.get(name).is_some_and(|old| !old.is_bound_to_key(&key));
    let gap = replaces_edge.then(|| {
        format!("{name} was replaced, and had not confirmed that the lake has all of its records")
    });

    Ok(vec![
        Event::JoinTokenUsed { hash: *token_hash },
        Event::NodeEnrolled {
            name: name.clone(),
            kind,
            environment: environment.cloned(),
            host_names,
            certificate_expires_at,
            key,
            gap,
        },
    ])
}

pub(super) fn renew_node_certificate(
    state: &ControlState,
    actor: &ActorName,
    certificate_expires_at: Timestamp,
    key: EventHash,
) -> Result<Vec<Event>, Refusal> {
    let (name, node) = require_node_caller(state, actor)?;
    // C6: brief access to the certificate must not be enough to take over the name.
    if !node.is_bound_to_key(&key) {
        return Err(Refusal::Conflict(format!(
            "{name} is enrolled with another key; changing its key requires a join token: `writ join-token … --replace {name}`"
        )));
    }
    Ok(vec![Event::NodeRenewed { name: name.clone(), certificate_expires_at }])
}

/// Checks that a new node may use `name`. It must not resemble an existing node's name, or contain
/// a colon, which marks record sources outside the fleet.
fn check_new_node_name(state: &ControlState, name: &EdgeId) -> Result<(), Refusal> {
    let text = name.as_str();
    if text.contains(':') {
        return Err(Refusal::Invalid(format!(
            "node name {name} contains a colon, which is reserved for other record sources; remove it"
        )));
    }
    let known = || state.nodes.keys().map(EdgeId::as_str);
    if let Some(like) = known().find(|known| known.eq_ignore_ascii_case(text)) {
        return Err(Refusal::Conflict(format!(
            "{like} already exists; choose a name other than {name}"
        )));
    }
    confusable_names::check_not_confusable(text, known())
}

/// Checks that the node with the public key hash `key` may enrol under `name` with the join
/// `token`.
///
/// A node writes audit records under its name, so a token for a new node must not take over an
/// existing name (C6). A node may enrol again with its current key, but not with another kind or
/// environment.
fn check_name_ownership(
    state: &ControlState,
    name: &EdgeId,
    key: &EventHash,
    token: &JoinToken,
) -> Result<(), Refusal> {
    // If no node has the name now, a node that has left may still have used it.
    let Some(enrolled) = state.nodes.get(name) else {
        if was_name_in_other_environment(state, name, key, token.environment.as_ref()) {
            return Err(Refusal::Conflict(format!(
                "{name} was used by a machine in another environment, and its records still carry that name; choose another name"
            )));
        }
        return check_new_node_name(state, name);
    };

    if enrolled.kind != token.kind || enrolled.environment != token.environment {
        return Err(Refusal::Conflict(format!(
            "{name} is enrolled in another environment or as another kind of node; remove it with `writ edges remove {name}` first"
        )));
    }

    // Another key can take over the name only with a token that was issued as a replacement.
    if !enrolled.is_bound_to_key(key) && token.replaces.is_none() {
        return Err(Refusal::Conflict(format!(
            "{name} is enrolled with another key; choose another name or, if this machine replaces it, get a join token with `writ join-token … --replace {name}`"
        )));
    }
    Ok(())
}

/// Returns true if `name` belonged to a different key in a different environment. That node's
/// records are stored under the name, and a new holder could add to them (C6).
fn was_name_in_other_environment(
    state: &ControlState,
    name: &EdgeId,
    key: &EventHash,
    environment: Option<&EnvironmentName>,
) -> bool {
    let others =
        state.departed_nodes.values().filter(|gone| gone.name == *name && gone.key != *key);
    others.into_iter().any(|gone| gone.environment.as_ref() != environment)
}
