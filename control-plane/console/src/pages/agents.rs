//! The agents that act for people now, and what agents have done.

use axum::extract::Query;
use axum::response::Response;
use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use writ_proto::v1;

use crate::error::PageResult;
use crate::lake::{LakeRow, sql_literal};
use crate::login::redirect;
use crate::pages::audit::filter::AuditFilter;
use crate::pages::audit::{
    decision_cell, load_statements_page, render_voters, rows_cell, sql_excerpt, time_input,
    with_default_period,
};
use crate::user::{CurrentUser, SignedInUser};
use crate::view::text::{self, Untrusted};
use crate::view::{
    self, DECISIONS, PAGE_ROWS, Page, Tone, badge, input, pluralize, query_url, select, time,
};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct JobFilter {
    job: String,
}

/// Shows the active delegations, the runs of jobs, and the statements of agents that match `filter`.
pub(crate) async fn show_agents(
    Extension(user): CurrentUser,
    Query(filter): Query<AuditFilter>,
    Query(JobFilter { job }): Query<JobFilter>,
) -> PageResult {
    let filter = with_default_period(user.now(), filter);
    let reply = user.control_plane_client().list_delegations(v1::Empty {}).await?;
    let v1::ListDelegationsReply { mut delegations, runs, .. } = reply.into_inner();
    let runs_card = super::runs::render_runs(&user, &runs, &job).await;

    // A person can be given by id or by name, as `user:dana` or `dana`.
    let person = filter.person.trim();
    if !person.is_empty() {
        delegations.retain(|delegation| {
            delegation.person == person || delegation.person.strip_prefix("user:") == Some(person)
        });
    }
    let delegations_card = render_delegations(&user, &delegations);

    // An agent must be stoppable while the lake is down, so a failure there is only a notice.
    let statements_card = match render_agent_statements(&user, &filter).await {
        Ok(card) => card,
        Err(error) => error.render_notice(),
    };

    let mut decision_choices = vec![("", "All")];
    decision_choices.extend(DECISIONS.map(|(name, label, _)| (name, label)));

    let content = html! {
        (view::heading("Agents", "The AI agents that act for people, the jobs that run, and what they have done."))
        form.filters action="/agents" role="search" {
            (input("Person", "text", "person", &filter.person))
            (select("Decision", "decision", &filter.decision, decision_choices))
            @if !filter.delegation.is_empty() {
                (input("Delegation", "text", "delegation", &filter.delegation))
            }
            (time_input("From (UTC)", "from", &filter.from))
            (time_input("To (UTC)", "to", &filter.to))
            button.primary { "Search" }
            a.button href="/agents" { "Reset" }
            @if !filter.delegation.is_empty() {
                a.button href=(query_url("/changes", &[("delegation", &filter.delegation)])) { "Changed rows" }
            }
        }
        (delegations_card)
        (runs_card)
        (statements_card)
    };
    Ok(Page::new("Agents", content))
}

/// Renders the card that lists the newest of the active `delegations`.
fn render_delegations(user: &SignedInUser, delegations: &[v1::Delegation]) -> Html {
    let headings = ["Who", "Purpose", "Environment", "Budget used", "Ends", "Action"];
    let newest_delegations = delegations.iter().rev().take(PAGE_ROWS);
    let rows = html! {
        @for delegation in newest_delegations {
            (render_delegation_row(delegation, &super::runs::render_stop_button(user, delegation)))
        }
    };

    html! {
        section.card {
            h2 { (pluralize(delegations.len() as u64, "active delegation")) }
            @if delegations.is_empty() {
                (view::empty_state(
                    "No agent is at work",
                    "Start one with `writ agent run`, or connect an editor with `writ mcp config`.",
                ))
            } @else {
                (view::table("Delegations", &headings, &rows))
            }
            @if delegations.len() > PAGE_ROWS {
                p.hint {
                    "Only the newest " (PAGE_ROWS) " are shown. Search for a person to see others."
                }
            }
        }
    }
}

