//! `writ policy observe`: starts or ends a service's observe mode.

use serde_json::json;
use writ_proto::v1::command::Command;
use writ_proto::v1::{self, ApprovalStatus};

use crate::args::ObserveArgs;
use crate::client;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{format_time, print_result};
use crate::settings::ClientSettings;

/// Runs `writ policy observe`, which starts or stops observe mode for a service.
pub(super) async fn run(
    settings: &ClientSettings,
    arguments: ObserveArgs,
) -> Result<CommandOutcome> {
    let ObserveArgs { service, duration, reason, stop } = arguments;
    let service = service.to_string();
    let reason = reason.unwrap_or_default();
    let mut admin = client::connect(settings).await?;

    if stop {
        stop_observing(&mut admin, &service, &reason).await?;
        let text = format!("observe mode for {service} has ended");
        print_result(settings.format, &text, &json!({ "status": "ended" }));
        return Ok(CommandOutcome::Done);
    }

    let request =
        v1::ObserveServiceRequest { service: service.clone(), duration_ms: duration, reason };
    let approval = admin.observe_service(request).await?.into_inner();

    // The access has no end time until it is approved.
    let is_pending = approval.access_ends_at_micros == 0;
    let ends_at = format_time(approval.access_ends_at_micros);
    let id = approval.id;
    if !approval.missing_approvers.is_empty() {
        eprintln!("warning: {}", approval.missing_approvers);
    }

    let status = if is_pending { "pending" } else { "active" };
    let text = if is_pending {
        format!(
            "observe mode for {service} waits for another administrator: writ approvals approve {id}"
        )
    } else {
        format!("{service} is in observe mode until {ends_at}")
    };
    let value = json!({ "id": id, "status": status, "ends_at": ends_at });
    print_result(settings.format, &text, &value);
    Ok(if is_pending { CommandOutcome::No } else { CommandOutcome::Done })
}

/// Revokes each pending or active approval of observe mode for `service`. Fails if there is none.
async fn stop_observing(
    admin: &mut client::AdminClient,
    service: &str,
    reason: &str,
) -> Result<()> {
    let request = v1::ListApprovalsRequest { all: true, recent: 0 };
    let mut approvals = admin.list_approvals(request).await?.into_inner().approvals;

    approvals.retain(|approval| {
        // An approval has an end time only while its access is in effect.
        let is_active = approval.access_ends_at_micros != 0;
        let is_pending = approval.status() == ApprovalStatus::Pending;
        let is_for_service =
            approval.request.as_ref().is_some_and(|request| request.principal == service);
        (is_active || is_pending) && is_for_service && approval.is_for_observe_mode()
    });
    if approvals.is_empty() {
        return Err(Failure::other(format!("{service} is not in observe mode")));
    }

    for approval in approvals {
        let revoke = v1::RevokeApproval { id: approval.id, reason: reason.to_owned() };
        client::submit(admin, Command::RevokeApproval(revoke)).await?;
    }
    Ok(())
}
