//! Temporary access and break-glass. Both are approval requests without a statement, so they share the
//! inbox, the notifications and the rules for votes (C4).

use writ_model::approval::access::{DURATION_MAX, RequestedAccess, TemporaryMembership};
use writ_model::{
    ApprovalId, BindingDigest, DurationMs, HoldTerms, PrincipalId, PrincipalKind, RuleId, Timestamp,
};

use super::pending::{APPROVAL_TIMEOUT_MAX, check_pending_limits};
use super::validation::accept_request;
use crate::command::CommandContext;
use crate::command::approvals::PermittedAccess;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::actor::ActorName;
use crate::types::approvals::Approval;
use crate::types::approvals::request::{ApprovalRequest, ApprovalStatus, RequestSubject};
use crate::types::refusal::Refusal;

/// The environment, database and session that a request for access names. A group applies everywhere.
const ALL_SCOPES_PLACEHOLDER: &str = "all";

/// The edge that the event of such a request names. No edge takes part in it.
pub(super) const PLACEHOLDER_EDGE_NAME: &str = "control-plane";

/// The time for which emergency access waits for its review. In effect, it never expires.
const EMERGENCY_REVIEW_TIMEOUT: DurationMs = DurationMs::from_seconds(100 * 365 * 24 * 60 * 60);

/// The most uses of emergency access by one user that may be unreviewed. The limits on pending requests
/// do not apply, so that others cannot block an emergency.
const UNREVIEWED_EMERGENCIES_MAX: usize = 20;

pub(super) fn parse_name<T: std::str::FromStr>(text: &str) -> Result<T, Refusal> {
    text.parse().map_err(|_| Refusal::Invalid(format!("{text} is not a valid name")))
}

/// Returns the terms of a request that administrators approve.
pub(super) fn admin_approval_terms(
    state: &ControlState,
    author: &PrincipalId,
) -> Result<HoldTerms, Refusal> {
    Ok(HoldTerms {
        approvers: vec![parse_name(crate::GROUP_ADMINS)?],
        // Any administrator may be behind an author that is not a person.
        quorum: if state.is_individual_human(author) { 1 } else { 2 },
        step_up: state.rule_options.step_up,
        expires: APPROVAL_TIMEOUT_MAX,
        ..HoldTerms::default()
    })
}

pub(super) fn build_access_request(
    state: &ControlState,
    id: &ApprovalId,
    user: &PrincipalId,
    permitted: &PermittedAccess,
) -> Result<ApprovalRequest, Refusal> {
    let PermittedAccess { access, reason, rule, terms, basis } = permitted.clone();
    Ok(ApprovalRequest {
        reason,
        ..base_request_without_sql(
            state,
            id,
            user,
            rule,
            terms,
            basis,
            RequestSubject::Access(access),
        )?
    })
}

/// Returns the fields that all requests without a statement share. `rule` is the rule that requires
/// the approval, and `terms` says who must give it.
pub(super) fn base_request_without_sql(
    state: &ControlState,
    id: &ApprovalId,
    user: &PrincipalId,
    rule: RuleId,
    terms: HoldTerms,
    binding_digest: BindingDigest,
    subject: RequestSubject,
) -> Result<ApprovalRequest, Refusal> {
    Ok(ApprovalRequest {
        // The request is made by the user alone, and its own id identifies it.
        idempotency_key: id.to_string(),
        principal: user.clone(),
        on_behalf_of: Vec::new(),
        delegation: None,

        // The request belongs to no session or database.
        session: parse_name(ALL_SCOPES_PLACEHOLDER)?,
        environment: parse_name(ALL_SCOPES_PLACEHOLDER)?,
        database: parse_name(ALL_SCOPES_PLACEHOLDER)?,
        database_owner: String::new(),
        client_address: String::new(),
        application_name: String::new(),

        // There is no statement to describe.
        statement_text: String::new(),
        bind_summary: String::new(),
        kinds: Vec::new(),
        columns: Vec::new(),
        rows_estimate: None,
        merge_digest: None,
        table_rows: None,
        objects: Vec::new(),
        impact: None,

        // The rule's terms determine who approves, and how long they have.
        rules: vec![rule],
        approvers: terms.approvers,
        quorum: terms.quorum,
        earlier_steps: terms.earlier_steps,
        expires: terms.expires.min(APPROVAL_TIMEOUT_MAX),
        step_up: terms.step_up,
        ticket_patterns: terms.ticket_patterns,
        confirm: false,
        approve_in_slack: false,

        // The caller supplies the reason, in which `accept_request` then looks for a ticket.
        reason: String::new(),
        ticket: None,

        subject,
        epoch: state.epoch,
        binding_digest,
    })
}

