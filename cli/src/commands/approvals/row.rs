//! Converts an approval into the JSON object from which lists and details are printed.

use serde_json::{Value, json};
use writ_proto::v1;

use super::{access, deployment, status_word, templates};
use crate::output::{format_relative, format_time};

fn describe_confirmation(approval: &v1::Approval) -> String {
    match (approval.confirmer.as_str(), approval.confirmed_at_micros) {
        (person, 0) if approval.awaits_confirmation() => {
            format!("waiting for {person}: writ approvals confirm {}", approval.id)
        }
        (_, 0) => String::new(),
        (person, at) => format!("confirmed by {person} at {}", format_time(at)),
    }
}

/// Converts an approval into the JSON object from which lists and details are printed. `now` is the
/// current time, in microseconds of Unix time.
pub(super) fn approval_row(approval: v1::Approval, now: i64) -> Value {
    let is_unconfirmed = approval.awaits_confirmation();
    let confirmation = describe_confirmation(&approval);
    let details = approval_details(&approval);

    // Once a deployment or a script has started, its progress replaces the request's status.
    let script_status = approval.script_run().map(|run| run.progress.status.as_str());
    let run_status = approval.deployment_status().or(script_status);
    let status = run_status.unwrap_or(status_word(approval.status()));

    // Emergency access that awaits its review is pending, but never expires.
    let deadline = match approval.status() {
        _ if approval.awaits_review() => "needs review".to_owned(),
        v1::ApprovalStatus::Pending => format_relative(approval.expires_at_micros, now),
        _ => String::new(),
    };

    let request = approval.request.unwrap_or_default();
    let mut who = vec![request.principal.clone(), request.on_behalf_of.join(", for ")];
    who.retain(|names| !names.is_empty());

    let mut value = json!({
        "id": approval.id,
        "summary": approval.summary,
        "step_up": request.step_up,
        "status": status,
        "ended_reason": approval.ended_reason,
        "who": who.join(" on behalf of "),
        "principal": request.principal,
        "on_behalf_of": request.on_behalf_of,
        "delegation": request.delegation,
        "purpose": request.purpose,
        "confirmer": approval.confirmer,
        "awaits_confirmation": is_unconfirmed,
        "confirmation": confirmation,
        "session": request.session,
        "from": describe_client(&request.client_address, &request.application_name),
        "environment": request.environment,
        "database": request.database,
        "owner": request.database_owner,
        "statement": request.statement_text,
        "bind": request.bind_summary,
        "kinds": request.kinds,
        "columns": request.columns.into_iter().map(touched_column_json).collect::<Vec<_>>(),
        "rows_estimate": request.rows_estimate,
        "reason": request.reason,
        "rules": request.rules,
        "approvers": request.approvers,
        "quorum": request.quorum,
        "epoch": request.epoch,
        "binding_digest": hex::encode(request.binding_digest),
        "votes": approval.votes.iter().map(vote_json).collect::<Vec<_>>(),
        "requested_at": format_time(approval.requested_at_micros),
        "expires_at": format_time(approval.expires_at_micros),
        "deadline": deadline,
        "waiting": approval.sessions_waiting,
        "joined": approval.sessions_joined,
        "used": approval.sessions_executed,
        "follow_up": approval.follow_up,
        "sessions": approval.sessions.iter().map(waiting_session_json).collect::<Vec<_>>(),
    });

    // Add the fields that only some kinds of request have.
    if let Some(details) = details.as_object() {
        for (key, detail) in details {
            value[key] = detail.clone();
        }
    }
    value
}

/// Returns the fields that only some requests have.
fn approval_details(approval: &v1::Approval) -> Value {
    let request = approval.request.clone().unwrap_or_default();
    json!({
        "steps": request.steps(),
        "waits_for": approval.waits_for,
        "missing_approvers": approval.missing_approvers,
        "link": approval.link,
        "ticket": request.ticket,
        "deployment": deployment::deployment_json(approval),
        "script": request.script().map(|it| it.describe()),
        "outcome": approval.script_outcome(),
        "template": request.template.as_ref().map(templates::template_terms_json),
        "access": request.access.as_ref().map(access::access_terms_json),
        "access_ends_at": format_time(approval.access_ends_at_micros),
        "change": request.config.as_ref().map(config_change_json),
        "credential_holders": approval.credential_holders,
    })
}

fn touched_column_json(c: v1::TouchedColumn) -> Value {
    let holds = if c.tag.is_empty() { "no tag".to_owned() } else { c.tag };
    let name = format!("{}.{}.{}", c.schema, c.relation, c.column);
    json!({ "column": name, "holds": holds, "written": c.written })
}

fn vote_json(v: &v1::Vote) -> Value {
    let word = if v.approve { "approved" } else { "denied" };
    json!({ "approver": v.approver, "vote": word, "reason": v.reason, "sessions": v.sessions, "slack_user": v.slack_user, "at": format_time(v.at_micros) })
}

fn describe_client(address: &str, application: &str) -> String {
    let known = [address, application].into_iter().filter(|text| !text.is_empty());
    known.collect::<Vec<_>>().join(", ")
}

fn waiting_session_json(session: &v1::WaitingSession) -> Value {
    json!({
        "session": session.session,
        "edge": session.edge,
        "from": describe_client(&session.client_address, &session.application_name),
        "status": status_word(session.status()),
        "requested_at": format_time(session.requested_at_micros),
    })
}

fn config_change_json(change: &v1::ConfigChange) -> Value {
    let value = |it: &v1::ChangedValue| json!({ "object": it.object, "setting": it.setting, "old": it.old, "new": it.new });
    json!({ "actions": change.actions, "values": change.values.iter().map(value).collect::<Value>(), "diff": change.diff, "plan": change.plan })
}
