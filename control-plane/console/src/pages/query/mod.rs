//! The query page: an editor, the schema browser and the results of runs.

pub(super) mod changes;
mod result;
pub(super) mod sample;
mod schema;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{ConnectInfo, Path, Query};
use axum::response::Response;
use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use writ_proto::v1;

use crate::Console;
use crate::csv;
use crate::database_ref::{DatabaseRef, engine_of};
use crate::error::{PageError, PageResult};
use crate::login::redirect;
use crate::pages::{FormFields, field_value, field_values};
use crate::query_runs::{self, QueryRun, ResultData};
use crate::session::BrowserSession;
use crate::user::{CurrentUser, SignedInUser};
use crate::view::{self, Page, live_region, query_url};

/// The longest that a page waits for a run. Most statements finish sooner, and need no second request.
const RUN_WAIT: Duration = Duration::from_millis(700);

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct EditorQuery {
    database: Option<DatabaseRef>,
    /// The search in the schema browser.
    search: String,
    /// Set by the script: `result` or `schema`, the only part of the page that it needs.
    part: String,
}

/// The fields of the forms that start or cancel a run.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct RunForm {
    database: Option<DatabaseRef>,
    sql: String,
    nonce: String,
    part: String,
}

/// Renders the hidden fields of a form that starts a run. Sending the same form twice starts one run.
fn run_fields(user: &SignedInUser, database: &DatabaseRef) -> Html {
    html! {
        (user.csrf_field())
        input type="hidden" name="database" value=(database);
        input type="hidden" name="nonce" value=(user.console.random_secret());
    }
}

fn find_run(session: &BrowserSession, id: &str) -> PageResult<Arc<QueryRun>> {
    session.queries.lock().find(id).ok_or_else(|| {
        PageError::not_found("This session no longer has that run, and did not start it again. The audit log has its record.")
    })
}

fn redirect_to_run(console: &Console, id: &str, part: &str) -> Response {
    redirect(console, &query_url(&format!("/query/runs/{id}"), &[("part", part)]))
}

pub(crate) async fn show_editor(
    Extension(user): CurrentUser,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    Query(query): Query<EditorQuery>,
) -> PageResult {
    render_page(&user, address, query, None).await
}

pub(crate) async fn show_run(
    Extension(user): CurrentUser,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    Path(id): Path<String>,
    Query(query): Query<EditorQuery>,
) -> PageResult {
    let run = find_run(&user.session, &id)?;
    run.wait_for_news(RUN_WAIT).await;
    if query.part == "result" {
        return Ok(Page::new("Query", result::render_result_and_history(&user, Some(&run)).await));
    }
    render_page(
        &user,
        address,
        EditorQuery { database: Some(run.database.clone()), ..query },
        Some(&run),
    )
    .await
}

pub(crate) async fn run_statement(
    Extension(user): CurrentUser,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    Form(form): Form<RunForm>,
) -> PageResult<Response> {
    let database = form.database.ok_or_else(|| PageError::invalid("Choose a database."))?;
    // A browser sends each line break of a form as two characters.
    let statement = v1::QueryStatement { sql: form.sql.replace("\r\n", "\n"), is_export: false };
    let id = query_runs::start_run(&user, &form.nonce, database, address, statement)?;
    Ok(redirect_to_run(&user.console, &id, &form.part))
}

/// Runs a template, which is a pre-approved SQL statement with parameters, with the values from the
/// form. The console only fills in the values. The edge (Writ's proxy) decides whether the approval
/// covers the resulting SQL.
pub(crate) async fn run_template(
    Extension(user): CurrentUser,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    Form(fields): Form<FormFields>,
) -> PageResult<Response> {
    let database = DatabaseRef::try_from(field_value(&fields, "database").to_owned())
        .map_err(PageError::invalid)?;
    let name = field_value(&fields, "template");

    // The schema lists only the templates that the user may use.
    let templates = query_runs::load_schema(&user, &database, address, name).await?.templates;
    let Some(template) = templates.iter().find(|template| template.name == name) else {
        return Err(PageError::not_found("This template has ended, or you may not use it."));
    };

    // The database's engine determines how the values are written into the SQL.
    let database_entry = user.find_database(&database).await?;
    let engine = engine_of(&database_entry)?;
    let Some(syntax) = writ_engines::support_for(engine).template_syntax() else {
        return Err(PageError::invalid("This database has no templates."));
    };
    let values: Vec<_> =
        field_values(&fields, "value").map(|value| Some(value.to_owned())).collect();
    let Some(sql) = syntax.fill(&template.sql, &values) else {
        return Err(PageError::invalid("Fill in every field."));
    };

    // The statement runs in the background. The form's nonce keeps a double submission from running
    // it twice.
    let statement = v1::QueryStatement { sql, is_export: false };
    let nonce = field_value(&fields, "nonce");
    let run_id = query_runs::start_run(&user, nonce, database, address, statement)?;
    Ok(redirect_to_run(&user.console, &run_id, field_value(&fields, "part")))
}

