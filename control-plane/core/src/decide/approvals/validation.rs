//! Checks the sizes and the terms of an approval request.

use writ_model::approval::SHOWN_TEXT_BYTES_MAX;
use writ_model::approval::deployment::{DURATION_MAX, MAY_DROP_BYTES_MAX, RequestedDeployment};
use writ_model::approval::script::STATEMENTS_MAX;
use writ_model::delegation::PURPOSE_BYTES_MAX;
use writ_model::{ApprovalStep, DurationMs};

use crate::decide::databases::flows::check_flows;
use crate::state::approvals::later_runs::find_ticket;
use crate::types::approvals::request::{ApprovalRequest, RequestSubject};
use crate::types::refusal::Refusal;
use crate::types::text::check_length;
use crate::{GROUP_ADMINS, GROUP_DBA};

/// The largest quorum that a request may require.
const QUORUM_MAX: u32 = 16;
/// The maximum number of columns in a request.
const TOUCHED_COLUMNS_MAX: usize = 10_000;
/// The maximum size of a client's application name, in bytes. This is PostgreSQL's limit for a
/// startup message.
const CLIENT_TEXT_BYTES_MAX: usize = 10_000;
/// The maximum total size of the names in one of a request's lists, in bytes. Ten thousand columns
/// with typical names use half of it.
const NAME_LIST_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Checks the size of every string that an edge supplies. The request is destructured, so that a
/// new field breaks the build until it is handled here.
fn check_text_sizes(request: &ApprovalRequest) -> Result<(), Refusal> {
    let ApprovalRequest {
        idempotency_key,
        principal: _,
        on_behalf_of,
        session: _,
        environment: _,
        database: _,
        database_owner,
        client_address,
        application_name,
        statement_text,
        bind_summary,
        kinds,
        columns,
        rows_estimate: _,
        approvers,
        quorum: _,
        expires: _,
        reason,
        rules,
        epoch: _,
        binding_digest: _,
        merge_digest: _,
        subject: _,
        step_up: _,
        table_rows: _,
        objects,
        confirm: _,
        delegation,
        earlier_steps: _,
        impact: _,
        // `find_ticket` bounds these two.
        ticket_patterns: _,
        ticket: _,
        approve_in_slack: _,
    } = request;

    check_subject(request)?;
    check_steps_and_details(request)?;
    if let Some(delegation) = delegation {
        check_length("the purpose", &delegation.purpose)?;
    }
    check_length("the reason", reason)?;
    check_length("the idempotency key", idempotency_key)?;
    check_length("the database's owner", database_owner)?;
    check_length("the client's address", client_address)?;

    // C4: refuse rather than truncate, or approvers would approve SQL that they did not see.
    check_size(SHOWN_TEXT_BYTES_MAX, "its SQL", statement_text.len())?;
    check_size(SHOWN_TEXT_BYTES_MAX, "its bind values", bind_summary.len())?;
    check_size(CLIENT_TEXT_BYTES_MAX, "the application's name", application_name.len())?;

    // Lists of names are limited by their total size.
    let column_names = columns
        .iter()
        .flat_map(|column| [&column.schema, &column.relation, &column.column, &column.tag]);
    let column_bytes: usize = column_names.map(String::len).sum();
    check_size(NAME_LIST_BYTES_MAX, "the names of its columns", column_bytes)?;

    let object_bytes: usize = objects.iter().map(String::len).sum();
    check_size(NAME_LIST_BYTES_MAX, "the names of its objects", object_bytes)?;

    let principal_bytes: usize = on_behalf_of.iter().map(|id| id.to_string().len()).sum();
    let group_bytes: usize = approvers.iter().map(|group| group.as_str().len()).sum();
    let rule_bytes: usize = rules.iter().map(|rule| rule.as_str().len()).sum();
    let kind_bytes: usize = kinds.iter().map(String::len).sum();
    let other_bytes = principal_bytes + group_bytes + rule_bytes + kind_bytes;
    check_size(NAME_LIST_BYTES_MAX, "the names of its rules and groups", other_bytes)
}

fn check_subject(request: &ApprovalRequest) -> Result<(), Refusal> {
    match &request.subject {
        RequestSubject::Statement { .. } | RequestSubject::Access(_) => Ok(()),
        RequestSubject::Script(script) if (1..=STATEMENTS_MAX).contains(&script.statements) => {
            Ok(())
        }
        RequestSubject::Script(_) => {
            Err(Refusal::Invalid(format!("a script must have 1 to {STATEMENTS_MAX} statements")))
        }
        RequestSubject::Template(template) => {
            template.validate().map_err(|error| Refusal::Invalid(error.to_string()))
        }
        RequestSubject::Deployment(deployment) => validate_request(deployment, &request.reason),
        RequestSubject::Config(change) => {
            check_size(SHOWN_TEXT_BYTES_MAX, "its plan", change.plan.len())
        }
    }
}

