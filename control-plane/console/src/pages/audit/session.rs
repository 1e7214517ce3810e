//! The timeline of one database session.

use axum::Extension;
use axum::extract::{Path, Query};
use maud::{Markup, html};
use serde::Deserialize;

use super::{decision_cell, sql_excerpt};
use crate::error::PageResult;
use crate::lake::{LakeRow, sql_literal};
use crate::pages::audit::statement::render_result;
use crate::user::CurrentUser;
use crate::view::text::{self, Message};
use crate::view::{self, Page, detail_entry, live_region, text_detail_entry, time};

/// The number of statements on one page.
const STATEMENTS_MAX: usize = 200;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct TimelineQuery {
    /// The first record of the page.
    from: u64,
}

pub(crate) async fn show_timeline(
    Extension(user): CurrentUser,
    Path(id): Path<String>,
    Query(TimelineQuery { from }): Query<TimelineQuery>,
) -> PageResult {
    let mut lake = user.lake_session().await?;
    let condition = format!("session_id = {}", sql_literal(&id));
    let session =
        lake.query_row(format!("SELECT * FROM sessions WHERE {condition} LIMIT 1")).await?;

    let query = format!(
        "SELECT lake_index, time, decision, effect, reason, sqlstate, command_tag, duration_us, ended_at, approval_id, left(statement_text, 400) AS sql \
         FROM statements WHERE {condition} AND lake_index >= {from} ORDER BY lake_index LIMIT {}",
        STATEMENTS_MAX + 1
    );
    let mut statements = lake.query_rows(query).await?;
    super::add_decided_sql(&mut lake, &mut statements).await?;

    let next = statements.get(STATEMENTS_MAX);
    let ended_at = session.as_ref().and_then(|row| row.time("ended_at"));
    let timeline = html! {
        @if let Some(session) = &session {
            .columns {
                section.card {
                    h2 { "Timeline" }
                    ol.timeline {
                        @if from == 0 { li { small { (time::render_optional_time(session.time("time"))) } p { "Connected" } } }
                        @for row in statements.iter().take(STATEMENTS_MAX) { (render_statement(row)) }
                        @let disconnected_at = if next.is_none() { ended_at } else { None };
                        @if let Some(at) = disconnected_at {
                            li { small { (time::render_time(at)) } p { "Disconnected. " span.muted { (Message(session.text("end_reason"))) } } }
                        }
                    }
                    @if let Some(next) = next { .pages { a.button href={ "?from=" (next.number("lake_index")) } { "Later" } } }
                }
                (render_session(session))
            }
        } @else {
            .card { (view::empty_state("No record of this session", "Records arrive within a few seconds. You may not be permitted to read those of this session.")) }
        }
    };

    let content = html! {
        header.heading { p.muted { a href="/audit" { "Audit log" } " / Session" } h1 { "Session " code { (text::Untrusted(&id)) } } }
        (live_region("timeline", &timeline))
    };
    let refresh_seconds = if ended_at.is_none() { Some(3) } else { None };
    Ok(Page::new("Session", content).with_refresh(refresh_seconds))
}

fn render_statement(row: &LakeRow) -> Markup {
    html! {
        li {
            small { (time::render_optional_time(row.time("time"))) }
            p { a href={ "/audit/statements/" (row.number("lake_index")) } { (sql_excerpt(row.text("sql"))) } }
            p {
                (decision_cell(row)) " "
                span.muted { @if row.text("effect") == "forwarded" { (render_result(row)) } @else if !row.text("reason").is_empty() { (Message(row.text("reason"))) } }
            }
        }
    }
}

fn render_session(session: &LakeRow) -> Markup {
    html! {
        section.card.stack {
            h2 { "Session" }
            dl.facts {
                (detail_entry("Who", &text::render_actor(session.text("actor_user"), session.text("on_behalf_of"))))
                (text_detail_entry("Database", &format!("{} in {}", session.text("database"), session.text("environment"))))
                @for (title, column) in [
                    ("Purpose", "purpose"), ("Role", "database_role"), ("Application", "application_name"),
                    ("Address", "client_address"), ("Login", "authentication"), ("Edge", "source"),
                ] { (text_detail_entry(title, session.text(column))) }
            }
        }
    }
}
