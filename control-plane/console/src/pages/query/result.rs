//! The state and the result of one run, and the session's history.

use std::sync::Arc;

use maud::{Html, html};
use writ_model::sqlstate;
use writ_model::text::format_thousands;
use writ_proto::v1::{self, ApprovalStatus};

use super::run_fields;
use crate::query_runs::{PageQueries, QueryRun, ResultData, RunState};
use crate::user::SignedInUser;
use crate::view::text::{Excerpt, Message, Untrusted};
use crate::view::{self, Tone, badge, live_region, pluralize, query_url, time};

/// The length from which a value is folded, in bytes.
const FOLDED_VALUE_BYTES_MIN: usize = 80;
/// The SQLSTATE of a statement that was cancelled, or whose request ended without a grant.
const CANCELLED: &str = "57014";
/// The commands that change rows.
const ROW_CHANGES: [&str; 5] = ["INSERT", "UPDATE", "DELETE", "MERGE", "REPLACE"];
/// The commands that change objects or privileges.
const OBJECT_CHANGES: [&str; 9] =
    ["CREATE", "ALTER", "DROP", "TRUNCATE", "RENAME", "COMMENT", "REFRESH", "GRANT", "REVOKE"];

/// Renders the two regions that change with each run.
pub(super) async fn render_result_and_history(
    user: &SignedInUser,
    run: Option<&Arc<QueryRun>>,
) -> Html {
    let result = match run {
        Some(run) => render_run(user, run).await,
        None => {
            html! { .card { (view::empty_state("No result yet", "Write a statement, or choose a table to see its first rows. Your masks and approvals apply, and the audit log records each statement.")) } }
        }
    };
    html! { (live_region("result", &result)) (live_region("history", &render_history(user))) }
}

/// Renders a run, which is SQL that the user submitted on the query page: its progress or, once it
/// has ended, its outcome and the links to its records.
async fn render_run(user: &SignedInUser, run: &QueryRun) -> Html {
    let state = run.state();

    // `outcome` is `None` while the run continues, and then has its end time and its result.
    let body = match &state.outcome {
        None => render_progress(user, run, &state).await,
        // SQL with several statements does not run at once. It has become an approval request for a
        // script.
        Some(_) if state.is_script_request => {
            render_script_request(state.request.as_deref().unwrap_or_default())
        }

        // This run executed a script that had been approved.
        Some((_, outcome)) if run.script.is_some() => render_script(user, run, outcome),
        Some((_, Err(error))) => {
            let is_cancelled_by_user = run.cancelled.is_cancelled() && state.request.is_none();
            let reader = PageQueries {
                console: &user.console,
                client: user.console_client(),
                database: &run.database,
                address: run.address,
            };
            let mut error = error.clone();
            if let Some(message) = reader.name_conflicts(&run.statement.sql, &error.message).await {
                error.message = message;
            }
            render_error(&error, is_cancelled_by_user)
        }
        Some((ended_at, Ok(result))) => {
            render_success(user, run, result, &state, ended_at - run.started_at)
        }
    };

    let url = format!("/query/runs/{}", run.id);
    let is_running = state.outcome.is_none();
    // A run has a database session, and so an audit record, once an edge has started it.
    let has_audit_record = !state.session.is_empty();

    // Link the request that this run made, or else the approval of the script that it executed.
    let approval_id = state.request.as_ref().or(run.script.as_ref());

    html! {
        section.card.result aria-label="Result" data-url=(url) data-running[is_running] {
            (body)
            @if !is_running && has_audit_record {
                p.hint {
                    a href={ "/audit/sessions/" (state.session) } { "Audit record" }
                    @if let Some(id) = approval_id {
                        " · " a href={ "/approvals/" (id) } { "Approval request" }
                    }
                }
            }
        }
    }
}

