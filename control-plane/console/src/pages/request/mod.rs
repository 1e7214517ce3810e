//! One approval request: its details, the vote, and the outcome.

mod deployment;
mod details;
pub(crate) mod impact;
mod outcome;

use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use writ_proto::v1::command::Command;
use writ_proto::v1::{self, ApprovalStatus};

use crate::error::{PageError, PageResult};
use crate::lake::LakeRow;
use crate::login::{self, StepUpAction};
use crate::pages::inbox::{self, InboxQuery, InboxView, can_vote_now};
use crate::user::{ControlPlaneClient, CurrentUser, SignedInUser};
use crate::view::text::{Message, Untrusted, sql_block};
use crate::view::{Page, live_region, pluralize, time};

/// The interval at which the page updates while its content may change.
const REFRESH_SECONDS: u32 = 2;
/// The time after the end of a deployment during which the page keeps asking for its report.
const REPORT_POLL_WINDOW: i64 = 2 * time::MINUTE;
/// The most executed statements that the page waits for. The query for them returns no more.
const EXPECTED_STATEMENTS_MAX: u32 = 20;
/// The time after the last vote during which the page keeps asking for the outcome.
const OUTCOME_POLL_WINDOW: i64 = 10 * time::MINUTE;

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum VoteChoice {
    Confirm,
    Approve,
    /// Allows a copy of sensitive data without tagging its target.
    Harmless,
    Deny,
}

#[derive(Deserialize)]
pub(crate) struct VoteForm {
    vote: VoteChoice,
    #[serde(default)]
    reason: String,
    /// C4: the number of waiting sessions that the button named.
    #[serde(default)]
    sessions: u32,
}

pub(super) async fn load_approval(
    mut client: ControlPlaneClient,
    id: &str,
) -> PageResult<v1::Approval> {
    let reply = client.show_approval(v1::ShowApprovalRequest { id: id.to_owned() }).await;
    reply.map(tonic::Response::into_inner).map_err(|status| match status.code() {
        tonic::Code::NotFound | tonic::Code::InvalidArgument => PageError::not_found(
            "This request does not exist, is too old for the inbox, or is not yours to see. Its requester, its approvers and auditors can open it.",
        ),
        _ => status.into(),
    })
}

pub(crate) async fn show_request(
    Extension(user): CurrentUser,
    Path(id): Path<String>,
    Query(query): Query<InboxQuery>,
) -> PageResult {
    render_page(&user, &id, &query, None).await
}

/// Confirms, approves or denies the request `id`. If the vote is refused, shows the request again
/// with the reason.
pub(crate) async fn submit_vote(
    Extension(user): CurrentUser,
    Path(id): Path<String>,
    Query(query): Query<InboxQuery>,
    Form(form): Form<VoteForm>,
) -> PageResult<Response> {
    let approval = load_approval(user.control_plane_client(), &id).await?;
    let command = vote_command(&approval.id, &form);

    // A denial needs a reason. Any other vote may require the user to log in at the identity
    // provider again. The vote is then stored, and submitted when the user returns.
    let is_denial = matches!(form.vote, VoteChoice::Deny);
    let outcome = if is_denial && form.reason.trim().is_empty() {
        Err(PageError::invalid("Give a reason for the denial. The requester will see it."))
    } else if !is_denial && needs_fresh_login(&approval) {
        let action = StepUpAction::Vote(approval.id.clone(), Box::new(command));
        login::start_step_up_login(&user, action).await
    } else {
        let view = query.view.unwrap_or(InboxView::Waiting);
        let next_url = query.url(&format!("/approvals/{}", approval.id), view);
        let reply = user.submit_command(command).await;
        reply.map(|_| login::redirect(&user.console, &next_url))
    };

    match outcome {
        Ok(response) => Ok(response),
        // If the control plane was unavailable, the vote may or may not have been counted, so the
        // page must not call it refused.
        Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE => Err(error),
        Err(error) => {
            let page = render_page(&user, &approval.id, &query, Some(error)).await?;
            Ok(page.into_response())
        }
    }
}

