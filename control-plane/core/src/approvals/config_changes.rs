//! Configuration changes that need a second administrator (C7).
//!
//! Such a command is refused until a request for it is approved. Its author then runs it again, once. The
//! command is thus always decided on the current state, and a secret in it never waits in the log.

use serde::{Deserialize, Serialize};
use writ_model::config::PolicyFile;
use writ_model::{ApprovalId, BindingDigest, PrincipalId, PrincipalKind, Timestamp};

use super::access::{NO_EDGE, administrators_terms, name, statementless_request};
use super::approval::{Approval, ApprovalRequest, ApprovalStatus};
use super::decide::has_room;
use super::loosening;
use super::summary::list_first;
use super::validation::check_request;
use crate::decide::CommandContext;
use crate::event::{ActorName, Event, EventHash};
use crate::refusal::Refusal;
use crate::state::ControlState;

/// The rule that such requests name.
const RULE: &str = "two-administrators";

/// A configuration change, as its approvers see it. This is part of the log format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigChange {
    /// The effects that need approval, such as "add user:dana to dba".
    pub actions: Vec<String>,
    /// The proposed policy set, if the change replaces the one in force.
    pub policies: Option<Vec<PolicyFile>>,
    /// The difference between these two sets, as a unified diff.
    pub diff: String,
    /// The output of `writ policy plan`. The requester supplies it, and nothing verifies it.
    pub plan: String,
}

/// A change that was refused for lack of an approval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnapprovedChange {
    /// The change, still without a diff and a plan.
    pub change: ConfigChange,
    /// The digest of its author and its effects.
    pub digest: BindingDigest,
}

impl ControlState {
    /// Returns the unexpired request for the change with this digest that waits for votes.
    #[must_use]
    pub fn pending_change(&self, digest: BindingDigest, at: Timestamp) -> Option<&Approval> {
        self.open_changes(at)
            .find(|it| it.request.binding_digest == digest && it.status == ApprovalStatus::Pending)
    }

    fn open_changes(&self, at: Timestamp) -> impl Iterator<Item = &Approval> {
        self.approvals.values().filter(move |it| {
            it.request.config.is_some() && it.status.can_expire() && at < it.expires_at
        })
    }
}

/// Returns the change that `events` make, if it needs a second administrator.
#[must_use]
pub fn needing_approval(
    state: &ControlState,
    (actor, at): (&ActorName, Timestamp),
    events: &[Event],
) -> Option<UnapprovedChange> {
    let ActorName::Principal(author) = actor else { return None };
    if events.is_empty() || !state.has_two_administrators(author, at) {
        return None;
    }
    let effects = Some(loosening::of(state, at, events)).filter(|it| !it.is_empty())?;
    let digest =
        BindingDigest(EventHash::of(serde_json::json!([author, effects]).to_string().as_bytes()).0);
    let policies = events.iter().rev().find_map(|event| match event {
        Event::PoliciesApplied { files } => Some(files.clone()),
        _ => None,
    });
    let actions = effects.into_iter().map(|it| it.action).collect();
    Some(UnapprovedChange {
        change: ConfigChange { actions, policies, ..ConfigChange::default() },
        digest,
    })
}

/// Returns `events`, with the use of their approval if they need one. Fails if they have none.
pub(crate) fn admit(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    events: Vec<Event>,
) -> Result<Vec<Event>, Refusal> {
    let Some(needed) = needing_approval(state, (actor, at), &events) else { return Ok(events) };
    let covers = |it: &&Approval| {
        it.request.binding_digest == needed.digest
            && it.status == ApprovalStatus::Granted
            && state.open_step(&it.request, &state.standing_approvers(it, at)).is_none()
    };
    let Some(Approval { id, .. }) = state.open_changes(at).find(covers) else {
        return Err(Refusal::NeedsApproval(Box::new(needed)));
    };
    let used = Event::ApprovalUsed {
        id: id.clone(),
        binding_digest: needed.digest,
        key: id.to_string(),
        end_is_told: false,
    };
    // Otherwise they would show a wrong diff, and could be used after a rollback.
    let is_outdated = |it: &&Approval| {
        it.id != *id
            && needed.change.policies.is_some()
            && it.request.config.iter().any(|it| it.policies.is_some())
    };
    let cancelled = state.open_changes(at).filter(is_outdated).map(|it| Event::ApprovalCancelled {
        id: it.id.clone(),
        reason: format!("{id} changed the policy first"),
    });
    Ok([used].into_iter().chain(cancelled).chain(events).collect())
}

/// Decides a request for a change that [`admit`] has just refused to the same actor.
pub(super) fn request(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    id: &ApprovalId,
    UnapprovedChange { change, digest }: &UnapprovedChange,
) -> Result<Vec<Event>, Refusal> {
    let ActorName::Principal(author) = actor else {
        return Err(Refusal::Invalid("only a principal can request a change".to_owned()));
    };
    if state.pending_change(*digest, at).is_some() {
        return Ok(Vec::new());
    }
    if state.approvals.contains_key(id) {
        return Err(Refusal::Conflict(format!("approval {id} already exists; try again")));
    }
    let terms = administrators_terms(quorum(author))?;
    let request = Box::new(ApprovalRequest {
        reason: list_first(change.actions.clone(), 1),
        config: Some(Box::new(change.clone())),
        ..statementless_request(state, (id, author), (name(RULE)?, terms), *digest)?
    });
    check_request(&request)?;
    let edge = name(NO_EDGE)?;
    has_room(state, (&edge, &request.environment), &state.actor(author)?)?;
    let expires_at = at.plus(request.expires);
    Ok(vec![Event::ApprovalRequested {
        id: id.clone(),
        edge,
        request,
        involved: Vec::new(),
        expires_at,
    }])
}

/// Any administrator may be behind a service or an agent, so it never counts as one of the two.
fn quorum(author: &PrincipalId) -> u32 {
    if author.kind() == PrincipalKind::User { 1 } else { 2 }
}
