//! Deployments (C4). The request is voted on like one for temporary access. Its grant becomes a delegation's
//! token, which only the run that asked can get.

use std::collections::BTreeSet;

use writ_model::approval::deployment::{
    DeploymentReport, DeploymentTerms, REPORT_COPIES_MAX, RequestedDeployment,
};
use writ_model::config::{ClassificationSource, ColumnClassification};
use writ_model::delegation::untrusted_text::is_text_trust_tag;
use writ_model::mask::is_safe_view_tag;
use writ_model::{
    ApprovalId, ColumnRef, DatabaseKey, Delegation, DelegationAmounts, PrincipalId, PrincipalKind,
    Tag, Timestamp,
};

use super::access::{
    PLACEHOLDER_EDGE_NAME, base_request_without_sql, check_policy_and_groups_unchanged, parse_name,
};
use super::pending::{check_pending_limits, find_approval};
use super::validation::accept_request;
use crate::command::CommandContext;
use crate::command::approvals::{DeploymentCommand, PermittedDeployment};
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::{require_edge_caller, require_system_caller};
use crate::types::actor::ActorName;
use crate::types::approvals::Approval;
use crate::types::approvals::request::{ApprovalRequest, ApprovalStatus, RequestSubject};
use crate::types::identity::delegations::IssuedDelegation;
use crate::types::identity::tokens::IssuedToken;
use crate::types::refusal::Refusal;
use crate::types::text::check_length;

/// Handles a command for the deployment `id`, and returns the events to log. A deployment is one
/// approved run of a migration tool.
///
/// `run_key` identifies the `writ migrate` process that requested it, so that another process of
/// the same user cannot start or end it.
pub(super) fn decide(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    id: &ApprovalId,
    command: &DeploymentCommand,
) -> Result<Vec<Event>, Refusal> {
    match command {
        DeploymentCommand::Request(permitted) => decide_request(state, (actor, at), id, permitted),
        DeploymentCommand::Start { run_key, login } => {
            let approval = find_approval(state, id)?;
            approval.check_requester_and_run_key(actor, run_key)?;
            decide_start(state, at, approval, login.clone())
        }
        DeploymentCommand::End { run_key, reason } => {
            let approval = find_approval(state, id)?;
            // A command without a key must come from the control plane itself.
            match run_key {
                Some(key) => approval.check_requester_and_run_key(actor, key)?,
                None => require_system_caller(actor)?,
            }
            check_length("the outcome", reason)?;

            // `can_expire` means pending or granted. Such a deployment has not started, so its
            // request is cancelled instead.
            if approval.status.can_expire() {
                return Ok(vec![Event::ApprovalCancelled {
                    id: id.clone(),
                    reason: reason.clone(),
                }]);
            }
            Ok(end_events(approval, reason))
        }
        DeploymentCommand::Report(report) => {
            let approval = find_approval(state, id)?;
            decide_edge_report(state, actor, approval, report)
        }
    }
}

/// Creates the approval request for a deployment (one run of a migration tool), and returns the
/// events to log.
///
/// The caller has already evaluated policy, and `permitted` is the result. Its `terms` say who must
/// approve, and its `basis` is a digest of the policy and the groups at that evaluation.
fn decide_request(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    id: &ApprovalId,
    permitted: &PermittedDeployment,
) -> Result<Vec<Event>, Refusal> {
    let PermittedDeployment {
        environment,
        database,
        deployment,
        reason,
        rules,
        terms,
        run_key,
        basis,
    } = permitted.clone();

    let requester = match actor {
        ActorName::Principal(principal)
            if matches!(principal.kind(), PrincipalKind::User | PrincipalKind::Service) =>
        {
            state.resolve_actor_chain(principal)?
        }
        _ => {
            return Err(Refusal::Invalid(
                "only a user or a service can request a deployment".to_owned(),
            ));
        }
    };

    // Policy was evaluated on an earlier state, so the database may be gone by now.
    let outdated = || Refusal::Conflict("the configuration has changed; try again".to_owned());
    let (_, target) =
        state.database_in_environment(&environment, &database).ok_or_else(outdated)?;
    let rule = rules.first().ok_or_else(outdated)?;
    if state.approvals.contains_key(id) {
        return Err(outdated());
    }

    let subject = RequestSubject::Deployment(Box::new(deployment));
    let base = base_request_without_sql(
        state,
        id,
        &requester.principal.id,
        rule.clone(),
        terms,
        basis,
        subject,
    )?;
    let request = accept_request(ApprovalRequest {
        // `run_key` is the digest of a secret that only the requesting process has. It is stored
        // here, so that later commands can be checked against it.
        idempotency_key: run_key,
        database_owner: target.owner.clone(),
        environment,
        database,
        reason,
        rules,
        ..base
    })?;
    check_policy_and_groups_unchanged(state, &request)?;

    // Requests normally come from an edge (proxy). This one does not, so it uses a placeholder
    // name.
    let edge = parse_name(PLACEHOLDER_EDGE_NAME)?;
    let expires_at = at.plus(request.expires);
    check_pending_limits(state, &edge, &request.environment, &requester)?;

    Ok(vec![Event::ApprovalRequested {
        id: id.clone(),
        edge,
        request,
        excluded_voters: Vec::new(),
        expires_at,
    }])
}

