//! Deployments (C4). The request is voted on like one for temporary access. Its grant becomes a delegation's
//! token, which only the run that asked can get.

use std::collections::BTreeSet;

use writ_model::approval::SHOWN_TEXT_BYTES_MAX;
use writ_model::approval::deployment::{
    DURATION_MAX, DeploymentReport, DeploymentRun, DeploymentTerms, MAY_DROP_BYTES_MAX,
    REPORT_COPIES_MAX, RequestedDeployment,
};
use writ_model::config::{ClassificationSource, ColumnClassification};
use writ_model::delegation::PURPOSE_BYTES_MAX;
use writ_model::delegation::untrusted_text::is_text_trust_tag;
use writ_model::{
    ApprovalId, BindingDigest, ColumnRef, DatabaseKey, DatabaseName, Delegation, DelegationAmounts,
    DurationMs, EnvironmentName, HoldTerms, PrincipalKind, RuleId, Tag, Timestamp,
};

use super::access::{
    PLACEHOLDER_EDGE_NAME, base_request_without_sql, check_policy_and_groups_unchanged, parse_name,
};
use super::approval::{Approval, ApprovalRequest, ApprovalStatus, RequestSubject};
use super::decide::{check_pending_limits, find_approval};
use super::validation::accept_request;
use crate::IssuedToken;
use crate::decide::{CommandContext, check_length, require_edge_caller, require_system_caller};
use crate::event::{ActorName, Event};
use crate::identity::delegations::IssuedDelegation;
use crate::refusal::Refusal;
use crate::state::ControlState;

/// A request for a deployment that policy permits.
#[allow(missing_docs)] // the fields carry the names of `ApprovalRequest`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PermittedDeployment {
    pub environment: EnvironmentName,
    pub database: DatabaseName,
    pub deployment: RequestedDeployment,
    pub reason: String,
    pub rules: Vec<RuleId>,
    pub terms: HoldTerms,
    /// The digest of the run's secret.
    pub run_key: String,
    /// [`ControlState::policy_and_groups_digest`] in the state on which policy was evaluated.
    pub basis: BindingDigest,
}

/// A command that acts on one deployment.
#[allow(missing_docs)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeploymentCommand {
    Request(Box<PermittedDeployment>),
    /// Uses the grant, unless another deployment to the database is running. The deployment ends with the single
    /// sign-on login `login`.
    Start {
        run_key: String,
        login: Option<String>,
    },
    /// Ends the deployment, or withdraws its request. Only the system may omit the key.
    End {
        run_key: Option<String>,
        reason: String,
    },
    /// Adds the calling edge's report.
    Report(Box<DeploymentReport>),
}

impl Approval {
    /// Returns true for a deployment that has started and not ended.
    #[must_use]
    pub fn is_deploying(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.ended_at.is_none())
    }

    /// Fails unless this is a deployment that `actor` requested with the run's secret.
    pub fn check_requester_and_run_key(
        &self,
        actor: &ActorName,
        run_key: &str,
    ) -> Result<(), Refusal> {
        let ApprovalRequest { principal, idempotency_key, .. } = &self.request;
        if self.request.deployment().is_some()
            && *actor == ActorName::Principal(principal.clone())
            && idempotency_key == run_key
        {
            return Ok(());
        }
        Err(Refusal::Conflict(format!("{} belongs to another run of `writ migrate`", self.id)))
    }
}

impl ControlState {
    /// Returns the other deployment that is running in the database of `approval`.
    #[must_use]
    pub fn blocking_deployment(&self, approval: &Approval) -> Option<&ApprovalId> {
        let ApprovalRequest { environment, database, .. } = &approval.request;
        let mut running =
            self.approvals.values().filter(|it| it.is_deploying() && it.id != approval.id);
        running
            .find(|it| it.request.environment == *environment && it.request.database == *database)
            .map(|it| &it.id)
    }
}

