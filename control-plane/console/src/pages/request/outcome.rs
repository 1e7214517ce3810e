//! The state of a request on which the user cannot vote: who decided it, and what came of it.

use std::time::Duration;

use maud::{Html, html};
use writ_model::approval::script::ScriptStatus;
use writ_proto::v1::{self, ApprovalStatus};

use super::deployment;
use crate::error::PageResult;
use crate::lake::{LakeRow, sql_literal, sql_timestamp};
use crate::pages::inbox::is_own_request;
use crate::user::SignedInUser;
use crate::view::text::{Message, PrincipalName, Untrusted};
use crate::view::{Tone, pluralize, time};

/// The longest that the page waits for the lake just after a vote. The next update shows a later answer.
const LAKE_WAIT_MIN: Duration = Duration::from_millis(700);
/// The same later on, and for a deployment that has its report. A busy lake would miss the short wait every time.
const LAKE_WAIT_MAX: Duration = Duration::from_secs(10);

/// Returns the time of the last vote or of the confirmation, in microseconds.
pub(super) fn decided_at(approval: &v1::Approval) -> i64 {
    approval.votes.last().map_or(approval.confirmed_at_micros, |vote| vote.at_micros)
}

/// Queries the lake (the audit log's server) for the statements that ran under `approval`. Returns
/// `None` if no answer arrives in time, and the page then asks again at its next update.
pub(super) async fn load_executed_statements(
    user: &SignedInUser,
    approval: &v1::Approval,
) -> Option<PageResult<Vec<LakeRow>>> {
    // Only a deployment (a run of a migration tool) that has started has a `run_json`.
    let is_deployment = !approval.run_json.is_empty();
    let query = if is_deployment {
        approval.deployment_statements_query(deployment::STATEMENTS_MAX)
    } else {
        format!(
            "SELECT lake_index, command_tag, sqlstate, duration_us, ended_at FROM statements \
             WHERE approval_id = {} AND effect = 'forwarded' AND time >= {} ORDER BY lake_index LIMIT 20",
            sql_literal(&approval.id),
            sql_timestamp(approval.requested_at_micros - time::HOUR),
        )
    };

    // The query runs in its own task, which continues after a timeout. The connection that it opens
    // is then ready for the next update.
    let user = user.clone();
    let now = user.now();
    let task = tokio::spawn(async move { user.lake_session().await?.query_rows(query).await });

    // Just after a vote, the page must appear quickly, but a busy lake would miss a short wait
    // every time. The wait therefore grows with the time since the vote. A deployment that has
    // reported its changes is over, so it gets the longest wait.
    let has_report = approval.deployment_run().is_some_and(|run| run.report.is_some());
    let micros_since_vote = u64::try_from(now - decided_at(approval)).unwrap_or(0);
    let wait = if has_report {
        LAKE_WAIT_MAX
    } else {
        Duration::from_micros(micros_since_vote).clamp(LAKE_WAIT_MIN, LAKE_WAIT_MAX)
    };

    let task_result = tokio::time::timeout(wait, task).await.ok()?;
    task_result.ok()
}

