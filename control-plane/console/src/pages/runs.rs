//! The runs of jobs: their list on the page for agents, and what one run has read and written.

use std::collections::BTreeSet;

use axum::extract::Path;
use axum::response::Response;
use axum::{Extension, Form};
use maud::{Html, html};
use writ_proto::v1;

use super::lineage::lineage_url;
use super::{FormFields, field_value, field_values, redirect_after_change};
use crate::error::{PageError, PageResult};
use crate::lake::{LakeRow, LakeSession, sql_literal};
use crate::pages::audit::sql_excerpt;
use crate::user::{ADMINS, CurrentUser, SignedInUser};
use crate::view::text::{self, Untrusted};
use crate::view::{
    self, PAGE_ROWS, Page, Tone, badge, chips, detail_entry, query_url, text_detail_entry, time,
};

/// The most columns or tables in one list of a run's page.
const LISTED_MAX: usize = 500;

fn run_url(id: &str) -> String {
    format!("/agents/runs/{id}")
}

fn render_status(run: &LakeRow, active: &[v1::Delegation]) -> Html {
    match run.text("status") {
        "succeeded" => badge(Tone::Good, "Succeeded"),
        "failed" => badge(Tone::Bad, "Failed"),
        "stopped" => badge(Tone::Warning, "Stopped"),
        _ if active.iter().any(|it| it.id == run.text("run_id")) => badge(Tone::Info, "Running"),
        _ => badge(Tone::Neutral, "No end recorded"),
    }
}

/// Renders the buttons that stop a run or an agent's delegation, if `user` may do that.
pub(super) fn render_stop_button(user: &SignedInUser, run: &v1::Delegation) -> Html {
    let changes_url =
        query_url("/changes", &[("environment", &run.environment), ("delegation", &run.id)]);
    let has_changed_rows =
        run.job.is_empty() && run.used.as_ref().is_some_and(|used| used.rows_changed > 0);

    html! {
        @if run.person == user.principal.id || user.is_in_any_group(ADMINS) {
            form.buttons method="post" action="/agents/stop" {
                (user.csrf_field())
                input type="hidden" name="id" value=(run.id);
                button.small.danger { "Stop" }
                @if has_changed_rows { button.small.danger name="next" value=(changes_url) { "Stop and undo" } }
            }
        }
    }
}

fn recent_runs_sql(job: &str) -> String {
    let condition =
        if job.is_empty() { "true".to_owned() } else { format!("job = {}", sql_literal(job)) };
    format!("SELECT * FROM runs WHERE {condition} ORDER BY time DESC LIMIT {PAGE_ROWS}")
}

/// Renders the `active` runs, and then the latest others. Unless `job` is empty, only its runs are shown.
pub(super) async fn render_runs(user: &SignedInUser, active: &[v1::Delegation], job: &str) -> Html {
    // A run must be stoppable while the lake is down. The card with the statements reports that failure.
    let recent = async { user.lake_session().await?.query_rows(recent_runs_sql(job)).await };
    let mut earlier = recent.await.unwrap_or_default();
    earlier.retain(|run| !active.iter().any(|it| it.id == run.text("run_id")));
    let running: Vec<_> = active
        .iter()
        .rev()
        .filter(|run| job.is_empty() || run.job == job)
        .take(PAGE_ROWS)
        .collect();

    let first_cells = |job: &str, id: &str, principal: &str| {
        html! {
            td.name { a href=(query_url("/agents", &[("job", job)])) { (Untrusted(job)) } }
            td { a href=(run_url(id)) { code { (Untrusted(id)) } } }
            td.name { (text::render_actor(principal, "")) }
        }
    };
    let rows = html! {
        @for run in &running {
            tr {
                (first_cells(&run.job, &run.id, &run.person))
                td { (time::render_time(run.started_at_micros)) }
                td { (badge(Tone::Info, "Running")) }
                td { (render_stop_button(user, run)) }
            }
        }
        @for run in &earlier {
            tr {
                (first_cells(run.text("job"), run.text("run_id"), run.text("actor_user")))
                td { (time::render_optional_time(run.time("time"))) }
                td { (render_status(run, active)) }
                td {}
            }
        }
    };

    html! {
        section.card {
            h2 { @if job.is_empty() { "Jobs and runs" } @else { "Runs of " (Untrusted(job)) } }
            @if running.is_empty() && earlier.is_empty() {
                (view::empty_state("No job has run", "Start one with `writ run --job NAME -- COMMAND`."))
            } @else {
                (view::table("Runs", &["Job", "Run", "By", "Started", "Status", "Action"], &rows))
            }
        }
    }
}

