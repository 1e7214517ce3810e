//! The facts about a request, in the order in which an approver needs them.

use maud::{Html, html};
use writ_model::row_images::{UndoPlan, join_numbers};
use writ_proto::v1;

use crate::view::text::{self, Excerpt, Message, PrincipalName, Untrusted};
use crate::view::{Tone, badge, chips, detail_entry, query_url, text_detail_entry, time};

/// The longest excerpt of the requester's comment, in characters.
const COMMENT_CHARS_MAX: usize = 300;
/// The longest excerpt of the client's application name or address, in characters.
const CLIENT_CHARS_MAX: usize = 63;
/// The sections of an impact report that are shown directly below the SQL.
pub(super) const MEASURED_SECTIONS: [&str; 5] = ["Copies", "Dry run", "Limit", "Sample", "Undo"];
/// The maximum number of sensitive columns that are listed.
const COLUMNS_MAX: usize = 50;

/// Renders what an approver needs besides the SQL: the reason, and the measured or expected effect.
pub(super) fn render_effect(approval: &v1::Approval, request: &v1::ApprovalRequest) -> Html {
    let impact = request.impact().unwrap_or_default();
    let sections = impact.sections();
    let measured_sections = sections.iter().filter(|(title, _)| MEASURED_SECTIONS.contains(title));
    let reason_label =
        if request.has_statement() { "Why it is held" } else { "Requester's reason" };

    html! {
        dl.facts {
            @if let Some(plan) = UndoPlan::from_sql(&request.statement_text) {
                (render_undo(request, &plan))
            } @else {
                @for (title, lines) in measured_sections {
                    @let text = html! { @for line in lines { div { (Untrusted(line)) } } };
                    (detail_entry(title, &text))
                }
                @if impact.sample().is_some() {
                    @let link = html! { a href={ "/approvals/" (approval.id) "/sample" } { "See old and new rows" } };
                    (detail_entry("Sample", &link))
                }
            }
            (text_detail_entry("Without a tag, readable by", &approval.exposed_to))
            @if request.config.is_none() { (text_detail_entry(reason_label, &request.reason)) }

            // These entries describe temporary access.
            @if !approval.unmasks.is_empty() {
                (detail_entry("Unmasks", &chips(&approval.unmasks)))
            }
            @if approval.access_ends_at_micros != 0 {
                (detail_entry("Access ends", &time::render_time(approval.access_ends_at_micros)))
            }

            (render_stated_purpose(request))
            (render_risks(approval, request))
        }
    }
}

/// Renders what an undo reverses and what it leaves out.
fn render_undo(request: &v1::ApprovalRequest, plan: &UndoPlan) -> Html {
    let numbers = join_numbers(&plan.changes);
    let database = format!("{}/{}", request.environment, request.database);
    let url = query_url("/changes", &[("database", &database), ("changes", &numbers)]);

    html! {
        (detail_entry("Undoes", &html! { a href=(url) { "See the rows of the changes " (Excerpt(&numbers, COMMENT_CHARS_MAX)) } }))
        @if !plan.left_out.is_empty() { (detail_entry("Leaves out", &chips(&plan.left_out))) }
    }
}

/// Renders the entries with the purpose that the requester has stated. Empty ones are omitted.
fn render_stated_purpose(request: &v1::ApprovalRequest) -> Html {
    // An agent's delegation acts for a person. A delegation that acts for nobody is a deployment.
    let is_from_deployment = request.on_behalf_of.is_empty() && !request.delegation.is_empty();
    let comments = writ_model::approval::leading_comments(&request.statement_text);

    html! {
        @if is_from_deployment {
            (detail_entry("Deployment", &html! {
                a href={ "/approvals/" (request.delegation) } { (Untrusted(&request.purpose)) }
            }))
        } @else {
            (text_detail_entry("Agent's purpose", &request.purpose))
        }
        (text_detail_entry("Ticket", &request.ticket))
        @if let Some(comment) = comments.first() {
            @let quotation = html! { q { (Excerpt(comment, COMMENT_CHARS_MAX)) } };
            (detail_entry("Requester's comment", &quotation))
        }
    }
}

/// Renders the entries that point out the risks of a request. Empty ones are omitted.
fn render_risks(approval: &v1::Approval, request: &v1::ApprovalRequest) -> Html {
    html! {
        @if approval.sessions_waiting > 1 {
            @let warning = format!(
                "{} sessions are waiting. Each would run the statement once.",
                approval.sessions_waiting
            );
            (text_detail_entry("Sessions", &warning))
        }
        (text_detail_entry("Requester's credentials", &approval.credential_holders.join("; ")))
        @if request.has_statement() {
            (detail_entry("Sensitive columns", &render_sensitive_columns(request)))
        }
    }
}

