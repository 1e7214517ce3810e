//! `writ approvals show --sample`: the old and new rows of a change that awaits its approval.

use serde_json::json;
use writ_model::row_images::UndoPlan;
use writ_proto::v1;

use super::print_table;
use super::reader::ChangeReader;
use crate::args::{ChangeSearch, ChangeSelection, ChangedDatabase};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{OutputFormat, print_json, print_note, say};
use crate::settings::ClientSettings;

/// The most rows of each table that are shown for an undo.
const UNDONE_ROWS_MAX: u32 = 10;

/// Returns true if there are rows to show for `request`.
pub(crate) fn is_available(request: &v1::ApprovalRequest) -> bool {
    request.impact().is_some_and(|impact| impact.sample().is_some())
        || UndoPlan::from_sql(&request.statement_text).is_some()
}

/// Prints the sample of a request's dry run. For an undo, it prints the changes that would be reversed.
pub(crate) async fn show(
    settings: &ClientSettings,
    request: &v1::ApprovalRequest,
    edge: Option<String>,
) -> Result<CommandOutcome> {
    let database = format!("{}/{}", request.environment, request.database);
    let target = ChangedDatabase { database, edge };
    if let Some(plan) = UndoPlan::from_sql(&request.statement_text) {
        return show_undone_changes(settings, target, plan).await;
    }

    let impact = request.impact().unwrap_or_default();
    let sample = impact.sample().ok_or_else(|| {
        Failure::other(
            "this request has no sample; only a single statement whose dry run changed rows has one, on PostgreSQL with row images",
        )
    })?;
    let reader = ChangeReader::connect(settings, &target).await?;

    let mut tables = Vec::new();
    let mut failures = Vec::new();
    for table in &sample.tables {
        match reader.rows(sample.filter_for(table)).await {
            Ok(rows) => tables.push((table, rows)),
            Err(failure) => failures.push((&table.change.name, failure)),
        }
    }
    if tables.iter().all(|(_, rows)| rows.is_empty()) {
        let first_failure = failures.into_iter().next().map(|(_, failure)| failure);
        return Err(first_failure.unwrap_or_else(|| Failure::other("the sample has expired")));
    }
    for (name, failure) in failures {
        print_note(&format!("note: the rows of {name} are not shown: {failure}"));
    }

    match settings.format {
        OutputFormat::Json => print_json(
            &tables.iter().map(|(table, rows)| json!({ "table": table, "rows": rows })).collect(),
        ),
        OutputFormat::Table => {
            say!(
                "The dry run changed these rows, and was rolled back. An approval limits only the counts."
            );
            for (table, rows) in &tables {
                print_table(&table.change, &Vec::from_iter(rows), &table.assigned_columns, true);
            }
        }
    }
    Ok(CommandOutcome::Done)
}

async fn show_undone_changes(
    settings: &ClientSettings,
    target: ChangedDatabase,
    plan: UndoPlan,
) -> Result<CommandOutcome> {
    let changes = Vec::from_iter(plan.changes);
    let selection = ChangeSelection { changes, delegation: None, session: None };
    let search = ChangeSearch { target, selection, by: None, table: None, row: Vec::new() };

    print_note("The undo reverses these changes:");
    super::show(settings, &search, UNDONE_ROWS_MAX).await
}
