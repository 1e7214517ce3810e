//! The sample of a held statement's dry run. The page reads it from the database, as statements of the signed-in user.

use std::net::SocketAddr;

use axum::Extension;
use axum::extract::{ConnectInfo, Path};
use maud::{Html, html};
use writ_model::row_images::{ChangedRow, SampledTable};

use super::changes::{render_hidden_columns, render_row_cells};
use crate::database_ref::DatabaseRef;
use crate::error::{PageError, PageResult};
use crate::pages::request::load_approval;
use crate::query_runs::PageQueries;
use crate::user::CurrentUser;
use crate::view::text::{Untrusted, sql_block};
use crate::view::{self, Page, pluralize};

pub(crate) async fn show_sample(
    Extension(user): CurrentUser,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    Path(id): Path<String>,
) -> PageResult {
    let approval = load_approval(user.control_plane_client(), &id).await?;
    let request = approval.request.unwrap_or_default();
    let impact = request.impact().unwrap_or_default();
    let sample =
        impact.sample().ok_or_else(|| PageError::not_found("This request has no sample."))?;

    let database = DatabaseRef::new(&request.environment, &request.database);
    let reader = PageQueries {
        console: &user.console,
        client: user.console_client(),
        database: &database,
        address,
    };
    let mut sections = Vec::new();
    for table in &sample.tables {
        let rendered = match reader.rows(sample.filter_for(table)).await {
            Ok(rows) => render_table(table, &rows),
            Err(error) => error.render_notice(),
        };
        sections.push((table.change.describe(), rendered));
    }

    let content = html! {
        (view::heading("Sample of a change", "The dry run changed these rows, and was rolled back. Your own masks apply. An approval limits only the counts."))
        section.card {
            (sql_block(&request.statement_text))
            @for (title, rows) in sections { h2 { (Untrusted(&title)) } (rows) }
            .buttons { a.button href={ "/approvals/" (approval.id) } { "Back to the request" } }
        }
    };
    Ok(Page::new("Sample of a change", content))
}

fn render_table(table: &SampledTable, rows: &[ChangedRow]) -> Html {
    if rows.is_empty() {
        return html! { p.hint { "The sample has expired." } };
    }
    let missing = table.change.row_count().saturating_sub(rows.len() as u64);

    html! {
        (view::table(&table.change.name, &["Operation", "Row", "Values"], &html! {
            @for row in rows {
                tr { (render_row_cells(row, &table.change.key_columns, &table.assigned_columns)) }
            }
        }))
        @if missing > 0 { p.hint { "Not shown: " (pluralize(missing, "row")) "." } }
        (render_hidden_columns(rows))
    }
}
