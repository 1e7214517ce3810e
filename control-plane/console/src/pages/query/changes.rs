//! The changes that have row images, with their old and new rows, and the request to undo them.
//!
//! The page runs the same calls as `writ changes`, as statements of the signed-in user.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use axum::extract::{ConnectInfo, Query};
use axum::response::Response;
use axum::{Extension, Form};
use maud::{Html, html};
use serde::Deserialize;
use writ_model::row_images::{
    Change, ChangeFilter, ChangedRow, ChangedTable, RowImageCall, UndoConflict, UndoPlan,
    join_numbers,
};
use writ_proto::v1;

use super::{queryable_databases, redirect_to_run, run_fields};
use crate::database_ref::{DatabaseRef, engine_of};
use crate::error::{PageError, PageResult};
use crate::query_runs::{self, PageQueries};
use crate::user::CurrentUser;
use crate::view::text::{self, Untrusted};
use crate::view::{self, Page, Tone, badge, chips, input, pluralize, query_url, time};

/// The most changes on a page, and in one undo from it.
const CHANGES_MAX: u32 = 200;
/// The most rows that are shown of one table.
const ROWS_MAX: u32 = 100;
/// The most databases that are searched if none is named, and the most tables whose rows are shown.
const SEARCHED_MAX: usize = 10;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ChangeSearch {
    database: Option<DatabaseRef>,
    /// Limits the search if no database is named.
    environment: String,
    /// The numbers of changes, separated by commas.
    changes: String,
    delegation: String,
    session: String,
    table: String,
    /// A value of the table's row, as `column=value`.
    row: String,
    nonce: String,
}

impl ChangeSearch {
    fn to_filter(&self) -> PageResult<ChangeFilter> {
        let non_empty = |text: &str| Some(text.trim().to_owned()).filter(|it| !it.is_empty());
        let numbers = self.changes.split([',', ' ']).filter(|it| !it.is_empty());
        let changes = numbers.map(str::parse).collect::<Result<_, _>>();

        let mut filter = ChangeFilter {
            changes: changes.map_err(|_| PageError::invalid("A change is named by its number."))?,
            delegation: non_empty(&self.delegation),
            session: non_empty(&self.session),
            table: non_empty(&self.table),
            changes_max: Some(CHANGES_MAX),
            ..ChangeFilter::default()
        };
        match self.row.trim().split_once('=') {
            Some((column, value)) if filter.table.is_some() => {
                _ = filter.row.insert(column.to_owned(), value.to_owned())
            }
            None if self.row.trim().is_empty() => {}
            Some(_) | None => {
                return Err(PageError::invalid("Name a table, and write the row as id=7."));
            }
        }
        Ok(filter)
    }

    /// Returns true if the search names the changes themselves, and not only something that they have in common.
    fn selects_changes(&self) -> bool {
        [&self.changes, &self.delegation, &self.session].iter().any(|it| !it.trim().is_empty())
    }
}

pub(super) fn may_have_row_images(database: &v1::Database) -> bool {
    engine_of(database).is_ok_and(|engine| writ_engines::support_for(engine).has_row_images())
}

fn field<'r>(result: &v1::QueryResult, row: &'r v1::QueryRow, name: &str) -> Option<&'r str> {
    let position = result.columns.iter().position(|column| column.name == name)?;
    row.values.get(position)?.text.as_deref()
}

impl PageQueries<'_> {
    async fn changes(&self, mut filter: ChangeFilter) -> PageResult<Vec<Change>> {
        // Only the rows tell which changes have touched a value.
        if !filter.row.is_empty() {
            let rows = self.rows(ChangeFilter { changes_max: None, ..filter.clone() }).await?;
            if rows.is_empty() {
                return Ok(Vec::new());
            }
            filter.changes = rows.iter().map(|row| row.change).collect();
            filter.row.clear();
        }

        let result = self.call(RowImageCall::Changes(filter)).await?;
        let too_many =
            || PageError::invalid("These changes are too large for this page. Use `writ changes`.");
        if result.has_more_rows {
            return Err(too_many());
        }

        let mut changes = Vec::new();
        for row in &result.rows {
            Change::add_result_row(&mut changes, &|name| field(&result, row, name))
                .map_err(|_| too_many())?;
        }
        Ok(changes)
    }

    pub(super) async fn rows(&self, filter: ChangeFilter) -> PageResult<Vec<ChangedRow>> {
        let result = self.call(RowImageCall::ChangedRows(filter)).await?;
        let parse = |row| ChangedRow::from_result_row(&|name| field(&result, row, name)).ok();
        Ok(result.rows.iter().filter_map(parse).collect())
    }

    /// Returns the `refusal` of the undo `sql` with the keys of its rows, as far as the user sees them.
    pub(super) async fn name_conflicts(&self, sql: &str, refusal: &str) -> Option<String> {
        UndoPlan::from_sql(sql)?;
        let conflict = UndoConflict::from_refusal(refusal)?;

        let filter = conflict.to_filter();
        let changes =
            self.changes(ChangeFilter { numbers: Vec::new(), ..filter.clone() }).await.ok()?;
        let rows = self.rows(filter).await.ok()?;
        conflict.describe(&changes, &rows)
    }

    async fn call(&self, call: RowImageCall) -> PageResult<v1::QueryResult> {
        self.run(call.to_sql()).await
    }
}