/// Renders a run that has not ended, with its approval request while that is pending.
async fn render_progress(user: &SignedInUser, run: &QueryRun, state: &RunState) -> Html {
    // If the request cannot be loaded, the run is shown as running.
    let mut pending_approval = None;
    if let Some(id) = state.request.clone() {
        let reply = user.control_plane_client().show_approval(v1::ShowApprovalRequest { id }).await;
        let approval = reply.ok().map(tonic::Response::into_inner);
        pending_approval = approval.filter(|approval| approval.status() == ApprovalStatus::Pending);
    }

    let status = if run.cancelled.is_cancelled() {
        "Cancelling…"
    } else if pending_approval.is_some() {
        "Waiting for approval"
    } else {
        "Running…"
    };

    html! {
        .result-head {
            p.state { span.spinner {} strong { (status) } }
            .buttons {
                noscript { a.button href={ "/query/runs/" (run.id) } { "Update" } }
                form method="post" action={ "/query/runs/" (run.id) "/cancel" } data-run {
                    (user.csrf_field())
                    button { "Cancel" }
                }
            }
        }

        @if let Some(approval) = &pending_approval {
            @let reason = approval.request.as_ref().map_or("", |request| &request.reason);
            @let approvers = approval.waits_for.join(" or ");
            .notice.warning.stack {
                p { strong { (Untrusted(&approval.summary)) } }
                p { (Message(reason)) }
                @if !approval.missing_approvers.is_empty() { p { (Message(&approval.missing_approvers)) } }
                p {
                    "Nothing has changed yet. The statement runs as soon as "
                    (Untrusted(&approvers)) " approves it, even if you close this tab. "
                    a href={ "/approvals/" (approval.id) } { "Open the request" }
                    " · " (time::countdown(approval.expires_at_micros, user.now()))
                }
            }
        }
    }
}

fn render_script_request(id: &str) -> Html {
    html! {
        .notice.warning.stack {
            p.state { strong { "The script is waiting for approval." } " Nothing has run." }
            p { "Once it is approved, start it on the request's page. " a href={ "/approvals/" (id) } { "Open the request" } }
        }
    }
}

fn render_script(
    user: &SignedInUser,
    run: &QueryRun,
    outcome: &Result<v1::QueryResult, v1::QueryError>,
) -> Html {
    html! {
        @match outcome {
            Ok(result) => .result-head { p.state { (badge(Tone::Good, "Committed")) " " strong { (Untrusted(&result.command)) } } },
            Err(error) => (render_error(error, false)),
        }
        @if let Some(ResultData::Steps(steps)) = run.data_for(user) {
            @for step in steps.iter() {
                @let result = step.result.clone().unwrap_or_default();
                p { span.muted { (step.number) ". " } code { (Excerpt(&step.sql, 100)) } " " (badge(Tone::Neutral, &result.command)) }
                @for notice in &result.notices { p.notice.info { (Message(notice)) } }
                @if !result.rows.is_empty() { (render_grid(&result, &result.rows)) }
                @if result.has_more_rows { p.hint { "The statement returned more rows than a script shows." } }
            }
        }
    }
}

fn render_error(error: &v1::QueryError, is_cancelled_by_user: bool) -> Html {
    let (tone, title) = match error.sqlstate.as_str() {
        _ if error.is_outcome_unknown => (Tone::Warning, "The outcome is unknown."),
        CANCELLED if is_cancelled_by_user => (Tone::Neutral, "Cancelled."),
        CANCELLED if error.message.contains("was not approved") => {
            (Tone::Neutral, "The statement did not run.")
        }
        CANCELLED => (Tone::Neutral, "The statement did not finish."),
        code if code == sqlstate::REFUSED.0 => (Tone::Bad, "Refused."),
        _ => (Tone::Bad, "The statement failed."),
    };

    html! {
        div class={ "notice stack " (tone.css_class()) } {
            p.state { strong { (title) } " " (Message(&error.message)) }
            @if error.is_outcome_unknown { p { "A change may have been committed. Check the audit log before you run it again." } }
            @if !error.hint.is_empty() && !is_cancelled_by_user { p { (Message(&error.hint)) } }
            @if error.hint.contains("writ access request") { p { a href="/request-access" { "Request access" } } }
            @if !error.sqlstate.is_empty() {
                p.hint { "SQLSTATE " (Untrusted(&error.sqlstate)) " " (view::chips(error.rules.split(',').filter(|it| !it.is_empty()))) }
            }
        }
    }
}

