//! Lists and shows the approvals that a user may see, and takes requests for temporary access.

use tonic::Status;
use writ_control_core::approvals::{ApprovalCommand, PermittedAccess, summary};
use writ_control_core::gate::ChangedValue;
use writ_control_core::{
    Approval, ApprovalRequest, ApprovalStatus, ControlState, Event, GROUP_ADMINS,
};
use writ_model::{Actor, ApprovalId, Delegation, DurationMs, EdgeId, Timestamp};
use writ_proto::v1;

use crate::auth::caller::Caller;
use crate::convert::{parse_id, require_field, to_model, to_status, to_strings};
use crate::convert_approvals::{
    approval_link, approval_to_proto, approval_with_sessions_to_proto, session_approval_to_proto,
    truncated_approval_to_proto,
};
use crate::grpc::admin_handler::{AdminHandler, not_found_error};
use crate::operations::{APPROVAL_READERS, READERS};

/// Returns true if `actor` may see `approval`: it is a member of `APPROVAL_READERS`, an eligible
/// approver, the requester, involved in the request, or a user of its template.
pub(crate) fn can_view_approval(state: &ControlState, actor: &Actor, approval: &Approval) -> bool {
    let id = &actor.principal.id;
    let request = &approval.request;

    // A DBA may read neither the policy nor the statements in a plan.
    let readers: &[&str] = if request.config().is_some() { &READERS } else { &APPROVAL_READERS };
    state.is_member(id, readers)
        || request.principal == *id
        || approval.excluded_voters.contains(id)
        || state.is_member(id, &request.approver_groups())
        || request.template().is_some_and(|template| template.is_usable_by(actor))
}

/// Returns true if `approval` belongs in the lists of `actor`. Until its person has confirmed a
/// request, nobody else is asked about it.
pub(crate) fn is_listed_for(state: &ControlState, actor: &Actor, approval: &Approval) -> bool {
    let id = &actor.principal.id;
    let request = &approval.request;
    match approval.is_unconfirmed() {
        true => request.principal == *id || approval.excluded_voters.contains(id),
        false => can_view_approval(state, actor, approval),
    }
}

/// Returns the approvals of one session of a delegation, oldest first, for an edge of the same
/// environment. They have no SQL.
pub(crate) fn delegation_session_approvals(
    state: &ControlState,
    edge: &EdgeId,
    wanted: &v1::FindApprovalsRequest,
) -> Vec<v1::Approval> {
    let environment = state.nodes.get(edge).and_then(|node| node.environment.as_ref());

    let mut approvals = Vec::new();
    for approval in state.approvals.values() {
        let Some(delegation) = &approval.request.delegation else { continue };
        let is_same_environment = Some(&approval.request.environment) == environment;
        if !is_same_environment || delegation.id.as_str() != wanted.delegation {
            continue;
        }

        // Sessions can share an approval. Only the requested session is reported.
        for waiter in approval.waiters.iter() {
            if waiter.session.session.as_str() != wanted.session {
                continue;
            }

            // Omit the statement, its parameters and its columns.
            let mut wire = session_approval_to_proto(approval, waiter);
            let request = wire.request.get_or_insert_default();
            request.statement_text = String::new();
            request.bind_summary = String::new();
            request.columns = Vec::new();

            let edge = waiter.session.edge.to_string();
            wire.sessions.push(v1::WaitingSession { edge, ..Default::default() });
            approvals.push(wire);
        }
    }

    approvals.sort_by_key(|approval| approval.requested_at_micros);
    approvals
}

/// What one caller is told about the vote on a request. A field that does not apply is empty.
#[derive(Default)]
struct VotingDescription {
    cannot_vote_reason: String,
    /// The groups whose approval is needed next.
    waits_for: Vec<String>,
    /// The reason why nobody can approve the request.
    missing_approvers: String,
    /// A clause about the template that the request replaces.
    replacement_note: String,
}

