//! The columns of each database with their tags, and who read the sensitive ones.

use std::collections::BTreeSet;

use axum::extract::Query;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Form};
use maud::{Markup, html};
use serde::Deserialize;
use writ_model::database_reference;
use writ_proto::v1::{self, command::Command};

use crate::error::{PageError, PageResult};
use crate::lake::LakeRow;
use crate::pages::audit::filter::{AuditFilter, SENSITIVE_READ_CONDITION};
use crate::pages::dashboard::{READ_COUNTS_SQL, render_read_count_cells};
use crate::pages::{FormFields, field_value, field_values, redirect_after_change};
use crate::user::{ADMINS, CurrentUser, OPERATORS, SignedInUser};
use crate::view::text::{Excerpt, PrincipalName, Untrusted};
use crate::view::{self, Page, Tone, badge, pluralize, query_url, time};

/// The period over which reads are counted.
const READ_COUNT_PERIOD: i64 = 30 * time::DAY;
/// The maximum number of readers that are listed for a column.
const READERS_MAX: usize = 200;

/// The tag of a column whose content the classifier could not judge.
const UNCLASSIFIED: &str = "unclassified";
/// The name of each list in URLs, and its label.
const LISTS: [(&str, &str); 3] =
    [("", "Sensitive"), (UNCLASSIFIED, "Unclassified"), ("harmless", "Harmless")];
/// The tags that the form suggests, besides those that the database already has.
const COMMON_TAGS: [&str; 8] = [
    "pii.name",
    "pii.email",
    "pii.phone",
    "pii.address",
    "pii.national_id",
    "pii.salary",
    "payment.card",
    "secret.key",
];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct DataQuery {
    database: String,
    list: String,
    search: String,
    page: usize,
}

impl DataQuery {
    /// Returns the URL of another list or page of the same search.
    fn url(&self, list: &str, page: &str) -> String {
        query_url(
            "/data",
            &[
                ("database", &self.database),
                ("list", list),
                ("search", &self.search),
                ("page", page),
            ],
        )
    }
}

fn period_start(now: i64) -> String {
    time::format_iso((now - READ_COUNT_PERIOD) / time::DAY * time::DAY)
}

/// Returns the filter for the database `NAME` or `ENVIRONMENT/NAME`, from a given time on.
fn database_filter(reference: &str, from: String) -> AuditFilter {
    let (environment, database) = reference.rsplit_once('/').unwrap_or(("", reference));
    let environment = environment.to_owned();
    let database = database.to_owned();
    AuditFilter { environment, database, from, ..AuditFilter::default() }
}