/// Describes a result, such as "12 rows" or "DELETE 3".
fn describe_result(result: &v1::QueryResult, row_count: usize) -> String {
    let rows = pluralize(row_count as u64, "row");
    match (is_read(result), result.has_more_rows) {
        (true, true) => format!("First {rows}"),
        (true, false) => rows,
        (false, _) if result.command.is_empty() => "Done".to_owned(),
        (false, _) => result.command.clone(),
    }
}

fn is_read(result: &v1::QueryResult) -> bool {
    !result.columns.is_empty() && !ROW_CHANGES.iter().any(|it| result.command.starts_with(it))
}

/// Returns true if the command's effect outlasts its session.
fn is_lasting_change(result: &v1::QueryResult) -> bool {
    ROW_CHANGES.iter().chain(&OBJECT_CHANGES).any(|it| result.command.starts_with(it))
}

/// Renders the result of a statement that has succeeded. `micros` is the duration of the run.
fn render_success(
    user: &SignedInUser,
    run: &QueryRun,
    result: &v1::QueryResult,
    state: &RunState,
    micros: i64,
) -> Html {
    let data = run.data_for(user);
    let was_held = state.request.is_some();

    html! {
        .result-head {
            p.state {
                @if is_lasting_change(result) { (badge(Tone::Good, "Committed")) " " }
                strong { (Untrusted(&describe_result(result, state.row_count))) }
                // The duration of a held statement includes the wait for its approval.
                @if was_held { span.muted { " after approval" } }
                @else { span.muted { " in " (time::format_duration(micros)) } }
            }

            // An export runs the statement again, so it is offered only for a read.
            @if let Some(ResultData::Csv(_)) = data {
                a.button.primary href={ "/query/runs/" (run.id) "/csv" } download { "Download CSV" }
            } @else if is_read(result) {
                form method="post" action={ "/query/runs/" (run.id) "/export" } data-run {
                    (run_fields(user, &run.database))
                    button { "Export CSV" }
                }
            }
        }

        (render_result_notes(result))
        (render_data(data.as_ref(), result, state))
        @if result.has_more_rows {
            p.hint {
                "The statement has more rows than these "
                (format_thousands(state.row_count as u64)) "."
                @if is_read(result) { " Add a condition, or export them." }
            }
        }
    }
}

/// Renders the notes above a result's rows: a reminder about sessions, the masked columns, and the
/// database's notices.
fn render_result_notes(result: &v1::QueryResult) -> Html {
    let has_columns = !result.columns.is_empty();
    let masked_columns =
        result.masked_columns.iter().map(|name| name.strip_prefix("public.").unwrap_or(name));

    html! {
        // A command such as SET or LOCK has no effect once its session has ended.
        @if !has_columns && !is_lasting_change(result) {
            p.muted {
                "Each statement has a session of its own. "
                "Locks, variables and settings do not carry over to the next one."
            }
        }
        @if has_columns && !result.masked_columns.is_empty() {
            p.masked-columns { (badge(Tone::Info, "Masked")) " " (view::chips(masked_columns)) }
        }
        @for notice in &result.notices { p.notice.info { (Message(notice)) } }
    }
}

/// Renders the values that a statement returned, or the reason why they are not shown.
fn render_data(data: Option<&ResultData>, result: &v1::QueryResult, state: &RunState) -> Html {
    let columns = &result.columns;
    match data {
        Some(ResultData::Rows(rows)) if is_plan(columns) => render_plan(rows),
        Some(ResultData::Rows(rows)) if !columns.is_empty() => render_grid(result, rows),
        Some(ResultData::Csv(_)) => {
            html! { p.muted { "The file is ready. It has the same masks as this page." } }
        }
        None if state.row_count > 0 => {
            let reason = state.unkept_reason.unwrap_or(
                "The rows are no longer kept, because they are old or your access has changed.",
            );
            html! { p.muted { (reason) } }
        }
        Some(ResultData::Rows(_) | ResultData::Steps(_)) | None => html! {},
    }
}

