//! `writ changes`: lists and shows the changes that have row images, and sets up those images.

mod reader;
pub(crate) mod sample;
pub(crate) mod undo;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use writ_decision::limited_roles::{RoleReport, RoleRequest};
use writ_model::DurationMs;
use writ_model::row_images::{
    Change, ChangeFilter, ChangedRow, ChangedTable, DEFAULT_RETENTION, RowImageSetup, join_numbers,
};
use writ_model::text::format_thousands;

use self::reader::ChangeReader;
use crate::args::{ChangeSearch, ChangedDatabase, ChangesCommand};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{
    OutputFormat, confirm, format_time, print_json, print_note, print_result, print_rows_wrapped,
    say,
};
use crate::role_client::ask_edge;
use crate::settings::ClientSettings;

const NO_CHANGES: &str = "no such changes; you see your own and your agents', and a DBA sees all";
/// The most changes that `show` prints.
const SHOWN_CHANGES_MAX: u32 = 100;

pub(crate) async fn run(
    settings: &ClientSettings,
    command: ChangesCommand,
) -> Result<CommandOutcome> {
    match command {
        ChangesCommand::List { search, limit } => list(settings, &search, limit).await,
        ChangesCommand::Show { search, limit } => show(settings, &search, limit).await,
        ChangesCommand::Enable { target, retention_ms, megabytes_max, is_dry_run } => {
            let retention = retention_ms.map_or(DEFAULT_RETENTION, DurationMs);
            enable(settings, &target, retention, megabytes_max, is_dry_run).await
        }
        ChangesCommand::Disable(target) => disable(settings, &target).await,
        ChangesCommand::Erase(search) => erase(settings, &search).await,
    }
}

async fn list(
    settings: &ClientSettings,
    search: &ChangeSearch,
    limit: u32,
) -> Result<CommandOutcome> {
    let reader = ChangeReader::connect(settings, &search.target).await?;
    let changes =
        reader.changes(&ChangeFilter { changes_max: Some(limit), ..search.to_filter() }).await?;
    if settings.format == OutputFormat::Json {
        print_json(&json!(changes));
        return Ok(CommandOutcome::Done);
    }

    let to_row = |change: &Change| {
        let tables: Vec<String> = change.tables.iter().map(ChangedTable::describe).collect();
        json!({
            "number": change.number.to_string(),
            "time": format_time(change.at_micros),
            "author": change.describe_author(),
            "tables": tables.join("; "),
            "state": change.describe_state(),
        })
    };
    let columns = [
        ("CHANGE", "number"),
        ("TIME", "time"),
        ("BY", "author"),
        ("ROWS", "tables"),
        ("NOTE", "state"),
    ];
    print_rows_wrapped(
        settings.format,
        &columns,
        &Vec::from_iter(changes.iter().map(to_row)),
        NO_CHANGES,
    );
    Ok(CommandOutcome::Done)
}

