//! `writ lineage`: shows where a sensitive column's data came from, and where it went.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use writ_audit::lineage::{
    ARROWS_MAX, Arrow, LATEST_FLOWS_SQL, Lineage, LineageNode, describe_kind,
};

use super::audit;
use super::policy::report::truncate_sql;
use crate::args::LineageArgs;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{escape_unprintable, print_result, truncate_to_terminal};
use crate::settings::ClientSettings;

/// The length of `YYYY-MM-DD HH:MM`.
const MINUTE_CHARS: usize = 16;

fn text<'r>(row: &'r Value, column: &str) -> &'r str {
    row[column].as_str().unwrap_or_default()
}

pub(crate) async fn run(settings: &ClientSettings, args: &LineageArgs) -> Result<CommandOutcome> {
    let client = audit::connect_and_warn_if_restricted(settings, &args.lake).await?;
    let rows = audit::run_query(&client, LATEST_FLOWS_SQL).await?.into_json_objects();
    let arrows: Vec<Arrow<Value>> =
        rows.into_iter().map(|row| Arrow::from_row(row, text)).collect();

    let column = find_column(&arrows, args)?;
    let lineage = Lineage::of_column(&arrows, column);
    let statements = fetch_statements(&client, &lineage).await?;

    let mut lines = vec![format!("{} in {}", column.name, column.place)];
    for (title, found) in [("Came from", &lineage.upstream), ("Went to", &lineage.downstream)] {
        if !found.is_empty() {
            lines.extend([String::new(), title.to_owned()]);
        }
        for (_, arrow) in found {
            lines.extend(describe_arrow(arrow, column, &statements));
        }
    }
    if lineage.is_truncated() {
        lines.extend([
            String::new(),
            format!(
                "Only the nearest {ARROWS_MAX} flows are shown; query the table `flows` for all."
            ),
        ]);
    }

    let to_json = |found: &[(usize, &Arrow<Value>)]| -> Vec<Value> {
        found.iter().map(|(distance, arrow)| arrow_json(*distance, arrow, &statements)).collect()
    };
    let value = json!({
        "column": column.name,
        "database": column.place,
        "upstream": to_json(&lineage.upstream),
        "downstream": to_json(&lineage.downstream),
        "truncated": lineage.is_truncated(),
    });
    let lines: Vec<String> =
        lines.iter().map(|line| truncate_to_terminal(&escape_unprintable(line))).collect();
    print_result(settings.format, &lines.join("\n"), &value);
    Ok(CommandOutcome::Done)
}

/// Returns the only column at an end of one of `arrows` that the arguments can mean.
fn find_column<'a>(arrows: &'a [Arrow<Value>], args: &LineageArgs) -> Result<&'a LineageNode> {
    let ends_with = |whole: &str, separator: char, end: &str| {
        whole == end || whole.ends_with(&format!("{separator}{end}"))
    };
    let is_meant = |node: &&LineageNode| {
        !node.is_job
            && ends_with(&node.name, '.', &args.column)
            && args.database.as_ref().is_none_or(|database| ends_with(&node.place, '/', database))
    };
    let found: BTreeSet<_> =
        arrows.iter().flat_map(|arrow| [&arrow.source, &arrow.target]).filter(is_meant).collect();

    match Vec::from_iter(found).as_slice() {
        [only] => Ok(only),
        [] => Err(Failure::other(format!(
            "no flow of sensitive data into or out of {} is recorded; check the name, and write TABLE.COLUMN or SCHEMA.TABLE.COLUMN",
            args.column
        ))),
        several => {
            let names: Vec<String> =
                several.iter().map(|node| format!("{} in {}", node.name, node.place)).collect();
            Err(Failure::usage(format!(
                "choose one column, with its schema or --database: {}",
                names.join(", ")
            )))
        }
    }
}

/// Returns the SQL of each arrow's statement on one line, by the statement's ID.
async fn fetch_statements(
    client: &tokio_postgres::Client,
    lineage: &Lineage<'_, Value>,
) -> Result<BTreeMap<String, String>> {
    let query = lineage.statements_sql(text);
    let rows = audit::run_query(client, &query).await?.into_json_objects();

    let entry = |row: &Value| {
        let words: Vec<&str> = writ_audit::lineage::without_leading_comment(text(row, "sql"))
            .split_whitespace()
            .collect();
        (text(row, "statement_id").to_owned(), words.join(" "))
    };
    Ok(rows.iter().map(entry).collect())
}

fn describe_arrow(
    arrow: &Arrow<Value>,
    column: &LineageNode,
    statements: &BTreeMap<String, String>,
) -> Vec<String> {
    let row = &arrow.row;
    let name = |node: &LineageNode| {
        if node.is_job || node.place == column.place {
            node.name.clone()
        } else {
            format!("{} in {}", node.name, node.place)
        }
    };
    let time: String = text(row, "time").chars().take(MINUTE_CHARS).collect();

    let mut origin = format!("{time} by {}", text(row, "actor_user"));
    if !text(row, "run_id").is_empty() {
        origin += &format!(", job {} ({})", text(row, "job"), text(row, "run_id"));
    }

    let how = describe_kind(text(row, "kind"));
    let mut lines = vec![
        format!(
            "  {} → {}  {how}, {}",
            name(&arrow.source),
            name(&arrow.target),
            text(row, "tags")
        ),
        format!("      {origin}"),
    ];
    lines.extend(
        statements.get(text(row, "statement_id")).map(|sql| format!("      {}", truncate_sql(sql))),
    );
    lines
}

fn arrow_json(
    distance: usize,
    arrow: &Arrow<Value>,
    statements: &BTreeMap<String, String>,
) -> Value {
    let mut value = arrow.row.clone();
    value["distance"] = json!(distance);
    value["statement_text"] = json!(statements.get(text(&arrow.row, "statement_id")));
    value
}