/// Renders the rows of an `EXPLAIN` as the lines of one text.
fn render_plan(rows: &[v1::QueryRow]) -> Html {
    let lines: Vec<&str> =
        rows.iter().flat_map(|row| &row.values).map(v1::QueryValue::text).collect();
    let is_truncated = rows.iter().flat_map(|row| &row.values).any(|value| value.is_truncated);
    html! {
        pre.grid.plan role="group" aria-label="Plan" tabindex="0" { (Untrusted(&lines.join("\n"))) }
        @if is_truncated { (badge(Tone::Warning, "Truncated")) }
    }
}

/// Returns true for the result of an `EXPLAIN` whose rows are the lines of one text.
fn is_plan(columns: &[v1::QueryColumn]) -> bool {
    matches!(columns, [only] if ["QUERY PLAN", "EXPLAIN"].contains(&only.name.as_str()))
}

fn render_grid(result: &v1::QueryResult, rows: &[v1::QueryRow]) -> Html {
    html! {
        .scroll.grid role="group" aria-label="Rows" tabindex="0" {
            table {
                thead { tr { @for column in &result.columns {
                    th.number[column.is_number] scope="col" {
                        @if column.name.is_empty() { "(no name)" } @else { (Untrusted(&column.name)) }
                    }
                } } }
                tbody { @for row in rows {
                    tr { @for (value, column) in row.values.iter().zip(&result.columns) {
                        td.number[column.is_number] { (render_value(value)) }
                    } }
                } }
            }
        }
    }
}

fn render_value(value: &v1::QueryValue) -> Html {
    let Some(text) = &value.text else { return html! { span.null { "NULL" } } };
    html! {
        @if text.len() < FOLDED_VALUE_BYTES_MIN && !text.contains('\n') { (Untrusted(text)) }
        @else { details { summary { (Excerpt(text, 50)) } (Untrusted(text)) } }
        @if value.is_truncated { " " (badge(Tone::Warning, "Truncated")) }
    }
}

fn render_history(user: &SignedInUser) -> Html {
    let runs = user.session.queries.lock().runs();

    html! {
        @if !runs.is_empty() {
            section.card {
                h2 { "History" }
                ul.rows.history { @for run in &runs {
                    li {
                        div {
                            a href={ "/query/runs/" (run.id) } { code { (Excerpt(&run.statement.sql, 100)) } }
                            small { (time::render_time(run.started_at)) " · " (Untrusted(&run.database.to_string())) @if run.statement.is_export { " · CSV export" } }
                        }
                        (render_state_badge(&run.state()))
                    }
                } }
                p.hint { "The " a href=(query_url("/audit", &[("actor", &user.principal.id)])) { "audit log" } " has your statements from earlier sessions." }
            }
        }
    }
}

/// Renders how far a run has come, or how it ended.
fn render_state_badge(state: &RunState) -> Html {
    let Some((_, outcome)) = &state.outcome else {
        if state.request.is_some() {
            return badge(Tone::Warning, "Held");
        }
        return badge(Tone::Info, "Running");
    };

    match outcome {
        Ok(result) => badge(Tone::Good, &describe_result(result, state.row_count)),
        Err(error) if error.is_outcome_unknown => badge(Tone::Warning, "Unknown"),
        Err(error) if error.sqlstate == CANCELLED => badge(Tone::Neutral, "Not finished"),
        Err(error) if error.sqlstate == sqlstate::REFUSED.0 => badge(Tone::Bad, "Refused"),
        Err(_) => badge(Tone::Bad, "Failed"),
    }
}
