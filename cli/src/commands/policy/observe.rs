//! `writ policy observe`: starts or ends a service's observe mode.

use serde_json::json;
use writ_proto::v1::command::Command;
use writ_proto::v1::{self, ApprovalStatus};

use crate::args::ObserveArgs;
use crate::client;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{format_time, print_result};
use crate::settings::ClientSettings;

/// Runs `writ policy observe`.
pub(super) async fn run(
    settings: &ClientSettings,
    arguments: ObserveArgs,
) -> Result<CommandOutcome> {
    let ObserveArgs { service, duration, reason, stop } = arguments;
    let service = service.to_string();
    let reason = reason.unwrap_or_default();
    let mut admin = client::connect(settings).await?;

    if !stop {
        let request =
            v1::ObserveServiceRequest { service: service.clone(), duration_ms: duration, reason };
        let v1::Approval { id, access_ends_at_micros: ends_at, .. } =
            admin.observe_service(request).await?.into_inner();

        let (status, text) = match ends_at {
            0 => (
                "pending",
                format!(
                    "observe mode for {service} waits for another administrator: writ approvals approve {id}"
                ),
            ),
            _ => ("active", format!("{service} is in observe mode until {}", format_time(ends_at))),
        };
        print_result(
            settings.format,
            &text,
            &json!({ "id": id, "status": status, "ends_at": format_time(ends_at) }),
        );
        return Ok(CommandOutcome::Done);
    }

    let mut open = admin
        .list_approvals(v1::ListApprovalsRequest { all: true, recent: 0 })
        .await?
        .into_inner()
        .approvals;
    open.retain(|it| {
        let is_open = it.status() == ApprovalStatus::Pending || it.access_ends_at_micros != 0;
        is_open
            && it.is_for_observe_mode()
            && it.request.as_ref().is_some_and(|it| it.principal == service)
    });
    if open.is_empty() {
        return Err(Failure::other(format!("{service} is not in observe mode")));
    }

    for v1::Approval { id, .. } in open {
        client::submit(
            &mut admin,
            Command::RevokeApproval(v1::RevokeApproval { id, reason: reason.clone() }),
        )
        .await?;
    }

    print_result(
        settings.format,
        &format!("observe mode for {service} has ended"),
        &json!({ "status": "ended" }),
    );
    Ok(CommandOutcome::Done)
}
