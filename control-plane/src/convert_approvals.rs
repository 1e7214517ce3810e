//! Converts approvals between their protobuf messages and the state machine's types.

use tonic::Status;
use writ_control_core::{
    Approval, ApprovalRequest, ApprovalStatus, ConfigChange, ControlState, RequestDelegation,
    RequestSubject, TouchedColumn, Vote, Waiter,
};
use writ_model::approval::deployment::{DeploymentRun, RequestedDeployment};
use writ_model::approval::template::Template;
use writ_model::{DurationMs, EnvironmentName, Epoch, JointDigest};
use writ_proto::v1;

use crate::convert::{invalid_argument, parse_digest, parse_id, parse_ids, to_model, to_strings};

/// The largest integer that a float holds exactly; estimates beyond it are clamped.
const EXACT_FLOAT_MAX: f64 = 9_007_199_254_740_992.0;
/// Maximum length of the statement, and of its bind values, in an approval listing, in bytes.
const LISTED_TEXT_BYTES_MAX: usize = 1_024;
/// Maximum number of touched columns per approval in a listing.
const LISTED_COLUMNS_MAX: usize = 20;

/// Returns the subject of an edge's request.
fn parse_subject(wire: &v1::ApprovalRequest) -> Result<RequestSubject, Status> {
    if let Some(access) = wire.access.clone() {
        return to_model(access).map(RequestSubject::Access);
    }
    if let Some(template) = wire.template.clone() {
        return to_model(template).map(|it| RequestSubject::Template(Box::new(it)));
    }
    if !wire.script_json.is_empty() {
        let script = wire.script().ok_or_else(|| invalid_argument("script_json is not valid"))?;
        return Ok(RequestSubject::Script(script));
    }
    Ok(RequestSubject::Statement { cannot_wait: wire.cannot_wait })
}

// The value is between 0 and 2^53, so no bit is lost.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn round_row_estimate(estimate: f64) -> u64 {
    if estimate.is_nan() { 0 } else { estimate.round().clamp(0.0, EXACT_FLOAT_MAX) as u64 }
}

fn parse_merge_digest(bytes: &[u8]) -> Result<Option<JointDigest>, Status> {
    let digest = (!bytes.is_empty()).then(|| bytes.try_into().map(JointDigest));
    digest.transpose().map_err(|_| invalid_argument("merge_digest must be 32 bytes"))
}

fn parse_touched_column(wire: v1::TouchedColumn) -> TouchedColumn {
    let v1::TouchedColumn { schema, relation, column, tag, written } = wire;
    TouchedColumn { schema, relation, column, tag, written }
}

/// Converts an approval request that an edge sent. Fails if an id or a digest is malformed.
pub(crate) fn parse_approval_request(wire: v1::ApprovalRequest) -> Result<ApprovalRequest, Status> {
    let subject = parse_subject(&wire)?;
    let impact = wire.impact().map(Box::new);
    let delegation = if wire.delegation.is_empty() {
        None
    } else {
        let id = parse_id("delegation", &wire.delegation)?;
        Some(RequestDelegation { id, purpose: wire.purpose })
    };

    Ok(ApprovalRequest {
        idempotency_key: wire.idempotency_key,
        principal: parse_id("principal", &wire.principal)?,
        on_behalf_of: parse_ids("on_behalf_of", &wire.on_behalf_of)?,
        session: parse_id("session", &wire.session)?,
        environment: parse_id("environment", &wire.environment)?,
        database: parse_id("database", &wire.database)?,
        database_owner: wire.database_owner,
        client_address: wire.client_address,
        application_name: wire.application_name,
        statement_text: wire.statement_text,
        bind_summary: wire.bind_summary,
        kinds: wire.kinds,
        columns: wire.columns.into_iter().map(parse_touched_column).collect(),
        rows_estimate: wire.rows_estimate.map(round_row_estimate),
        approvers: parse_ids("approvers", &wire.approvers)?,
        quorum: wire.quorum,
        expires: DurationMs(wire.timeout_ms),
        reason: wire.reason,
        rules: parse_ids("rules", &wire.rules)?,
        epoch: Epoch(wire.epoch),
        binding_digest: parse_digest(&wire.binding_digest)?,
        merge_digest: parse_merge_digest(&wire.merge_digest)?,
        subject,
        step_up: wire.step_up,
        table_rows: wire.table_rows,
        objects: wire.objects,
        confirm: wire.confirm,
        delegation,
        earlier_steps: wire.earlier_steps.into_iter().map(to_model).collect::<Result<_, _>>()?,
        impact,
        ticket_patterns: wire.ticket_patterns,
        // Only the control plane sets the ticket, so an edge's value is ignored.
        ticket: None,
        approve_in_slack: wire.approve_in_slack,
    })
}

