//! The columns of each database with their tags, and who read the sensitive ones.

use std::collections::BTreeSet;

use axum::extract::Query;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Form};
use maud::{Html, html};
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

fn heading() -> Html {
    view::heading(
        "Data",
        "The columns that Writ has examined, and who read the sensitive ones in the last 30 days.",
    )
}

/// Returns the page for a user to whom the control plane lists no database.
fn no_databases_page(is_operator: bool) -> PageResult {
    if !is_operator {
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

/// Shows the columns of one database that match the search, with their classification.
///
/// The page has three lists: unclassified columns, harmless columns, and sensitive columns.
/// `query.list` names the one to show, and is empty for the sensitive ones.
pub(crate) async fn show_columns(
    Extension(user): CurrentUser,
    Query(mut query): Query<DataQuery>,
) -> PageResult {
    let mut database_names = Vec::new();
    for database in user.environments().await?.databases {
        database_names
            .push(database_reference::qualified_name(&database.environment, &database.name));
    }
    let Some(default_database) = database_names.first() else {
        return no_databases_page(user.is_in_any_group(OPERATORS));
    };
    if query.database.is_empty() {
        query.database = default_database.clone();
    }

    let request = v1::ShowClassificationRequest { database: query.database.clone() };
    let reply = user.control_plane_client().show_classification(request).await?;
    let all_columns = reply.into_inner().columns;

    let matching_columns = search_columns(&all_columns, &query.search);
    let listed_columns: Vec<_> =
        matching_columns.iter().copied().filter(|column| list_of(column) == query.list).collect();
    let column_form = render_column_form(&user, &query, &listed_columns, &all_columns).await?;

    // Columns whose text is marked as untrusted are named below the list of sensitive columns.
    let untrusted_names: Vec<String> = matching_columns
        .iter()
        .filter(|column| column.untrusted)
        .map(|column| format!("{}.{}", column.relation, column.column))
        .collect();
    let is_sensitive_list = query.list.is_empty();
    let database_choices = database_names.iter().map(|name| (name.as_str(), name.as_str()));
    let content = html! {
        (heading())
        form.filters action="/data" role="search" data-submit-on-change {
            input type="hidden" name="list" value=(query.list);
            (view::select("Database", "database", &query.database, database_choices))
            (view::input("Table, column or tag", "search", "search", &query.search))
            button { "Search" }
        }
        (render_list_tabs(&query, &matching_columns))
        (column_form)
        @if is_sensitive_list && !untrusted_names.is_empty() {
            (render_untrusted_columns(&untrusted_names))
        }
    };
    Ok(Page::new("Data", content))
}

/// Returns the columns whose qualified name or tag contains `search`, ignoring case.
fn search_columns<'a>(
    columns: &'a [v1::ColumnClassification],
    search: &str,
) -> Vec<&'a v1::ColumnClassification> {
    let search = search.trim().to_lowercase();
    let is_match = |column: &&v1::ColumnClassification| {
        let text =
            format!("{}.{}.{} {}", column.schema, column.relation, column.column, column.tag);
        text.to_lowercase().contains(&search)
    };
    columns.iter().filter(is_match).collect()
}

/// Renders a tab for each list, with the number of `matching_columns` that are in it.
fn render_list_tabs(query: &DataQuery, matching_columns: &[&v1::ColumnClassification]) -> Html {
    let tabs = LISTS.map(|(list, label)| {
        let count = matching_columns.iter().filter(|column| list_of(column) == list).count();
        let is_current = list == query.list;
        (format!("{label} ({count})"), query.url(list, ""), is_current)
    });
    view::tabs("Columns", &tabs)
}

/// Renders one page of `listed_columns` in the form that changes their tags. `all_columns` are the
/// classified columns of the whole database.
async fn render_column_form(
    user: &SignedInUser,
    query: &DataQuery,
    listed_columns: &[&v1::ColumnClassification],
    all_columns: &[v1::ColumnClassification],
) -> PageResult<Html> {
    let (shown_columns, page_links) =
        view::paginate(listed_columns, query.page, |page| query.url(&query.list, page));
    let current_url = query.url(&query.list, &query.page.to_string());
    let may_tag = user.is_in_any_group(&["admins", "dba"]);

    Ok(html! {
        form.card method="post" action="/data" {
            (user.csrf_field())
            input type="hidden" name="database" value=(query.database);
            input type="hidden" name="next" value=(current_url);

            @match query.list.as_str() {
                // The list of sensitive columns has no name, and needs no explanation.
                "" => {}
                UNCLASSIFIED => p.muted {
                    "Writ could not judge these columns, so it masks them. "
                    "Tag them, or mark them as harmless."
                },
                _ => p.muted {
                    "Writ does not mask these columns. Tag any that hold sensitive data."
                },
            }

            @if all_columns.is_empty() {
                (view::empty_state(
                    "This database is not classified yet",
                    "An edge classifies it after it has connected. \
                     The System page shows whether an edge can reach it.",
                ))
            } @else if shown_columns.is_empty() {
                (view::empty_state(
                    "No column matches",
                    "Look in the other lists, or change the search.",
                ))
            } @else {
                (render_column_table(user, query, shown_columns, may_tag).await?)
                (page_links)
                @if may_tag { (render_tag_controls(all_columns)) }
            }
        }
    })
}

