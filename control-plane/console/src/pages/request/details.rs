//! The facts about a request, in the order in which an approver needs them.

use maud::{Markup, html};
use writ_proto::v1;

use crate::view::text::{self, Excerpt, Message, PrincipalName, Untrusted};
use crate::view::{Tone, badge, chips, detail_entry, query_url, text_detail_entry, time};

/// The sections of an impact report that are shown directly below the SQL.
pub(super) const MEASURED_SECTIONS: [&str; 2] = ["Dry run", "Limit"];
/// The maximum number of sensitive columns that are listed.
const COLUMNS_MAX: usize = 50;

/// Renders what an approver needs besides the SQL: the reason, and the measured or expected effect.
pub(super) fn render_effect(approval: &v1::Approval, request: &v1::ApprovalRequest) -> Markup {
    let sections = request.impact().map(|it| it.sections()).unwrap_or_default();
    let measured = sections.iter().filter(|(title, _)| MEASURED_SECTIONS.contains(title));
    html! {
        dl.facts {
            @for (title, lines) in measured { (detail_entry(title, &html! { @for line in lines { div { (Untrusted(line)) } } })) }
            @if request.config.is_none() {
                (text_detail_entry(if request.has_statement() { "Why it is held" } else { "Requester's reason" }, &request.reason))
            }
            @if !approval.unmasks.is_empty() { (detail_entry("Unmasks", &chips(&approval.unmasks))) }
            @if approval.access_ends_at_micros != 0 { (detail_entry("Access ends", &time::render_time(approval.access_ends_at_micros))) }
            @if request.on_behalf_of.is_empty() && !request.delegation.is_empty() {
                (detail_entry("Deployment", &html! { a href={ "/approvals/" (request.delegation) } { (Untrusted(&request.purpose)) } }))
            } @else { (text_detail_entry("Agent's purpose", &request.purpose)) }
            (text_detail_entry("Ticket", &request.ticket))
            @if let Some(comment) = writ_model::approval::leading_comments(&request.statement_text).first() {
                (detail_entry("Requester's comment", &html! { q { (Excerpt(comment, 300)) } }))
            }
            @if approval.sessions_waiting > 1 {
                (text_detail_entry("Sessions", &format!("{} sessions are waiting. Each would run the statement once.", approval.sessions_waiting)))
            }
            (text_detail_entry("Requester's credentials", &approval.credential_holders.join("; ")))
            @if request.has_statement() { (detail_entry("Sensitive columns", &render_sensitive_columns(request))) }
        }
    }
}

/// Renders the requester, the rules and the votes.
pub(super) fn render_request_details(
    approval: &v1::Approval,
    request: &v1::ApprovalRequest,
) -> Markup {
    let client = [&request.application_name, &request.client_address]
        .into_iter()
        .filter(|it| !it.is_empty());

    html! {
        h3 { "Details" }
        dl.facts {
            (detail_entry("Requester", &html! {
                (text::render_actor(&request.principal, &request.on_behalf_of.join(",")))
                span.muted { @for part in client { " · " (Excerpt(part, 63)) } }
            }))
            @if request.access.as_ref().is_some_and(|it| it.emergency) {
                (detail_entry("Activity", &html! { a href=(query_url("/audit", &[("person", &request.principal)])) { "Statements of the requester" } }))
            }
            (detail_entry("Requested", &time::render_time(approval.requested_at_micros)))
            @if request.has_statement() { (text_detail_entry("Database", &format!("{} in {}", request.database, request.environment))) }
            (detail_entry("Rules", &chips(&request.rules)))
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
                        @if !vote.slack_user.is_empty() { " " span.muted { "in Slack" } }
                        @if !vote.reason.is_empty() { " " q { (Untrusted(&vote.reason)) } }
                    }
                }
            }))
        }
    }
}

pub(super) fn render_config_change(id: &str, change: &v1::ConfigChange) -> Markup {
    let tone = |line: &str| match line.chars().next() {
        Some('+') => "good",
        Some('-') => "bad",
        _ => "",
    };

    html! {
        h3 { "Changes" }
        @for action in &change.actions { p { (Message(action)) } }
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