/// Starts the approved script `id`.
pub(crate) async fn run_script(
    Extension(user): CurrentUser,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    Path(id): Path<String>,
    Form(form): Form<RunForm>,
) -> PageResult<Response> {
    let shown = user
        .control_plane_client()
        .show_approval(v1::ShowApprovalRequest { id: id.clone() })
        .await?;
    let request = shown.into_inner().request.unwrap_or_default();
    let terms =
        request.script().ok_or_else(|| PageError::invalid("This request is not for a script."))?;

    let database = DatabaseRef { environment: request.environment, name: request.database };
    let script = v1::QueryScript {
        sql: request.statement_text,
        is_transaction: terms.is_transaction,
        approval: id,
    };
    let run = query_runs::start_script(&user, &form.nonce, database, address, script)?;
    Ok(redirect_to_run(&user.console, &run, &form.part))
}

/// Renders the ways to start an approved SQL script: a button and a terminal command. Renders
/// nothing unless `approval` is the user's own granted request for a script.
pub(super) async fn render_script_start(user: &SignedInUser, approval: &v1::Approval) -> Html {
    let Some(request) = &approval.request else { return html! {} };
    let is_own_script = request.script().is_some() && request.principal == user.principal.id;
    if !is_own_script || approval.status() != v1::ApprovalStatus::Granted {
        return html! {};
    }

    // The button runs the script on the console's query page, so it appears only if the user has
    // that page for the script's database.
    let databases = queryable_databases(user).await.unwrap_or_default();
    let has_query_page = databases.iter().any(|(database, _)| {
        database.environment == request.environment && database.name == request.database
    });
    html! {
        @if has_query_page {
            form method="post" action={ "/approvals/" (approval.id) "/run" } {
                (user.csrf_field())
                input type="hidden" name="nonce" value=(user.console.random_secret());
                button.primary { "Run the script" }
            }
        }
        p.hint {
            @if has_query_page { "Or in a terminal: " } @else { "Start it in a terminal: " }
            code { "writ approvals run " (approval.id) }
        }
    }
}

pub(crate) async fn cancel_run(
    Extension(user): CurrentUser,
    Path(id): Path<String>,
    Form(form): Form<RunForm>,
) -> PageResult<Response> {
    let run = find_run(&user.session, &id)?;
    run.cancelled.cancel();
    Ok(redirect_to_run(&user.console, &run.id, &form.part))
}

/// Runs a statement again as an export, so that policy decides it and the audit log records it as one.
pub(crate) async fn export_run(
    Extension(user): CurrentUser,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    Path(id): Path<String>,
    Form(form): Form<RunForm>,
) -> PageResult<Response> {
    let run = find_run(&user.session, &id)?;
    let statement = v1::QueryStatement { sql: run.statement.sql.clone(), is_export: true };
    let id = query_runs::start_run(&user, &form.nonce, run.database.clone(), address, statement)?;
    Ok(redirect_to_run(&user.console, &id, &form.part))
}

pub(crate) async fn download_csv(
    Extension(user): CurrentUser,
    Path(id): Path<String>,
) -> PageResult<Response> {
    let run = find_run(&user.session, &id)?;
    let Some(ResultData::Csv(content)) = run.data_for(&user) else {
        return Err(PageError::not_found("This file is no longer kept. Export the result again."));
    };
    let time = view::time::format_iso(run.started_at).replace(':', "");
    Ok(csv::download(&format!("writ-query-{time}"), content))
}

/// Returns the user's databases in which the page is on, and whether each is protected.
async fn queryable_databases(user: &SignedInUser) -> PageResult<Vec<(v1::Database, bool)>> {
    let environments = user.environments().await?.environments;
    let with_protection = |database: v1::Database| {
        let environment =
            environments.iter().find(|it| it.name == database.environment && it.console_query)?;
        Some((database, environment.protected == Some(true)))
    };
    Ok(user.databases().await?.into_iter().filter_map(with_protection).collect())
}