/// Returns the events that start an approved deployment (one run of a migration tool), and issue
/// the token with which the tool connects. `login` is the requester's single sign-on login, if any.
/// Ending that login also ends the deployment.
///
/// Returns no events if the deployment cannot start now, and cancels it if its approval is
/// outdated.
fn decide_start(
    state: &ControlState,
    at: Timestamp,
    approval: &Approval,
    login: Option<String>,
) -> Result<Vec<Event>, Refusal> {
    let Approval { id, request, .. } = approval;

    // Only one deployment runs in a database at a time, so a granted one may have to wait.
    let can_start = approval.status == ApprovalStatus::Granted
        && at < approval.expires_at
        && state.blocking_deployment(approval).is_none();
    if !can_start {
        return Ok(Vec::new());
    }
    let Some(deployment) = request.deployment() else {
        return Ok(Vec::new());
    };

    // Time has passed since the vote. The policy and the requester's groups must be unchanged, and
    // enough of those who approved must still be eligible.
    let approvers = state.valid_approvers(approval, at);
    let is_outdated = check_policy_and_groups_unchanged(state, request).is_err()
        || state.first_incomplete_step(request, &approvers).is_some();
    if is_outdated {
        let reason =
            "the policy, the requester's groups or the approvers changed after the request"
                .to_owned();
        return Ok(vec![Event::ApprovalCancelled { id: id.clone(), reason }]);
    }

    // The token carries a delegation, which gives the tool its access until the deployment's end.
    let until = at.plus(deployment.duration);
    let terms = build_delegation(state, approval, deployment, until)?;
    let token =
        build_token(approval, IssuedDelegation { terms, login, labels: Default::default() });
    let summary = summarize_start(request, deployment, &approvers);

    Ok(vec![
        Event::ApprovalUsed {
            id: id.clone(),
            binding_digest: request.binding_digest,
            key: String::new(),
        },
        Event::DeploymentStarted { id: id.clone(), until, summary },
        Event::TokenIssued { token },
    ])
}

/// Returns the delegation under which a deployment's command runs, up to the time `until`.
fn build_delegation(
    state: &ControlState,
    Approval { id, request, .. }: &Approval,
    deployment: &RequestedDeployment,
    until: Timestamp,
) -> Result<Delegation, Refusal> {
    Ok(Delegation {
        id: parse_name(id.as_str())?,
        person: state.resolve_actor_chain(&request.principal)?.principal.id,
        purpose: request.reason.clone(),
        budget: DelegationAmounts::default(),
        expires_at: until,
        job: None,
        is_mcp_only: false,
        deployment: Some(Box::new(DeploymentTerms {
            database: request.database.clone(),
            allowance: deployment.allowance.clone(),
            approvers: request.approvers.clone(),
            quorum: request.quorum,
        })),
    })
}

/// Returns the token for a deployment's command. It expires together with `delegation`.
fn build_token(approval: &Approval, delegation: IssuedDelegation) -> IssuedToken {
    let ApprovalRequest { principal, environment, .. } = &approval.request;
    IssuedToken {
        id: approval.id.to_string(),
        principal: principal.clone(),
        audience: format!("edge/{environment}"),
        expires_at: delegation.terms.expires_at,
        delegation: Some(Box::new(delegation)),
    }
}

/// Describes a starting deployment for the log. The description omits the command, because that may
/// contain SQL, which an evidence pack leaves out by default.
fn summarize_start(
    request: &ApprovalRequest,
    deployment: &RequestedDeployment,
    approvers: &[&PrincipalId],
) -> String {
    let ApprovalRequest { environment, database, reason, .. } = request;
    let approver_names: Vec<String> = approvers.iter().map(ToString::to_string).collect();
    let commit = &deployment.commit;
    format!(
        "{environment}/{database}, approved by {}; the requester states reason {reason:?} and commit {commit:?}",
        approver_names.join(", ")
    )
}