/// Returns the command that casts the vote in `form` on the request `id`.
fn vote_command(id: &str, form: &VoteForm) -> Command {
    let id = id.to_owned();
    match form.vote {
        VoteChoice::Confirm => Command::ConfirmApproval(v1::ConfirmApproval { id }),
        VoteChoice::Harmless => {
            let reason = form.reason.trim().to_owned();
            Command::DeclareHarmless(v1::DeclareHarmless { id, reason })
        }
        VoteChoice::Approve | VoteChoice::Deny => Command::VoteApproval(v1::VoteApproval {
            id,
            approve: matches!(form.vote, VoteChoice::Approve),
            reason: form.reason.trim().to_owned(),
            sessions: form.sessions,
        }),
    }
}

/// Returns true if the user can vote on `approval`, and must log in again to approve it.
fn needs_fresh_login(approval: &v1::Approval) -> bool {
    can_vote_now(approval) && approval.request.as_ref().is_some_and(|request| request.step_up)
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct EndForm {
    next: Option<String>,
}

/// Withdraws a request, or ends the access or the deployment that it has granted.
pub(crate) async fn end_request(
    Extension(user): CurrentUser,
    Path(id): Path<String>,
    Form(form): Form<EndForm>,
) -> PageResult<Response> {
    let reason = "ended in the console".to_owned();
    user.submit_command(Command::RevokeApproval(v1::RevokeApproval { id: id.clone(), reason }))
        .await?;
    Ok(login::redirect(&user.console, &form.next.unwrap_or_else(|| format!("/approvals/{id}"))))
}

/// Renders the approval request `id` beside the inbox. `refusal` is the reason why the user's vote
/// was just refused, if it was.
async fn render_page(
    user: &SignedInUser,
    id: &str,
    query: &InboxQuery,
    refusal: Option<PageError>,
) -> PageResult {
    let approval = load_approval(user.control_plane_client(), id).await?;
    let request = approval.request.clone().unwrap_or_default();
    let view = query.view.unwrap_or_else(|| InboxView::for_approval(&approval, user));

    // The statements that ran under the approval, and the recent users of the affected tables, come
    // from the lake (the audit log's server). Each is `None` if the lake has not answered in time.
    let has_deployment_started = approval.deployment_run().is_some();
    let executed_statements = if approval.sessions_executed > 0 || has_deployment_started {
        outcome::load_executed_statements(user, &approval).await
    } else {
        Some(Ok(Vec::new()))
    };
    let is_recently_decided = user.now() - outcome::decided_at(&approval) < OUTCOME_POLL_WINDOW;
    let table_users = impact::render_recent_table_users(user, &approval).await;
    let script_start = crate::pages::query::render_script_start(user, &approval).await;

    // The page updates itself for as long as further results can be expected.
    let awaits_lake = executed_statements.is_none() || table_users.is_none();
    let awaits_outcome =
        is_recently_decided && !is_outcome_known(&approval, executed_statements.as_ref());
    let may_change = is_deployment_active(&approval, user.now()) || awaits_lake || awaits_outcome;
    let refresh_seconds = may_change.then_some(REFRESH_SECONDS);

    // The statements are listed in one place only. A deployment (a run of a migration tool) lists
    // them below its report, so its outcome gets an empty list. Any other request lists them in its
    // outcome, and its report is empty.
    let (outcome_statements, deployed_statements) = if has_deployment_started {
        (Some(Ok(Vec::new())), executed_statements)
    } else {
        (executed_statements, None)
    };
    let report = deployment::render_report_and_statements(user, &approval, deployed_statements);

    let head = html! {
        (render_head(&approval, user.now()))
        @if !can_vote_now(&approval) {
            (outcome::render_outcome(user, &approval, outcome_statements, &script_start))
        }
    };
    let vote_url = query.url(&format!("/approvals/{}", approval.id), view);
    let card = html! {
        article.card.request aria-labelledby="summary" {
            a.to-list href=(query.url("/inbox", view)) { "← Inbox" }
            @if let Some(error) = &refusal { (render_vote_refusal(error)) }
            (live_region("request-head", &head))
            (render_subject_and_facts(&approval, &request, table_users.as_ref()))
            (live_region("report", &report))
            (render_decision(&user.csrf_field(), &approval, &request, &vote_url))
        }
    };

    let approvals = inbox::load_approvals(user.control_plane_client()).await?;
    let page = inbox::render_page(user, &approvals, query, view, Some((&approval.id, &card))).await;
    let status = refusal.map_or(StatusCode::OK, |error| error.status);
    Ok(Page { status, title: "Approval request".to_owned(), ..page }.with_refresh(refresh_seconds))
}

/// Returns true if the lake shows the end of all statements that are expected under `approval`.
fn is_outcome_known(
    approval: &v1::Approval,
    statements: Option<&PageResult<Vec<LakeRow>>>,
) -> bool {
    matches!(statements, Some(Ok(rows)) if all_have_ended(rows, approval))
}

/// Renders the notice that explains why the user's vote was refused.
fn render_vote_refusal(error: &PageError) -> Html {
    html! {
        p.notice.bad role="alert" {
            strong { "Your vote was not counted. " } (Message(&error.message))
        }
    }
}

/// Renders what is requested, followed by its effect, its impact and its details.
fn render_subject_and_facts(
    approval: &v1::Approval,
    request: &v1::ApprovalRequest,
    table_users: Option<&Html>,
) -> Html {
    html! {
        (render_subject(&approval.id, request))
        (live_region("effect", &details::render_effect(approval, request)))
        (live_region("impact", &impact::render_report(request, table_users)))
        (live_region("details", &details::render_request_details(approval, request)))
    }
}

/// Renders the region with the vote form, which is empty unless the user can vote now.
fn render_decision(
    csrf_field: &Html,
    approval: &v1::Approval,
    request: &v1::ApprovalRequest,
    vote_url: &str,
) -> Html {
    if !can_vote_now(approval) {
        return live_region("decision", &html! {});
    }

    // A live update must not change what the button approves, so the form has one version.
    html! {
        div.live #decision data-version="form" {
            (vote_form(csrf_field, approval, request, vote_url))
        }
    }
}