// Estimates are clamped to what a float holds exactly where they come in.
#[allow(clippy::cast_precision_loss)]
fn rows_to_f64(rows: u64) -> f64 {
    rows as f64
}

/// Converts a request for display, without its large parts: the impact report, a deployment's
/// plan, and the details of a configuration change.
fn request_to_proto(request: &ApprovalRequest) -> v1::ApprovalRequest {
    let columns = request.columns.iter().map(|column| v1::TouchedColumn {
        schema: column.schema.clone(),
        relation: column.relation.clone(),
        column: column.column.clone(),
        tag: column.tag.clone(),
        written: column.written,
    });
    let (delegation, purpose) = match &request.delegation {
        Some(delegation) => (delegation.id.to_string(), delegation.purpose.clone()),
        None => (String::new(), String::new()),
    };
    let deployment_without_plan = request
        .deployment()
        .map(|deployment| RequestedDeployment { plan: String::new(), ..deployment.clone() });
    let config = request
        .config()
        .map(|change| v1::ConfigChange { actions: change.actions.clone(), ..Default::default() });

    v1::ApprovalRequest {
        idempotency_key: request.idempotency_key.clone(),
        principal: request.principal.to_string(),
        on_behalf_of: to_strings(&request.on_behalf_of),
        session: request.session.to_string(),
        environment: request.environment.to_string(),
        database: request.database.to_string(),
        database_owner: request.database_owner.clone(),
        client_address: request.client_address.clone(),
        application_name: request.application_name.clone(),
        statement_text: request.statement_text.clone(),
        bind_summary: request.bind_summary.clone(),
        kinds: request.kinds.clone(),
        columns: columns.collect(),
        rows_estimate: request.rows_estimate.map(rows_to_f64),
        approvers: to_strings(&request.approvers),
        quorum: request.quorum,
        timeout_ms: request.expires.0,
        reason: request.reason.clone(),
        rules: to_strings(&request.rules),
        epoch: request.epoch.0,
        binding_digest: request.binding_digest.0.to_vec(),
        merge_digest: request.merge_digest.map(|digest| digest.0.to_vec()).unwrap_or_default(),
        cannot_wait: request.subject == RequestSubject::RETRIED_STATEMENT,
        script_json: json_or_empty(request.script()),
        claimed_approval: String::new(),
        step_up: request.step_up,
        table_rows: request.table_rows,
        objects: request.objects.clone(),
        confirm: request.confirm,
        delegation,
        purpose,
        earlier_steps: request.earlier_steps.iter().map(Into::into).collect(),
        impact_json: String::new(),
        ticket_patterns: request.ticket_patterns.clone(),
        ticket: request.ticket.clone().unwrap_or_default(),
        approve_in_slack: request.approve_in_slack,
        template: request.template().map(Into::into),
        access: request.access().map(Into::into),
        deployment_json: json_or_empty(deployment_without_plan),
        config,
    }
}

/// Returns the approved templates of one environment, as its edges receive them.
pub(crate) fn approved_templates_to_proto(
    state: &ControlState,
    environment: &EnvironmentName,
) -> v1::ApprovedTemplates {
    let template = |(approval, template): (&Approval, &Template)| v1::ApprovedTemplate {
        id: approval.id.to_string(),
        database: approval.request.database.to_string(),
        sql: approval.request.statement_text.clone(),
        template: Some(template.into()),
        usable_until_micros: approval.expires_at.0,
    };
    v1::ApprovedTemplates {
        templates: state.approved_templates(environment).map(template).collect(),
    }
}

