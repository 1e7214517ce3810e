//! Checks the sizes and the terms of an approval request.

use writ_model::ApprovalStep;
use writ_model::approval::script::STATEMENTS_MAX;
use writ_model::approval::{SHOWN_TEXT_BYTES_MAX, ticket};

use super::approval::{ApprovalRequest, RequestSubject};
use super::decide::{CLIENT_TEXT_BYTES_MAX, NAME_LIST_BYTES_MAX, QUORUM_MAX, TOUCHED_COLUMNS_MAX};
use crate::decide::check_length;
use crate::refusal::Refusal;

/// Checks the size of every string that an edge supplies. The request is destructured, so that a
/// new field breaks the build until it is handled here.
pub(super) fn check_text_sizes(request: &ApprovalRequest) -> Result<(), Refusal> {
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
    delegation.as_ref().map_or(Ok(()), |it| check_length("the purpose", &it.purpose))?;
    check_length("the reason", reason)?;
    check_length("the idempotency key", idempotency_key)?;
    check_length("the database's owner", database_owner)?;
    check_length("the client's address", client_address)?;

    // C4: refuse rather than truncate, or approvers would approve SQL that they did not see.
    check_size(SHOWN_TEXT_BYTES_MAX, "its SQL", statement_text.len())?;
    check_size(SHOWN_TEXT_BYTES_MAX, "its bind values", bind_summary.len())?;
    check_size(CLIENT_TEXT_BYTES_MAX, "the application's name", application_name.len())?;

    let columns =
        columns.iter().flat_map(|c| [&c.schema, &c.relation, &c.column, &c.tag]).map(String::len);
    check_size(NAME_LIST_BYTES_MAX, "the names of its columns", columns.sum())?;
    check_size(
        NAME_LIST_BYTES_MAX,
        "the names of its objects",
        objects.iter().map(String::len).sum(),
    )?;

    let people = on_behalf_of.iter().map(|id| id.to_string().len());
    let groups = approvers.iter().map(|group| group.as_str().len());
    let rules = rules.iter().map(|rule| rule.as_str().len());
    let others = people.chain(groups).chain(rules).chain(kinds.iter().map(String::len));
    check_size(NAME_LIST_BYTES_MAX, "the names of its rules and groups", others.sum())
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
        RequestSubject::Deployment(deployment) => {
            super::deployments::validate_request(deployment, &request.reason)
        }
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

    let details = serde_json::to_vec(&(earlier_steps, impact, template)).unwrap_or_default();
    check_size(NAME_LIST_BYTES_MAX, "its impact report", details.len())
}

pub(super) fn check_size(bytes_max: usize, what: &str, bytes: usize) -> Result<(), Refusal> {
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

/// Returns the ticket references for `patterns` that the requester gave: in the SQL's first comments, or else in the reason.
pub(super) fn find_ticket(
    patterns: &[String],
    request: &ApprovalRequest,
) -> Result<Option<String>, Refusal> {
    let (found, hint) = match request.has_statement() {
        true => (
            ticket::find_references_in_sql(patterns, &request.statement_text),
            ticket::COMMENT_HINT,
        ),
        false => (ticket::find_references(patterns, &request.reason), "put it into the reason"),
    };
    found.map_err(|problem| Refusal::Invalid(format!("{problem}; {hint}")))
}

/// Checks a new request, and returns it as it is logged, with its ticket references.
pub(super) fn accept_request(request: ApprovalRequest) -> Result<Box<ApprovalRequest>, Refusal> {
    check_request(&request)?;
    let ticket = find_ticket(&request.ticket_patterns, &request)?;
    Ok(Box::new(ApprovalRequest { ticket, ..request }))
}
