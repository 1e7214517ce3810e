//! The timeline of one database session.

use axum::Extension;
use axum::extract::{Path, Query};
use maud::{Html, html};
use serde::Deserialize;

use super::{decision_cell, folding, sql_excerpt};
use crate::error::PageResult;
use crate::lake::{LakeRow, sql_literal};
use crate::pages::audit::statement::render_result;
use crate::user::CurrentUser;
use crate::view::text::{self, Message};
use crate::view::{self, Page, detail_entry, live_region, query_url, text_detail_entry, time};

/// The number of statements on one page.
const STATEMENTS_MAX: usize = 200;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct TimelineQuery {
    /// The first record of the page.
    from: u64,
    /// Not empty if the timeline also shows catalog queries and repeats.
    all: String,
}

/// Shows the session `id` and one page of its statements, starting at the record `from`.
pub(crate) async fn show_timeline(
    Extension(user): CurrentUser,
    Path(id): Path<String>,
    Query(TimelineQuery { from, all }): Query<TimelineQuery>,
) -> PageResult {
    const REFRESH_SECONDS: u32 = 3;

    let mut lake = user.lake_session().await?;
    let is_this_session = format!("session_id = {}", sql_literal(&id));
    let session_query = format!("SELECT * FROM sessions WHERE {is_this_session} LIMIT 1");
    let session = lake.query_row(session_query).await?;

    let list = folding::StatementList {
        from_where: &format!("statements WHERE {is_this_session} AND lake_index >= {from}"),
        columns: "time, decision, effect, reason, sqlstate, command_tag, duration_us, ended_at",
        is_newest_first: false,
        shows_all: !all.is_empty(),
        rows_max: STATEMENTS_MAX,
    };
    let (statements, end) = list.load(&mut lake).await?;

    let path = format!("/audit/sessions/{id}");
    let later_url =
        end.map(|end| query_url(&path, &[("from", &(end + 1).to_string()), ("all", &all)]));
    let switch = folding::render_switch(!all.is_empty(), |all| query_url(&path, &[("all", all)]));
    let is_first_page = from == 0;
    let timeline = html! {
        @if let Some(session) = &session {
            .columns {
                section.card {
                    h2 { "Timeline" }
                    (switch)
                    (render_timeline(session, &statements, is_first_page, later_url.as_deref()))
                }
                (render_session(session))
            }
        } @else {
            .card {
                (view::empty_state(
                    "No record of this session",
                    "Records arrive within a few seconds. \
                     You may not be permitted to read those of this session.",
                ))
            }
        }
    };
    let content = html! {
        header.heading {
            p.muted { a href="/audit/sessions" { "Audit log" } " / Session" }
            h1 { "Session " code { (text::Untrusted(&id)) } }
        }
        (live_region("timeline", &timeline))
    };

    // The page updates itself until the end of the session is recorded.
    let has_ended = session.is_some_and(|session| session.time("ended_at").is_some());
    let refresh_seconds = if has_ended { None } else { Some(REFRESH_SECONDS) };
    Ok(Page::new("Session", content).with_refresh(refresh_seconds))
}

/// Renders one page of a session's timeline. `later_url` is the next page, if there is one.
fn render_timeline(
    session: &LakeRow,
    statements: &[LakeRow],
    is_first_page: bool,
    later_url: Option<&str>,
) -> Html {
    // The end of the session is shown only on the last page.
    let ended_at = if later_url.is_none() { session.time("ended_at") } else { None };

    html! {
        ol.timeline {
            @if is_first_page {
                li {
                    small { (time::render_optional_time(session.time("time"))) }
                    p { "Connected" }
                }
            }
            @for statement in statements { (render_statement(statement)) }
            @if let Some(ended_at) = ended_at {
                li {
                    small { (time::render_time(ended_at)) }
                    p { "Disconnected. " span.muted { (Message(session.text("end_reason"))) } }
                }
            }
        }
        @if let Some(url) = later_url { .pages { a.button href=(url) { "Later" } } }
    }
}

fn render_statement(row: &LakeRow) -> Html {
    html! {
        li {
            small { (time::render_optional_time(row.time("time"))) }
            p { a href={ "/audit/statements/" (row.number("lake_index")) } { (sql_excerpt(row.text("sql"))) } (folding::render_repeats(row)) }
            p {
                (decision_cell(row)) " "
                span.muted { @if row.text("effect") == "forwarded" { (render_result(row)) } @else if !row.text("reason").is_empty() { (Message(row.text("reason"))) } }
            }
        }
    }
}

fn render_session(session: &LakeRow) -> Html {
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