/// What the lake has about one run.
struct RunRecords {
    run: LakeRow,
    /// One row for each table that was used, and for each of its sensitive columns.
    uses: Vec<LakeRow>,
    /// The columns that may derive from what the run has read, or that it has possibly written with that.
    flows: Vec<LakeRow>,
    approvals: Vec<LakeRow>,
}

async fn load_run(lake: &mut LakeSession, id: &str) -> PageResult<RunRecords> {
    let id = sql_literal(id);
    let run = lake.query_rows(format!("SELECT * FROM runs WHERE run_id = {id}")).await?.pop();
    let run = run.ok_or_else(|| {
        PageError::not_found("This run is not in the audit log, or you may not read it.")
    })?;

    // A column that a statement creates has no tag yet in that statement's record. Its flow has.
    let uses = format!(
        "SELECT operation, environment, database, schema_name || '.' || relation_name AS relation, \
           CASE WHEN tag IS NOT NULL THEN column_name END AS column_name, tag, tag IS NOT NULL AND masked AS masked \
         FROM access WHERE effect = 'forwarded' AND schema_name NOT IN ('pg_catalog', 'information_schema') \
           AND session_id IN (SELECT session_id FROM sessions WHERE delegation_id = {id}) \
         UNION SELECT 'write', environment, database, regexp_replace(flow_target, '[.][^.]*$', ''), \
           regexp_replace(flow_target, '^.*[.]', ''), tags, false \
         FROM flows WHERE run_id = {id} AND kind IN ('copy', 'may_derive') \
         ORDER BY operation, database, relation, column_name LIMIT {LISTED_MAX}"
    );
    let flows = format!(
        "SELECT DISTINCT kind, environment, database, flow_target FROM flows \
         WHERE run_id = {id} AND kind IN ('may_derive', 'possible') ORDER BY flow_target LIMIT {LISTED_MAX}"
    );
    let approvals = format!(
        "SELECT approval_id, time, status, left(statement_text, 200) AS sql FROM approvals \
         WHERE delegation_id = {id} ORDER BY time LIMIT {PAGE_ROWS}"
    );
    Ok(RunRecords {
        run,
        uses: lake.query_rows(uses).await?,
        flows: lake.query_rows(flows).await?,
        approvals: lake.query_rows(approvals).await?,
    })
}

/// Shows one run.
pub(crate) async fn show_run(Extension(user): CurrentUser, Path(id): Path<String>) -> PageResult {
    let active =
        user.control_plane_client().list_delegations(v1::Empty {}).await?.into_inner().runs;
    let RunRecords { run, uses, flows, approvals } =
        load_run(&mut user.lake_session().await?, &id).await?;
    let labels: std::collections::BTreeMap<String, String> =
        serde_json::from_str(run.text("labels")).unwrap_or_default();

    let confirmation_field = user.is_in_any_group(&["admins", "dba"]).then(|| user.csrf_field());
    let title = format!("Run of {}", run.text("job"));
    let content = html! {
        (view::heading(&title, "What this run has read and written."))
        section.card {
            dl.facts {
                (text_detail_entry("Run", run.text("run_id")))
                (detail_entry("By", &text::render_actor(run.text("actor_user"), "")))
                (detail_entry("Started", &time::render_optional_time(run.time("time"))))
                (detail_entry("Status", &render_status(&run, &active)))
                @for (name, value) in &labels { (text_detail_entry(name, value)) }
            }
            .buttons {
                a.button href=(query_url("/audit", &[("delegation", &id)])) { "Statements" }
                @for run in active.iter().filter(|run| run.id == id) { (render_stop_button(&user, run)) }
            }
        }
        (render_uses("Read", "read", &uses))
        (render_uses("Written", "write", &uses))
        (render_program_flows(&run, &flows, confirmation_field.as_ref()))
        @if !approvals.is_empty() { (render_approvals(&approvals)) }
    };
    Ok(Page::new(title, content))
}

fn database_of(row: &LakeRow) -> String {
    format!("{}/{}", row.text("environment"), row.text("database"))
}