async fn show(
    settings: &ClientSettings,
    search: &ChangeSearch,
    limit: u32,
) -> Result<CommandOutcome> {
    let filter = narrow_filter(search)?;
    let reader = ChangeReader::connect(settings, &search.target).await?;
    let mut changes = reader
        .changes(&ChangeFilter { changes_max: Some(SHOWN_CHANGES_MAX), ..filter.clone() })
        .await?;
    if changes.is_empty() {
        print_result(settings.format, NO_CHANGES, &json!([]));
        return Ok(CommandOutcome::No);
    }
    if changes.len() == SHOWN_CHANGES_MAX as usize {
        print_note(&format!("note: only the newest {SHOWN_CHANGES_MAX} changes are shown"));
    }
    let missing = filter.missing_from(&changes);
    if !missing.is_empty() && changes.len() < SHOWN_CHANGES_MAX as usize {
        return Err(Failure::other(format!(
            "these changes are not committed, have expired, or are not yours: {}",
            join_numbers(&missing)
        )));
    }
    changes.reverse();

    let tables = changes.iter().flat_map(|change| &change.tables);
    let wanted = tables.filter(|it| filter.table.as_ref().is_none_or(|name| it.has_name(name)));
    let numbers: Vec<i64> = changes.iter().map(|change| change.number).collect();

    let mut rows_by_table = BTreeMap::new();
    for name in BTreeSet::from_iter(wanted.map(|table| &table.name)) {
        let table = Some(name.clone());
        let of_table = ChangeFilter {
            changes: numbers.clone(),
            table,
            rows_max: Some(limit),
            ..filter.clone()
        };
        let rows = reader.rows(of_table).await.unwrap_or_else(|failure| {
            print_note(&format!("note: the rows of {name} are not shown: {failure}"));
            Vec::new()
        });
        rows_by_table.insert(name.as_str(), rows);
    }

    match settings.format {
        OutputFormat::Json => {
            print_json(&changes.iter().map(|it| change_json(it, &rows_by_table)).collect())
        }
        OutputFormat::Table => print_changes(&changes, &rows_by_table, filter.row.is_empty()),
    }
    Ok(CommandOutcome::Done)
}

/// Returns the filter of a search that must select some changes, and not all.
fn narrow_filter(search: &ChangeSearch) -> Result<ChangeFilter> {
    let filter = search.to_filter();
    if filter == ChangeFilter::default() {
        return Err(Failure::usage(
            "name a change, or give --delegation, --session, --by or --table",
        ));
    }
    Ok(filter)
}

fn change_json(change: &Change, rows_by_table: &BTreeMap<&str, Vec<ChangedRow>>) -> Value {
    let mut rows = BTreeMap::new();
    for (name, all) in rows_by_table {
        let own = Vec::from_iter(all.iter().filter(|row| row.change == change.number));
        if !own.is_empty() {
            rows.insert(name, own);
        }
    }
    json!({ "change": change, "rows": rows })
}

/// Prints each change with its rows. If `counts_rest`, it says how many rows of a table were not fetched.
fn print_changes(
    changes: &[Change],
    rows_by_table: &BTreeMap<&str, Vec<ChangedRow>>,
    counts_rest: bool,
) {
    for (position, change) in changes.iter().enumerate() {
        if position > 0 {
            say!("");
        }
        let heading = format!(
            "Change {} by {} at {}",
            change.number,
            change.describe_author(),
            format_time(change.at_micros)
        );
        match change.describe_state() {
            state if state.is_empty() => say!("{heading}"),
            state => say!("{heading} ({state})"),
        }

        for table in &change.tables {
            let Some(all) = rows_by_table.get(table.name.as_str()) else { continue };
            let rows = Vec::from_iter(all.iter().filter(|row| row.change == change.number));
            print_table(table, &rows, &BTreeSet::new(), counts_rest);
        }
    }
}

/// Prints the `rows` of one table. `assigned` has the columns that the statement is known to assign.
fn print_table(
    table: &ChangedTable,
    rows: &[&ChangedRow],
    assigned: &BTreeSet<String>,
    counts_rest: bool,
) {
    say!("  {}", table.describe());
    for row in rows {
        say!("    {}", describe_row(row, &table.key_columns, assigned));
    }

    let rest = table.row_count().saturating_sub(rows.len() as u64);
    if counts_rest && rest > 0 {
        say!("    {} more not shown", format_thousands(rest));
    }
    if let Some(row) = rows.first().filter(|row| !row.hidden_columns.is_empty()) {
        say!("    masked for you, and not compared: {}", row.hidden_columns.join(", "));
    }
}

