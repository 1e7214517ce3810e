//! The sensitive columns of each database, and who read them.

use axum::Extension;
use axum::extract::Query;
use maud::{Markup, html};
use serde::Deserialize;
use writ_model::database_reference;
use writ_proto::v1;

use super::audit_filter::{AuditFilter, SENSITIVE_READ_CONDITION};
use super::dashboard::{READ_COUNTS_SQL, render_read_count_cells};
use crate::error::{PageError, PageResult};
use crate::lake::LakeRow;
use crate::user::{CurrentUser, OPERATORS, SignedInUser};
use crate::view::text::{Excerpt, PrincipalName, Untrusted};
use crate::view::{self, Page, Tone, badge, pluralize, query_url, time};

/// The period over which reads are counted.
const READ_COUNT_PERIOD: i64 = 30 * time::DAY;
/// The maximum number of readers that are listed for a column.
const READERS_MAX: usize = 200;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct DataQuery {
    database: String,
    search: String,
    page: usize,
}

fn period_start(user: &SignedInUser) -> String {
    time::format_iso((user.now() - READ_COUNT_PERIOD) / time::DAY * time::DAY)
}

/// Returns the filter for the database `NAME` or `ENVIRONMENT/NAME`, from a given time on.
fn database_filter(reference: &str, from: String) -> AuditFilter {
    let (environment, database) = reference.rsplit_once('/').unwrap_or(("", reference));
    let (environment, database) = (environment.to_owned(), database.to_owned());
    AuditFilter { environment, database, from, ..AuditFilter::default() }
}

fn heading() -> Markup {
    view::heading(
        "Data",
        "The sensitive columns that Writ has found, and who read them in the last 30 days.",
    )
}

/// Returns the page for a user to whom the control plane lists no database.
fn no_databases_page(user: &SignedInUser) -> PageResult {
    if !user.is_in_any_group(OPERATORS) {
        return Err(PageError::forbidden(
            "Members of `admins`, `auditors` and `dba` can open this page.",
        ));
    }
    let advice = "Add one with `writ databases add`. Writ then classifies its columns.";
    Ok(Page::new(
        "Data",
        html! { (heading()) .card { (view::empty_state("No databases yet", advice)) } },
    ))
}

pub(crate) async fn show_columns(
    Extension(user): CurrentUser,
    Query(query): Query<DataQuery>,
) -> PageResult {
    let databases = user.environments().await?.databases;
    let Some(first) = databases.first() else { return no_databases_page(&user) };
    let reference =
        |it: &v1::Database| match databases.iter().filter(|other| other.name == it.name).count() {
            1 => it.name.clone(),
            _ => database_reference::qualified_name(&it.environment, &it.name),
        };
    let references: Vec<String> = databases.iter().map(reference).collect();
    let database = if query.database.is_empty() { reference(first) } else { query.database };
    let request = v1::ShowClassificationRequest { database: database.clone() };
    let mut columns =
        user.control_plane_client().show_classification(request).await?.into_inner().columns;
    let (examined, search) = (columns.len() as u64, query.search.trim().to_lowercase());
    let is_found = |it: &v1::ColumnClassification| {
        format!("{}.{}.{} {}", it.schema, it.relation, it.column, it.tag)
            .to_lowercase()
            .contains(&search)
    };
    let untrusted: Vec<String> = columns
        .iter()
        .filter(|it| it.untrusted && is_found(it))
        .map(|it| format!("{}.{}", it.relation, it.column))
        .collect();
    columns.retain(|it| !it.tag.is_empty() && is_found(it));
    let url = |page: &str| {
        query_url("/data", &[("database", &database), ("search", &query.search), ("page", page)])
    };
    let (shown, pages) = view::paginate(&columns, query.page, url);
    let filter = database_filter(&database, period_start(&user));
    let mut lake = user.lake_session().await?;
    let reads = format!(
        "SELECT schema_name, relation_name, column_name, count(DISTINCT actor_user) AS readers, {READ_COUNTS_SQL} \
         FROM access WHERE {} AND {SENSITIVE_READ_CONDITION} GROUP BY 1, 2, 3",
        filter.common_conditions()?
    );
    let reads = lake.query_rows(reads).await?;
    let rows = html! {
        @for column in shown {
            @let names = [column.schema.as_str(), &column.relation, &column.column];
            @let row = reads.iter().find(|row| ["schema_name", "relation_name", "column_name"].map(|it| row.text(it)) == names);
            (render_column_row(column, row, &filter))
        }
    };
    let content = html! {
        (heading())
        form.filters action="/data" role="search" {
            (view::select("Database", "database", &database, references.iter().map(|it| (it.as_str(), it.as_str()))))
            (view::input("Table, column or tag", "search", "search", &query.search))
            button.primary { "Search" }
        }
        (view::render_record_scope_notice(lake.readable_record_scope()))
        section.card {
            h2 { (pluralize(columns.len() as u64, "sensitive column")) " " span.muted { "of " (pluralize(examined, "column")) " examined" } }
            @if examined == 0 { (view::empty_state("This database is not classified yet", "An edge classifies it after it has connected. The System page shows whether an edge can reach it.")) }
            @else if shown.is_empty() { (view::empty_state("No sensitive column matches", "To mark a column as sensitive by hand, run `writ databases classify`.")) }
            @else { (view::table("Sensitive columns", &["Column", "Holds", "Classified", "#Readers", "#Masked reads", "#Unmasked reads"], &rows)) (pages) }
        }
        @if !untrusted.is_empty() { (render_untrusted_columns(&untrusted)) }
    };
    Ok(Page::new("Data", content))
}

