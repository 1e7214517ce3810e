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

/// Returns the details of a deployment, as pairs of a title and a text.
pub(super) async fn detail_lines(
    settings: &ClientSettings,
    lake: Option<String>,
    approval: &v1::Approval,
) -> Vec<(&'static str, String)> {
    let Some(deployment) = approval.request.as_ref().and_then(v1::ApprovalRequest::deployment)
    else {
        return Vec::new();
    };

    let mut lines = vec![("Access", ACCESS_WARNING.replace(". ", ".\n"))];
    lines.extend(deployment.terms());
    lines.extend([
        ("Guard", GUARD_WARNING.replacen(". ", ".\n", 1)),
        ("Claimed command", super::abbreviate_long_whitespace(&deployment.command)),
        ("Claimed commit", super::abbreviate_long_whitespace(&deployment.commit)),
        ("Claimed plan", super::abbreviate_long_whitespace(&deployment.plan)),
    ]);

    let Some(run) = approval.deployment_run() else { return lines };
    lines.push(("Statements", fetch_statement_list(settings, lake, approval).await));
    match (run.ended_at, run.report) {
        (None, _) => lines.push(("Runs until", format!("{}; to end it now: writ approvals revoke {} --reason …", format_time(run.until.0), approval.id))),
        (Some(_), None) => lines.push(("Schema changes", "not reported yet; there is no report if the command never connected, or while its edge is down".to_owned())),
        (Some(_), Some(report)) => lines.extend(report.sections().into_iter().map(|(title, all)| (title, all.join("\n")))),
    }

    lines
}

async fn fetch_statement_list(
    settings: &ClientSettings,
    lake: Option<String>,
    approval: &v1::Approval,
) -> String {
    let ask = async {
        let client = audit::connect(settings, &LakeAddress { lake_url: None, lake }).await?;
        pg_client::query_rows(&client, &approval.deployment_statements_query(STATEMENTS_MAX + 1))
            .await
    };
    let rows = match tokio::time::timeout(LAKE_WAIT_MAX, ask).await {
        Ok(Ok(rows)) => rows,
        Ok(Err(failure)) => return format!("unknown: {failure}"),
        Err(_) => return "unknown: the lake did not answer in time".to_owned(),
    };

    let queries = rows.iter().map(|row| {
        let [session, text, command_tag, sqlstate] =
            ["session_id", "statement_text", "command_tag", "sqlstate"]
                .map(|it| row.get(it).unwrap_or_default());
        RecordedQuery { session, text, command_tag, sqlstate }
    });
    let queries: Vec<_> = queries.collect();
    let engine = approval.deployment_engine().map(writ_engines::support_for);
    let remarks = engine.map(|it| it.annotate_uncommitted_queries(&queries)).unwrap_or_default();

    let line = |(position, row): (usize, &tokio_postgres::SimpleQueryRow)| {
        let value = |column| row.get(column).filter(|it| !it.is_empty());
        let result = value("sqlstate").map_or_else(
            || value("command_tag").unwrap_or("no result").to_owned(),
            |code| format!("error {code}"),
        );

        // A tool may send a whole file, which starts with comments.
        let sql = value("statement_text").unwrap_or_default();
        let offsets = engine.map(|it| it.statement_offsets(sql)).unwrap_or_default();
        let first = offsets.first().and_then(|it| sql.get(*it..)).unwrap_or(sql);
        let text = first.split_whitespace().collect::<Vec<_>>().join(" ");

        let result = match offsets.len() {
            count @ 2.. if value("sqlstate").is_none() && value("command_tag").is_some() => {
                format!("{count} statements")
            }
            _ => result,
        };
        let result = remarks.get(&position).copied().unwrap_or(&result);

        let cut = if text.chars().count() > CELL_CHARS_MAX { "…" } else { "" };
        format!("{result:<16} {}{cut}", text.chars().take(CELL_CHARS_MAX).collect::<String>())
    };

    let more = if rows.len() > STATEMENTS_MAX { "and more; " } else { "" };
    let all = format!(
        "{more}the lake's table statements has them all, also the reads, under this delegation_id"
    );
    rows.iter()
        .take(STATEMENTS_MAX)
        .enumerate()
        .map(line)
        .chain([all])
        .collect::<Vec<_>>()
        .join("\n")
}