/// Describes the vote on a pending request. A caller who must still confirm the request is told
/// nothing about voting yet.
fn describe_voting(
    state: &ControlState,
    caller: &Caller,
    approval: &Approval,
    at: Timestamp,
) -> VotingDescription {
    let mut voting = VotingDescription::default();
    let voter = caller.actor_name();
    let must_confirm = approval.is_unconfirmed() && approval.is_confirmer(&voter);
    if approval.status != ApprovalStatus::Pending || must_confirm {
        return voting;
    }

    if let Err(refusal) = state.check_voter_eligible(&voter, at, approval) {
        voting.cannot_vote_reason = refusal.to_string();
    }
    voting.missing_approvers = approval.describe_missing_approvers(state, at).unwrap_or_default();
    let approvers = state.valid_approvers(approval, at);
    if let Some((_, step)) = state.first_incomplete_step(&approval.request, &approvers) {
        voting.waits_for = to_strings(&step.approvers);
    }
    if let Some(replaced) = state.templates_replaced_by(approval).next() {
        voting.replacement_note =
            format!(", replacing the template of that name ({})", replaced.id);
    }
    voting
}

impl AdminHandler {
    /// Returns the approvals that `request` selects, oldest first.
    pub(crate) fn select_approvals(
        &self,
        caller: &Caller,
        request: v1::ListApprovalsRequest,
    ) -> v1::ListApprovalsReply {
        let v1::ListApprovalsRequest { all, mut recent } = request;
        let state = self.leader.state();
        let is_pending = |approval: &Approval| approval.status == ApprovalStatus::Pending;
        let candidates = state.approvals.values().filter(|a| all || recent > 0 || is_pending(a));
        let is_shown = if all { can_view_approval } else { is_listed_for };
        let mut seen: Vec<_> = candidates.filter(|a| is_shown(&state, caller.actor(), a)).collect();
        seen.sort_by_key(|approval| approval.requested_at);
        let mut is_recent = || recent.checked_sub(1).map(|left| recent = left).is_some();
        let selected = seen.into_iter().rev().filter(|a| all || is_pending(a) || is_recent());
        let wire = |a| self.add_display_fields(&state, caller, a, truncated_approval_to_proto(a));
        let mut approvals: Vec<_> = selected.map(wire).collect();
        approvals.reverse();
        v1::ListApprovalsReply { approvals }
    }

    /// Evaluates policy on a request for temporary access, and submits it.
    pub(crate) async fn submit_access_request(
        &self,
        caller: &Caller,
        request: v1::RequestAccessRequest,
    ) -> Result<v1::Approval, Status> {
        let wire_access = require_field("access", request.access)?;
        let access = to_model(wire_access)?;
        let state = self.leader.state();
        let now = self.leader.now();

        // Policy needs the user and the authentication methods (`amr`) of the user's login.
        let actor = state
            .resolve_actor_chain(caller.id())
            .map_err(|error| Status::permission_denied(error.to_string()))?;
        let user = actor.principal;
        let amr: Vec<String> = match caller.authentication_facts() {
            Some(facts) => facts.amr.iter().cloned().collect(),
            None => Vec::new(),
        };

        let policies = self.visibility.compiled_policies(&state)?;
        let decision = policies.decide_access_request(&user, &access, now, &amr);
        let (rule, terms) = decision.map_err(|denial| {
            Status::permission_denied(format!("{}; {}", denial.reason, denial.next_step))
        })?;

        // The request records the permitting rule and a digest of the inputs to the decision.
        let reason = request.reason;
        let basis = state.policy_and_groups_digest(&user.id);
        let permitted = Box::new(PermittedAccess { access, reason, rule, terms, basis });

        let id = parse_id("id", &self.ids.new_id("apr", now))?;
        let command = ApprovalCommand::RequestAccess { id, request: permitted };
        self.submit_request(caller, command).await
    }

    /// Requests observe mode for a service.
    pub(crate) async fn submit_observe_request(
        &self,
        caller: &Caller,
        request: v1::ObserveServiceRequest,
    ) -> Result<v1::Approval, Status> {
        let v1::ObserveServiceRequest { service, duration_ms, reason } = request;
        let service = parse_id("service", &service)?;
        let duration = DurationMs(duration_ms);
        let id = parse_id("id", &self.ids.new_id("apr", self.leader.now()))?;
        self.submit_request(
            caller,
            ApprovalCommand::ObserveService { id, service, duration, reason },
        )
        .await
    }

