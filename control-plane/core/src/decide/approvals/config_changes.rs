//! Configuration changes that need a second administrator (C7).
//!
//! The last vote decides the command again, in its author's name, and applies it if it has the effects that the request
//! shows. A command that issues a secret is instead run again by its author, so that nobody else receives the secret.

use serde::{Deserialize, Serialize};
use writ_model::config::PolicyFile;
use writ_model::{ApprovalId, BindingDigest, Timestamp};

use super::access::{
    PLACEHOLDER_EDGE_NAME, admin_approval_terms, base_request_without_sql, parse_name,
};
use super::approval::{Approval, ApprovalRequest, ApprovalStatus, RequestSubject};
use super::decide::check_pending_limits;
use super::summary::format_truncated_name_list;
use super::validation::check_request;
use crate::command::{Command, Submission};
use crate::decide::CommandContext;
use crate::decide::decide_without_admin_approval;
use crate::event::{ActorName, Event};
use crate::gate::{self, UnapprovedChange};
use crate::refusal::Refusal;
use crate::state::ControlState;

/// The rule that such requests name.
const TWO_ADMIN_RULE_ID: &str = "two-administrators";

/// The length to which the reason is cut. The request has the actions in full.
const REASON_CHARS_MAX: usize = 1_000;

/// A configuration change, as its approvers see it. This is part of the log format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigChange {
    /// The effects, such as "add user:dana to dba".
    pub actions: Vec<String>,
    /// The proposed policy set, if the change replaces the one in force.
    pub policies: Option<Vec<PolicyFile>>,
    /// The difference between these two sets, as a unified diff.
    pub diff: String,
    /// The output of `writ policy plan`. The requester supplies it, and nothing verifies it.
    pub plan: String,
    /// The command.
    pub proposal: Proposal,
}

/// The command that a request proposes. This is part of the log format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The command and its old and new values. They are encrypted, because auditors read the log.
    pub sealed: String,
    /// True if the author must collect a secret after the approval.
    pub issues_secret: bool,
    /// The encrypted settings in the command. A repeated command reuses them, and so finds this request.
    pub sealed_settings: Vec<String>,
}

impl ConfigChange {
    /// Returns true if the last vote makes the change.
    #[must_use]
    pub fn applies_on_approval(&self) -> bool {
        !self.proposal.issues_secret
    }
}

impl ControlState {
    /// Returns the unexpired request for the change with this digest that waits for votes.
    #[must_use]
    pub fn find_pending_config_change(
        &self,
        digest: BindingDigest,
        at: Timestamp,
    ) -> Option<&Approval> {
        self.open_config_change_requests(at)
            .find(|it| it.request.binding_digest == digest && it.status == ApprovalStatus::Pending)
    }

    /// Iterates over the encrypted settings of all open requests.
    pub fn proposed_secrets(&self) -> impl Iterator<Item = &String> {
        let changes =
            self.open_config_change_requests(self.log.at).filter_map(|it| it.request.config());
        changes.flat_map(|it| &it.proposal.sealed_settings)
    }

    fn open_config_change_requests(&self, at: Timestamp) -> impl Iterator<Item = &Approval> {
        self.approvals.values().filter(move |it| {
            it.request.config().is_some() && it.status.can_expire() && at < it.expires_at
        })
    }
}