fn status_to_proto(status: ApprovalStatus) -> v1::ApprovalStatus {
    match status {
        ApprovalStatus::Pending => v1::ApprovalStatus::Pending,
        ApprovalStatus::Granted => v1::ApprovalStatus::Granted,
        ApprovalStatus::Denied => v1::ApprovalStatus::Denied,
        ApprovalStatus::Expired => v1::ApprovalStatus::Expired,
        ApprovalStatus::Cancelled => v1::ApprovalStatus::Cancelled,
        ApprovalStatus::Used => v1::ApprovalStatus::Used,
        ApprovalStatus::Revoked => v1::ApprovalStatus::Revoked,
    }
}

fn json_or_empty(value: Option<impl serde::Serialize>) -> String {
    value.and_then(|it| serde_json::to_string(&it).ok()).unwrap_or_default()
}

fn count_to_u32(sessions: usize) -> u32 {
    u32::try_from(sessions).unwrap_or(u32::MAX)
}

/// Converts an approval for display to users, without the list of its sessions.
pub(crate) fn approval_to_proto(approval: &Approval) -> v1::Approval {
    let votes = approval.votes.iter().map(|vote| {
        let Vote { approver, approve, reason, at, sessions, generation: _, slack } = vote;
        v1::Vote {
            approver: approver.to_string(),
            approve: *approve,
            reason: reason.clone(),
            at_micros: at.0,
            sessions: sessions.unwrap_or_default(),
            slack_user: slack.as_ref().map(|account| account.user.clone()).unwrap_or_default(),
        }
    });

    // Each session that shares the request has its own row estimate. The largest is shown.
    let mut request = request_to_proto(&approval.request);
    request.rows_estimate = approval.waiters.max_row_estimate().map(rows_to_f64);

    // A deployment's report is sent only in the detailed form of an approval.
    let run_without_report =
        approval.run.as_deref().map(|run| DeploymentRun { report: None, ..*run });

    v1::Approval {
        id: approval.id.to_string(),
        request: Some(request),
        status: status_to_proto(approval.status).into(),
        votes: votes.collect(),
        requested_at_micros: approval.requested_at.0,
        expires_at_micros: approval.expires_at.0,
        ended_reason: approval.ended_reason.clone(),
        sessions_waiting: count_to_u32(approval.waiters.count_with_status(ApprovalStatus::Pending)),
        sessions_joined: count_to_u32(approval.waiters.joined_count()),
        sessions_executed: count_to_u32(approval.waiters.count_with_status(ApprovalStatus::Used)),
        follow_up: approval.follow_up.as_ref().map(ToString::to_string).unwrap_or_default(),
        confirmer: approval.request.confirmer().map(ToString::to_string).unwrap_or_default(),
        confirmed_at_micros: approval.confirmed_at.unwrap_or_default().0,
        run_json: json_or_empty(run_without_report),
        script_run_json: json_or_empty(approval.script_run.as_ref()),
        ..v1::Approval::default()
    }
}

/// Converts an approval for a listing. Long statements are truncated, because listings may be
/// requested often.
pub(crate) fn truncated_approval_to_proto(approval: &Approval) -> v1::Approval {
    let mut listed = approval_to_proto(approval);
    if let Some(request) = &mut listed.request {
        for text in [&mut request.statement_text, &mut request.bind_summary] {
            if text.len() > LISTED_TEXT_BYTES_MAX {
                text.truncate(text.floor_char_boundary(LISTED_TEXT_BYTES_MAX));
                text.push('…');
                text.shrink_to_fit();
            }
        }
        request.columns.truncate(LISTED_COLUMNS_MAX);
        request.objects.clear();
    }
    listed
}

fn config_change_to_proto(approval: &Approval, change: &ConfigChange) -> v1::ConfigChange {
    let ConfigChange { actions, policies, diff, plan, proposal: _ } = change;
    let (event, epoch) = approval.applied.unwrap_or_default();
    let policies = policies
        .as_ref()
        .map(|files| v1::PolicySet { files: files.iter().map(Into::into).collect() });
    v1::ConfigChange {
        actions: actions.clone(),
        policies,
        diff: diff.clone(),
        plan: plan.clone(),
        values: Vec::new(),
        applies_on_approval: change.applies_on_approval(),
        applied_event: event.0,
        applied_epoch: epoch.0,
    }
}