    /// Submits a command that makes a request, and returns that request.
    pub(super) async fn submit_request(
        &self,
        caller: &Caller,
        command: ApprovalCommand,
    ) -> Result<v1::Approval, Status> {
        let outcome = self
            .leader
            .submit(caller.actor_name(), command.into())
            .await
            .map_err(|e| to_status(&e))?;
        // A retried call gets the events of its first attempt, which had another id.
        let id = outcome.events.iter().find_map(Event::approval_id).map(ToString::to_string);
        self.approval_details(caller, &id.unwrap_or_default())
    }

    /// Returns a script that was requested under `delegation`, so that its agent can start it. C6: an edge could replay
    /// the agent's token, so the reply has only what edges get too.
    pub(crate) fn script_of_delegation(
        &self,
        delegation: &Delegation,
        text: &str,
    ) -> Result<v1::Approval, Status> {
        let id: ApprovalId = parse_id("id", text)?;
        let state = self.leader.state();

        let own = state.approvals.get(&id).filter(|Approval { request, .. }| {
            request.script().is_some()
                && request.delegation.as_ref().is_some_and(|it| it.id == delegation.id)
        });
        own.map(approval_to_proto).ok_or_else(|| {
            Status::permission_denied(format!(
                "{id} is not a script of this delegation; an agent can see only the scripts that it has requested"
            ))
        })
    }

    /// Returns one approval in full.
    pub(crate) fn approval_details(
        &self,
        caller: &Caller,
        approval_id: &str,
    ) -> Result<v1::Approval, Status> {
        let id: ApprovalId = parse_id("id", approval_id)?;
        let state = self.leader.state();

        // The same error for a missing approval and a hidden one, so that its existence is not
        // leaked.
        let approval = state
            .approvals
            .get(&id)
            .filter(|approval| can_view_approval(&state, caller.actor(), approval))
            .ok_or_else(|| not_found_error("approval", &id, "writ approvals list"))?;

        let mut wire = approval_with_sessions_to_proto(approval);
        wire.unmasks = self.tags_unmasked_by_request(&state, &approval.request).unwrap_or_default();
        wire.exposed_to =
            self.describe_exposed_readers(&state, &approval.request).unwrap_or_default();

        // The old and new values of a configuration change can include connection details. They
        // are stored encrypted, and only the author and administrators may read them.
        let may_see_values = approval.request.principal == *caller.id()
            || state.is_member(caller.id(), &[GROUP_ADMINS]);
        if may_see_values
            && let Some(request) = &mut wire.request
            && let Some(change) = &mut request.config
        {
            let values = match self.decrypt_proposed_command(approval) {
                Some(proposed) => proposed.values,
                None => Vec::new(),
            };
            change.values.clear();
            for ChangedValue { object, setting, old, new } in values {
                change.values.push(v1::ChangedValue { object, setting, old, new });
            }
        }

        Ok(self.add_display_fields(&state, caller, approval, wire))
    }

    /// Adds the fields that only users need. They describe the whole request, even if `wire` is
    /// truncated.
    fn add_display_fields(
        &self,
        state: &ControlState,
        caller: &Caller,
        approval: &Approval,
        wire: v1::Approval,
    ) -> v1::Approval {
        // Show the largest row estimate of all waiting sessions.
        let rows_estimate = approval.waiters.max_row_estimate();
        let request = ApprovalRequest { rows_estimate, ..approval.request.clone() };

        let log_time = self.leader.log_time();
        let voting = describe_voting(state, caller, approval, log_time);
        let description = if approval.status == ApprovalStatus::Pending {
            summary::describe_request(&request) + &voting.replacement_note
        } else {
            summary::describe_past_request(&request)
        };

        // Report the credentials with which another person could be acting as a requester.
        let requesters = std::iter::once(&request.principal).chain(&approval.excluded_voters);
        let mut credential_holders = Vec::new();
        for requester in requesters {
            credential_holders.extend(state.describe_credential_holders(requester, log_time));
        }

        let membership = state.membership_granted_by(approval, log_time);
        v1::Approval {
            credential_holders,
            waits_for: voting.waits_for,
            missing_approvers: voting.missing_approvers,
            access_ends_at_micros: membership.map_or(0, |membership| membership.until.0),
            summary: description,
            danger: summary::describe_danger(&request).unwrap_or_default(),
            consequence: summary::describe_effect(&request),
            link: approval_link(self.notifier.console_url.as_deref(), approval),
            cannot_vote_reason: voting.cannot_vote_reason,
            ..wire
        }
    }
}
