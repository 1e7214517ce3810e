//! `writ undo`: requests the reversal of changes, and waits until it has run or was refused.

use serde_json::json;
use writ_model::row_images::{Change, ChangeFilter, RowImageCall, UndoConflict, UndoPlan};
use writ_node::peer::PeerRole;

use super::reader::{ChangeReader, field};
use crate::args::UndoArgs;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{print_note, print_result};
use crate::pg_client;
use crate::settings::ClientSettings;

pub(crate) async fn run(settings: &ClientSettings, args: &UndoArgs) -> Result<CommandOutcome> {
    let filter = args.selection.to_filter();
    if filter == ChangeFilter::default() {
        return Err(Failure::usage("name a change, or give --delegation or --session"));
    }
    let reader = ChangeReader::connect(settings, &args.target).await?;
    let changes = find_changes(&reader, &filter).await?;

    let plan = UndoPlan::for_changes(&changes).map_err(|change| {
        Failure::other(format!("change {} {}", change.number, change.describe_state()))
    })?;
    print_plan(&changes, &plan);

    let client = pg_client::connect_and_print_notices(&reader.target, PeerRole::Edge).await?;
    let outcome = pg_client::query_rows(&client, &RowImageCall::Undo(plan.clone()).to_sql()).await;
    let rows = match outcome {
        Ok(rows) => rows,
        Err(failure) => {
            let named = name_conflicts(&reader, &changes, &failure.to_string()).await;
            return Err(named.map_or(failure, Failure::other));
        }
    };

    let number = rows.first().and_then(|row| field(row, "change")?.parse::<i64>().ok());
    let number = number.ok_or_else(|| Failure::other("the edge did not report the undo"))?;
    let text = format!("Undone. This undo is change {number}, which you can show or undo too.");
    print_result(settings.format, &text, &json!({ "change": number, "undid": plan }));
    Ok(CommandOutcome::Done)
}

/// Returns the changes to reverse. Of a delegation or a session, those are the ones that were not undone yet.
async fn find_changes(reader: &ChangeReader, filter: &ChangeFilter) -> Result<Vec<Change>> {
    let is_in_effect = filter.changes.is_empty();
    let changes = reader.changes(&ChangeFilter { is_in_effect, ..filter.clone() }).await?;

    if let Some(missing) = filter.missing_from(&changes).first() {
        return Err(Failure::other(format!(
            "change {missing} is not known, has expired, or is not yours"
        )));
    }
    if changes.is_empty() {
        return Err(Failure::other("you see no such changes that are still in effect"));
    }
    Ok(changes)
}

fn print_plan(changes: &[Change], plan: &UndoPlan) {
    print_note("This undo reverses:");
    for change in changes {
        let tables: Vec<String> =
            change.tables.iter().filter(|it| !it.is_history).map(|it| it.describe()).collect();
        print_note(&format!(
            "  change {} by {}  {}",
            change.number,
            change.describe_author(),
            tables.join("; ")
        ));
    }

    if !plan.left_out.is_empty() {
        let names = Vec::from_iter(plan.left_out.iter().cloned()).join(", ");
        print_note(&format!("It leaves out what triggers maintain: {names}"));
    }
}

/// Returns a refusal with the keys of its rows, as far as the principal sees them.
async fn name_conflicts(
    reader: &ChangeReader,
    changes: &[Change],
    refusal: &str,
) -> Option<String> {
    let conflict = UndoConflict::from_refusal(refusal)?;
    let rows = reader.rows(conflict.to_filter()).await.ok()?;
    conflict.describe(changes, &rows)
}