/// Returns true if `rows` has the statement of each session that used `approval`, and all of those
/// statements have ended.
fn all_have_ended(rows: &[LakeRow], approval: &v1::Approval) -> bool {
    let expected_count = approval.sessions_executed.min(EXPECTED_STATEMENTS_MAX) as usize;
    rows.len() >= expected_count && rows.iter().all(|row| row.time("ended_at").is_some())
}

/// Returns true if the request's deployment is running, or has only just ended.
fn is_deployment_active(approval: &v1::Approval, now: i64) -> bool {
    let Some(run) = approval.deployment_run() else { return false };
    run.ended_at.is_none_or(|ended_at| now - ended_at.0 < REPORT_POLL_WINDOW)
}

/// Renders what the request `id` asks for: SQL, a deployment or a configuration change.
fn render_subject(id: &str, request: &v1::ApprovalRequest) -> Html {
    html! {
        @if request.has_statement() { (sql_block(&request.statement_text)) }
        @if let Some(script) = request.script() {
            p.hint { "Writ runs this script itself: " (script.describe()) "." }
        }
        @if !request.bind_summary.is_empty() {
            h3 { "Parameter values" }
            (sql_block(&request.bind_summary))
        }
        @if let Some(deployment) = request.deployment() {
            (deployment::render_request(&deployment))
        }
        @if let Some(change) = &request.config { (details::render_config_change(id, change)) }
    }
}

fn render_head(approval: &v1::Approval, now: i64) -> Html {
    let is_pending = approval.status() == ApprovalStatus::Pending;
    html! {
        header.titled.request-head {
            (inbox::render_kind_icon(approval))
            div {
                h2 #summary { (Untrusted(&approval.summary)) }
                p.muted {
                    (inbox::status_badge(approval)) " "
                    @if is_pending && !approval.awaits_review() { (time::countdown(approval.expires_at_micros, now)) }
                    @else { "Requested " (time::render_time(approval.requested_at_micros)) }
                }
            }
        }
        @if !approval.missing_approvers.is_empty() { p.notice.warning { (Message(&approval.missing_approvers)) } }
        @if is_pending && !approval.danger.is_empty() { p.notice.bad.danger-notice { strong { "Take care. " } (approval.danger) } }
    }
}