/// Renders the table of `columns` with their classification and, from the audit log, how often each
/// was read recently. If `may_tag` is true, the rows have check boxes.
async fn render_column_table(
    user: &SignedInUser,
    query: &DataQuery,
    columns: &[&v1::ColumnClassification],
    may_tag: bool,
) -> PageResult<Html> {
    let filter = database_filter(&query.database, period_start(user.now()));
    let mut headings = vec!["Column", "Holds", "Classified"];
    let mut read_counts = Vec::new();
    let mut scope_notice = html! {};

    // Only reads of tagged columns are counted, so the list of harmless ones has no counts.
    let shows_reads = query.list != "harmless";
    if shows_reads {
        let mut lake = user.lake_session().await?;
        let conditions = filter.common_conditions()?;
        let sql = format!(
            "SELECT schema_name, relation_name, column_name, \
             count(DISTINCT actor_user) AS readers, {READ_COUNTS_SQL} \
             FROM access WHERE {conditions} AND {SENSITIVE_READ_CONDITION} GROUP BY 1, 2, 3"
        );
        read_counts = lake.query_rows(sql).await?;
        scope_notice = view::render_record_scope_notice(lake.readable_record_scope());
        headings.extend(["#Readers", "#Masked reads", "#Unmasked reads"]);
    }

    let rows = html! {
        @for column in columns {
            @let reads = find_read_counts(&read_counts, column);
            (render_column_row(column, shows_reads.then_some(reads), &filter, may_tag))
        }
    };

    Ok(html! {
        (scope_notice)
        @if may_tag {
            label.choice-inline {
                input.select-all type="checkbox" hidden;
                " Select all on this page"
            }
        }
        (view::table("Columns", &headings, &rows))
    })
}

/// Returns the one of `rows` that is about `column`, or `None` if nobody has read the column.
fn find_read_counts<'r>(
    rows: &'r [LakeRow],
    column: &v1::ColumnClassification,
) -> Option<&'r LakeRow> {
    rows.iter().find(|row| {
        row.text("schema_name") == column.schema
            && row.text("relation_name") == column.relation
            && row.text("column_name") == column.column
    })
}