pub(crate) async fn show_changes(
    Extension(user): CurrentUser,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    Query(search): Query<ChangeSearch>,
) -> PageResult {
    let filter = search.to_filter()?;
    let entries = queryable_databases(&user).await?;
    let candidates = entries
        .iter()
        .filter(|(entry, _)| may_have_row_images(entry))
        .map(|(entry, _)| DatabaseRef::from(entry));
    let is_wanted = |database: &DatabaseRef| match &search.database {
        Some(named) => named == database,
        None => search.environment.is_empty() || search.environment == database.environment,
    };
    let databases: Vec<DatabaseRef> = candidates.filter(is_wanted).take(SEARCHED_MAX).collect();

    let mut sections = Vec::new();
    for database in &databases {
        let reader = PageQueries {
            console: &user.console,
            client: user.console_client(),
            database,
            address,
        };
        let section =
            render_database(&reader, &search, &filter, &run_fields(&user, database)).await;
        sections.push((database, section.unwrap_or_else(|error| error.render_notice())));
    }

    let content = html! {
        (view::heading("Changes", "The old and new rows of each transaction, under your own masks."))
        form.filters action="/changes" role="search" {
            @if let Some(database) = &search.database { input type="hidden" name="database" value=(database); }
            (input("Changes", "text", "changes", &search.changes))
            (input("Delegation or run", "text", "delegation", &search.delegation))
            (input("Session", "text", "session", &search.session))
            (input("Table", "text", "table", &search.table))
            (input("Row, as id=7", "text", "row", &search.row))
            button.primary { "Search" }
        }
        @if sections.is_empty() {
            .card { (view::empty_state("No database to search", "This page needs a PostgreSQL database in an environment that has the query page. Otherwise, use `writ changes`.")) }
        }
        @for (database, section) in sections { section.card { h2 { (Untrusted(&database.to_string())) } (section) } }
    };
    Ok(Page::new("Changes", content))
}

/// Renders the changes of one database. Their rows are shown if the search is narrow.
async fn render_database(
    reader: &PageQueries<'_>,
    search: &ChangeSearch,
    filter: &ChangeFilter,
    form_fields: &Html,
) -> PageResult<Html> {
    let changes = reader.changes(filter.clone()).await?;
    if changes.is_empty() {
        return Ok(view::empty_state(
            "No change matches",
            "You see your own changes and your agents'. A DBA sees all.",
        ));
    }
    let list = view::table(
        "Changes",
        &["Change", "Time", "Who", "Rows"],
        &html! {
            @for change in &changes { (render_change(reader.database, change)) }
        },
    );
    if !search.selects_changes() && filter.row.is_empty() {
        return Ok(list);
    }

    let tables = changes.iter().flat_map(|change| &change.tables);
    let mut by_name: BTreeMap<&str, Vec<&ChangedTable>> = BTreeMap::new();
    for table in tables.filter(|it| filter.table.as_ref().is_none_or(|name| it.has_name(name))) {
        by_name.entry(&table.name).or_default().push(table);
    }

    let mut differences = Vec::new();
    for (name, parts) in by_name.iter().take(SEARCHED_MAX) {
        let numbers = changes.iter().map(|change| change.number).collect();
        let table = Some((*name).to_owned());
        let rows = reader
            .rows(ChangeFilter {
                changes: numbers,
                table,
                rows_max: Some(ROWS_MAX),
                ..filter.clone()
            })
            .await;
        let rendered = rows.map(|rows| render_rows(parts, &rows, filter.row.is_empty()));
        differences.push((*name, rendered.unwrap_or_else(|error| error.render_notice())));
    }

    let missing = filter.missing_from(&changes);
    Ok(html! {
        @if !missing.is_empty() {
            (PageError::not_found(format!("These changes are not committed, have expired, or are not yours: {}.", join_numbers(&missing))).render_notice())
        }
        (list)
        @if search.selects_changes() { (render_undo_form(form_fields, &changes)) }
        @for (name, rows) in differences { h3 { (Untrusted(name)) } (rows) }
        @if by_name.len() > SEARCHED_MAX { p.hint { "Search for a table to see the rows of the others." } }
    })
}

fn render_change(database: &DatabaseRef, change: &Change) -> Html {
    let number = change.number.to_string();
    let url = query_url("/changes", &[("database", &database.to_string()), ("changes", &number)]);
    let person = change.on_behalf_of.as_deref().filter(|it| *it != change.principal);

    html! {
        tr {
            td { a href=(url) { (number) } }
            td { (time::render_time(change.at_micros)) }
            td.name { (text::render_actor(&change.principal, person.unwrap_or_default())) }
            td.wide {
                @for table in &change.tables { div { (Untrusted(&table.describe())) } }
                @let state = change.describe_state();
                @if !state.is_empty() { small { "This change " (Untrusted(&state)) "." } }
            }
        }
    }
}

