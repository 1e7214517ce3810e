//! The impact report in `writ approvals show`. The list of recent users comes from the lake, with the
//! caller's own permissions.

use std::time::Duration;

use serde_json::{Value, json};
use writ_model::row_images::UndoPlan;
use writ_model::text::pluralize;
use writ_proto::v1;

use crate::args::LakeAddress;
use crate::commands::audit;
use crate::pg_client;
use crate::settings::ClientSettings;

/// The longest wait for the lake. An approver must be able to decide while it is slow or down.
pub(super) const LAKE_WAIT_MAX: Duration = Duration::from_secs(3);

/// The principals that used the written tables in the last 30 days.
pub(super) struct RecentUsers {
    /// The principal, its number of statements, and the time of the last one.
    users: Vec<(String, u64, String)>,
    /// The limits of the list, or the reason why there is none. Empty if it is complete.
    note: String,
}

/// Queries the lake. Returns `None` if the request writes no table.
pub(super) async fn fetch_recent_table_users(
    settings: &ClientSettings,
    lake: Option<String>,
    request: &v1::ApprovalRequest,
) -> Option<RecentUsers> {
    let query = request.recent_table_users_query()?;
    let unknown = |why: &str| RecentUsers { users: Vec::new(), note: format!("unknown: {why}") };

    let answer = query_recent_users(settings, lake, &query);
    let Ok(answer) = tokio::time::timeout(LAKE_WAIT_MAX, answer).await else {
        return Some(unknown("the lake did not answer in time"));
    };
    Some(answer.unwrap_or_else(|error| unknown(&error.to_string())))
}

/// Returns the value of `impact` in the JSON output.
pub(super) fn impact_json(request: &v1::ApprovalRequest, recent: &Option<RecentUsers>) -> Value {
    let Some(mut document) = request.impact_report_json() else { return Value::Null };
    let user = |(principal, statements, last): &(String, u64, String)| json!({ "principal": principal, "statements": statements, "last_used": format!("{last}Z") });
    document["recent_users"] = recent.iter().flat_map(|it| &it.users).map(user).collect();
    document["recent_users_note"] = json!(recent.as_ref().map_or("", |it| &it.note));
    document
}

/// Returns a template's terms and the impact report, as titles with their text.
pub(super) fn impact_lines(
    request: &v1::ApprovalRequest,
    recent: &Option<RecentUsers>,
) -> Vec<(&'static str, String)> {
    let mut impact = request.impact().unwrap_or_default();
    let mut lines = request.template_facts();

    // An undo has no dry run. The database holds it to its plan.
    if let Some(plan) = UndoPlan::from_sql(&request.statement_text) {
        impact.dry_run = None;
        if !plan.left_out.is_empty() {
            lines.push(("Leaves out", Vec::from_iter(plan.left_out).join("\n")));
        }
    }

    let sections = impact.sections();
    lines.extend(sections.into_iter().map(|(title, lines)| (title, lines.join("\n"))));
    if let Some(RecentUsers { users, note }) = recent {
        let user = |(principal, statements, last): &(String, u64, String)| {
            format!("{principal}: {}, last at {last}Z", pluralize(*statements, "statement"))
        };
        let mut text: Vec<String> = users.iter().map(user).collect();
        text.extend(
            (users.is_empty() && !note.starts_with("unknown")).then(|| "nobody".to_owned()),
        );
        text.extend((!note.is_empty()).then(|| format!("({note})")));
        lines.push(("Used in 30 days", text.join("\n")));
    }
    lines
}

/// Runs `query` in the lake, and notes if the caller may read only some of the records.
async fn query_recent_users(
    settings: &ClientSettings,
    lake: Option<String>,
    query: &str,
) -> crate::failure::Result<RecentUsers> {
    let client = audit::connect(settings, &LakeAddress { lake_url: None, lake }).await?;
    let rows = pg_client::query_rows(&client, query).await?;

    let mut users = Vec::new();
    for row in &rows {
        let name = row.get(0).unwrap_or_default().to_owned();
        let count = row.get(1).unwrap_or_default().parse().unwrap_or(0);
        let time = row.get(2).unwrap_or_default().chars().take(19).collect();
        users.push((name, count, time));
    }

    let restriction = audit::query_read_restriction(&client).await?;
    let note = restriction.map(|scope| format!("counting only records {scope}"));
    Ok(RecentUsers { users, note: note.unwrap_or_default() })
}