/// Returns the sessions to show. A script's only session is the one that runs it. Its other waiters stand for the request
/// itself and for its held statements.
fn listed_sessions(approval: &Approval) -> Vec<&Waiter> {
    if approval.request.script().is_none() {
        return approval.waiters.iter().collect();
    }

    let Some(run) = &approval.script_run else { return Vec::new() };
    let start = approval.waiters.iter().find(|waiter| {
        let claim = &waiter.session;
        claim.is_claim && claim.edge == run.edge && claim.session == run.session
    });
    start.into_iter().collect()
}

/// Converts an approval with all its details, including each of its sessions.
pub(crate) fn approval_with_sessions_to_proto(approval: &Approval) -> v1::Approval {
    let sessions = listed_sessions(approval).into_iter().map(|waiter| v1::WaitingSession {
        session: waiter.session.session.to_string(),
        edge: waiter.session.edge.to_string(),
        client_address: waiter.session.client_address.clone(),
        application_name: waiter.session.application_name.clone(),
        status: status_to_proto(waiter.status).into(),
        requested_at_micros: waiter.requested_at.0,
    });

    // Start from the summary, and add the large parts that it leaves out.
    let summary = approval_to_proto(approval);
    let config = approval.request.config().map(|change| config_change_to_proto(approval, change));
    let request = summary.request.map(|request| v1::ApprovalRequest {
        config,
        deployment_json: json_or_empty(approval.request.deployment()),
        ..request.with_impact(approval.request.impact.as_deref())
    });

    v1::Approval {
        sessions: sessions.collect(),
        request,
        run_json: json_or_empty(approval.run.as_ref()),
        ..summary
    }
}

/// Converts an approval from the viewpoint of one of its sessions.
pub(crate) fn session_approval_to_proto(approval: &Approval, seat: &Waiter) -> v1::Approval {
    v1::Approval {
        request: Some(
            request_to_proto(&seat.session.to_request(&approval.request))
                .with_impact(approval.request.impact.as_deref()),
        ),
        status: status_to_proto(seat.status).into(),
        requested_at_micros: seat.requested_at.0,
        ended_reason: strip_reason_prefix(seat.status, &seat.ended_reason).to_owned(),
        ..approval_to_proto(approval)
    }
}

/// Converts a denied approval for an edge that reports the denial to a later session.
pub(crate) fn denial_to_proto(approval: &Approval) -> v1::Approval {
    let ended_reason = strip_reason_prefix(approval.status, &approval.ended_reason).to_owned();
    v1::Approval { request: None, ended_reason, ..approval_to_proto(approval) }
}

/// Strips from `reason` the prefix that the edge adds itself: "denied by …", or "it was revoked".
fn strip_reason_prefix(status: ApprovalStatus, reason: &str) -> &str {
    let rest = match status {
        ApprovalStatus::Denied => reason
            .strip_prefix("denied by ")
            .and_then(|rest| rest.split_once(": "))
            .map(|(_, message)| message),
        ApprovalStatus::Revoked => reason.strip_prefix("revoked "),
        _ => None,
    };
    rest.unwrap_or(reason)
}

/// Returns the URL of an approval's page, or an empty string if there is no console.
pub(crate) fn approval_link(console_url: Option<&str>, approval: &Approval) -> String {
    console_url.map(|url| format!("{url}/approvals/{}", approval.id)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_reason_omits_the_prefix_that_the_edge_adds() {
        let cases = [
            (ApprovalStatus::Denied, "denied by user:ben: no: not today", "no: not today"),
            (
                ApprovalStatus::Revoked,
                "revoked by user:ben: wrong table",
                "by user:ben: wrong table",
            ),
            (ApprovalStatus::Cancelled, "denied by nobody: x", "denied by nobody: x"),
        ];
        for (status, reason, words) in cases {
            assert_eq!(strip_reason_prefix(status, reason), words);
        }
    }
}