pub(super) fn validate_request(
    deployment: &RequestedDeployment,
    reason: &str,
) -> Result<(), Refusal> {
    let RequestedDeployment { duration, allowance, command, commit, plan, engine: _ } = deployment;
    check_length("the command", command)?;
    check_length("the commit", commit)?;

    let mut lines = allowance.may_drop.iter().map(String::as_str).chain([reason]);
    let problem = if !(DurationMs::from_seconds(1)..=DURATION_MAX).contains(duration) {
        format!(
            "a deployment lasts at most {}; choose another time with --for",
            DURATION_MAX.describe()
        )
    } else if reason.len() > PURPOSE_BYTES_MAX
        || lines.any(|it| it.trim().is_empty() || it.contains(char::is_control))
    {
        format!(
            "the reason and each name in --may-drop must be one line of 1 to {PURPOSE_BYTES_MAX} bytes"
        )
    } else if serde_json::to_vec(&allowance.may_drop).unwrap_or_default().len() > MAY_DROP_BYTES_MAX
    {
        format!(
            "--may-drop has more than {MAY_DROP_BYTES_MAX} bytes; name whole tables, or SCHEMA.*"
        )
    } else if plan.len() > SHOWN_TEXT_BYTES_MAX {
        format!("the plan has more than {SHOWN_TEXT_BYTES_MAX} bytes; attach a summary instead")
    } else {
        return Ok(());
    };
    Err(Refusal::Invalid(problem))
}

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
            run_key.as_ref().map_or_else(
                || require_system_caller(actor),
                |key| approval.check_requester_and_run_key(actor, key),
            )?;
            check_length("the outcome", reason)?;
            let withdrawn = Event::ApprovalCancelled { id: id.clone(), reason: reason.clone() };
            Ok(if approval.status.can_expire() {
                vec![withdrawn]
            } else {
                end_events(approval, reason)
            })
        }
        DeploymentCommand::Report(found) => {
            decide_edge_report(state, actor, find_approval(state, id)?, found)
        }
    }
}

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
        ActorName::Principal(id)
            if matches!(id.kind(), PrincipalKind::User | PrincipalKind::Service) =>
        {
            state.resolve_actor_chain(id)?
        }
        _ => {
            return Err(Refusal::Invalid(
                "only a user or a service can request a deployment".to_owned(),
            ));
        }
    };

    let known = state.database_in_environment(&environment, &database).zip(rules.first());
    let (target, rule) = match known {
        Some(((_, target), rule)) if !state.approvals.contains_key(id) => (target, rule),
        _ => return Err(Refusal::Conflict("the configuration has changed; try again".to_owned())),
    };

    let common = base_request_without_sql(
        state,
        id,
        &requester.principal.id,
        rule.clone(),
        terms,
        basis,
        RequestSubject::Deployment(Box::new(deployment)),
    )?;
    let request = accept_request(ApprovalRequest {
        idempotency_key: run_key,
        database_owner: target.owner.clone(),
        environment,
        database,
        reason,
        rules,
        ..common
    })?;
    check_policy_and_groups_unchanged(state, &request)?;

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

