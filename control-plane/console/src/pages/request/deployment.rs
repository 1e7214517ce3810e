//! The parts of a request's page that describe a deployment.

use std::collections::BTreeMap;

use maud::{Html, html};
use writ_model::approval::deployment::{
    ACCESS_WARNING, COMMAND_SUCCEEDED, GUARD_WARNING, RecordedQuery, RequestedDeployment,
};
use writ_proto::v1::{self, ApprovalStatus};

use crate::error::PageResult;
use crate::lake::LakeRow;
use crate::pages::inbox::is_own_request;
use crate::user::SignedInUser;
use crate::view::text::{Excerpt, Untrusted, sql_block};
use crate::view::{Tone, badge, detail_entry, query_url, table, text_detail_entry, time};

/// The longest excerpt of a listed statement, in characters.
const STATEMENT_CHARS_MAX: usize = 160;
/// The most statements that the page lists.
pub(super) const STATEMENTS_MAX: usize = 200;

pub(super) fn render_request(deployment: &RequestedDeployment) -> Html {
    html! {
        h3 { "Access" }
        p class={ "notice " (Tone::Warning.css_class()) } { (ACCESS_WARNING) }
        dl.facts { @for (title, text) in deployment.terms() { (text_detail_entry(title, &text)) } }
        p.hint { (GUARD_WARNING) }
        h3 { "The requester's claim" }
        dl.facts {
            (detail_entry("Command", &html! { code { (Untrusted(&deployment.command)) } }))
            (text_detail_entry("Commit", &deployment.commit))
        }
        @if !deployment.plan.is_empty() { (sql_block(&deployment.plan)) }
        p.hint { "Writ cannot verify the command, the commit or the plan. It records every statement that runs." }
    }
}

/// Returns the color, the title and the explanation of the state of a deployment, which is an
/// approved run of a migration tool. Returns `None` if the request is not for a deployment, or if
/// the generic text for its state fits.
pub(super) fn status_summary<'a>(
    user: &SignedInUser,
    approval: &'a v1::Approval,
) -> Option<(Tone, &'static str, &'a str)> {
    // Only a request for a deployment has a summary here.
    approval.request.as_ref()?.deployment()?;
    let is_running = approval.deployment_run().is_some_and(|run| run.ended_at.is_none());

    let summary = match approval.status() {
        // An approval counts as used from the moment at which its deployment starts.
        ApprovalStatus::Used if is_running => {
            (Tone::Warning, "Running.", "The command has the owner's access.")
        }
        ApprovalStatus::Used => {
            let has_succeeded = approval.ended_reason == COMMAND_SUCCEEDED;
            let tone = if has_succeeded { Tone::Good } else { Tone::Bad };
            (tone, "Ended.", approval.ended_reason.as_str())
        }
        ApprovalStatus::Granted => (
            Tone::Good,
            "Approved.",
            "It starts once no other deployment to the database is running.",
        ),
        ApprovalStatus::Denied => (Tone::Bad, "Denied.", "The command did not run."),
        ApprovalStatus::Pending if is_own_request(approval, user) => (
            Tone::Warning,
            "Waiting for approval.",
            "To withdraw the request, stop `writ migrate`.",
        ),
        _ => return None,
    };
    Some(summary)
}

/// Renders what a deployment (an approved run of a migration tool) has changed, and its SQL
/// statements. Renders nothing if `approval` has not started a deployment.
///
/// `statements` comes from the lake (the audit log's server), and is `None` until it has answered.
pub(super) fn render_report_and_statements(
    user: &SignedInUser,
    approval: &v1::Approval,
    statements: Option<PageResult<Vec<LakeRow>>>,
) -> Html {
    let Some(run) = approval.deployment_run() else { return html! {} };
    let is_running = run.ended_at.is_none();
    let audit_url = query_url("/audit", &[("delegation", &approval.id)]);

    html! {
        // The changes are reported only after the end, so a running deployment shows the button
        // that ends it instead.
        @if is_running {
            form.decision method="post" action={ "/approvals/" (approval.id) "/end" } {
                (user.csrf_field())
                button.danger { "End the deployment" }
            }
            p.hint {
                "Ending it rolls back its open transactions. "
                "It ends by itself when its command exits, and at the latest at "
                (time::render_time(run.until.0)) "."
            }
        } @else {
            h3 { "Changes" }
            @if let Some(report) = &run.report {
                dl.facts {
                    @for (title, lines) in report.sections() {
                        @let text = html! { @for line in lines { div { (Untrusted(line)) } } };
                        (detail_entry(title, &text))
                    }
                }
            } @else {
                p {
                    "No edge has reported yet. "
                    "There is no report if the command never connected, or while its edge is down."
                }
            }
        }

        h3 { "Statements" }
        @match statements {
            Some(Ok(rows)) if rows.is_empty() => {
                p { "The audit records that you can read have none, or not yet." }
            },
            Some(Ok(rows)) => (render_statement_table(approval, &rows)),
            Some(Err(_)) => p { "They are unknown, because the lake is not available." },
            None => p { "Looking them up…" },
        }
        p.hint {
            "This list has up to " (STATEMENTS_MAX) " statements, and no plain reads. "
            a href=(audit_url) { "The audit log has all of them." }
        }
    }
}

/// Renders the statements that a deployment has run, each with its result.
fn render_statement_table(approval: &v1::Approval, rows: &[LakeRow]) -> Html {
    let remarks = annotate_uncommitted(approval, rows);
    let table_rows = html! {
        @for (position, row) in rows.iter().enumerate() {
            tr {
                td.name {
                    a href={ "/audit/statements/" (row.number("lake_index")) } {
                        code { (Excerpt(row.text("statement_text"), STATEMENT_CHARS_MAX)) }
                    }
                }
                td { (render_statement_result(row, remarks.get(&position).copied())) }
            }
        }
    };
    table("Statements", &["Statement", "Result"], &table_rows)
}

/// Returns a remark for each statement that did not commit, by its position.
fn annotate_uncommitted(
    approval: &v1::Approval,
    rows: &[LakeRow],
) -> BTreeMap<usize, &'static str> {
    let Some(engine) = approval.deployment_engine() else { return BTreeMap::new() };
    let queries: Vec<_> = rows.iter().map(to_recorded_query).collect();
    writ_engines::support_for(engine).annotate_uncommitted_queries(&queries)
}

fn to_recorded_query(row: &LakeRow) -> RecordedQuery<'_> {
    let [session, text, command_tag, sqlstate] =
        ["session_id", "statement_text", "command_tag", "sqlstate"].map(|it| row.text(it));
    RecordedQuery { session, text, command_tag, sqlstate }
}

fn render_statement_result(row: &LakeRow, remark: Option<&str>) -> Html {
    match (remark, row.text("sqlstate"), row.text("command_tag")) {
        (Some(remark), ..) => badge(Tone::Warning, remark),
        (None, "", "") => html! { "No result" },
        (None, "", tag) => html! { code { (Untrusted(tag)) } },
        (None, code, _) => badge(Tone::Bad, &format!("error {code}")),
    }
}
