//! One approval request: its details, the vote, and the outcome.

use std::time::Duration;

use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Form};
use maud::{Markup, html};
use serde::Deserialize;
use writ_proto::v1::command::Command;
use writ_proto::v1::{self, ApprovalStatus};

use super::inbox::{self, InboxQuery, InboxView, can_vote_now, is_own_request};
use super::{deployment, impact};
use crate::error::{PageError, PageResult};
use crate::lake::{LakeRow, sql_literal, sql_timestamp};
use crate::login;
use crate::user::{CurrentUser, SignedInUser};
use crate::view::text::{self, Excerpt, Message, PrincipalName, Untrusted, sql_block};
use crate::view::{
    Page, Tone, badge, detail_entry, live_region, pluralize, query_url, text_detail_entry, time,
};

/// The longest that the page waits for the lake just after a vote. The next update shows a later answer.
const LAKE_WAIT_MIN: Duration = Duration::from_millis(700);
/// The same later on, and for a deployment that has its report. A busy lake would miss the short wait every time.
const LAKE_WAIT_MAX: Duration = Duration::from_secs(10);
/// The time after the last vote during which the page keeps asking for the outcome.
const OUTCOME_POLL_WINDOW: i64 = 10 * time::MINUTE;
/// The maximum number of sensitive columns that are listed.
const COLUMNS_MAX: usize = 50;

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum VoteChoice {
    Confirm,
    Approve,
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

/// Returns the time of the last vote or of the confirmation, in microseconds.
fn decided_at(approval: &v1::Approval) -> i64 {
    approval.votes.last().map_or(approval.confirmed_at_micros, |vote| vote.at_micros)
}

async fn load_approval(user: &SignedInUser, id: &str) -> PageResult<v1::Approval> {
    let reply = user
        .control_plane_client()
        .show_approval(v1::ShowApprovalRequest { id: id.to_owned() })
        .await;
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
    render_page(&user, &id, query.view, None).await
}

pub(crate) async fn submit_vote(
    Extension(user): CurrentUser,
    Path(id): Path<String>,
    Query(query): Query<InboxQuery>,
    Form(form): Form<VoteForm>,
) -> PageResult<Response> {
    let approval = load_approval(&user, &id).await?;
    let (approve, reason) = (!matches!(form.vote, VoteChoice::Deny), form.reason.trim().to_owned());
    let (id, lacks_reason) = (approval.id.clone(), reason.is_empty());
    let command = match form.vote {
        VoteChoice::Confirm => Command::ConfirmApproval(v1::ConfirmApproval { id: id.clone() }),
        VoteChoice::Approve | VoteChoice::Deny => Command::VoteApproval(v1::VoteApproval {
            id: id.clone(),
            approve,
            reason,
            sessions: form.sessions,
        }),
    };
    let needs_login =
        can_vote_now(&approval) && approval.request.as_ref().is_some_and(|it| it.step_up);
    let cast = if approve && needs_login {
        login::start_step_up_login(&user, (id.clone(), command)).await
    } else if !approve && lacks_reason {
        Err(PageError::invalid("Give a reason for the denial. The requester will see it."))
    } else {
        let view = query.view.unwrap_or(InboxView::Waiting).slug_and_label().0;
        let next = query_url(&format!("/approvals/{}", approval.id), &[("view", view)]);
        let reply = user.submit_command(command).await;
        reply.map(|_| login::redirect(&user.console, &next))
    };
    match cast {
        Ok(response) => Ok(response),
        // The vote may have been counted, so the page must not say otherwise.
        Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE => Err(error),
        Err(error) => Ok(render_page(&user, &id, query.view, Some(error)).await?.into_response()),
    }
}

/// `refusal` is the reason why the user's vote was just refused.
async fn render_page(
    user: &SignedInUser,
    id: &str,
    view: Option<InboxView>,
    refusal: Option<PageError>,
) -> PageResult {
    let approval = load_approval(user, id).await?;
    let request = approval.request.clone().unwrap_or_default();
    let view = view.unwrap_or_else(|| InboxView::for_approval(&approval, user));
    let run = approval.deployment_run();
    let runs = if approval.sessions_executed > 0 || run.is_some() {
        load_executed_statements(user, &approval).await
    } else {
        Some(Ok(Vec::new()))
    };
    let is_known = matches!(&runs, Some(Ok(runs)) if runs.len() >= approval.sessions_executed.min(20) as usize && runs.iter().all(|run| run.time("ended_at").is_some()));
    let is_recent = user.now() - decided_at(&approval) < OUTCOME_POLL_WINDOW;
    let users = impact::render_recent_table_users(user, &approval).await;
    let is_active =
        run.is_some_and(|it| it.ended_at.is_none_or(|at| user.now() - at.0 < 2 * time::MINUTE));
    let refresh =
        (is_active || runs.is_none() || users.is_none() || (!is_known && is_recent)).then_some(2);
    let form =
        query_url(&format!("/approvals/{}", approval.id), &[("view", view.slug_and_label().0)]);
    let details = html! {
        article.card.request aria-labelledby="summary" {
            @if let Some(error) = &refusal {
                p.notice.bad role="alert" { strong { "Your vote was not counted. " } (Message(&error.message)) }
            }
            (live_region("request-head", &html! {
                .request-head {
                    h2 #summary { (Untrusted(&approval.summary)) }
                    (inbox::status_badge(&approval))
                }
                (render_request_details(&approval, &request, user.now()))
            }))
            @if request.has_statement() {
                h3 { "Statement" }
                (sql_block(&request.statement_text))
            }
            @if let Some(deployment) = request.deployment() { (deployment::render_request(&deployment)) }
            @if let Some(change) = &request.config { (render_config_change(&approval.id, change)) }
            @if !request.bind_summary.is_empty() { h3 { "Parameter values" } (sql_block(&request.bind_summary)) }
            (live_region("impact", &impact::render_report(&request, users.as_ref())))
            // A live update must not change what the button approves, so the form has one version.
            @if can_vote_now(&approval) {
                div.live #decision data-version="form" { (vote_form(user, &approval, &request, &form)) }
            } @else if !approval.run_json.is_empty() {
                (live_region("decision", &html! { (render_outcome(user, &approval, Some(Ok(Vec::new())))) (deployment::render_report_and_statements(user, &approval, runs)) }))
            } @else {
                (live_region("decision", &render_outcome(user, &approval, runs)))
            }
        }
    };
    let page = inbox::render_page(
        user,
        &inbox::load_approvals(user).await?,
        view,
        Some((&approval.id, &details)),
    );
    let status = refusal.map_or(StatusCode::OK, |error| error.status);
    Ok(Page { status, title: "Approval request".to_owned(), ..page }.with_refresh(refresh))
}

/// Returns the text of the comment at the start of a statement.
fn leading_comment(sql: &str) -> Option<&str> {
    let sql = sql.trim_start();
    let block = sql.strip_prefix("/*").and_then(|rest| rest.split("*/").next());
    let comment = block.or_else(|| sql.strip_prefix("--")?.split(['\n', '\r']).next());
    comment.map(str::trim).filter(|text| !text.is_empty())
}

fn render_request_details(
    approval: &v1::Approval,
    request: &v1::ApprovalRequest,
    now: i64,
) -> Markup {
    let is_pending = approval.status() == ApprovalStatus::Pending && !approval.awaits_review();
    let client = [&request.application_name, &request.client_address]
        .into_iter()
        .filter(|it| !it.is_empty());
    html! {
        dl.facts {
            @if request.config.is_none() {
                (text_detail_entry(if request.has_statement() { "Why it is held" } else { "Requester's reason" }, &request.reason))
            }
            (text_detail_entry("Requester's credentials", &approval.credential_holders.join("; ")))
            @if approval.access_ends_at_micros != 0 { (detail_entry("Access ends", &time::render_time(approval.access_ends_at_micros))) }
            @if request.access.as_ref().is_some_and(|it| it.emergency) {
                (detail_entry("Activity", &html! { a href=(crate::view::query_url("/audit", &[("person", &request.principal)])) { "Statements of the requester" } }))
            }
            @if request.on_behalf_of.is_empty() && !request.delegation.is_empty() {
                (detail_entry("Deployment", &html! { a href={ "/approvals/" (request.delegation) } { (Untrusted(&request.purpose)) } }))
            } @else { (text_detail_entry("Agent's purpose", &request.purpose)) }
            @if let Some(comment) = leading_comment(&writ_model::approval::settings_last(&request.statement_text)) {
                (detail_entry("Requester's comment", &html! { q { (Excerpt(comment, 300)) } }))
            }
            @if request.has_statement() { (detail_entry("Sensitive columns", &render_sensitive_columns(request))) }
            (detail_entry("Rules", &html! { @for rule in &request.rules { code.chip { (Untrusted(rule)) } " " } }))
            (detail_entry(if is_pending { "Time left" } else { "Requested" }, &html! {
                @if is_pending { (time::countdown(approval.expires_at_micros, now)) span.muted { " · requested " (time::render_time(approval.requested_at_micros)) } }
                @else { (time::render_time(approval.requested_at_micros)) }
            }))
            (detail_entry("Requester", &html! {
                (text::render_actor(&request.principal, &request.on_behalf_of.join(",")))
                span.muted { @for part in client { " · " (Excerpt(part, 63)) } }
            }))
            @if request.has_statement() { (text_detail_entry("Database", &format!("{} in {}", request.database, request.environment))) }
            @if approval.sessions_waiting > 1 {
                (text_detail_entry("Sessions", &format!("{} sessions are waiting. Each would run the statement once.", approval.sessions_waiting)))
            }
            @if !approval.confirmer.is_empty() {
                (detail_entry("Confirmation", &html! {
                    @if approval.confirmed_at_micros == 0 { "Needed from " (PrincipalName(&approval.confirmer)) }
                    @else { (badge(Tone::Good, "Confirmed")) " " (PrincipalName(&approval.confirmer)) " " (time::render_time(approval.confirmed_at_micros)) }
                }))
            }
            (detail_entry("Approvers", &html! {
                @if request.quorum == 0 { "None needed" } @else {
                    @for step in &request.earlier_steps { (step.quorum) " from " (Untrusted(&step.approvers.join(" or "))) ", then " }
                    (request.quorum) " from " (Untrusted(&request.approvers.join(" or ")))
                    @if request.step_up { ", after a fresh login" }
                }
                @for vote in &approval.votes {
                    .vote {
                        (if vote.approve { badge(Tone::Good, "Approved") } else { badge(Tone::Bad, "Denied") })
                        " " (PrincipalName(&vote.approver)) " " (time::render_time(vote.at_micros))
                        @if !vote.reason.is_empty() { " " q { (Untrusted(&vote.reason)) } }
                    }
                }
            }))
        }
    }
}

fn render_config_change(id: &str, change: &v1::ConfigChange) -> Markup {
    let tone = |line: &str| match line.chars().next() {
        Some('+') => "good",
        Some('-') => "bad",
        _ => "",
    };
    html! {
        h3 { "Changes" }
        @for action in &change.actions { p { code { (Untrusted(action)) } } }
        @for values in change.values.chunk_by(|a, b| a.object == b.object) {
            pre.sql.diff {
                @if let Some(first) = values.first() { code { strong { (Untrusted(&first.object)) } } }
                @for it in values {
                    @if !it.old.is_empty() { code.bad { "- " (Untrusted(&it.setting)) ": " (Untrusted(&it.old)) } }
                    @if !it.new.is_empty() { code.good { "+ " (Untrusted(&it.setting)) ": " (Untrusted(&it.new)) } }
                }
            }
        }
        @if change.policies.is_some() {
            h3 { "Policy change" }
            pre.sql.diff { @for line in change.diff.lines() { code class=(tone(line)) { (Untrusted(line)) } } }
            h3 { "Plan" }
            pre.sql { @for line in change.plan.lines() { (Untrusted(line)) "\n" } }
            p.hint { "The requester supplied this plan. To compute it yourself, run " code { "writ policy plan --request " (id) } "." }
        }
    }
}

fn render_sensitive_columns(request: &v1::ApprovalRequest) -> Markup {
    let sensitive: Vec<_> =
        request.columns.iter().filter(|column| !column.tag.is_empty()).collect();
    html! {
        @if sensitive.is_empty() { @if request.objects.is_empty() { "None" } @else { "Not determined for schema changes and cascades. Check the statement." } }
        @for column in sensitive.iter().take(COLUMNS_MAX) {
            div {
                code { (Untrusted(&column.relation)) "." (Untrusted(&column.column)) } " "
                (badge(Tone::Info, &column.tag)) " " span.muted { @if column.written { "written" } @else { "read" } }
            }
        }
        @if sensitive.len() > COLUMNS_MAX { "and " (sensitive.len() - COLUMNS_MAX) " more" }
    }
}

fn vote_form(
    user: &SignedInUser,
    approval: &v1::Approval,
    request: &v1::ApprovalRequest,
    url: &str,
) -> Markup {
    let is_confirmation = approval.awaits_confirmation();
    let (vote, label) =
        if is_confirmation { ("confirm", "Confirm: ") } else { ("approve", "Approve: ") };
    html! {
        .decision {
            form method="post" action=(url) {
                (user.csrf_field())
                input type="hidden" name="vote" value=(vote);
                input type="hidden" name="sessions" value=(approval.sessions_waiting.max(1));
                button.primary {
                    (label) (Untrusted(&approval.consequence))
                    @if approval.sessions_waiting > 1 { ", in each of " (approval.sessions_waiting) " sessions" }
                }
            }
            details {
                summary.button { "Deny…" }
                form method="post" action=(url) {
                    (user.csrf_field())
                    input type="hidden" name="vote" value="deny";
                    .field { label for="reason" { "Reason, shown to the requester" } input #reason name="reason" required maxlength="1000"; }
                    button.danger { "Deny the request" }
                }
            }
        }
        p.hint {
            @if is_confirmation {
                "Data that your agent has read may have misled it, so read the statement itself. "
                @if request.quorum == 0 { "It runs as soon as you confirm it." } @else { "The approvers are asked after you confirm it." }
            }
            @else if approval.awaits_review() { "The access started without an approval. Denying it also ends the access." }
            @else if !request.earlier_steps.is_empty() { "The request needs " (Untrusted(&writ_model::ApprovalStep::describe_all(&request.steps()))) "." }
            @else if request.access.is_some() { "The access starts once it is approved, and applies in every environment." }
            @else if request.deployment().is_some() { "The command starts once the request is approved. You can end it at any time." }
            @else if let Some(change) = &request.config {
                "The change needs " (pluralize(request.quorum.into(), "approval"))
                @if change.applies_on_approval { ", and then takes effect at once." } @else { ". Its author then has a day to get the secret." }
            }
            @else if request.template.is_some() { "Matching statements then run without a hold." }
            @else if request.quorum > 1 { "The statement runs once " (request.quorum) " people have approved it." }
            @else if request.joint_digest.is_empty() { "The requester can run the change after your approval." }
            @else { "The statement runs as soon as you approve it." }
            @if request.impact().is_some_and(|it| it.measured().is_some()) { " It is rolled back if it changes more rows than the limit." }
            @else if let Some(rows) = request.rows_estimate {
                " The database expects about " (pluralize(rows as u64, "row")) ". Row counts are estimates, not limits."
            }
            @if request.step_up { " You will be asked to log in at your identity provider again." }
        }
    }
}

/// Returns the statements that ran under the approval, or `None` if the lake has not answered yet.
async fn load_executed_statements(
    user: &SignedInUser,
    approval: &v1::Approval,
) -> Option<PageResult<Vec<LakeRow>>> {
    let query = format!(
        "SELECT lake_index, command_tag, sqlstate, duration_us, ended_at FROM statements \
         WHERE approval_id = {} AND effect = 'forwarded' AND time >= {} ORDER BY lake_index LIMIT 20",
        sql_literal(&approval.id),
        sql_timestamp(approval.requested_at_micros - time::HOUR),
    );
    let query = if approval.run_json.is_empty() {
        query
    } else {
        approval.deployment_statements_query(deployment::STATEMENTS_MAX)
    };
    // The task outlives the wait, so that the next update finds an open connection.
    let (user, now) = (user.clone(), user.now());
    let task = tokio::spawn(async move { user.lake_session().await?.query_rows(query).await });
    let is_reported = approval.deployment_run().is_some_and(|run| run.report.is_some());
    let age = Duration::from_micros((now - decided_at(approval)).try_into().unwrap_or(0));
    let wait = age.clamp(LAKE_WAIT_MIN, LAKE_WAIT_MAX);
    tokio::time::timeout(if is_reported { LAKE_WAIT_MAX } else { wait }, task).await.ok()?.ok()
}

/// Returns the color, the title and the explanation of a request's state.
fn status_summary<'a>(
    user: &SignedInUser,
    approval: &'a v1::Approval,
) -> (Tone, &'static str, &'a str) {
    let has_voted = approval.votes.iter().any(|vote| vote.approver == user.principal.id);
    if let Some(verdict) = approval
        .config_change()
        .and_then(|_| config_status_summary(user, approval))
        .or(deployment::status_summary(user, approval))
    {
        return verdict;
    }
    let is_own = is_own_request(approval, user);
    match approval.status() {
        ApprovalStatus::Pending if approval.awaits_review() && !has_voted => (
            Tone::Warning,
            "Waiting for review.",
            "Another person must review this emergency access.",
        ),
        ApprovalStatus::Pending if approval.requested_access().is_some() && is_own => (
            Tone::Warning,
            "Waiting for approval.",
            "To withdraw the request, run `writ access revoke`.",
        ),
        ApprovalStatus::Used if approval.access_ends_at_micros != 0 => {
            (Tone::Good, "Approved.", "To end the access early, run `writ access revoke`.")
        }
        ApprovalStatus::Used if approval.requested_access().is_some() => {
            (Tone::Good, "Approved.", "The access has ended.")
        }
        ApprovalStatus::Denied if approval.requested_access().is_some() => {
            (Tone::Bad, "Denied.", "The requester does not have the access.")
        }
        ApprovalStatus::Pending if approval.awaits_confirmation() => {
            (Tone::Warning, "Waiting for confirmation.", approval.cannot_vote_reason.as_str())
        }
        ApprovalStatus::Pending if !approval.confirmer.is_empty() && is_own => (
            Tone::Warning,
            "Your confirmation is recorded.",
            "The statement runs once it is approved.",
        ),
        ApprovalStatus::Pending if is_own => (
            Tone::Warning,
            "Waiting for approval.",
            "You cannot approve your own request. To withdraw it, cancel the statement in your client.",
        ),
        ApprovalStatus::Pending if has_voted => {
            (Tone::Warning, "Your approval is recorded.", "The request needs another approver.")
        }
        ApprovalStatus::Pending => (
            Tone::Neutral,
            "You cannot vote on this request.",
            approval.cannot_vote_reason.as_str(),
        ),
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

/// Like [`status_summary`], for the states in which a configuration change differs from a statement.
fn config_status_summary(
    user: &SignedInUser,
    approval: &v1::Approval,
) -> Option<(Tone, &'static str, &'static str)> {
    Some(match approval.status() {
        ApprovalStatus::Pending if is_own_request(approval, user) => (
            Tone::Warning,
            "Waiting for approval.",
            "To withdraw the request, run `writ approvals revoke`.",
        ),
        ApprovalStatus::Granted => {
            (Tone::Good, "Approved.", "Its author can now run the command again to get the secret.")
        }
        ApprovalStatus::Used => (Tone::Good, "Approved.", "The change was made."),
        ApprovalStatus::Denied => (Tone::Bad, "Denied.", "Nothing was changed."),
        _ => return None,
    })
}

fn render_outcome(
    user: &SignedInUser,
    approval: &v1::Approval,
    runs: Option<PageResult<Vec<LakeRow>>>,
) -> Markup {
    let (tone, title, detail) = status_summary(user, approval);
    html! {
        div class={ "notice outcome " (tone.css_class()) } {
            p { strong { (title) } " " (Message(detail)) }
            @match runs {
                Some(Ok(runs)) if runs.is_empty() && approval.sessions_executed > 0 => p { "Its result is not in the audit records that you can read, or not yet." },
                Some(Ok(runs)) => @for run in &runs {
                    p { (super::statement::render_result(run)) " " a href={ "/audit/statements/" (run.number("lake_index")) } { "Audit record" } }
                },
                Some(Err(_)) => p { "Its result is unknown, because the lake is not available." },
                None => p { "Looking up its result…" },
            }
            @if approval.sessions_executed > 1 { p { (pluralize(approval.sessions_executed.into(), "session")) " used this approval." } }
            @if !approval.follow_up.is_empty() {
                p { "Sessions that arrived later wait in " a href={ "/approvals/" (approval.follow_up) } { "a new request" } "." }
            }
        }
    }
}