fn decide_start(
    state: &ControlState,
    at: Timestamp,
    approval: &Approval,
    login: Option<String>,
) -> Result<Vec<Event>, Refusal> {
    let Approval { id, request, .. } = approval;
    let is_due = approval.status == ApprovalStatus::Granted
        && at < approval.expires_at
        && state.blocking_deployment(approval).is_none();
    if !is_due {
        return Ok(Vec::new());
    }
    let Some(deployment) = request.deployment() else {
        return Ok(Vec::new());
    };

    let approvers = state.valid_approvers(approval, at);
    if check_policy_and_groups_unchanged(state, request).is_err()
        || state.first_incomplete_step(request, &approvers).is_some()
    {
        let reason =
            "the policy, the requester's groups or the approvers changed after the request"
                .to_owned();
        return Ok(vec![Event::ApprovalCancelled { id: id.clone(), reason }]);
    }

    let ApprovalRequest { principal, environment, database, reason, .. } = request;
    let until = at.plus(deployment.duration);
    let terms = Delegation {
        id: parse_name(id.as_str())?,
        person: state.resolve_actor_chain(principal)?.principal.id,
        purpose: reason.clone(),
        budget: DelegationAmounts::default(),
        expires_at: until,
        deployment: Some(Box::new(DeploymentTerms {
            database: database.clone(),
            allowance: deployment.allowance.clone(),
            approvers: request.approvers.clone(),
            quorum: request.quorum,
        })),
    };

    let token = IssuedToken {
        id: id.to_string(),
        principal: principal.clone(),
        audience: format!("edge/{environment}"),
        expires_at: until,
        delegation: Some(Box::new(IssuedDelegation { terms, login })),
    };

    let approvers: Vec<String> = approvers.iter().map(ToString::to_string).collect();
    // The command may contain SQL, which an evidence pack leaves out by default.
    let commit = &deployment.commit;
    let summary = format!(
        "{environment}/{database}, approved by {}; the requester states reason {reason:?} and commit {commit:?}",
        approvers.join(", ")
    );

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

/// Returns the events that end a running deployment and its sessions.
pub(super) fn end_events(approval: &Approval, reason: &str) -> Vec<Event> {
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

/// Adds an edge's report, and masks the copies that it found.
fn decide_edge_report(
    state: &ControlState,
    actor: &ActorName,
    approval: &Approval,
    found: &DeploymentReport,
) -> Result<Vec<Event>, Refusal> {
    let Approval { id, request, run, .. } = approval;
    let is_own =
        require_edge_caller(state, actor)?.1.environment.as_ref() == Some(&request.environment);
    let known =
        run.as_ref().zip(state.database_in_environment(&request.environment, &request.database));
    let (run, database) = match known {
        Some((run, (database, _))) if is_own => (run, database),
        _ => {
            return Err(Refusal::Conflict(format!(
                "{id} is not a deployment in this edge's environment"
            )));
        }
    };

    if found.copies.len() > REPORT_COPIES_MAX {
        return Err(Refusal::Invalid(format!(
            "a report may name at most {REPORT_COPIES_MAX} copies; send it in parts"
        )));
    }

    let mut report = run.report.clone().unwrap_or_default();
    report.merge(found.clone());
    let copies = std::mem::take(&mut report.copies);

    let mut events = tag_copies(state, &database, id, copies);
    if run.report.as_ref() != Some(&report) {
        events.push(Event::DeploymentReported { id: id.clone(), report: Box::new(report) });
    }
    Ok(events)
}

/// Returns the events that mask the copies that the deployment `id` has made.
fn tag_copies(
    state: &ControlState,
    database: &DatabaseKey,
    id: &ApprovalId,
    copies: BTreeSet<(ColumnRef, Tag)>,
) -> Vec<Event> {
    // C7: another tag could have a weaker mask, so a report tags only columns that have none.
    let classifications = state.classifications.get(database);
    let known = classifications.map(|it| it.effective_classifications()).unwrap_or_default();
    let decided: BTreeSet<&ColumnRef> = known
        .iter()
        .filter(|it| it.tag.is_some() || it.source == ClassificationSource::Override)
        .map(|it| &it.column)
        .collect();

    copies
        .into_iter()
        .filter(|(column, tag)| !decided.contains(column) && !is_text_trust_tag(tag))
        .map(|(column, tag)| Event::ClassificationOverridden {
            database: database.clone(),
            classification: ColumnClassification {
                column,
                tag: Some(tag),
                other_tags: [].into(),
                confidence_percent: 100,
                reason: format!("deployment {id} filled it with the values of a sensitive column"),
                source: ClassificationSource::Override,
            },
        })
        .collect()
}

/// Applies an event of a deployment's run.
pub(crate) fn evolve(state: &mut ControlState, at: Timestamp, event: &Event) {
    let Some(approval) = event.approval_id().and_then(|id| state.approvals.get_mut(id)) else {
        return;
    };
    let run: &mut DeploymentRun = approval.run.get_or_insert_default();
    match event {
        Event::DeploymentStarted { until, .. } => run.until = *until,
        Event::DeploymentEnded { reason, .. } => {
            run.ended_at = Some(at);
            approval.ended_reason = reason.clone();
        }
        Event::DeploymentReported { report, .. } => {
            run.report = Some(DeploymentReport::clone(report))
        }
        _ => {}
    }
}