/// Returns one line with the operation, the key, and the values that differ.
fn describe_row(row: &ChangedRow, key_columns: &[String], assigned: &BTreeSet<String>) -> String {
    let mut parts = Vec::new();
    for (name, before, after) in row.differences(key_columns) {
        parts.push(match (before, after) {
            (Some(before), Some(after)) => format!("{name}: {before} → {after}"),
            (before, after) => format!("{name}={}", before.or(after).unwrap_or_default()),
        });
    }
    parts.extend(row.hidden_assignments(assigned).iter().map(|name| format!("{name}: assigned")));

    let sign = match (&row.old, &row.new) {
        (Some(_), Some(_)) => '~',
        (Some(_), None) => '-',
        (None, _) => '+',
    };
    if sign == '~' && parts.is_empty() {
        parts.push("no difference in the columns that you see".to_owned());
    }
    format!("{sign} {}  {}", row.describe_key(key_columns), parts.join(", "))
}

async fn send_setup(
    settings: &ClientSettings,
    target: &ChangedDatabase,
    setup: RowImageSetup,
) -> Result<RoleReport> {
    let request = RoleRequest::for_row_images(setup);
    Ok(ask_edge(settings, &target.database, target.edge.as_deref(), &request).await??)
}

async fn enable(
    settings: &ClientSettings,
    target: &ChangedDatabase,
    retention: DurationMs,
    megabytes_max: u32,
    is_dry_run: bool,
) -> Result<CommandOutcome> {
    if retention < DurationMs::from_seconds(60) {
        return Err(Failure::usage(
            "--keep must be at least 1m; to keep no images, use `writ changes disable`",
        ));
    }

    let setup = RowImageSetup::Enable { retention, megabytes_max, is_dry_run };
    let report = send_setup(settings, target, setup).await?;
    if is_dry_run {
        print_result(settings.format, &report.script, &json!({ "sql": report.script }));
        return Ok(CommandOutcome::Done);
    }

    report.notes.iter().for_each(|note| print_note(&format!("note: {note}")));
    let database = &target.database;
    let text = format!(
        "{database} now keeps the old and new rows of the changes that users and agents make. Writ has installed:\n  \
         the schema writ, with the tables writ.images and writ.samples and their functions\n  \
         the triggers writ_images and writ_truncate on each table\n\
         Images are kept for {}, up to {} MB. They are personal data, and enter your backups.\n\
         To remove all of this: writ changes disable {database}",
        retention.describe(),
        format_thousands(megabytes_max.into())
    );
    let value = json!({ "retention_ms": retention.0, "megabytes_max": megabytes_max, "notes": report.notes });
    print_result(settings.format, &text, &value);
    Ok(CommandOutcome::Done)
}

async fn disable(settings: &ClientSettings, target: &ChangedDatabase) -> Result<CommandOutcome> {
    let database = &target.database;
    if !confirm(&format!(
        "Delete all row images of {database}? No earlier change can then be shown or undone."
    )) {
        return Ok(CommandOutcome::No);
    }

    send_setup(settings, target, RowImageSetup::Disable).await?;
    let text =
        format!("removed the row images of {database}, with their schema and their triggers");
    print_result(settings.format, &text, &json!({ "database": database }));
    Ok(CommandOutcome::Done)
}

async fn erase(settings: &ClientSettings, search: &ChangeSearch) -> Result<CommandOutcome> {
    let filter = narrow_filter(search)?;
    let changes = ChangeReader::connect(settings, &search.target).await?.changes(&filter).await?;
    let numbers: Vec<i64> = changes.iter().map(|change| change.number).collect();
    if numbers.is_empty() {
        // The rows may still be in the sample of a request.
        send_setup(settings, &search.target, RowImageSetup::Erase(Vec::new())).await?;
        let text = "no such changes; erased the samples of all requests";
        print_result(settings.format, text, &json!({ "changes": numbers }));
        return Ok(CommandOutcome::No);
    }

    let listed = join_numbers(&numbers);
    if !confirm(&format!(
        "Erase all images of the changes {listed}? They can then not be shown or undone."
    )) {
        return Ok(CommandOutcome::No);
    }
    let report =
        send_setup(settings, &search.target, RowImageSetup::Erase(numbers.clone())).await?;
    print_result(settings.format, &report.notes.join("\n"), &json!({ "changes": numbers }));
    Ok(CommandOutcome::Done)
}