/// Handles a user's request to join a group for a limited time, and returns the events to log. The
/// caller has already checked that policy lets the user ask, and `permitted` is that result.
///
/// An ordinary request waits for approval. Emergency access starts at once, and its request waits
/// for a review instead.
pub(super) fn decide_request(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    id: &ApprovalId,
    permitted: &PermittedAccess,
) -> Result<Vec<Event>, Refusal> {
    let user = match actor {
        ActorName::Principal(user) if user.kind() == PrincipalKind::User => {
            state.resolve_actor_chain(user)?
        }
        _ => return Err(Refusal::Invalid("only a user can request temporary access".to_owned())),
    };

    let access = &permitted.access;
    let user_id = &user.principal.id;
    let request = build_access_request(state, id, user_id, permitted)?;
    let request = accept_request(request)?;

    // Policy was evaluated on an earlier state, so its result must still apply.
    check_policy_and_groups_unchanged(state, &request)?;
    check_reason_and_duration(&request.reason, access.duration)?;

    if state.approvals.contains_key(id) {
        return Err(Refusal::Conflict(format!("approval {id} already exists; try again")));
    }
    if user.principal.groups.contains(&access.group) {
        return Err(Refusal::Conflict(format!(
            "{user_id} is already a member of {}",
            access.group
        )));
    }

    // Every logged request names an edge (proxy). None is involved here, so a placeholder is used.
    let edge = parse_name(PLACEHOLDER_EDGE_NAME)?;

    // The limits on pending requests do not apply to an emergency, so that nobody can block one.
    let (timeout, start_event) = if access.emergency {
        check_unreviewed_emergencies(state, user_id)?;
        (EMERGENCY_REVIEW_TIMEOUT, grant_event(id, &request, at))
    } else {
        check_group_not_requested(state, &request, access)?;
        check_pending_limits(state, &edge, &request.environment, &user)?;
        (request.expires, None)
    };

    let mut events = vec![Event::ApprovalRequested {
        id: id.clone(),
        edge,
        request,
        excluded_voters: Vec::new(),
        expires_at: at.plus(timeout),
    }];
    events.extend(start_event);
    Ok(events)
}

/// Checks that a request for access states a reason and has an acceptable duration.
fn check_reason_and_duration(reason: &str, duration: DurationMs) -> Result<(), Refusal> {
    let has_reason = !reason.trim().is_empty();
    let has_valid_duration = (DurationMs(1)..=DURATION_MAX).contains(&duration);
    if !has_reason || !has_valid_duration {
        return Err(Refusal::Invalid(
            "a request for access needs a reason and a duration".to_owned(),
        ));
    }
    Ok(())
}

/// Fails if the user has reached the limit of emergencies that nobody has reviewed.
fn check_unreviewed_emergencies(state: &ControlState, user: &PrincipalId) -> Result<(), Refusal> {
    let unreviewed = state
        .approvals
        .values()
        .filter(|approval| approval.request.principal == *user && approval.awaits_review())
        .count();
    if unreviewed >= UNREVIEWED_EMERGENCIES_MAX {
        return Err(Refusal::Conflict(format!(
            "{UNREVIEWED_EMERGENCIES_MAX} emergencies of {user} are unreviewed; ask an approver to review them"
        )));
    }
    Ok(())
}

/// Fails if the requester already waits for the same group, under the same policy and groups.
fn check_group_not_requested(
    state: &ControlState,
    request: &ApprovalRequest,
    access: &RequestedAccess,
) -> Result<(), Refusal> {
    let duplicate = state.approvals.values().find(|approval| {
        let other_access = approval.request.access();
        approval.request.principal == request.principal
            && approval.status == ApprovalStatus::Pending
            && approval.request.binding_digest == request.binding_digest
            && other_access.is_some_and(|other| other.group == access.group && !other.emergency)
    });
    if let Some(Approval { id, .. }) = duplicate {
        return Err(Refusal::Conflict(format!(
            "{id} already requests this group; wait for it, or withdraw it with `writ access revoke {id}`"
        )));
    }
    Ok(())
}

/// Fails if a request for access was permitted under other rules, or for a user with other groups.
pub(super) fn check_policy_and_groups_unchanged(
    state: &ControlState,
    request: &ApprovalRequest,
) -> Result<(), Refusal> {
    if state.policy_and_groups_digest(&request.principal) == request.binding_digest {
        return Ok(());
    }
    Err(Refusal::Conflict(format!(
        "the policy or the groups of {} have changed; the access must be requested again",
        request.principal
    )))
}

/// Returns the event that starts the access of a request, if it is a request for access.
pub(super) fn grant_event(
    id: &ApprovalId,
    request: &ApprovalRequest,
    at: Timestamp,
) -> Option<Event> {
    let RequestedAccess { group, duration, emergency } = request.access()?.clone();
    Some(Event::AccessGranted {
        id: request.principal.clone(),
        request: id.clone(),
        group,
        until: at.plus(duration),
        emergency,
    })
}

/// Returns the event that ends the access of `approval` early, if it has not ended yet.
pub(super) fn early_end_event(
    state: &ControlState,
    approval: &Approval,
    at: Timestamp,
) -> Option<Event> {
    state
        .membership_granted_by(approval, at)
        .map(|membership| revocation_event(&approval.request.principal, membership))
}

pub(crate) fn revocation_event(user: &PrincipalId, membership: &TemporaryMembership) -> Event {
    let TemporaryMembership { request, group, until: _ } = membership.clone();
    Event::AccessRevoked { id: user.clone(), request, group }
}
