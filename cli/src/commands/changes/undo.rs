//! `writ undo`: requests the reversal of changes, and waits until it has run or was refused.

use std::collections::BTreeMap;

use serde_json::json;
use writ_model::row_images::{Change, ChangeFilter, RowImageCall, UndoPlan, join_numbers};
use writ_node::peer::PeerRole;

use super::reader::{ChangeReader, field};
use crate::args::UndoArgs;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{print_note, print_result};
use crate::pg_client;
use crate::settings::ClientSettings;

/// The words in the database's refusal that precede a table's name, and those that follow it.
const CONFLICT_START: &str = "nothing was undone: rows of ";
const CONFLICT_END: &str = " were changed since";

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
    let rows =
        match pg_client::query_rows(&client, &RowImageCall::Undo(plan.clone()).to_sql()).await {
            Ok(rows) => rows,
            Err(failure) => {
                return Err(name_conflicts(&reader, &changes, &failure.to_string())
                    .await
                    .unwrap_or(failure));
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

/// Replaces the positions in a refusal with the rows' keys, as far as the principal sees them. The database knows no masks,
/// so it names each row as `change:position`.
async fn name_conflicts(
    reader: &ChangeReader,
    changes: &[Change],
    refusal: &str,
) -> Option<Failure> {
    let (name, rest) = refusal.strip_prefix(CONFLICT_START)?.split_once(CONFLICT_END)?;
    let (count, positions) = rest.split_once(": ")?;
    let table =
        changes.iter().flat_map(|change| &change.tables).find(|table| table.name == name)?;

    let mut numbers_by_change: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
    for (change, number) in positions.split(' ').filter_map(|it| it.split_once(':')) {
        numbers_by_change.entry(change.parse().ok()?).or_default().push(number.parse().ok()?);
    }

    let mut keys = Vec::new();
    for (change, numbers) in numbers_by_change {
        let table_name = Some(name.to_owned());
        let filter = ChangeFilter {
            changes: vec![change],
            table: table_name,
            numbers,
            ..ChangeFilter::default()
        };
        keys.extend(
            reader.rows(filter).await.ok()?.iter().map(|row| row.describe_key(&table.key_columns)),
        );
    }

    let selected = join_numbers(changes.iter().map(|change| &change.number));
    Some(Failure::other(format!(
        "{CONFLICT_START}{name}{CONFLICT_END}{count}: {}\n\
         Undo the later changes together with {selected}, or correct these rows by hand.",
        keys.join(", ")
    )))
}