fn render_uses(title: &str, operation: &str, uses: &[LakeRow]) -> Html {
    let uses: Vec<&LakeRow> =
        uses.iter().filter(|row| row.text("operation") == operation).collect();
    let is_same_table = |a: &&LakeRow, b: &&LakeRow| {
        a.text("database") == b.text("database") && a.text("relation") == b.text("relation")
    };

    let rows = html! {
        @for table in uses.chunk_by(is_same_table) {
            tr {
                td { (Untrusted(table[0].text("database"))) }
                td.name { code { (Untrusted(table[0].text("relation"))) } }
                td.wide {
                    @for row in table.iter().filter(|row| !row.text("tag").is_empty()) {
                        @let column = format!("{}.{}", row.text("relation"), row.text("column_name"));
                        div {
                            a href=(lineage_url(&database_of(row), &column)) { (Untrusted(row.text("column_name"))) }
                            " " (chips([row.text("tag")])) " "
                            @if operation == "read" {
                                @if row.text("masked") == "t" { (badge(Tone::Info, "Masked")) } @else { (badge(Tone::Warning, "Unmasked")) }
                            }
                        }
                    }
                }
            }
        }
    };
    html! {
        section.card {
            h2 { (title) }
            @if uses.is_empty() { p.muted { "No table." } } @else { (view::table(title, &["Database", "Table", "Sensitive columns"], &rows)) }
        }
    }
}

/// Renders the columns that the run's program may have filled with what it has read, and the form that confirms them.
/// Only a user who may confirm them has a `csrf_field`.
fn render_program_flows(run: &LakeRow, flows: &[LakeRow], csrf_field: Option<&Html>) -> Html {
    let (derived, possible): (Vec<&LakeRow>, Vec<&LakeRow>) =
        flows.iter().partition(|row| row.text("kind") == "may_derive");
    let databases: BTreeSet<String> = derived.iter().copied().map(database_of).collect();

    html! {
        @for database in &databases {
            @let columns = derived.iter().filter(|row| database_of(row) == *database).map(|row| row.text("flow_target"));
            section.card {
                h2 { "May derive from sensitive data, in " (Untrusted(database)) }
                p { "The program created these columns after it had read sensitive values. Each is masked for others until it is confirmed once for this job." }
                @if let Some(csrf_field) = csrf_field {
                    form.stacked method="post" action=(run_url(run.text("run_id"))) {
                        (csrf_field)
                        input type="hidden" name="database" value=(database);
                        input type="hidden" name="job" value=(run.text("job"));
                        @for column in columns {
                            label.choice-inline { input type="checkbox" name="column" value=(column); " " code { (Untrusted(column)) } }
                        }
                        label { "Reason " input name="reason" required maxlength="500"; }
                        .buttons { button.primary { "Unmask the selected columns" } }
                    }
                } @else {
                    (chips(columns))
                }
            }
        }
        @if !possible.is_empty() {
            section.card {
                h2 { "Possible flows" }
                p { "The program wrote to these existing columns after it had read sensitive values. They got no tag." }
                (chips(possible.iter().map(|row| row.text("flow_target"))))
            }
        }
    }
}

fn render_approvals(approvals: &[LakeRow]) -> Html {
    let rows = html! {
        @for approval in approvals {
            tr {
                td { (time::render_optional_time(approval.time("time"))) }
                td.wide { a href={ "/approvals/" (approval.text("approval_id")) } { (sql_excerpt(approval.text("sql"))) } }
                td { (view::status_badge(approval.text("status"))) }
            }
        }
    };
    html! { section.card { h2 { "Approvals" } (view::table("Approvals", &["Time", "Statement", "Status"], &rows)) } }
}

/// Confirms that the selected columns hold nothing of what their job has read.
pub(crate) async fn confirm_columns(
    Extension(user): CurrentUser,
    Path(id): Path<String>,
    Form(fields): Form<FormFields>,
) -> PageResult<Response> {
    let confirmation = v1::ConfirmDerived {
        database: field_value(&fields, "database").to_owned(),
        job: field_value(&fields, "job").to_owned(),
        names: field_values(&fields, "column").map(str::to_owned).collect(),
        kept: Vec::new(),
        reason: field_value(&fields, "reason").trim().to_owned(),
    };
    let result = user.submit_command(v1::command::Command::ConfirmDerived(confirmation)).await;
    redirect_after_change(&user.console, result, &run_url(&id))
}