/// Checks the steps, and the size of the impact report and the template.
fn check_steps_and_details(request: &ApprovalRequest) -> Result<(), Refusal> {
    let ApprovalRequest { earlier_steps, impact, .. } = request;
    let template = request.template();
    let is_valid =
        |step: &ApprovalStep| !step.approvers.is_empty() && (1..=QUORUM_MAX).contains(&step.quorum);
    if !earlier_steps.iter().all(is_valid) || (template.is_some() && request.quorum == 0) {
        return Err(Refusal::Invalid(
            "each step of an approval needs approvers and a quorum of 1 to 16".to_owned(),
        ));
    }

    check_exposures(request)?;
    let details = serde_json::to_vec(&(earlier_steps, impact, template)).unwrap_or_default();
    check_size(NAME_LIST_BYTES_MAX, "its impact report", details.len())
}

/// Checks a request that would tag columns. Only those who may classify columns can decide it.
fn check_exposures(request: &ApprovalRequest) -> Result<(), Refusal> {
    if request.exposures().is_empty() {
        return Ok(());
    }

    let may_classify = |group: &&str| [GROUP_ADMINS, GROUP_DBA].contains(group);
    let is_valid = matches!(request.subject, RequestSubject::Statement { .. })
        && request.quorum == 1
        && request.earlier_steps.is_empty()
        && request.approver_groups().iter().all(may_classify);
    if !is_valid {
        return Err(Refusal::Invalid(
            "a copy of sensitive data is decided by one administrator or DBA".to_owned(),
        ));
    }
    check_flows(request.exposures())
}

fn check_size(bytes_max: usize, what: &str, bytes: usize) -> Result<(), Refusal> {
    if bytes <= bytes_max {
        return Ok(());
    }
    Err(Refusal::Invalid(format!(
        "an approval request allows at most {bytes_max} bytes for {what}, not {bytes}; split the statement into smaller ones"
    )))
}

pub(super) fn check_request(request: &ApprovalRequest) -> Result<(), Refusal> {
    check_text_sizes(request)?;
    let needs_votes = !request.confirm || request.quorum > 0 || !request.approvers.is_empty();
    let wrong = if request.idempotency_key.is_empty() {
        Some("an idempotency key")
    } else if request.approvers.is_empty() && needs_votes {
        Some("at least one group of approvers")
    } else if (request.quorum == 0 && needs_votes) || request.quorum > QUORUM_MAX {
        Some("a quorum of 1 to 16")
    } else if request.expires.0 == 0 {
        Some("a timeout greater than zero")
    } else if request.columns.len() > TOUCHED_COLUMNS_MAX {
        Some("at most 10000 columns")
    } else {
        None
    };
    wrong.map_or(Ok(()), |what| Err(Refusal::Invalid(format!("an approval request needs {what}"))))
}

/// Checks a new request, and returns it as it is logged, with its ticket references.
pub(super) fn accept_request(request: ApprovalRequest) -> Result<Box<ApprovalRequest>, Refusal> {
    check_request(&request)?;
    let ticket = find_ticket(&request.ticket_patterns, &request)?;
    Ok(Box::new(ApprovalRequest { ticket, ..request }))
}

/// Checks the duration and the texts of a request for a deployment. `reason` is the requester's.
fn validate_request(deployment: &RequestedDeployment, reason: &str) -> Result<(), Refusal> {
    let RequestedDeployment { duration, allowance, command, commit, plan, engine: _ } = deployment;
    check_length("the command", command)?;
    check_length("the commit", commit)?;

    if !(DurationMs::from_seconds(1)..=DURATION_MAX).contains(duration) {
        return Err(Refusal::Invalid(format!(
            "a deployment lasts at most {}; choose another time with --for",
            DURATION_MAX.describe()
        )));
    }

    // The reason and the names of the objects that may be dropped must each be one non-empty line.
    let is_invalid_line = |line: &str| line.trim().is_empty() || line.contains(char::is_control);
    let has_invalid_name = allowance.may_drop.iter().any(|name| is_invalid_line(name));
    let has_invalid_reason = reason.len() > PURPOSE_BYTES_MAX || is_invalid_line(reason);
    if has_invalid_reason || has_invalid_name {
        return Err(Refusal::Invalid(format!(
            "the reason and each name in --may-drop must be one line of 1 to {PURPOSE_BYTES_MAX} bytes"
        )));
    }

    let may_drop_json = serde_json::to_vec(&allowance.may_drop).unwrap_or_default();
    if may_drop_json.len() > MAY_DROP_BYTES_MAX {
        return Err(Refusal::Invalid(format!(
            "--may-drop has more than {MAY_DROP_BYTES_MAX} bytes; name whole tables, or SCHEMA.*"
        )));
    }

    if plan.len() > SHOWN_TEXT_BYTES_MAX {
        return Err(Refusal::Invalid(format!(
            "the plan has more than {SHOWN_TEXT_BYTES_MAX} bytes; attach a summary instead"
        )));
    }
    Ok(())
}
