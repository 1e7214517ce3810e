//! The audit log: searches over statements and approvals, and the log's own completeness.

pub(super) mod filter;
mod folding;
mod search_box;
pub(super) mod session;
pub(super) mod session_list;
pub(super) mod statement;

use std::collections::BTreeSet;

use axum::Extension;
use axum::extract::Query;
use axum::response::Response;
use maud::{Html, html};
use writ_model::sqlstate;
use writ_model::text::format_thousands;

use crate::csv::{self, CsvFile};
use crate::error::{PageError, PageResult};
use crate::lake::{LakeRow, LakeSession, sql_literal};
use crate::pages::audit::filter::AuditFilter;
use crate::user::{CurrentUser, SignedInUser};
use crate::view::text::{self, Excerpt, PrincipalName, Untrusted};
use crate::view::{self, DECISIONS, PAGE_ROWS, Page, Tone, badge, input, pluralize, select, time};

/// The period that a search covers by default.
const DEFAULT_PERIOD: i64 = 7 * time::DAY;
/// The most statements in a CSV file, and its columns.
const CSV_ROWS_MAX: u64 = 10_000;
const CSV_COLUMNS: [&str; 18] = [
    "time",
    "actor_user",
    "on_behalf_of",
    "environment",
    "database",
    "statement_text",
    "decision",
    "effect",
    "rules",
    "approval_id",
    "masked_columns",
    "rows",
    "sqlstate",
    "client_address",
    "application_name",
    "session_id",
    "statement_id",
    "lake_index",
];
/// The most characters of one statement in that file.
const CSV_STATEMENT_CHARS_MAX: usize = 4_000;
/// The filter values for approvals, with their labels and colours.
pub(super) const STATUSES: [(&str, &str, Tone); 5] = [
    ("granted,used", "Approved", Tone::Good),
    ("denied,revoked", "Denied or revoked", Tone::Bad),
    ("pending", "Waiting", Tone::Warning),
    ("expired", "Expired", Tone::Neutral),
    ("cancelled", "Cancelled", Tone::Neutral),
];
/// The path and the label of each view.
const VIEWS: [(&str, &str); 4] = [
    (session_list::PATH, "Sessions"),
    ("/audit", "Statements"),
    ("/audit/approvals", "Approvals"),
    ("/audit/completeness", "Completeness"),
];

pub(super) fn with_default_period(now: i64, mut filter: AuditFilter) -> AuditFilter {
    if filter.from.is_empty() && filter.to.is_empty() {
        filter.from = time::format_iso((now - DEFAULT_PERIOD) / time::DAY * time::DAY);
    }
    filter
}

/// Renders a view with its search form. `fields` go before the period.
fn render_page(path: &str, filter: &AuditFilter, fields: &Html, results: &Html) -> Page {
    let period =
        AuditFilter { from: filter.from.clone(), to: filter.to.clone(), ..AuditFilter::default() };
    let search = AuditFilter { after: String::new(), ..filter.clone() };

    // Sessions and statements are two views of one search.
    let lists_statements = |path: &str| [session_list::PATH, "/audit"].contains(&path);
    let tabs = VIEWS.map(|(tab, label)| {
        let kept = if lists_statements(tab) && lists_statements(path) { &search } else { &period };
        (label.to_owned(), kept.url(tab), tab == path)
    });

    let has_search_box = path != "/audit/completeness";
    let buttons = html! { button.primary { "Search" } a.button href=(path) { "Reset" } };
    let content = html! {
        (view::heading("Audit log", "Every statement, with its decision and its outcome."))
        (view::tabs("Views", &tabs))
        form.stack.audit-search action=(path) role="search" {
            @if has_search_box { .filters { (search_box::render(filter)) (buttons) } }
            .filters {
                (fields)
                (time_input("From (UTC)", "from", &filter.from))
                (time_input("To (UTC)", "to", &filter.to))
                @if !has_search_box { (buttons) }
            }
        }
        (results)
    };
    Page::new("Audit log", content)
}