/// Returns the color, the title and the explanation of a request's state.
fn status_summary<'a>(
    user: &SignedInUser,
    approval: &'a v1::Approval,
) -> (Tone, &'static str, &'a str) {
    let is_own = is_own_request(approval, user);

    // Configuration changes, deployments and scripts have their own texts for some states.
    if approval.config_change().is_some()
        && let Some(summary) = config_status_summary(user, approval)
    {
        return summary;
    }
    if let Some(summary) = deployment::status_summary(user, approval) {
        return summary;
    }
    if let Some(summary) = script_status_summary(approval, is_own) {
        return summary;
    }

    let is_for_access = approval.requested_access().is_some();
    match approval.status() {
        ApprovalStatus::Pending => pending_status_summary(approval, &user.principal.id, is_own),

        // These states belong to requests for temporary access.
        ApprovalStatus::Used if approval.access_ends_at_micros != 0 => {
            (Tone::Good, "Approved.", "The access is active.")
        }
        ApprovalStatus::Used if is_for_access => (Tone::Good, "Approved.", "The access has ended."),
        ApprovalStatus::Denied if is_for_access => {
            (Tone::Bad, "Denied.", "The requester does not have the access.")
        }

        // The request has been decided, or has ended without a decision.
        ApprovalStatus::Granted => (Tone::Good, "Approved.", "The statement can now run."),
        ApprovalStatus::Used => {
            (Tone::Good, "Approved.", "The statement was sent to the database.")
        }
        ApprovalStatus::Denied => (Tone::Bad, "Denied.", "The statement did not run."),
        ApprovalStatus::Revoked => (Tone::Bad, "Revoked.", approval.ended_reason.as_str()),
        ApprovalStatus::Expired => (Tone::Neutral, "Expired.", approval.ended_reason.as_str()),
        ApprovalStatus::Cancelled | ApprovalStatus::Unspecified => {
            (Tone::Neutral, "Cancelled.", approval.ended_reason.as_str())
        }
    }
}

/// Returns the summary of a pending request, which says why the user `viewer_id` has nothing to
/// decide. `is_own` is true if the request is that user's own.
fn pending_status_summary<'a>(
    approval: &'a v1::Approval,
    viewer_id: &str,
    is_own: bool,
) -> (Tone, &'static str, &'a str) {
    let has_voted = approval.votes.iter().any(|vote| vote.approver == viewer_id);
    let cannot_vote_reason = approval.cannot_vote_reason.as_str();

    let (title, explanation) = if approval.awaits_review() && !has_voted {
        ("Waiting for review.", "Another person must review this emergency access.")
    } else if is_own && approval.requested_access().is_some() {
        ("Waiting for approval.", "The access starts once it is approved.")
    } else if approval.awaits_confirmation() {
        ("Waiting for confirmation.", cannot_vote_reason)
    } else if is_own && !approval.confirmer.is_empty() {
        ("Your confirmation is recorded.", "The statement runs once it is approved.")
    } else if is_own {
        (
            "Waiting for approval.",
            "You cannot approve your own request. To withdraw it, cancel the statement in your client.",
        )
    } else if has_voted {
        ("Your approval is recorded.", "The request needs another approver.")
    } else {
        return (Tone::Neutral, "You cannot vote on this request.", cannot_vote_reason);
    };
    (Tone::Warning, title, explanation)
}

/// Like [`status_summary`], for the states in which a script differs from a statement.
fn script_status_summary(
    approval: &v1::Approval,
    is_own: bool,
) -> Option<(Tone, &'static str, &'static str)> {
    approval.request.as_ref()?.script()?;
    let run_status = approval.script_run().map(|it| it.progress.status);

    Some(match (run_status, approval.status()) {
        (Some(ScriptStatus::Running), _) => (Tone::Info, "Started.", ""),
        (Some(ScriptStatus::Succeeded), _) => (Tone::Good, "Succeeded.", ""),
        (Some(ScriptStatus::Failed), _) => (Tone::Bad, "Failed.", ""),
        (Some(ScriptStatus::Unknown), _) => (Tone::Warning, "Interrupted.", ""),
        (None, ApprovalStatus::Granted) => {
            (Tone::Good, "Approved.", "The requester can now start the script.")
        }
        (None, ApprovalStatus::Pending) if is_own => (
            Tone::Warning,
            "Waiting for approval.",
            "Once it is approved, you can start the script.",
        ),
        (None, _) => return None,
    })
}

