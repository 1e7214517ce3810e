//! The first view of the audit log: one row for each session with a matching statement.

use axum::Extension;
use axum::extract::Query;
use maud::{Html, html};
use writ_model::text::format_thousands;

use super::filter::AuditFilter;
use super::folding::{CATALOG_QUERY_CONDITION, load_by_index};
use super::{
    parse_page_cursor, render_page, render_results, render_statement_search_fields, sql_excerpt,
    with_default_period,
};
use crate::error::PageResult;
use crate::lake::LakeRow;
use crate::user::CurrentUser;
use crate::view::text::{self, Excerpt, Untrusted};
use crate::view::{self, DECISIONS, PAGE_ROWS, badge, pluralize, time};

pub(super) const PATH: &str = "/audit/sessions";
const APPLICATION_CHARS_MAX: usize = 40;

/// Shows one page of the sessions, with the latest matching statement first.
pub(crate) async fn show_sessions(
    Extension(user): CurrentUser,
    Query(filter): Query<AuditFilter>,
) -> PageResult {
    let filter = with_default_period(user.now(), filter.with_expanded_search());
    let from_where = filter.statements_from_where_sql()?;
    let offset = parse_page_cursor(&filter)?.unwrap_or(0);

    // A session is shown with its latest statement. That is a catalog query or a COMMIT only if the session has nothing else.
    let counts = DECISIONS
        .map(|(name, ..)| format!("count(*) FILTER (WHERE decision = '{name}') AS \"{name}\""));
    let query = format!(
        "SELECT session_id, count(*) AS n, {}, count(*) OVER () AS total, \
         coalesce(max(lake_index) FILTER (WHERE NOT {CATALOG_QUERY_CONDITION} AND statement_kinds NOT IN ('transaction', 'cursor', 'set', 'discard')), max(lake_index)) AS latest \
         FROM {from_where} GROUP BY session_id ORDER BY latest DESC LIMIT {PAGE_ROWS} OFFSET {offset}",
        counts.join(", ")
    );
    let mut lake = user.lake_session().await?;
    let sessions = lake.query_rows(query).await?;

    let indexes = Vec::from_iter(sessions.iter().map(|session| session.number("latest")));
    let columns = "time, actor_user, on_behalf_of, environment, database, application_name";
    let statements = load_by_index(&mut lake, columns, &indexes, "DESC").await?;

    let rows = html! {
        @for session in &sessions {
            @if let Some(latest) = statements.iter().find(|it| it.text("lake_index") == session.text("latest")) {
                (render_row(session, latest))
            }
        }
    };
    let list = if sessions.is_empty() {
        view::empty_state("No session matches", "Try a longer period or fewer filters.")
    } else {
        view::table("Sessions", &["Time", "Who", "Statement", "Database", "Decisions"], &rows)
    };

    let total = sessions.first().map_or(0, |session| session.number("total"));
    let next_offset = u64::from(offset) + PAGE_ROWS as u64;
    let older_page = AuditFilter { after: next_offset.to_string(), ..filter.clone() };
    let older_page_url = (next_offset < total).then(|| older_page.url(PATH));

    let fields = render_statement_search_fields(&user, &filter).await?;
    let results =
        render_results(&lake, &pluralize(total, "session"), &html! {}, &list, older_page_url);
    Ok(render_page(PATH, &filter, &fields, &results))
}

fn render_row(session: &LakeRow, latest: &LakeRow) -> Html {
    let other_count = session.number("n").saturating_sub(1);
    html! {
        tr {
            td { (time::render_optional_time(latest.time("time"))) }
            td.name {
                (text::render_actor(latest.text("actor_user"), latest.text("on_behalf_of")))
                small { (Excerpt(latest.text("application_name"), APPLICATION_CHARS_MAX)) }
            }
            td.wide {
                a href={ (PATH) "/" (session.text("session_id")) } { (sql_excerpt(latest.text("sql"))) }
                @if other_count > 0 { small { "and " (pluralize(other_count, "other statement")) } }
            }
            td { (Untrusted(latest.text("database"))) small { (Untrusted(latest.text("environment"))) } }
            td.name {
                @for (name, label, tone) in DECISIONS {
                    @if session.number(name) > 0 {
                        (badge(tone, &format!("{} {}", format_thousands(session.number(name)), label.to_lowercase()))) " "
                    }
                }
            }
        }
    }
}
