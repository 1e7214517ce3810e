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

        let is_pending = ends_at == 0;
        let status = if is_pending { "pending" } else { "active" };
        let text = if is_pending {
            format!(
                "observe mode for {service} waits for another administrator: writ approvals approve {id}"
            )
        } else {
            format!("{service} is in observe mode until {}", format_time(ends_at))
        };
        let value = json!({ "id": id, "status": status, "ends_at": format_time(ends_at) });
        print_result(settings.format, &text, &value);
        return Ok(CommandOutcome::Done);
    }

    let request = v1::ListApprovalsRequest { all: true, recent: 0 };
    let mut open = admin.list_approvals(request).await?.into_inner().approvals;
    open.retain(|approval| {
        let is_open =
            approval.status() == ApprovalStatus::Pending || approval.access_ends_at_micros != 0;
        let is_for_service =
            approval.request.as_ref().is_some_and(|request| request.principal == service);
        is_open && is_for_service && approval.is_for_observe_mode()
    });
    if open.is_empty() {
        return Err(Failure::other(format!("{service} is not in observe mode")));
    }

    for v1::Approval { id, .. } in open {
        let revoke = v1::RevokeApproval { id, reason: reason.clone() };
        client::submit(&mut admin, Command::RevokeApproval(revoke)).await?;
    }

    print_result(
        settings.format,
        &format!("observe mode for {service} has ended"),
        &json!({ "status": "ended" }),
    );
    Ok(CommandOutcome::Done)
}