pub(super) fn time_input(label: &str, name: &str, value: &str) -> Html {
    let value =
        crate::pages::audit::filter::parse_time(value).map(time::format_iso).unwrap_or_default();
    input(label, "datetime-local", name, &value)
}

/// Renders the environment filter.
pub(super) async fn render_environment_filter(
    user: &SignedInUser,
    current: &str,
) -> PageResult<Html> {
    let environments = user.environments().await?.environments;
    let options = environments.iter().map(|it| (it.name.as_str(), it.name.as_str()));
    Ok(select("Environment", "environment", current, [("", "All")].into_iter().chain(options)))
}

/// Renders the database filter.
async fn render_database_filter(user: &SignedInUser, current: &str) -> PageResult<Html> {
    let all = user.environments().await?.databases;
    let databases = if all.is_empty() { user.databases().await? } else { all };
    let names: BTreeSet<&str> = databases.iter().map(|it| it.name.as_str()).collect();
    Ok(select(
        "Database",
        "database",
        current,
        [("", "All")].into_iter().chain(names.into_iter().map(|it| (it, it))),
    ))
}

/// Renders a list of results with its total, and a link to the next page.
fn render_results(
    lake: &LakeSession,
    total: &str,
    action: &Html,
    list: &Html,
    older: Option<String>,
) -> Html {
    html! {
        (view::render_record_scope_notice(lake.readable_record_scope()))
        section.card aria-labelledby="total" {
            .result-head { h2 #total { (total) } (action) }
            (list)
            @if let Some(url) = older { .pages { a.button href=(url) { "Older" } } }
        }
    }
}

fn parse_page_cursor(filter: &AuditFilter) -> PageResult<Option<u32>> {
    let parsed = (!filter.after.is_empty()).then(|| filter.after.parse()).transpose();
    parsed.map_err(|_| PageError::invalid("the parameter `after` must be a number"))
}

/// Loads one page of the audit log's statements that match `filter`. `columns` lists further SQL
/// columns to select, and `path` is the web page that shows the list.
///
/// Returns the number of all matches, the rows of this page, and the URL of the next page if there
/// is one.
pub(super) async fn load_statements_page(
    lake: &mut LakeSession,
    filter: &AuditFilter,
    columns: &str,
    path: &str,
) -> PageResult<(u64, Vec<LakeRow>, Option<String>)> {
    let from_where = filter.statements_from_where_sql()?;
    let total = lake.count_rows(&from_where).await?;

    // The newest statements come first. `filter.after` is the index of the previous page's last
    // row, and is empty for the first page.
    let page_condition = match filter.after.parse::<u64>() {
        Ok(index) => format!(" AND lake_index < {index}"),
        Err(_) => String::new(),
    };

    // The query asks for one row more than a page, which shows whether there is a next page.
    let limit = PAGE_ROWS + 1;
    let query = format!(
        "SELECT lake_index, time, actor_user, on_behalf_of, decision, effect, sqlstate, \
         approval_id, {columns}, left(statement_text, 400) AS sql \
         FROM {from_where}{page_condition} ORDER BY lake_index DESC LIMIT {limit}"
    );
    let mut rows = lake.query_rows(query).await?;

    let mut next_page_url = None;
    if rows.len() > PAGE_ROWS {
        rows.truncate(PAGE_ROWS);
        let last_index = rows[PAGE_ROWS - 1].text("lake_index");
        let next_page = AuditFilter { after: last_index.to_owned(), ..filter.clone() };
        next_page_url = Some(next_page.url(path));
    }

    // An approver's rows lack their SQL text, which this copies from the approval requests.
    add_decided_sql(lake, &mut rows).await?;
    Ok((total, rows, next_page_url))
}

/// Fills in the empty `sql` column in `rows`, which are statements from the lake (the audit log's
/// server).
///
/// The lake hides the SQL of other people's statements from a user who is only their approver. That
/// user may read the same SQL in the approval request, so it is copied from there.
pub(super) async fn add_decided_sql(
    lake: &mut LakeSession,
    rows: &mut [LakeRow],
) -> PageResult<()> {
    let mut hidden_rows = Vec::new();
    let mut approval_ids = Vec::new();
    for row in rows {
        let has_approval = !row.text("approval_id").is_empty();
        if has_approval && row.text("sql").is_empty() {
            approval_ids.push(sql_literal(row.text("approval_id")));
            hidden_rows.push(row);
        }
    }
    if hidden_rows.is_empty() {
        return Ok(());
    }

    // Only a request for a single statement has a `statement_id`. Any other approval, such as that
    // of a template, has other SQL than the statements that ran under it.
    let query = format!(
        "SELECT approval_id, left(statement_text, 400) AS sql FROM approvals \
         WHERE statement_id <> '' AND approval_id IN ({})",
        approval_ids.join(", ")
    );
    let requests = lake.query_rows(query).await?;

    for row in hidden_rows {
        let approval_id = row.text("approval_id");
        let request = requests.iter().find(|request| request.text("approval_id") == approval_id);
        if let Some(request) = request {
            row.set_text("sql", request.text("sql"));
        }
    }
    Ok(())
}

/// Shows one page of the statements that match `filter`, below the search form.
pub(crate) async fn show_statements(
    Extension(user): CurrentUser,
    Query(filter): Query<AuditFilter>,
) -> PageResult {
    let filter = with_default_period(user.now(), filter.with_expanded_search());
    let from_where = filter.statements_from_where_sql()?;
    let mut lake = user.lake_session().await?;
    let total = lake.count_rows(&from_where).await?;

    let before = filter.after.parse().unwrap_or(i64::MAX);
    let shows_all = !filter.all.is_empty();
    let list = folding::StatementList {
        from_where: &format!("{from_where} AND lake_index < {before}"),
        columns: "time, actor_user, on_behalf_of, decision, effect, sqlstate, environment, database, rows",
        is_newest_first: true,
        shows_all,
        rows_max: PAGE_ROWS,
    };
    let (rows, end) = list.load(&mut lake).await?;
    let older_page_url = end.map(|end| filter.statements_url(|it| it.after = end.to_string()));

    let list = if total == 0 {
        view::empty_state(
            "No statement matches",
            "A misspelt name also gives this result. Write names as `dana`, `customers` and \
             `customers.ssn`, in the same case as the database, and check the period.",
        )
    } else {
        let body = html! { @for row in &rows { (render_statement_row(row)) } };
        let headings = ["Time", "Who", "Statement", "Database", "Decision", "#Rows"];
        html! {
            (folding::render_switch(shows_all, |all| filter.statements_url(|it| all.clone_into(&mut it.all))))
            (view::table("Statements", &headings, &body))
        }
    };

    // The export covers all matching statements, whichever page is shown.
    let export_url = AuditFilter { after: String::new(), ..filter.clone() }.url("/audit/csv");
    let export_button = html! {
        @if total > 0 { a.button.small href=(export_url) { "Export CSV" } }
    };

    let search_fields = render_statement_search_fields(&user, &filter).await?;
    let title = pluralize(total, "statement");
    let results = render_results(&lake, &title, &export_button, &list, older_page_url);
    Ok(render_page("/audit", &filter, &search_fields, &results))
}

/// Renders the inputs of the search for statements, filled with the values of `filter`.
async fn render_statement_search_fields(
    user: &SignedInUser,
    filter: &AuditFilter,
) -> PageResult<Html> {
    let environment_filter = render_environment_filter(user, &filter.environment).await?;
    let database_filter = render_database_filter(user, &filter.database).await?;

    let sensitive_choices = [("", "Any"), ("masked", "Read masked"), ("unmasked", "Read unmasked")];
    let mut decision_choices = vec![("", "All")];
    decision_choices.extend(DECISIONS.map(|(name, label, _)| (name, label)));
    decision_choices.push(("dry_run", "Dry runs"));

    Ok(html! {
        (environment_filter)
        (database_filter)
        (select("Decision", "decision", &filter.decision, decision_choices))
        (select("Sensitive data", "sensitive", &filter.sensitive, sensitive_choices))
    })
}

/// Returns all matching statements as a CSV file, or refuses if there are too many.
pub(crate) async fn download_statements(
    Extension(user): CurrentUser,
    Query(filter): Query<AuditFilter>,
) -> PageResult<Response> {
    let filter = with_default_period(user.now(), filter);
    let from_where = filter.statements_from_where_sql()?;
    let mut lake = user.lake_session().await?;

    // Long statements are shortened by the lake. All other columns are exported as they are.
    let shortened_text = format!(
        "CASE WHEN length(statement_text) > {CSV_STATEMENT_CHARS_MAX} \
         THEN left(statement_text, {CSV_STATEMENT_CHARS_MAX}) || ' [truncated]' \
         ELSE statement_text END AS statement_text"
    );
    let select_list = CSV_COLUMNS
        .map(|column| if column == "statement_text" { &shortened_text } else { column })
        .join(", ");

    // One row more than the maximum shows that there are too many.
    let limit = CSV_ROWS_MAX + 1;
    let query = format!("SELECT {select_list} FROM {from_where} ORDER BY lake_index LIMIT {limit}");
    let rows = lake.query_rows(query).await?;
    if rows.len() as u64 > CSV_ROWS_MAX {
        return Err(PageError::invalid(format!(
            "More than {} statements match. Choose a shorter period, or export them with `writ audit sql`.",
            format_thousands(CSV_ROWS_MAX)
        )));
    }

    let mut file = CsvFile::new(CSV_COLUMNS);
    for row in &rows {
        // NULL reads as empty text, so an empty cell is written as NULL.
        let cells = CSV_COLUMNS.map(|column| row.text(column));
        file.add_row(cells.map(|cell| if cell.is_empty() { None } else { Some(cell) }));
    }
    Ok(csv::download("writ-audit-log", file.into_bytes()))
}

fn render_statement_row(row: &LakeRow) -> Html {
    html! {
        tr {
            td { (time::render_optional_time(row.time("time"))) }
            td.name { (text::render_actor(row.text("actor_user"), row.text("on_behalf_of"))) }
            td.wide { a href={ "/audit/statements/" (row.number("lake_index")) } { (sql_excerpt(row.text("sql"))) } (folding::render_repeats(row)) }
            td { (Untrusted(row.text("database"))) small { (Untrusted(row.text("environment"))) } }
            td { (decision_cell(row)) }
            td.number { (rows_cell(row)) }
        }
    }
}

/// Renders the number of rows that a statement returned or changed.
pub(super) fn rows_cell(row: &LakeRow) -> Html {
    let has_result = row.text("effect") == "forwarded" && row.text("sqlstate").is_empty();
    html! { @if has_result && !row.text("rows").is_empty() { (format_thousands(row.number("rows"))) } }
}

/// Returns the badge of a statement. A limit or a budget can stop a statement that policy has allowed.
pub(super) fn decision_badge(row: &LakeRow) -> Html {
    match row.text("sqlstate") == sqlstate::LIMIT_REACHED.0 && row.text("decision") != "deny" {
        true => view::badge(view::Tone::Bad, "Over limit"),
        false => view::decision_badge(row.text("decision")),
    }
}

pub(super) fn decision_cell(row: &LakeRow) -> Html {
    html! {
        (decision_badge(row))
        @if row.text("effect") == "forwarded" && !row.text("sqlstate").is_empty() { " " (badge(Tone::Neutral, "Error")) }
        @if row.text("decision") == "hold" { small { @if row.text("effect") == "forwarded" { "ran after approval" } @else if row.text("effect") == "dry_run" { "dry run, rolled back" } @else { "not run" } } }
    }
}

pub(super) fn sql_excerpt(sql: &str) -> Html {
    html! { @if sql.trim().is_empty() { "SQL not shown" } @else { code { (Excerpt(sql, 110)) } } }
}

/// Shows one page of the approval requests that match `filter`, below the search form.
pub(crate) async fn show_approvals(
    Extension(user): CurrentUser,
    Query(filter): Query<AuditFilter>,
) -> PageResult {
    let filter = with_default_period(user.now(), filter.with_expanded_search());
    let from_where = filter.approvals_from_where_sql()?;
    let offset = parse_page_cursor(&filter)?.unwrap_or(0);

    let mut lake = user.lake_session().await?;
    let total = lake.count_rows(&from_where).await?;
    let query = format!(
        "SELECT approval_id, time, status, actor_user, on_behalf_of, environment, database, \
         session_id, reason, confirmed_by, approved_by, denied_by, ticket, \
         left(statement_text, 400) AS sql FROM {from_where} \
         ORDER BY time DESC, approval_id LIMIT {PAGE_ROWS} OFFSET {offset}"
    );
    let rows = lake.query_rows(query).await?;

    let next_offset = u64::from(offset) + PAGE_ROWS as u64;
    let mut older_page_url = None;
    if next_offset < total {
        let older_page = AuditFilter { after: next_offset.to_string(), ..filter.clone() };
        older_page_url = Some(older_page.url("/audit/approvals"));
    }

    // The rows above come from the lake (the audit log's server). The control plane keeps some of
    // the same requests, and has a summary of each for the rows to show.
    let request = writ_proto::v1::ListApprovalsRequest { all: true, recent: 0 };
    let reply = user.control_plane_client().list_approvals(request).await?;
    let retained_requests = reply.into_inner().approvals;

    let list = if rows.is_empty() {
        view::empty_state("No approval request matches", "Try a longer period or fewer filters.")
    } else {
        let body = html! { @for row in &rows { (render_approval_row(row, &retained_requests)) } };
        let headings = ["Time", "Requester", "Statement", "Database", "Status", "Voters"];
        view::table("Approvals", &headings, &body)
    };

    let mut status_choices = vec![("", "All")];
    status_choices.extend(STATUSES.map(|(name, label, _)| (name, label)));
    let search_fields = html! {
        (select("Status", "status", &filter.status, status_choices))
        (render_environment_filter(&user, &filter.environment).await?)
        (render_database_filter(&user, &filter.database).await?)
    };

    let title = pluralize(total, "request");
    let no_action = html! {};
    let results = render_results(&lake, &title, &no_action, &list, older_page_url);
    Ok(render_page("/audit/approvals", &filter, &search_fields, &results))
}

/// Renders a row of the lake's `approvals` table. `approvals` are the requests that the control
/// plane still has.
fn render_approval_row(row: &LakeRow, approvals: &[writ_proto::v1::Approval]) -> Html {
    let ticket = row.text("ticket");
    // A request without a statement has the session `all`, and may have the database `all` too.
    let has_statement = row.text("session_id") != "all";
    let has_database = has_statement || row.text("database") != "all";

    html! {
        tr {
            td { (time::render_optional_time(row.time("time"))) }
            td.name { (text::render_actor(row.text("actor_user"), row.text("on_behalf_of"))) }
            td.wide {
                a href={ "/approvals/" (row.text("approval_id")) } {
                    (describe_request(row, approvals))
                }
                @if !ticket.is_empty() { small { "Ticket " (Untrusted(ticket)) } }
            }
            td {
                @if has_database {
                    (Untrusted(row.text("database")))
                    small { (Untrusted(row.text("environment"))) }
                }
            }
            td { (view::status_badge(row.text("status"))) }
            td { (render_voters(row)) }
        }
    }
}

/// Describes a row of the `approvals` table. `known` are the requests that the control plane still has.
fn describe_request(row: &LakeRow, known: &[writ_proto::v1::Approval]) -> Html {
    let approval = known.iter().find(|it| it.id == row.text("approval_id"));
    let has_statement = row.text("session_id") != "all";
    html! {
        @match approval {
            Some(approval) if !has_statement || row.text("sql").is_empty() => (Untrusted(&approval.summary)),
            _ if has_statement => (sql_excerpt(row.text("sql"))),
            _ => { "Access, a deployment or a configuration change" small { (Excerpt(row.text("reason"), 110)) } }
        }
    }
}

/// Renders the voters in a row of the `approvals` table.
pub(super) fn render_voters(row: &LakeRow) -> Html {
    html! {
        @for (column, vote) in [("confirmed_by", " confirmed"), ("approved_by", " approved"), ("denied_by", " denied")] {
            @for voter in row.text(column).split(',').filter(|it| !it.is_empty()) { div { (PrincipalName(voter)) (vote) } }
        }
    }
}

/// Fails unless the user may read all records. Other users would see empty tables, which would look
/// like a clean result.
pub(super) fn require_full_audit_access(lake: &LakeSession) -> PageResult<()> {
    match lake.readable_record_scope() {
        None => Ok(()),
        Some(_) => Err(PageError::forbidden(
            "This page needs all audit records. Members of `auditors` and `admins` can open it.",
        )),
    }
}

/// Shows the gaps that edges have reported in the audit log, and its latest signed checkpoints.
pub(crate) async fn show_completeness(
    Extension(user): CurrentUser,
    Query(filter): Query<AuditFilter>,
) -> PageResult {
    let filter = with_default_period(user.now(), filter);
    let mut lake = user.lake_session().await?;
    require_full_audit_access(&lake)?;
    let in_period = filter.period_condition()?;

    // All gaps of the period are counted, but only the newest are listed.
    let from_where = format!("gaps WHERE kind = 'gap' AND {in_period}");
    let gap_count = lake.count_rows(&from_where).await?;
    let gaps_query = format!(
        "SELECT time, source, reason FROM {from_where} ORDER BY time DESC LIMIT {PAGE_ROWS}"
    );
    let gaps = lake.query_rows(gaps_query).await?;
    let gap_rows = html! { @for gap in &gaps { (render_gap_row(gap)) } };

    let checkpoints_query = format!(
        "SELECT time, number, tree_size, root FROM checkpoints WHERE {in_period} \
         ORDER BY number DESC LIMIT 10"
    );
    let checkpoints = lake.query_rows(checkpoints_query).await?;
    let checkpoint_headings = ["Signed", "#Number", "#Records covered", "Merkle root"];
    let checkpoint_rows = html! {
        @for checkpoint in &checkpoints { (render_checkpoint_row(checkpoint)) }
    };

    let content = html! {
        section.card aria-labelledby="total" {
            h2 #total { (pluralize(gap_count, "gap")) }
            @if gaps.is_empty() {
                (view::empty_state(
                    "No edge has reported lost records",
                    "An edge that is offline may still hold records. \
                     The System page shows each edge.",
                ))
            } @else {
                (view::table("Gaps", &["Time", "Source", "Cause"], &gap_rows))
            }
        }
        section.card {
            h2 { "Latest signed checkpoints" }
            p.hint {
                "A checkpoint makes any later change to the records before it detectable. "
                "To check all records, run " code { "writ audit verify" } "."
            }
            (view::table("Checkpoints", &checkpoint_headings, &checkpoint_rows))
        }
    };
    let no_search_fields = html! {};
    Ok(render_page("/audit/completeness", &filter, &no_search_fields, &content))
}

fn render_gap_row(gap: &LakeRow) -> Html {
    html! {
        tr {
            td { (time::render_optional_time(gap.time("time"))) }
            td { (Untrusted(gap.text("source"))) }
            td.wide { (Excerpt(gap.text("reason"), 300)) }
        }
    }
}

fn render_checkpoint_row(checkpoint: &LakeRow) -> Html {
    let root_hex = checkpoint.text("root").trim_start_matches("\\x");
    html! {
        tr {
            td { (time::render_optional_time(checkpoint.time("time"))) }
            td.number { (format_thousands(checkpoint.number("number"))) }
            td.number { (format_thousands(checkpoint.number("tree_size"))) }
            td.wide { code { (Untrusted(root_hex)) } }
        }
    }
}