/// Returns the events that end a running deployment and its sessions.
pub(crate) fn end_events(approval: &Approval, reason: &str) -> Vec<Event> {
    if !approval.is_deploying() {
        return Vec::new();
    }
    let Some(run) = approval.run.as_ref() else {
        return Vec::new();
    };
    vec![
        Event::DeploymentEnded { id: approval.id.clone(), reason: reason.to_owned() },
        Event::TokenRevoked { id: approval.id.to_string(), expires_at: run.until },
    ]
}

/// Records the report of an edge (proxy) on what a deployment (a run of a migration tool) changed.
///
/// The migration may have copied sensitive values into other columns. The report lists those as
/// `copies`, and they are tagged so that they are masked too.
fn decide_edge_report(
    state: &ControlState,
    actor: &ActorName,
    approval: &Approval,
    edge_report: &DeploymentReport,
) -> Result<Vec<Event>, Refusal> {
    let Approval { id, request, run, .. } = approval;

    // Only an edge of the deployment's environment may report, and only after the start.
    let (_, edge) = require_edge_caller(state, actor)?;
    let not_in_environment =
        || Refusal::Conflict(format!("{id} is not a deployment in this edge's environment"));
    if edge.environment.as_ref() != Some(&request.environment) {
        return Err(not_in_environment());
    }
    let run = run.as_ref().ok_or_else(not_in_environment)?;
    let (database, _) = state
        .database_in_environment(&request.environment, &request.database)
        .ok_or_else(not_in_environment)?;

    if edge_report.copies.len() > REPORT_COPIES_MAX {
        return Err(Refusal::Invalid(format!(
            "a report may name at most {REPORT_COPIES_MAX} copies; send it in parts"
        )));
    }

    // The reports of all edges are merged. The copies are stored as tags, not in the report.
    let mut report = run.report.clone().unwrap_or_default();
    report.merge(edge_report.clone());
    let copies = std::mem::take(&mut report.copies);

    let is_last_part = copies.len() < REPORT_COPIES_MAX;
    let mut events = tag_copies(state, &database, id, copies);
    if is_last_part {
        events.extend(crate::decide::databases::flows::release_flows(state, &database, id));
    }

    // A report that adds nothing is not logged again.
    if run.report.as_ref() != Some(&report) {
        events.push(Event::DeploymentReported { id: id.clone(), report: Box::new(report) });
    }
    Ok(events)
}

/// Returns the events that tag, and so mask, the columns that the deployment (migration run) `id`
/// has filled with sensitive values. `copies` has each such column with the tag of its source.
fn tag_copies(
    state: &ControlState,
    database: &DatabaseKey,
    id: &ApprovalId,
    copies: BTreeSet<(ColumnRef, Tag)>,
) -> Vec<Event> {
    // Replacing a tag could weaken a column's mask, and an edge's report must not be able to do
    // that (C7). A column is therefore skipped if it has a tag, or was marked as harmless by hand.
    let classifications = state.classifications.get(database);
    let effective =
        classifications.map(|columns| columns.effective_classifications()).unwrap_or_default();
    let columns_to_keep: BTreeSet<&ColumnRef> = effective
        .iter()
        .filter(|entry| entry.tag.is_some() || entry.source == ClassificationSource::Override)
        .map(|entry| &entry.column)
        .collect();

    let mut events = Vec::new();
    for (column, tag) in copies {
        // A tag that marks text as trusted or untrusted, or a view as safe, is not a mask, so it is not copied.
        if columns_to_keep.contains(&column) || is_text_trust_tag(&tag) || is_safe_view_tag(&tag) {
            continue;
        }
        if classifications.is_some_and(|known| known.flows.has_flow_into(&column)) {
            continue;
        }
        let classification = ColumnClassification {
            column,
            tag: Some(tag),
            other_tags: [].into(),
            filled_from: [].into(),
            definition: None,
            pseudonym_length: None,
            keys: Default::default(),
            confidence_percent: 100,
            reason: format!("deployment {id} filled it with the values of a sensitive column"),
            source: ClassificationSource::Override,
        };
        events.push(Event::ClassificationOverridden { database: database.clone(), classification });
    }
    events
}