/// Renders the requester, the rules and the votes.
pub(super) fn render_request_details(
    approval: &v1::Approval,
    request: &v1::ApprovalRequest,
) -> Html {
    let is_emergency = request.access.as_ref().is_some_and(|access| access.emergency);
    let needs_confirmation = !approval.confirmer.is_empty();

    html! {
        h3 { "Details" }
        dl.facts {
            (detail_entry("Requester", &render_requester(request)))
            // Emergency access is reviewed afterwards, so the reviewer needs to see its use.
            @if is_emergency {
                @let url = query_url("/audit", &[("person", &request.principal)]);
                @let link = html! { a href=(url) { "Statements of the requester" } };
                (detail_entry("Activity", &link))
            }
            (detail_entry("Requested", &time::render_time(approval.requested_at_micros)))
            @if request.has_statement() {
                @let database = format!("{} in {}", request.database, request.environment);
                (text_detail_entry("Database", &database))
            }

            (detail_entry("Rules", &chips(&request.rules)))
            @if needs_confirmation {
                (detail_entry("Confirmation", &render_confirmation(approval)))
            }
            (detail_entry("Approvers", &render_approvers(request, &approval.votes)))
        }
    }
}

/// Renders the requester, and the name and the address of its client if they are known.
fn render_requester(request: &v1::ApprovalRequest) -> Html {
    let client = [&request.application_name, &request.client_address];
    html! {
        (text::render_actor(&request.principal, &request.on_behalf_of.join(",")))
        span.muted {
            @for part in client {
                @if !part.is_empty() { " · " (Excerpt(part, CLIENT_CHARS_MAX)) }
            }
        }
    }
}

/// Renders the person who must confirm the request, or who has confirmed it.
fn render_confirmation(approval: &v1::Approval) -> Html {
    html! {
        @if approval.confirmed_at_micros == 0 {
            "Needed from " (PrincipalName(&approval.confirmer))
        } @else {
            (badge(Tone::Good, "Confirmed"))
            " " (PrincipalName(&approval.confirmer))
            " " (time::render_time(approval.confirmed_at_micros))
        }
    }
}

/// Renders the approvals that the request needs, step by step, and then the votes so far.
fn render_approvers(request: &v1::ApprovalRequest, votes: &[v1::Vote]) -> Html {
    html! {
        @if request.quorum == 0 {
            "None needed"
        } @else {
            @for step in &request.earlier_steps {
                (step.quorum) " from " (Untrusted(&step.approvers.join(" or "))) ", then "
            }
            (request.quorum) " from " (Untrusted(&request.approvers.join(" or ")))
            @if request.step_up { ", after a fresh login" }
        }

        @for vote in votes {
            .vote {
                @if vote.approve { (badge(Tone::Good, "Approved")) }
                @else { (badge(Tone::Bad, "Denied")) }
                " " (PrincipalName(&vote.approver))
                " " (time::render_time(vote.at_micros))
                @if !vote.slack_user.is_empty() { " " span.muted { "in Slack" } }
                @if !vote.reason.is_empty() { " " q { (Untrusted(&vote.reason)) } }
            }
        }
    }
}

/// Renders the configuration change that the request `id` asks for: its actions, the settings that
/// it changes, and its change to the policy.
pub(super) fn render_config_change(id: &str, change: &v1::ConfigChange) -> Html {
    let values_by_object = change.values.chunk_by(|left, right| left.object == right.object);

    html! {
        h3 { "Changes" }
        @for action in &change.actions { p { (Message(action)) } }

        // Each object, such as a database, gets one diff of its settings.
        @for values in values_by_object {
            pre.sql.diff {
                @if let Some(first) = values.first() {
                    code { strong { (Untrusted(&first.object)) } }
                }
                @for value in values {
                    @if !value.old.is_empty() {
                        code.bad { "- " (Untrusted(&value.setting)) ": " (Untrusted(&value.old)) }
                    }
                    @if !value.new.is_empty() {
                        code.good { "+ " (Untrusted(&value.setting)) ": " (Untrusted(&value.new)) }
                    }
                }
            }
        }

        @if change.policies.is_some() {
            h3 { "Policy change" }
            pre.sql.diff {
                @for line in change.diff.lines() {
                    code class=(diff_line_class(line)) { (Untrusted(line)) }
                }
            }
            h3 { "Plan" }
            pre.sql { @for line in change.plan.lines() { (Untrusted(line)) "\n" } }
            p.hint {
                "The requester supplied this plan. To compute it yourself, run "
                code { "writ policy plan --request " (id) } "."
            }
        }
    }
}

/// Returns the CSS class that colors an added or a removed line of a diff.
fn diff_line_class(line: &str) -> &'static str {
    match line.chars().next() {
        Some('+') => "good",
        Some('-') => "bad",
        _ => "",
    }
}

fn render_sensitive_columns(request: &v1::ApprovalRequest) -> Html {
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
