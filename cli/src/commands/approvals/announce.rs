//! Prints the requests of another program's held statements, because most programs show no notices.

use std::collections::HashSet;
use std::time::Duration;

use tokio_stream::StreamExt;
use tokio_util::task::AbortOnDropHandle;
use writ_proto::v1::{self, ApprovalStatus};

use super::status_word;
use crate::client;
use crate::failure::Result;
use crate::output::print_note;
use crate::settings::ClientSettings;

/// The pause before the stream of requests is opened again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Prints a pending request, and how to decide it.
pub(crate) fn print_pending_request(approval: &v1::Approval) {
    let id = &approval.id;
    let request = approval.request.clone().unwrap_or_default();
    let (verb, awaited) = match approval.awaits_confirmation() {
        true => ("confirm", format!("confirmation by {}", approval.confirmer)),
        false => (
            "approve",
            format!("approval by {}", writ_model::ApprovalStep::describe_all(&request.steps())),
        ),
    };
    print_note(&format!("writ: {id} waits for {awaited}: {}", approval.summary));
    let why = request.has_statement().then_some(request.reason);
    for line in why
        .into_iter()
        .chain([
            approval.link.clone(),
            format!("writ approvals {verb} {id}"),
            approval.missing_approvers.clone(),
        ])
        .filter(|it| !it.is_empty())
    {
        print_note(&format!("    {line}"));
    }
}

/// Prints each request for which `is_wanted` holds, and its decision, until the result is dropped.
pub(crate) fn spawn_approval_announcer(
    settings: &ClientSettings,
    is_wanted: impl Fn(&v1::ApprovalRequest) -> bool + Send + Sync + 'static,
) -> AbortOnDropHandle<()> {
    let settings = settings.clone();
    AbortOnDropHandle::new(tokio::spawn(async move {
        let mut pending = HashSet::new();
        loop {
            // The stream ends with its token, or with the control plane's leader.
            let _ = watch_and_print_approvals(&settings, &is_wanted, &mut pending).await;
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }))
}

/// Prints each new request for which `is_wanted` holds, and later its decision, until the stream
/// ends. `announced` holds the ids of the printed requests that are still pending.
async fn watch_and_print_approvals(
    settings: &ClientSettings,
    is_wanted: &(impl Fn(&v1::ApprovalRequest) -> bool + Sync),
    announced: &mut HashSet<String>,
) -> Result<()> {
    let mut admin = client::connect(settings).await?;
    let mut changes = admin.watch_approvals(v1::Empty {}).await?.into_inner();

    while let Some(approval) = changes.next().await {
        let approval = approval?;
        let id = approval.id.clone();
        let status = approval.status();

        // A decision is printed only if its request was.
        if status != ApprovalStatus::Pending {
            let was_announced = announced.remove(&id);
            if was_announced {
                print_decision(&approval);
            }
            continue;
        }

        let Some(request) = approval.request else { continue };
        let should_announce =
            request.has_statement() && is_wanted(&request) && !announced.contains(&id);
        if should_announce {
            let show = v1::ShowApprovalRequest { id: id.clone() };
            let reply = admin.show_approval(show).await?;
            print_pending_request(reply.get_ref());
            announced.insert(id);
        }
    }

    Ok(())
}

/// Prints the status of a request that is no longer pending, and the reason if there is one.
fn print_decision(approval: &v1::Approval) {
    let status = approval.status();
    let word = if status == ApprovalStatus::Used { "granted" } else { status_word(status) };
    let verb = if status == ApprovalStatus::Expired { "has" } else { "is" };
    let note = format!("writ: {} {verb} {word}: {}", approval.id, approval.ended_reason);
    print_note(note.trim_end_matches([':', ' ']));
}