fn heading() -> Markup {
    view::heading(
        "Data",
        "The columns that Writ has examined, and who read the sensitive ones in the last 30 days.",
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

/// Returns the name of the list that a column is in.
fn list_of(column: &v1::ColumnClassification) -> &'static str {
    match column.tag.as_str() {
        "" => "harmless",
        UNCLASSIFIED => UNCLASSIFIED,
        _ => "",
    }
}

pub(crate) async fn show_columns(
    Extension(user): CurrentUser,
    Query(mut query): Query<DataQuery>,
) -> PageResult {
    let databases = user.environments().await?.databases;
    let Some(first) = databases.first() else { return no_databases_page(&user) };

    let reference = |database: &v1::Database| {
        database_reference::qualified_name(&database.environment, &database.name)
    };
    let references: Vec<String> = databases.iter().map(reference).collect();
    if query.database.is_empty() {
        query.database = reference(first);
    }

    let request = v1::ShowClassificationRequest { database: query.database.clone() };
    let reply = user.control_plane_client().show_classification(request).await?;
    let all_columns = reply.into_inner().columns;

    let search = query.search.trim().to_lowercase();
    let mut matching_columns = Vec::new();
    let mut untrusted = Vec::new();
    for column in &all_columns {
        let text =
            format!("{}.{}.{} {}", column.schema, column.relation, column.column, column.tag);
        if !text.to_lowercase().contains(&search) {
            continue;
        }
        matching_columns.push(column);
        if column.untrusted {
            untrusted.push(format!("{}.{}", column.relation, column.column));
        }
    }

    let url = |list: &str, page: &str| query.url(list, page);
    let tabs = LISTS.map(|(list, label)| {
        let count = matching_columns.iter().filter(|column| list_of(column) == list).count();
        (format!("{label} ({count})"), url(list, ""), list == query.list)
    });

    let columns: Vec<_> =
        matching_columns.into_iter().filter(|column| list_of(column) == query.list).collect();
    let (shown, pages) = view::paginate(&columns, query.page, |page| url(&query.list, page));

    let may_tag = user.is_in_any_group(&["admins", "dba"]);
    let content = html! {
        (heading())
        form.filters action="/data" role="search" data-submit-on-change {
            input type="hidden" name="list" value=(query.list);
            (view::select("Database", "database", &query.database, references.iter().map(|it| (it.as_str(), it.as_str()))))
            (view::input("Table, column or tag", "search", "search", &query.search))
            button { "Search" }
        }
        (view::tabs("Columns", &tabs))
        form.card method="post" action="/data" {
            (user.csrf_field())
            input type="hidden" name="database" value=(query.database);
            input type="hidden" name="next" value=(url(&query.list, &query.page.to_string()));
            @match query.list.as_str() {
                "" => {}
                UNCLASSIFIED => p.muted { "Writ could not judge these columns, so it masks them. Tag them, or mark them as harmless." },
                _ => p.muted { "Writ does not mask these columns. Tag any that hold sensitive data." },
            }
            @if all_columns.is_empty() { (view::empty_state("This database is not classified yet", "An edge classifies it after it has connected. The System page shows whether an edge can reach it.")) }
            @else if shown.is_empty() { (view::empty_state("No column matches", "Look in the other lists, or change the search.")) }
            @else { (render_column_table(&user, &query, shown, may_tag).await?) (pages) @if may_tag { (render_tag_controls(&all_columns)) } }
        }
        @if !untrusted.is_empty() && query.list.is_empty() { (render_untrusted_columns(&untrusted)) }
    };
    Ok(Page::new("Data", content))
}

async fn render_column_table(
    user: &SignedInUser,
    query: &DataQuery,
    columns: &[&v1::ColumnClassification],
    may_tag: bool,
) -> PageResult<Markup> {
    let filter = database_filter(&query.database, period_start(user.now()));
    let has_reads = query.list != "harmless";
    let mut reads = Vec::new();
    let mut notice = html! {};

    if has_reads {
        let mut lake = user.lake_session().await?;
        let sql = format!(
            "SELECT schema_name, relation_name, column_name, count(DISTINCT actor_user) AS readers, {READ_COUNTS_SQL} \
             FROM access WHERE {} AND {SENSITIVE_READ_CONDITION} GROUP BY 1, 2, 3",
            filter.common_conditions()?
        );
        reads = lake.query_rows(sql).await?;
        notice = view::render_record_scope_notice(lake.readable_record_scope());
    }

    let rows = html! {
        @for column in columns {
            @let names = [column.schema.as_str(), &column.relation, &column.column];
            @let row = reads.iter().find(|row| ["schema_name", "relation_name", "column_name"].map(|it| row.text(it)) == names);
            (render_column_row(column, has_reads.then_some(row), &filter, may_tag))
        }
    };

    let titles = ["Column", "Holds", "Classified", "#Readers", "#Masked reads", "#Unmasked reads"];
    Ok(html! {
        (notice)
        @if may_tag { label.choice-inline { input.select-all type="checkbox" hidden; " Select all on this page" } }
        (view::table("Columns", &titles[..if has_reads { 6 } else { 3 }], &rows))
    })
}

fn render_tag_controls(columns: &[v1::ColumnClassification]) -> Markup {
    let known = columns.iter().filter(|it| list_of(it).is_empty()).map(|it| it.tag.as_str());
    let tags: BTreeSet<&str> = known.chain(COMMON_TAGS).collect();
    html! {
        .filters.tag-controls {
            .field { label for="tag" { "Tag for the selected columns" } input #tag name="tag" list="tags" autocomplete="off" placeholder="pii.name"; }
            datalist #tags { @for tag in tags { option value=(tag) {} } }
            .field { label for="reason" { "Reason" } input #reason name="reason" required maxlength="500"; }
            button.primary name="action" value="tag" { "Tag" }
            button name="action" value="harmless" { "Mark as harmless" }
            button name="action" value="reset" formnovalidate { "Undo manual tags" }
        }
    }
}

/// Tags the selected columns, marks them as harmless, or removes their overrides.
pub(crate) async fn tag_columns(
    Extension(user): CurrentUser,
    Form(fields): Form<FormFields>,
) -> PageResult<Response> {
    let [database, action, tag, reason] =
        ["database", "action", "tag", "reason"].map(|name| field_value(&fields, name).trim());
    let is_confirmed = !field_value(&fields, "confirmed").is_empty();

    let mut changes = Vec::new();
    for text in field_values(&fields, "column") {
        let (schema, relation, column): (String, String, String) = serde_json::from_str(text)
            .map_err(|_| PageError::invalid("Select columns from the list."))?;
        let label = format!("{relation}.{column}");
        let database = database.to_owned();
        let command = match (action, tag) {
            ("reset", _) => Command::ResetClassification(v1::ResetClassification {
                database,
                schema,
                relation,
                column,
            }),
            ("tag", "") => return Err(PageError::invalid("Enter a tag, such as `pii.name`.")),
            ("tag" | "harmless", _) => {
                let tag = if action == "tag" { tag.to_owned() } else { String::new() };
                let reason = reason.to_owned();
                Command::OverrideClassification(v1::OverrideClassification {
                    database,
                    schema,
                    relation,
                    column,
                    tag,
                    reason,
                    allow_missing_column: false,
                    allow_unknown_tag: is_confirmed,
                })
            }
            _ => return Err(PageError::invalid("Choose an action.")),
        };
        changes.push((label, command));
    }
    if changes.is_empty() {
        return Err(PageError::invalid("Select at least one column."));
    }

    if action == "harmless" && !is_confirmed && user.is_in_any_group(&["admins", "dba"]) {
        return Ok(render_unmask_confirmation(&fields, &changes).into_response());
    }

    let result = submit_tag_changes(&user, changes).await;
    if let Err(error) = &result
        && let Some(suggestion) = error.suggested_tag.as_deref()
    {
        return Ok(render_tag_suggestion(&fields, tag, suggestion).into_response());
    }
    redirect_after_change(&user.console, result, field_value(&fields, "next"))
}

/// Asks whether a tag is misspelled. The form repeats the other `fields`, which include the CSRF token.
fn render_tag_suggestion(fields: &FormFields, tag: &str, suggestion: &str) -> Page {
    let choice = |tag: &str, button: Markup| {
        html! { form method="post" action="/data" {
            @for (name, value) in fields { input type="hidden" name=(name) value=(if name == "tag" { tag } else { value }); }
            (button)
        } }
    };
    let content = html! {
        p { "Nothing was changed, because Writ does not know the tag " (view::chips([tag])) }
        .buttons {
            (choice(suggestion, html! { button.primary { "Use " (Untrusted(suggestion)) } }))
            (choice(tag, html! { button name="confirmed" value="true" { "Keep " (Untrusted(tag)) } }))
            a.button href="/data" { "Cancel" }
        }
    };
    view::dialog("Is the tag misspelled?", &content)
}

/// Asks before columns lose their masks. The form repeats `fields`, which include the CSRF token.
fn render_unmask_confirmation(fields: &FormFields, changes: &[(String, Command)]) -> Page {
    let columns = pluralize(changes.len() as u64, "column");
    let content = html! {
        p.notice.bad { "Everyone who may read " (Untrusted(field_value(fields, "database"))) " will see the real values." }
        p { (view::chips(changes.iter().map(|(label, _)| label))) }
        form.buttons method="post" action="/data" {
            @for (name, value) in fields { input type="hidden" name=(name) value=(value); }
            button.danger name="confirmed" value="true" { "Unmask " (columns) }
            a.button href="/data" { "Cancel" }
        }
    };
    view::dialog(&format!("Mark {columns} as harmless?"), &content)
}

/// An administrator's changes are one batch, which needs at most one approval. A DBA can only send single commands.
async fn submit_tag_changes(
    user: &SignedInUser,
    changes: Vec<(String, Command)>,
) -> PageResult<()> {
    if user.is_in_any_group(ADMINS) {
        let change = |(label, command)| v1::Change {
            label,
            change: Some(v1::change::Change::Command(v1::Command { command: Some(command) })),
        };
        let request =
            v1::ApplyRequest { changes: changes.into_iter().map(change).collect(), dry_run: false };
        user.control_plane_client().apply(request).await?;
        return Ok(());
    }

    let total = changes.len();
    for (done, (label, command)) in changes.into_iter().enumerate() {
        if let Err(error) = user.submit_command(command).await {
            let message = format!(
                "Changed {done} of {}, and stopped at `{label}`: {}",
                pluralize(total as u64, "column"),
                error.message
            );
            return Err(PageError {
                message,
                request: if total == 1 { error.request } else { None },
                ..error
            });
        }
    }
    Ok(())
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

/// `reads` is `None` in a list without read counts.
fn render_column_row(
    column: &v1::ColumnClassification,
    reads: Option<Option<&LakeRow>>,
    filter: &AuditFilter,
    may_tag: bool,
) -> Markup {
    let schema = column.schema.clone();
    let table = column.relation.clone();
    let filter = AuditFilter { schema, table, column: column.column.clone(), ..filter.clone() };
    let readers = filter.url("/data/readers");
    let name = render_qualified_column(&filter);
    let key = serde_json::json!([column.schema, column.relation, column.column]);

    html! {
        tr {
            th.wide scope="row" { @if may_tag { label.choice-inline { input type="checkbox" name="column" value=(key); " " (name) } } @else { (name) } }
            td { @if column.tag.is_empty() { (badge(Tone::Neutral, "harmless")) } @else { (badge(Tone::Info, &column.tag)) } }
            td.wide {
                @if column.source() == v1::ClassificationSource::Override { "By hand" } @else { (column.confidence_percent) "% confidence" }
                small { (Excerpt(&column.reason, 100)) }
            }
            @if let Some(reads) = reads {
                td.number { (view::count_link(reads.map_or(0, |row| row.number("readers")), &readers)) }
                (render_read_count_cells(reads, &filter))
            }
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
        from: period_start(user.now()),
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