/// Renders the forms that approve or confirm a request and that deny it. Both post to `url`.
fn vote_form(
    csrf_field: &Html,
    approval: &v1::Approval,
    request: &v1::ApprovalRequest,
    url: &str,
) -> Html {
    let is_confirmation = approval.awaits_confirmation();
    let (vote, label) =
        if is_confirmation { ("confirm", "Confirm: ") } else { ("approve", "Approve: ") };
    let is_dangerous = !approval.danger.is_empty();

    html! {
        .decision {
            form method="post" action=(url) {
                (csrf_field)
                input type="hidden" name="vote" value=(vote);
                // The vote covers only the sessions that the button names.
                input type="hidden" name="sessions" value=(approval.sessions_waiting.max(1));
                button.primary[!is_dangerous].danger[is_dangerous] {
                    (label) (Untrusted(&approval.consequence))
                    @if approval.sessions_waiting > 1 {
                        ", in each of " (approval.sessions_waiting) " sessions"
                    }
                }
            }

            @if request.is_for_exposure() {
                form method="post" action=(url) {
                    (csrf_field)
                    input type="hidden" name="vote" value="harmless";
                    button { "Harmless: allow it without a tag" }
                }
            }

            (render_denial_form(csrf_field, url))
        }

        (render_vote_hint(approval, request))
    }
}

/// Renders the collapsed form that denies a request with a reason. It posts to `url`.
fn render_denial_form(csrf_field: &Html, url: &str) -> Html {
    html! {
        details {
            summary.button { "Deny…" }
            form method="post" action=(url) {
                (csrf_field)
                input type="hidden" name="vote" value="deny";
                .field {
                    label for="reason" { "Reason, shown to the requester" }
                    input #reason name="reason" required maxlength="1000";
                }
                button { "Deny the request" }
            }
        }
    }
}

/// Tells the voter what follows a confirmation or an approval.
fn render_vote_hint(approval: &v1::Approval, request: &v1::ApprovalRequest) -> Html {
    let has_row_limit = request.impact().is_some_and(|impact| impact.has_row_limit());
    html! {
        p.hint {
            @if approval.awaits_confirmation() {
                "Data that your agent has read may have misled it, so read the statement itself. "
                @if request.quorum == 0 { "It runs as soon as you confirm it." }
                @else { "The approvers are asked after you confirm it." }
            } @else {
                (describe_approval_effect(approval, request))
            }

            @if has_row_limit {
                " It is rolled back if it changes more rows than the limit."
            } @else if let Some(rows) = request.rows_estimate {
                " The database expects about " (pluralize(rows as u64, "row"))
                ". Row counts are estimates, not limits."
            }
            @if request.step_up { " You will be asked to log in at your identity provider again." }
        }
    }
}

/// Tells an approver what happens after the vote. That depends on the kind of request.
fn describe_approval_effect(approval: &v1::Approval, request: &v1::ApprovalRequest) -> Html {
    html! {
        @if approval.awaits_review() {
            "The access started without an approval. Denying it also ends the access."
        } @else if !request.earlier_steps.is_empty() {
            @let steps = writ_model::ApprovalStep::describe_all(&request.steps());
            "The request needs " (Untrusted(&steps)) "."
        } @else if request.access.is_some() {
            "The access starts once it is approved, and applies in every environment."
        } @else if request.deployment().is_some() {
            "The command starts once the request is approved. You can end it at any time."
        } @else if let Some(change) = &request.config {
            "The change needs " (pluralize(request.quorum.into(), "approval"))
            @if change.applies_on_approval { ", and then takes effect at once." }
            @else { ". Its author then has a day to get the secret." }
        } @else if request.template.is_some() {
            "Matching statements then run without a hold."
        } @else if request.script().is_some() {
            "Once it is approved, the requester has 8 hours to start the script. It runs once."
        } @else if request.quorum > 1 {
            "The statement runs once " (request.quorum) " people have approved it."
        } @else if request.cannot_wait {
            "The requester can send the statement again after your approval."
        } @else {
            "The statement runs as soon as you approve it."
        }
    }
}
