//! `writ scan`: shows what Writ would mask in a database, before anything is installed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};
use writ_decision::sensitivity::has_own_rows;
use writ_edge_proxy::engines::scan::{DatabaseScan, scan_database};
use writ_model::config::{Database, UpstreamTls};
use writ_model::mask::UNCLASSIFIED;
use writ_model::text::pluralize;
use writ_model::{ColumnRef, Relation, RelationKind};
use writ_proto::v1;

use crate::dev_support::state_files::DevSettings;
use crate::engines::dev::database_for_url;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{
    OutputFormat, ProgressReporter, now_micros, print_json, print_rows_wrapped, say,
};

/// The most objects that the text names for one problem.
const NAMED_OBJECTS_MAX: usize = 8;

/// Something that would need an administrator's attention, with the objects that have it.
struct Problem {
    what: &'static str,
    advice: &'static str,
    objects: BTreeSet<String>,
}

/// Scans the database at `url`, and prints the report.
pub(crate) async fn run(format: OutputFormat, url: &str) -> Result<CommandOutcome> {
    // An edge reads a password only from a file. This directory is deleted when the command ends.
    let directory = tempfile::tempdir()
        .map_err(|error| Failure::other(format!("cannot create a temporary directory: {error}")))?;
    let entry = database_for_url(url)
        .build_entry(directory.path(), &DevSettings::for_external_database(url))
        .await?;
    let entry =
        v1::Database { name: "scanned".to_owned(), environment: "scan".to_owned(), ..entry };
    let database = Database::try_from(entry).map_err(|error| Failure::usage(error.to_string()))?;

    let progress = ProgressReporter::new();
    let report = |count| progress.note(&format!("classified {count} columns so far"));
    let clock = Arc::new(|| writ_model::Timestamp(now_micros()));
    let scan = scan_database(database.clone(), directory.path().to_owned(), clock, report).await;
    let scan =
        scan.map_err(|error| Failure::other(format!("cannot read the database: {error}")))?;

    print_report(format, &database, &scan);
    Ok(CommandOutcome::Done)
}

fn user_tables(scan: &DatabaseScan) -> impl Iterator<Item = &Relation> {
    scan.catalog.relations().iter().filter(|it| has_own_rows(it.kind) && !it.is_system())
}

fn print_report(format: OutputFormat, database: &Database, scan: &DatabaseScan) {
    let table_count = user_tables(scan).count() as u64;
    let column_count: usize = user_tables(scan).map(|table| table.columns.len()).sum();
    let masked = list_masked_columns(scan);
    let problems = find_problems(database, scan);

    if format == OutputFormat::Json {
        let problems = problems
            .iter()
            .map(|it| json!({ "problem": it.what, "advice": it.advice, "objects": it.objects }));
        let problems = Vec::from_iter(problems);
        return print_json(
            &json!({ "tables": table_count, "columns": column_count, "masked": masked, "attention": problems }),
        );
    }

    let tables = pluralize(table_count, "table");
    say!("Writ would mask {} of {column_count} columns in {tables}.\n", masked.len());
    let columns = [("COLUMN", "column"), ("TAG", "tag"), ("WHY", "reason")];
    print_rows_wrapped(format, &columns, &masked, "No column looks sensitive.");

    say!("\n{}", if problems.is_empty() { "Nothing needs attention." } else { "Needs attention:" });
    for Problem { what, advice, objects } in &problems {
        let mut names = Vec::from_iter(objects.iter().take(NAMED_OBJECTS_MAX).cloned());
        if objects.len() > NAMED_OBJECTS_MAX {
            names.push(format!("and {} more (see --json)", objects.len() - NAMED_OBJECTS_MAX));
        }
        say!("  {what}: {}\n    {advice}", names.join(", "));
    }
    say!("\nNothing was changed. To try Writ on this database: writ dev --database-url URL");
}

fn list_masked_columns(scan: &DatabaseScan) -> Vec<Value> {
    let mut tags: BTreeMap<&ColumnRef, Vec<&str>> = BTreeMap::new();
    for found in &scan.sensitive {
        tags.entry(&found.column).or_default().push(found.tag.as_str());
    }
    let reasons = BTreeMap::from_iter(
        scan.findings
            .iter()
            .filter(|it| it.tag.is_some())
            .map(|it| (&it.column, it.reason.as_str())),
    );

    let mut rows = Vec::new();
    for (column, tags) in tags {
        let fallback = if tags == [UNCLASSIFIED] {
            "it has not been sampled"
        } else {
            "it is filled from a sensitive column"
        };
        let reason = reasons.get(column).unwrap_or(&fallback);
        rows.push(
            json!({ "column": column.to_string(), "tag": tags.join(", "), "reason": reason }),
        );
    }
    rows
}

fn find_problems(database: &Database, scan: &DatabaseScan) -> Vec<Problem> {
    let tables_where = |has_problem: fn(&Relation) -> bool| {
        user_tables(scan)
            .filter(|it| has_problem(it))
            .map(|it| format!("{}.{}", it.schema, it.name))
            .collect()
    };
    let unclassified = scan.sensitive.iter().filter(|it| it.tag.as_str() == UNCLASSIFIED);
    let unreadable_functions = scan.catalog.functions().iter().filter(|function| {
        !["sql", "plpgsql", "c", "internal"].contains(&function.language.to_lowercase().as_str())
    });
    let server = (database.tls == UpstreamTls::Disable).then(|| database.host.clone());

    let mut problems = vec![
        Problem {
            what: "Unclassified columns",
            advice: "They stay masked until an administrator tags them or marks them as harmless.",
            objects: unclassified.map(|it| it.column.to_string()).collect(),
        },
        Problem {
            what: "Tables with row security",
            advice: "Their policies must also admit Writ's limited roles. `writ databases harden --check` tests that.",
            objects: tables_where(|table| table.row_security),
        },
        Problem {
            what: "Tables with triggers",
            advice: "A trigger that reads masked columns can fail for masked users. `writ databases harden --check` names those.",
            objects: tables_where(|table| table.has_triggers),
        },
        Problem {
            what: "Foreign tables",
            advice: "Check their tags yourself, because their data is on another server.",
            objects: tables_where(|table| table.kind == RelationKind::ForeignTable),
        },
        Problem {
            what: "Functions in a language that Writ cannot read",
            advice: "A call needs an approval, or a rule that permits it.",
            objects: unreadable_functions.map(|it| format!("{}.{}", it.schema, it.name)).collect(),
        },
        Problem {
            what: "Connection without TLS",
            advice: "Enable TLS on the server, unless the edge will run on the same machine.",
            objects: server.into_iter().collect(),
        },
    ];
    problems.retain(|problem| !problem.objects.is_empty());
    problems
}