fn render_delegation_row(delegation: &v1::Delegation, action: &Html) -> Html {
    html! {
        tr {
            td.name { (text::render_actor(&delegation.agent, &delegation.person)) }
            td.wide {
                a href=(query_url("/agents", &[("delegation", &delegation.id)])) { (Untrusted(&delegation.purpose)) }
                @if !delegation.tags_read.is_empty() { small { "Has read " @for tag in &delegation.tags_read { (badge(Tone::Info, tag)) " " } } }
            }
            td { (Untrusted(&delegation.environment)) }
            td { (delegation.most_used()) }
            td { (time::render_time(delegation.expires_at_micros)) }
            td { (action) }
        }
    }
}

/// Renders one page of the SQL statements that AI agents have sent, from the lake (the audit log's
/// server). Each row shows the agent's stated purpose, and who confirmed, approved or denied the
/// statement.
async fn render_agent_statements(user: &SignedInUser, filter: &AuditFilter) -> PageResult<Html> {
    let agent_filter = AuditFilter { kind: "agent".to_owned(), ..filter.clone() };
    let mut lake = user.lake_session().await?;
    let extra_columns = "purpose, rows";
    let (total, statements, older_page_url) =
        load_statements_page(&mut lake, &agent_filter, extra_columns, "/agents").await?;

    // Those people are recorded in the table `approvals`, which is read once for all statements of
    // the page. A statement that needed no approval has an empty `approval_id`.
    let approval_ids: Vec<String> = statements
        .iter()
        .map(|statement| statement.text("approval_id"))
        .filter(|id| !id.is_empty())
        .map(sql_literal)
        .collect();
    let mut approvals = Vec::new();
    if !approval_ids.is_empty() {
        let query = format!(
            "SELECT approval_id, confirmed_by, approved_by, denied_by FROM approvals \
             WHERE approval_id IN ({})",
            approval_ids.join(", ")
        );
        approvals = lake.query_rows(query).await?;
    }

    let headings = ["Time", "Who", "Statement", "Decision", "#Rows"];
    let rows = html! {
        @for statement in &statements { (render_statement_row(statement, &approvals)) }
    };

    Ok(html! {
        (view::render_record_scope_notice(lake.readable_record_scope()))
        section.card {
            h2 { (pluralize(total, "statement")) " by agents" }
            @if statements.is_empty() {
                (view::empty_state(
                    "No statement matches",
                    "Write a name as `dana`, and check the period.",
                ))
            } @else {
                (view::table("Statements", &headings, &rows))
            }
            @if let Some(url) = older_page_url {
                .pages { a.button href=(url) { "Older" } }
            }
        }
    })
}

/// Renders the table row of an agent's statement, with its voters if `approvals` has its request.
fn render_statement_row(statement: &LakeRow, approvals: &[LakeRow]) -> Html {
    let actor = text::render_actor(statement.text("actor_user"), statement.text("on_behalf_of"));
    let purpose = statement.text("purpose");
    let approval_id = statement.text("approval_id");
    let approval = approvals.iter().find(|approval| approval.text("approval_id") == approval_id);

    html! {
        tr {
            td { (time::render_optional_time(statement.time("time"))) }
            td.name { (actor) }
            td.wide {
                a href={ "/audit/statements/" (statement.number("lake_index")) } {
                    (sql_excerpt(statement.text("sql")))
                }
                @if !purpose.is_empty() { small { "Purpose: " (Untrusted(purpose)) } }
            }
            td {
                (decision_cell(statement))
                @if let Some(approval) = approval { small { (render_voters(approval)) } }
            }
            td.number { (rows_cell(statement)) }
        }
    }
}

#[derive(Deserialize)]
pub(crate) struct StopForm {
    id: String,
    next: Option<String>,
}

pub(crate) async fn stop_delegation(
    Extension(user): CurrentUser,
    Form(StopForm { id, next }): Form<StopForm>,
) -> PageResult<Response> {
    user.submit_command(v1::command::Command::RevokeToken(v1::RevokeToken { id })).await?;
    Ok(redirect(&user.console, next.as_deref().unwrap_or("/agents")))
}