/// Like [`status_summary`], for the states in which a configuration change differs from a statement.
fn config_status_summary(
    user: &SignedInUser,
    approval: &v1::Approval,
) -> Option<(Tone, &'static str, &'static str)> {
    Some(match approval.status() {
        ApprovalStatus::Pending if is_own_request(approval, user) => (
            Tone::Warning,
            "Waiting for approval.",
            "Nothing changes until another administrator approves it.",
        ),
        ApprovalStatus::Granted => {
            (Tone::Good, "Approved.", "Its author can now repeat the action to get the secret.")
        }
        ApprovalStatus::Used => (Tone::Good, "Approved.", "The change was made."),
        ApprovalStatus::Denied => (Tone::Bad, "Denied.", "Nothing was changed."),
        _ => return None,
    })
}

/// Renders the state of an approval request, its votes, and what the user can do next.
///
/// `executed_statements` ran under the approval, and is `None` until the lake (the audit log's
/// server) has answered. `script_start` has the controls that start an approved script, if any.
pub(super) fn render_outcome(
    user: &SignedInUser,
    approval: &v1::Approval,
    executed_statements: Option<PageResult<Vec<LakeRow>>>,
    script_start: &Html,
) -> Html {
    // A script that has started describes its own outcome.
    let (tone, title, status_detail) = status_summary(user, approval);
    let script_outcome = approval.script_outcome();
    let detail = script_outcome.as_deref().unwrap_or(status_detail);

    // Several database sessions that send the same statement can share one request.
    let was_executed = approval.sessions_executed > 0;
    let has_several_sessions = approval.sessions_executed > 1 && approval.script_run().is_none();

    html! {
        div class={ "notice outcome " (tone.css_class()) } {
            p { strong { (title) } " " (Message(detail)) }
            @if approval.status() != ApprovalStatus::Pending {
                @for vote in &approval.votes { (render_vote(vote)) }
            }

            @match executed_statements {
                Some(Ok(rows)) if rows.is_empty() && was_executed => {
                    p { "Its result is not in the audit records that you can read, or not yet." }
                },
                Some(Ok(rows)) => @for row in &rows { (render_executed_statement(row)) },
                Some(Err(_)) => p { "Its result is unknown, because the lake is not available." },
                None => p { "Looking up its result…" },
            }

            (script_start)
            @if has_several_sessions {
                p {
                    (pluralize(approval.sessions_executed.into(), "session")) " used this approval."
                }
            }
            @if let Some(label) = end_action_label(user, approval) {
                form method="post" action={ "/approvals/" (approval.id) "/end" } {
                    (user.csrf_field())
                    button.small { (label) }
                }
            }
            @if !approval.follow_up.is_empty() {
                p {
                    "Sessions that arrived later wait in "
                    a href={ "/approvals/" (approval.follow_up) } { "a new request" } "."
                }
            }
        }
    }
}

/// Renders a vote as a sentence.
fn render_vote(vote: &v1::Vote) -> Html {
    html! {
        p {
            (PrincipalName(&vote.approver))
            @if vote.approve { " approved it on " } @else { " denied it on " }
            (time::render_time(vote.at_micros))
            @if vote.reason.is_empty() { "." } @else { ": " q { (Untrusted(&vote.reason)) } }
        }
    }
}

/// Renders the result of a statement, with a link to its audit record.
fn render_executed_statement(row: &LakeRow) -> Html {
    html! {
        p {
            (crate::pages::audit::statement::render_result(row)) " "
            a href={ "/audit/statements/" (row.number("lake_index")) } { "Audit record" }
        }
    }
}

/// Returns the label of the button with which the user can end a request that no session waits for.
fn end_action_label(user: &SignedInUser, approval: &v1::Approval) -> Option<&'static str> {
    let request = approval.request.as_ref()?;
    let is_own = request.principal == user.principal.id;
    let is_open = approval.status() == ApprovalStatus::Pending
        && (request.access.is_some() || request.config.is_some() || request.runs_later());
    if approval.access_ends_at_micros != 0 && (is_own || user.is_in_any_group(&["admins", "dba"])) {
        return Some("End the access now");
    }
    (is_own && is_open && !approval.awaits_review()).then_some("Withdraw the request")
}