/// Renders the editor and the schema browser for one database, and the result of `run` if given.
/// `address` is the browser's address.
async fn render_page(
    user: &SignedInUser,
    address: SocketAddr,
    query: EditorQuery,
    run: Option<&Arc<QueryRun>>,
) -> PageResult {
    let databases = queryable_databases(user).await?;
    let Some((entry, is_protected)) = choose_database(&databases, &query, &user.session) else {
        let is_named_in_url = query.database.is_some();
        return Ok(Page::new("Query", render_no_database(is_named_in_url)));
    };

    // While the user searches the schema, the script requests only the list of tables.
    let database = DatabaseRef::from(entry);
    let tables = query_runs::load_schema(user, &database, address, &query.search).await;
    let table_list = live_region("tables", &schema::render_tables(user, entry, &tables));
    if query.part == "schema" {
        return Ok(Page::new("Query", table_list));
    }

    let sql = run.map_or("", |run| &run.statement.sql);
    let content = html! {
        .toolbar {
            header.heading {
                h1 { "Query " (view::environment_badge(&database.environment, *is_protected)) }
            }
            @if changes::may_have_row_images(entry) {
                a.button href=(database.url("/changes")) { "Changes" }
            }
            (render_database_switch(&database, &databases))
        }
        .workbench {
            .stack {
                (render_editor(user, &database, sql))
                (result::render_result_and_history(user, run).await)
            }
            .stack {
                @if let Ok(listing) = &tables {
                    (schema::render_templates(user, &database, &listing.templates))
                }
                (render_schema_browser(&database, &query.search, &table_list))
            }
        }
    };
    Ok(Page::new("Query", content))
}

/// Returns the database that the page opens: the one that the URL names, or else that of the
/// session's latest run, or else the first.
fn choose_database<'a>(
    databases: &'a [(v1::Database, bool)],
    query: &EditorQuery,
    session: &BrowserSession,
) -> Option<&'a (v1::Database, bool)> {
    let find = |wanted: &DatabaseRef| {
        databases.iter().find(|(entry, _)| DatabaseRef::from(entry) == *wanted)
    };

    // Another database is never substituted for one that the URL names.
    if let Some(named) = &query.database {
        return find(named);
    }
    let runs = session.queries.lock().runs();
    runs.first().and_then(|run| find(&run.database)).or(databases.first())
}

/// Renders the card with the search field for tables, and `table_list` below it.
fn render_schema_browser(database: &DatabaseRef, search: &str, table_list: &Html) -> Html {
    html! {
        section.card.schema {
            h2 { "Tables" }
            form #table-search action="/query" role="search" {
                input type="hidden" name="database" value=(database);
                input type="search" name="search" value=(search)
                    aria-label="Find a table or a column"
                    placeholder="Find a table or a column";
            }
            (table_list)
        }
    }
}

/// Explains that the user cannot query the database that the URL names, or any database.
fn render_no_database(is_named_in_url: bool) -> Html {
    let advice = "The page is off until an administrator runs `writ environments add NAME --console-query true`, and it needs a database that you may use.";
    let title = if is_named_in_url {
        "You cannot query this database here"
    } else {
        "You have no database to query here"
    };
    html! { h1 { "Query" } .card { (view::empty_state(title, advice)) } }
}

/// Renders the form that switches from the `current` database to another of `databases`.
fn render_database_switch(current: &DatabaseRef, databases: &[(v1::Database, bool)]) -> Html {
    let names: Vec<String> =
        databases.iter().map(|(entry, _)| DatabaseRef::from(entry).to_string()).collect();
    let options = names.iter().map(|name| (name.as_str(), name.as_str()));
    html! {
        form.filters action="/query" data-submit-on-change {
            (view::select("Database", "database", &current.to_string(), options))
            button { "Switch" }
        }
    }
}

fn render_editor(user: &SignedInUser, database: &DatabaseRef, sql: &str) -> Html {
    html! {
        form.card #editor method="post" action="/query" data-run {
            (run_fields(user, database))
            .editor data-keywords=(view::sql::KEYWORDS) {
                pre aria-hidden="true" {}
                // The parser drops one line break at the start.
                textarea name="sql" aria-label="SQL" required spellcheck="false" autocapitalize="off" autocomplete="off" autofocus[sql.is_empty()] placeholder="SELECT …" { "\n" (sql) }
            }
            .buttons {
                button.primary { "Run" }
                span.hint { kbd { "Ctrl" } "+" kbd { "Enter" } " runs the selection, or all of the text. One statement commits at once. Several are a script, which needs an approval." }
            }
        }
    }
}
