//! The parts of `writ approvals show` that describe a deployment.

use serde_json::{Value, json};
use writ_model::approval::deployment::{ACCESS_WARNING, GUARD_WARNING, RecordedQuery};
use writ_proto::v1;

use super::impact::LAKE_WAIT_MAX;
use crate::args::LakeAddress;
use crate::commands::audit;
use crate::output::{CELL_CHARS_MAX, format_time};
use crate::pg_client;
use crate::settings::ClientSettings;

/// The most statements that are listed.
const STATEMENTS_MAX: usize = 200;

/// Returns the request and the run of a deployment as JSON.
pub(super) fn deployment_json(approval: &v1::Approval) -> Option<Value> {
    let it = approval.request.as_ref()?.deployment()?;
    let run = approval.deployment_run().unwrap_or_default();
    Some(json!({
        "seconds": it.duration.0 / 1_000, "may_drop": it.allowance.may_drop, "may_grant": it.allowance.may_grant,
        "command": it.command, "commit": it.commit, "plan": it.plan,
        "until": format_time(run.until.0), "ended_at": format_time(run.ended_at.unwrap_or_default().0), "report": run.report,
    }))
}

/// Returns the details that `writ approvals show` prints for a deployment, as pairs of a title and
/// a text. A deployment is a request to run a command, such as a migration tool, under one
/// approval. Returns nothing for any other kind of request.
pub(super) async fn detail_lines(
    settings: &ClientSettings,
    lake: Option<String>,
    approval: &v1::Approval,
) -> Vec<(&'static str, String)> {
    let Some(request) = &approval.request else { return Vec::new() };
    let Some(deployment) = request.deployment() else { return Vec::new() };

    // These lines describe the request. The two warnings are fixed texts, which get line breaks
    // between their sentences. The command, commit and plan are only what the requester claims.
    let mut lines = vec![("Access", ACCESS_WARNING.replace(". ", ".\n"))];
    lines.extend(deployment.terms());
    lines.extend([
        ("Guard", GUARD_WARNING.replacen(". ", ".\n", 1)),
        ("Claimed command", super::abbreviate_long_whitespace(&deployment.command)),
        ("Claimed commit", super::abbreviate_long_whitespace(&deployment.commit)),
        ("Claimed plan", super::abbreviate_long_whitespace(&deployment.plan)),
    ]);

    // The remaining lines exist only once the deployment has started.
    let Some(run) = approval.deployment_run() else { return lines };
    let statements = fetch_statement_list(settings, lake, approval).await;
    lines.push(("Statements", statements));

    // A running deployment shows its deadline, and a finished one shows its report.
    if run.ended_at.is_none() {
        let until = format_time(run.until.0);
        let id = &approval.id;
        let text = format!("{until}; to end it now: writ approvals revoke {id} --reason …");
        lines.push(("Runs until", text));
    } else if let Some(report) = run.report {
        for (title, entries) in report.sections() {
            lines.push((title, entries.join("\n")));
        }
    } else {
        let text = "not reported yet; there is no report if the command never connected, or while its edge is down";
        lines.push(("Schema changes", text.to_owned()));
    }

    lines
}

/// Returns the statements that a deployment has run, one per line, as the audit lake recorded them.
/// If the lake cannot be queried, returns the reason instead.
async fn fetch_statement_list(
    settings: &ClientSettings,
    lake: Option<String>,
    approval: &v1::Approval,
) -> String {
    let query_lake = async {
        let client = audit::connect(settings, &LakeAddress { lake_url: None, lake }).await?;
        // One extra row shows whether the list is incomplete.
        let query = approval.deployment_statements_query(STATEMENTS_MAX + 1);
        pg_client::query_rows(&client, &query).await
    };
    let rows = match tokio::time::timeout(LAKE_WAIT_MAX, query_lake).await {
        Ok(Ok(rows)) => rows,
        Ok(Err(failure)) => return format!("unknown: {failure}"),
        Err(_elapsed) => return "unknown: the lake did not answer in time".to_owned(),
    };

    let mut queries = Vec::new();
    for row in &rows {
        queries.push(RecordedQuery {
            session: row.get("session_id").unwrap_or_default(),
            text: row.get("statement_text").unwrap_or_default(),
            command_tag: row.get("command_tag").unwrap_or_default(),
            sqlstate: row.get("sqlstate").unwrap_or_default(),
        });
    }
    format_query_list(approval, &queries)
}

/// Returns one line for each query up to the limit, and a last line that says where to find more.
fn format_query_list(approval: &v1::Approval, queries: &[RecordedQuery<'_>]) -> String {
    // The engine tells which queries are known not to have committed.
    let engine = approval.deployment_engine().map(writ_engines::support_for);
    let remarks =
        engine.map(|engine| engine.annotate_uncommitted_queries(queries)).unwrap_or_default();

    let mut lines = Vec::new();
    for (position, query) in queries.iter().take(STATEMENTS_MAX).enumerate() {
        let offsets = engine.map(|engine| engine.statement_offsets(query.text)).unwrap_or_default();
        let result = match remarks.get(&position) {
            Some(remark) => (*remark).to_owned(),
            None => describe_query_result(query, offsets.len()),
        };
        let text = abbreviate_query(query.text, &offsets);
        lines.push(format!("{result:<16} {text}"));
    }

    let more = if queries.len() > STATEMENTS_MAX { "and more; " } else { "" };
    lines.push(format!(
        "{more}the lake's table statements has them all, also the reads, under this delegation_id"
    ));
    lines.join("\n")
}

/// Describes the result of a query that consists of `statement_count` statements.
fn describe_query_result(query: &RecordedQuery<'_>, statement_count: usize) -> String {
    if !query.sqlstate.is_empty() {
        format!("error {}", query.sqlstate)
    } else if query.command_tag.is_empty() {
        "no result".to_owned()
    } else if statement_count > 1 {
        format!("{statement_count} statements")
    } else {
        query.command_tag.to_owned()
    }
}

/// Shortens `sql` to one line that begins with its first statement.
fn abbreviate_query(sql: &str, statement_offsets: &[usize]) -> String {
    // A tool may send a whole file, which starts with comments.
    let statements = match statement_offsets.first() {
        Some(&start) => sql.get(start..).unwrap_or(sql),
        None => sql,
    };
    let words: Vec<&str> = statements.split_whitespace().collect();
    let text = words.join(" ");

    let shown_text: String = text.chars().take(CELL_CHARS_MAX).collect();
    let ellipsis = if text.chars().count() > CELL_CHARS_MAX { "…" } else { "" };
    format!("{shown_text}{ellipsis}")
}