/// Checks that `command` still makes the change that `voted` approves. After the last vote, returns the change's events.
pub(crate) fn decide_approved_change(
    state: &ControlState,
    at: Timestamp,
    voted: &[Event],
    command: &Command,
) -> Result<Vec<Event>, Refusal> {
    let approval = voted.iter().find_map(|it| state.approvals.get(it.approval_id()?));
    let found = approval.and_then(|it| Some((it, it.request.config()?)));
    let (Approval { id, request, requested_at, .. }, change) = found
        .ok_or_else(|| Refusal::Invalid("the vote is not on a configuration change".to_owned()))?;
    let outdated = |why: String| {
        Refusal::Conflict(format!(
            "{id} can no longer be approved, and nothing was applied: {why}; deny it, and ask its author for a new request"
        ))
    };

    // The lifetime of a secret was measured from the request.
    let at = if change.applies_on_approval() { at } else { *requested_at };
    let submission = Submission {
        actor: ActorName::Principal(request.principal.clone()),
        at,
        command: command.clone(),
    };
    // The policy was compiled when it was requested.
    let events = decide_without_admin_approval(state, &submission, &|_| Ok(()))
        .map_err(|it| outdated(it.to_string()))?;

    let needed = gate::describe_change(state, &submission, &events)?;
    if needed.digest != request.binding_digest {
        return Err(outdated(format!(
            "its objects have changed since it was requested ({})",
            format_truncated_name_list(change.actions.clone(), 3)
        )));
    }

    let is_granted = voted.iter().any(|it| matches!(it, Event::ApprovalGranted { .. }));
    Ok(if is_granted && change.applies_on_approval() {
        prepend_grant_use_events(state, at, id, &needed, events)
    } else {
        Vec::new()
    })
}

/// Returns `events` with the use of the granted request for `needed`. Fails if there is none.
pub(crate) fn consume_grant(
    state: &ControlState,
    at: Timestamp,
    needed: UnapprovedChange,
    events: Vec<Event>,
) -> Result<Vec<Event>, Refusal> {
    let covers = |it: &&Approval| {
        it.request.binding_digest == needed.digest
            && it.status == ApprovalStatus::Granted
            && state.first_incomplete_step(&it.request, &state.valid_approvers(it, at)).is_none()
    };
    let Some(Approval { id, .. }) = state.open_config_change_requests(at).find(covers) else {
        return Err(Refusal::NeedsApproval(Box::new(needed)));
    };
    Ok(prepend_grant_use_events(state, at, id, &needed, events))
}

fn prepend_grant_use_events(
    state: &ControlState,
    at: Timestamp,
    id: &ApprovalId,
    needed: &UnapprovedChange,
    events: Vec<Event>,
) -> Vec<Event> {
    let used =
        Event::ApprovalUsed { id: id.clone(), binding_digest: needed.digest, key: id.to_string() };

    // Otherwise they would show a wrong diff, and could be used after a rollback.
    let is_outdated = |it: &&Approval| {
        it.id != *id
            && needed.change.policies.is_some()
            && it.request.config().is_some_and(|it| it.policies.is_some())
    };
    let cancelled = state.open_config_change_requests(at).filter(is_outdated).map(|it| {
        Event::ApprovalCancelled {
            id: it.id.clone(),
            reason: format!("{id} changed the policy first"),
        }
    });

    [used].into_iter().chain(cancelled).chain(events).collect()
}

/// Decides a request for a change that the gate has just refused to the same actor.
pub(super) fn decide_request(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    id: &ApprovalId,
    UnapprovedChange { change, digest, step_up, excluded_voters, values: _ }: &UnapprovedChange,
) -> Result<Vec<Event>, Refusal> {
    let ActorName::Principal(author) = actor else {
        return Err(Refusal::Invalid("only a principal can request a change".to_owned()));
    };
    if state.find_pending_config_change(*digest, at).is_some() {
        return Ok(Vec::new());
    }
    if state.approvals.contains_key(id) {
        return Err(Refusal::Conflict(format!("approval {id} already exists; try again")));
    }

    let terms = writ_model::HoldTerms { step_up: *step_up, ..admin_approval_terms(state, author)? };
    let request = Box::new(ApprovalRequest {
        reason: format_truncated_name_list(change.actions.clone(), 1)
            .chars()
            .take(REASON_CHARS_MAX)
            .collect(),
        ..base_request_without_sql(
            state,
            id,
            author,
            parse_name(TWO_ADMIN_RULE_ID)?,
            terms,
            *digest,
            RequestSubject::Config(Box::new(change.clone())),
        )?
    });
    check_request(&request)?;

    let edge = parse_name(PLACEHOLDER_EDGE_NAME)?;
    check_pending_limits(state, &edge, &request.environment, &state.resolve_actor_chain(author)?)?;

    let expires_at = at.plus(request.expires);
    Ok(vec![Event::ApprovalRequested {
        id: id.clone(),
        edge,
        request,
        excluded_voters: excluded_voters.clone(),
        expires_at,
    }])
}