fn render_tag_controls(columns: &[v1::ColumnClassification]) -> Html {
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

/// Handles the form that changes the classification of the selected columns. Its `action` tags them
/// as sensitive, marks them as harmless, or returns them to automatic classification.
///
/// Two cases show a question instead, and the form then comes back with `confirmed` set.
pub(crate) async fn tag_columns(
    Extension(user): CurrentUser,
    Form(fields): Form<FormFields>,
) -> PageResult<Response> {
    let action = field_value(&fields, "action").trim();
    let tag = field_value(&fields, "tag").trim();
    let is_confirmed = !field_value(&fields, "confirmed").is_empty();

    let mut changes = Vec::new();
    for column_key in field_values(&fields, "column") {
        changes.push(column_change(&fields, column_key, is_confirmed)?);
    }
    if changes.is_empty() {
        return Err(PageError::invalid("Select at least one column."));
    }

    // Harmless columns are no longer masked, so that change must be confirmed. A user who may not
    // make it is not asked, because the control plane refuses it below.
    let needs_confirmation = action == "harmless" && !is_confirmed;
    if needs_confirmation && user.is_in_any_group(&["admins", "dba"]) {
        return Ok(render_unmask_confirmation(&fields, &changes).into_response());
    }

    // A new tag that resembles a known one may be a typo. The control plane refuses it, and the
    // user is asked about the known tag.
    let result = submit_tag_changes(&user, changes).await;
    if let Err(error) = &result
        && let Some(suggestion) = error.suggested_tag.as_deref()
    {
        return Ok(render_tag_suggestion(&fields, tag, suggestion).into_response());
    }
    redirect_after_change(&user.console, result, field_value(&fields, "next"))
}

/// Returns a label for one selected column, and the command that applies the form's action to it.
/// `column_key` is a JSON array with the names of the schema, the table and the column.
fn column_change(
    fields: &FormFields,
    column_key: &str,
    is_confirmed: bool,
) -> PageResult<(String, Command)> {
    let (schema, relation, column): (String, String, String) = serde_json::from_str(column_key)
        .map_err(|_| PageError::invalid("Select columns from the list."))?;
    let label = format!("{relation}.{column}");
    let database = field_value(fields, "database").trim().to_owned();
    let entered_tag = field_value(fields, "tag").trim();

    let tag = match field_value(fields, "action").trim() {
        "reset" => {
            let reset = v1::ResetClassification { database, schema, relation, column };
            return Ok((label, Command::ResetClassification(reset)));
        }
        "tag" if entered_tag.is_empty() => {
            return Err(PageError::invalid("Enter a tag, such as `pii.name`."));
        }
        "tag" => entered_tag,
        // An override without a tag marks the column as harmless.
        "harmless" => "",
        _ => return Err(PageError::invalid("Choose an action.")),
    };

    let command = Command::OverrideClassification(v1::OverrideClassification {
        database,
        schema,
        relation,
        column,
        tag: tag.to_owned(),
        reason: field_value(fields, "reason").trim().to_owned(),
        allow_missing_column: false,
        allow_unknown_tag: is_confirmed,
    });
    Ok((label, command))
}

/// Asks whether a tag is misspelled. The form repeats the other `fields`, which include the CSRF token.
fn render_tag_suggestion(fields: &FormFields, tag: &str, suggestion: &str) -> Page {
    let choice = |tag: &str, button: Html| {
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

/// Submits changes to the tags of columns. Each change is the column's label, for messages, and the
/// command that changes it.
async fn submit_tag_changes(
    user: &SignedInUser,
    changes: Vec<(String, Command)>,
) -> PageResult<()> {
    // An administrator's changes are one batch, which needs at most one approval.
    if user.is_in_any_group(ADMINS) {
        let mut batch = Vec::new();
        for (label, command) in changes {
            let change = v1::change::Change::Command(v1::Command { command: Some(command) });
            batch.push(v1::Change { label, change: Some(change) });
        }
        let request = v1::ApplyRequest { changes: batch, dry_run: false };
        user.control_plane_client().apply(request).await?;
        return Ok(());
    }

    // A DBA can only send single commands, so a failure leaves the earlier ones in effect.
    let total = changes.len();
    for (done, (label, command)) in changes.into_iter().enumerate() {
        if let Err(error) = user.submit_command(command).await {
            let columns = pluralize(total as u64, "column");
            let message =
                format!("Changed {done} of {columns}, and stopped at `{label}`: {}", error.message);

            // If the error names an approval request, the caller redirects to it. That request
            // covers only this column, so it is dropped when several were selected.
            let request = if total == 1 { error.request } else { None };
            return Err(PageError { message, request, ..error });
        }
    }
    Ok(())
}

fn render_untrusted_columns(untrusted: &[String]) -> Html {
    html! {
        section.card {
            h2 { (pluralize(untrusted.len() as u64, "column")) " with untrusted text" }
            p.muted { "Outsiders write these columns. By default, an agent that has read one needs its person's confirmation to change data." }
            p { @for name in untrusted.iter().take(4 * view::PAGE_ROWS) { code.chip { (Untrusted(name)) } " " } }
        }
    }
}

/// Renders the table row of a classified column, with a check box if `may_tag` is true.
///
/// `reads` is `None` in a list without read counts, and `Some(None)` if nobody read the column.
fn render_column_row(
    column: &v1::ColumnClassification,
    reads: Option<Option<&LakeRow>>,
    filter: &AuditFilter,
    may_tag: bool,
) -> Html {
    const REASON_CHARS_MAX: usize = 100;

    let column_filter = AuditFilter {
        schema: column.schema.clone(),
        table: column.relation.clone(),
        column: column.column.clone(),
        ..filter.clone()
    };
    let readers_url = column_filter.url("/data/readers");
    let name = render_qualified_column(&column_filter);
    let path = format!("{}.{}.{}", column.schema, column.relation, column.column);
    let lineage_url = super::lineage::lineage_url(&filter.database, &path);

    // Names can contain dots, so the form identifies a column by a JSON array.
    let column_key = serde_json::json!([column.schema, column.relation, column.column]);
    let tag_badge = if column.tag.is_empty() {
        badge(Tone::Neutral, "harmless")
    } else {
        badge(Tone::Info, &column.tag)
    };

    html! {
        tr {
            th.wide scope="row" {
                @if may_tag {
                    label.choice-inline {
                        input type="checkbox" name="column" value=(column_key);
                        " " (name)
                    }
                } @else {
                    (name)
                }
            }
            td { (tag_badge) }
            td.wide {
                @if column.source() == v1::ClassificationSource::Override {
                    "By hand"
                } @else {
                    (column.confidence_percent) "% confidence"
                }
                small { (Excerpt(&column.reason, REASON_CHARS_MAX)) }
                @if !column.tag.is_empty() { small { a href=(lineage_url) { "Lineage" } } }
            }
            @if let Some(counts) = reads {
                @let reader_count = counts.map_or(0, |row| row.number("readers"));
                td.number { (view::count_link(reader_count, &readers_url)) }
                (render_read_count_cells(counts, &column_filter))
            }
        }
    }
}

fn render_qualified_column(filter: &AuditFilter) -> Html {
    html! { code { @if filter.schema != "public" { (Untrusted(&filter.schema)) "." } (Untrusted(&filter.table)) "." (Untrusted(&filter.column)) } }
}

/// Lists the principals that have read one sensitive column in the last 30 days.
pub(crate) async fn show_column_readers(
    Extension(user): CurrentUser,
    Query(query): Query<AuditFilter>,
) -> PageResult {
    // Only the parameters that identify the column are used. The environment is optional.
    let AuditFilter { environment, database, schema, table, column, .. } = query;
    if database.is_empty() || schema.is_empty() || table.is_empty() || column.is_empty() {
        return Err(PageError::invalid("Choose a column on the Data page."));
    }
    let from = period_start(user.now());
    let filter = AuditFilter {
        environment,
        database,
        schema,
        table,
        column,
        from,
        ..AuditFilter::default()
    };

    // The query asks for one row more than is listed, which shows whether there are more readers.
    let mut lake = user.lake_session().await?;
    let common_conditions = filter.common_conditions()?;
    let access_conditions = filter.access_conditions()?.join(" AND ");
    let limit = READERS_MAX + 1;
    let sql = format!(
        "SELECT actor_user, max(time) AS last, {READ_COUNTS_SQL} FROM access \
         WHERE {common_conditions} AND {access_conditions} AND {SENSITIVE_READ_CONDITION} \
         GROUP BY 1 ORDER BY unmasked_reads DESC, masked_reads DESC, 1 LIMIT {limit}"
    );
    let readers = lake.query_rows(sql).await?;

    let headings = ["Reader", "Last read", "#Masked reads", "#Unmasked reads"];
    let rows = html! {
        @for reader in readers.iter().take(READERS_MAX) { (render_reader_row(reader, &filter)) }
    };

    let reference = match filter.environment.as_str() {
        "" => filter.database.clone(),
        environment => database_reference::qualified_name(environment, &filter.database),
    };
    let data_page_url = query_url("/data", &[("database", &reference)]);

    let content = html! {
        header.heading {
            p.muted { a href=(data_page_url) { "Data" } " / " (Untrusted(&filter.database)) }
            h1 { "Who read " (render_qualified_column(&filter)) }
        }
        (view::render_record_scope_notice(lake.readable_record_scope()))
        section.card {
            h2 { "Last 30 days" }
            @if readers.is_empty() {
                (view::empty_state(
                    "Nobody read this column",
                    "Only reads since the column was classified as sensitive are counted.",
                ))
            } @else {
                (view::table("Readers", &headings, &rows))
            }
            @if readers.len() > READERS_MAX {
                p.hint { "Only the first " (READERS_MAX) " readers are shown." }
            }
        }
    };
    Ok(Page::new("Readers", content))
}

/// Renders how often one principal has read the column in `filter`.
fn render_reader_row(reader: &LakeRow, filter: &AuditFilter) -> Html {
    let actor = reader.text("actor_user");
    let reader_filter = AuditFilter { actor: actor.to_owned(), ..filter.clone() };
    html! {
        tr {
            th.name scope="row" { (PrincipalName(actor)) }
            td { (time::render_optional_time(reader.time("last"))) }
            (render_read_count_cells(Some(reader), &reader_filter))
        }
    }
}