/// Renders the `rows` of one table. `parts` has what each change did to it. If `counts_rest`, it says how many rows are missing.
fn render_rows(parts: &[&ChangedTable], rows: &[ChangedRow], counts_rest: bool) -> Html {
    let key_columns = parts.first().map(|it| it.key_columns.as_slice()).unwrap_or_default();
    let total: u64 = parts.iter().map(|it| it.row_count()).sum();
    let missing = total.saturating_sub(rows.len() as u64);

    html! {
        (view::table("Changed rows", &["Change", "Operation", "Row", "Values"], &html! {
            @for row in rows { tr { td { (row.change) ":" (row.number) } (render_row_cells(row, key_columns, &BTreeSet::new())) } }
        }))
        @if counts_rest && missing > 0 { p.hint { "Not shown: " (pluralize(missing, "row")) ". Use " code { "writ changes show" } "." } }
        (render_hidden_columns(rows))
    }
}

pub(super) fn render_hidden_columns(rows: &[ChangedRow]) -> Html {
    let hidden = rows.first().map(|row| row.hidden_columns.join(", ")).unwrap_or_default();
    html! {
        @if !hidden.is_empty() { p.hint { "Masked for you, and not compared: " (Untrusted(&hidden)) } }
    }
}

/// Renders the operation, the key and the values of a row. `assigned` has the columns that its statement is known to assign.
pub(super) fn render_row_cells(
    row: &ChangedRow,
    key_columns: &[String],
    assigned: &BTreeSet<String>,
) -> Html {
    let operation = match (&row.old, &row.new) {
        (Some(_), Some(_)) => badge(Tone::Info, "Updated"),
        (Some(_), None) => badge(Tone::Bad, "Deleted"),
        (None, _) => badge(Tone::Good, "Inserted"),
    };

    html! {
        td { (operation) }
        td.name { code { (Untrusted(&row.describe_key(key_columns))) } }
        td.wide.values {
            @for (name, before, after) in row.differences(key_columns) {
                span {
                    (Untrusted(name)) " "
                    @if let Some(value) = &before { del.bad { (Untrusted(value)) } }
                    @if before.is_some() && after.is_some() { " → " }
                    @if let Some(value) = &after { ins.good { (Untrusted(value)) } }
                }
                " "
            }
            @for name in row.hidden_assignments(assigned) {
                span { (Untrusted(name)) " " em.muted { "assigned" } } " "
            }
        }
    }
}

/// Renders the button that requests an undo of those `changes` that are still in effect.
fn render_undo_form(form_fields: &Html, changes: &[Change]) -> Html {
    let numbers: Vec<i64> =
        changes.iter().filter(|it| it.undone_by.is_none()).map(|it| it.number).collect();
    if changes.len() >= CHANGES_MAX as usize {
        return html! { p.hint { "Only the newest " (CHANGES_MAX) " changes are shown. Undo all of them with " code { "writ undo" } "." } };
    }
    if numbers.is_empty()
        || changes.iter().any(|it| it.undone_by.is_none() && it.obstacle.is_some())
    {
        return html! {};
    }

    let left_out = UndoPlan::for_changes(changes).map(|plan| plan.left_out).unwrap_or_default();
    html! {
        form.buttons method="post" action="/changes" {
            (form_fields)
            button.primary name="changes" value=(join_numbers(&numbers)) { "Request an undo" }
            span.hint { "It reverses " (pluralize(numbers.len() as u64, "change")) " once it is approved, or none if their rows were changed since." }
        }
        @if !left_out.is_empty() { .buttons { span.hint { "It leaves out what triggers maintain:" } (chips(&left_out)) } }
    }
}

/// Starts an undo as a run of the query page, which then shows its wait for an approval and its result.
pub(crate) async fn request_undo(
    Extension(user): CurrentUser,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    Form(search): Form<ChangeSearch>,
) -> PageResult<Response> {
    let filter = search.to_filter()?;
    let database = search.database.ok_or_else(|| PageError::invalid("Choose a database."))?;
    let changes = PageQueries {
        console: &user.console,
        client: user.console_client(),
        database: &database,
        address,
    }
    .changes(filter.clone())
    .await?;
    if filter.changes.is_empty() || !filter.missing_from(&changes).is_empty() {
        return Err(PageError::not_found("One of these changes has expired, or is not yours."));
    }

    let plan = UndoPlan::for_changes(&changes).map_err(|change| {
        PageError::invalid(format!("Change {} {}.", change.number, change.describe_state()))
    })?;
    let statement = v1::QueryStatement { sql: RowImageCall::Undo(plan).to_sql(), is_export: false };
    let run = query_runs::start_run(&user, &search.nonce, database, address, statement)?;
    Ok(redirect_to_run(&user.console, &run, ""))
}
