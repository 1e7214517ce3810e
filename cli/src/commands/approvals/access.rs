//! `writ access`: requests, lists and ends temporary access.

use serde_json::{Value, json};
use writ_model::DurationMs;
use writ_proto::v1::command::Command;
use writ_proto::v1::{self, ApprovalStatus};

use super::{script, status_word};
use crate::args::AccessCommand;
use crate::client;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{format_relative, format_time, now_micros, print_result, print_rows};
use crate::settings::ClientSettings;

/// Runs a `writ access` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: AccessCommand,
) -> Result<CommandOutcome> {
    let mut admin = client::connect(settings).await?;
    match command {
        AccessCommand::Request { group, duration, reason, emergency, wait } => {
            let access = Some(v1::RequestedAccess { group, duration_ms: duration, emergency });
            let request = v1::RequestAccessRequest { access, reason };
            let mut approval = admin.request_access(request).await?.into_inner();

            // Emergency access starts at once, so there is no decision to wait for.
            if wait && !emergency {
                approval = script::wait_for_decision(&mut admin, &approval.id).await?;
            }

            let text = describe_access_state(&approval);
            print_result(settings.format, &text, &access_row(&approval));

            match access_status_label(&approval) {
                "pending" | "active" => Ok(CommandOutcome::Done),
                _ => Ok(CommandOutcome::No),
            }
        }
        AccessCommand::List { all } => {
            // Active access is no longer pending, so all requests are fetched and filtered here.
            let request = v1::ListApprovalsRequest { all: true, recent: 0 };
            let approvals = admin.list_approvals(request).await?.into_inner().approvals;
            print_access_requests(settings, &approvals, all);
            Ok(CommandOutcome::Done)
        }
        AccessCommand::Revoke { id, reason } => {
            // This command must not revoke another kind of request.
            let show = v1::ShowApprovalRequest { id: id.clone() };
            let approval = admin.show_approval(show.clone()).await?.into_inner();
            if approval.requested_access().is_none() {
                return Err(Failure::other(format!(
                    "{id} is not a request for access; see `writ access list`"
                )));
            }

            let revoke = Command::RevokeApproval(v1::RevokeApproval { id, reason });
            client::submit(&mut admin, revoke).await?;

            let revoked = admin.show_approval(show).await?.into_inner();
            print_result(settings.format, &describe_access_state(&revoked), &access_row(&revoked));
            Ok(CommandOutcome::Done)
        }
    }
}

fn access_status_label(approval: &v1::Approval) -> &'static str {
    match approval.status() {
        _ if approval.access_ends_at_micros != 0 => "active",
        ApprovalStatus::Pending if approval.awaits_review() => "ended",
        ApprovalStatus::Used => "ended",
        other => status_word(other),
    }
}

/// Describes the state of a request for access in one sentence.
pub(super) fn describe_access_state(approval: &v1::Approval) -> String {
    let id = &approval.id;
    let request = approval.request.clone().unwrap_or_default();
    let who = &request.principal;
    let group = approval.requested_access().map_or("", |it| &it.group);
    let approvers = writ_model::ApprovalStep::describe_all(&request.steps());
    let state = match access_status_label(approval) {
        "pending" if !approval.missing_approvers.is_empty() => {
            format!("is pending, but {}", approval.missing_approvers)
        }
        "pending" => format!("waits for approval by {approvers}: writ approvals approve {id}"),
        "active" => format!(
            "is active: {who} is in {group} until {}",
            format_time(approval.access_ends_at_micros)
        ),
        "ended" => "has ended".to_owned(),
        other => format!("is {other}: {}", approval.ended_reason.trim_end_matches([':', ' '])),
    };
    let review = approval
        .awaits_review()
        .then(|| format!("; it stays in the inbox until {approvers} has reviewed it"));
    format!("{id} {state}{}", review.unwrap_or_default())
}

pub(super) fn access_terms_json(access: &v1::RequestedAccess) -> Value {
    json!({ "group": access.group, "seconds": access.duration_ms / 1_000, "emergency": access.emergency })
}

fn access_row(approval: &v1::Approval) -> Value {
    let request = approval.request.clone().unwrap_or_default();
    let ends_at = approval.access_ends_at_micros;
    let access = request.access.unwrap_or_default();
    let review = match access.emergency {
        true if approval.awaits_review() => "needs review",
        true => "reviewed",
        false => "",
    };

    json!({
        "id": approval.id,
        "status": access_status_label(approval),
        "principal": request.principal,
        "group": access.group,
        "duration": DurationMs(access.duration_ms).describe(),
        "ends_at": format_time(ends_at),
        "ends": if ends_at == 0 { String::new() } else { format_relative(ends_at, now_micros()) },
        "emergency": access.emergency,
        "review": review,
        "reason": request.reason,
    })
}

/// Prints the requests for access among `approvals`: the pending and active ones, or `all`.
fn print_access_requests(settings: &ClientSettings, approvals: &[v1::Approval], all: bool) {
    let mut rows: Vec<Value> = Vec::new();
    for approval in approvals {
        let is_open =
            approval.status() == ApprovalStatus::Pending || approval.access_ends_at_micros != 0;
        if approval.requested_access().is_some() && (all || is_open) {
            rows.push(access_row(approval));
        }
    }

    let columns = [
        ("REQUEST", "id"),
        ("STATUS", "status"),
        ("WHO", "principal"),
        ("GROUP", "group"),
        ("FOR", "duration"),
        ("ENDS", "ends"),
        ("EMERGENCY", "review"),
        ("REASON", "reason"),
    ];
    print_rows(settings.format, &columns, &rows, "no pending or active temporary access");
}