fn render_untrusted_columns(untrusted: &[String]) -> Markup {
    html! {
        section.card {
            h2 { (pluralize(untrusted.len() as u64, "column")) " with untrusted text" }
            p.muted { "Outsiders write these columns. By default, an agent that has read one needs its person's confirmation to change data." }
            p { @for name in untrusted.iter().take(4 * view::PAGE_ROWS) { code.chip { (Untrusted(name)) } " " } }
        }
    }
}

fn render_column_row(
    column: &v1::ColumnClassification,
    reads: Option<&LakeRow>,
    filter: &AuditFilter,
) -> Markup {
    let (schema, table) = (column.schema.clone(), column.relation.clone());
    let filter = AuditFilter { schema, table, column: column.column.clone(), ..filter.clone() };
    let readers = filter.url("/data/readers");
    html! {
        tr {
            th.wide scope="row" { a href=(readers) { (render_qualified_column(&filter)) } }
            td { (badge(Tone::Info, &column.tag)) }
            td.wide {
                @if column.source() == v1::ClassificationSource::Override { "By hand" } @else { (column.confidence_percent) "% confidence" }
                small { (Excerpt(&column.reason, 100)) }
            }
            td.number { (view::count_link(reads.map_or(0, |row| row.number("readers")), &readers)) }
            (render_read_count_cells(reads, &filter))
        }
    }
}

fn render_qualified_column(filter: &AuditFilter) -> Markup {
    html! { code { @if filter.schema != "public" { (Untrusted(&filter.schema)) "." } (Untrusted(&filter.table)) "." (Untrusted(&filter.column)) } }
}

pub(crate) async fn show_column_readers(
    Extension(user): CurrentUser,
    Query(query): Query<AuditFilter>,
) -> PageResult {
    let AuditFilter { environment, database, schema, table, column, .. } = query;
    if [&database, &schema, &table, &column].iter().any(|name| name.is_empty()) {
        return Err(PageError::invalid("Choose a column on the Data page."));
    }
    let filter = AuditFilter {
        environment,
        database,
        schema,
        table,
        column,
        from: period_start(&user),
        ..AuditFilter::default()
    };
    let mut lake = user.lake_session().await?;
    let query = format!(
        "SELECT actor_user, max(time) AS last, {READ_COUNTS_SQL} FROM access WHERE {} AND {} AND {SENSITIVE_READ_CONDITION} \
         GROUP BY 1 ORDER BY unmasked_reads DESC, masked_reads DESC, 1 LIMIT {}",
        filter.common_conditions()?,
        filter.access_conditions()?.join(" AND "),
        READERS_MAX + 1
    );
    let readers = lake.query_rows(query).await?;
    let rows = html! {
        @for row in readers.iter().take(READERS_MAX) {
            tr {
                th.name scope="row" { (PrincipalName(row.text("actor_user"))) }
                td { (time::render_optional_time(row.time("last"))) }
                (render_read_count_cells(Some(row), &AuditFilter { actor: row.text("actor_user").to_owned(), ..filter.clone() }))
            }
        }
    };
    let reference = match filter.environment.as_str() {
        "" => filter.database.clone(),
        environment => database_reference::qualified_name(environment, &filter.database),
    };
    let content = html! {
        header.heading {
            p.muted { a href=(query_url("/data", &[("database", &reference)])) { "Data" } " / " (Untrusted(&filter.database)) }
            h1 { "Who read " (render_qualified_column(&filter)) }
        }
        (view::render_record_scope_notice(lake.readable_record_scope()))
        section.card {
            h2 { "Last 30 days" }
            @if readers.is_empty() { (view::empty_state("Nobody read this column", "Only reads since the column was classified as sensitive are counted.")) }
            @else { (view::table("Readers", &["Reader", "Last read", "#Masked reads", "#Unmasked reads"], &rows)) }
            @if readers.len() > READERS_MAX { p.hint { "Only the first " (READERS_MAX) " readers are shown." } }
        }
    };
    Ok(Page::new("Readers", content))
}
