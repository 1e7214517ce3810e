//! Describes an approval request in one sentence, for the console, the CLI and notifications.
//!
//! The sentence is built from the statement's analysis, never from its text. It therefore contains
//! no literals or bind values.

use std::collections::BTreeSet;

use writ_model::approval::impact::{RowCounts, display_name};
use writ_model::flow::{ColumnFlow, describe_flows};
use writ_model::row_images::UndoPlan;
use writ_model::text::{display_identifier, format_thousands, pluralize};
use writ_model::{PrincipalId, PrincipalKind};

use crate::types::approvals::request::{ApprovalRequest, RequestSubject};

/// The maximum number of tables or actions that a sentence names.
const LISTED_NAMES_MAX: usize = 3;
/// Returns a sentence such as "dana wants to DELETE about 12 of 4,001 rows in orders, in prod".
#[must_use]
pub fn describe_request(request: &ApprovalRequest) -> String {
    describe_with_verbs(request, "wants to", "wants")
}

/// Returns the same sentence about a request that is no longer pending.
#[must_use]
pub fn describe_past_request(request: &ApprovalRequest) -> String {
    describe_with_verbs(request, "asked to", "asked for")
}

/// Returns one sentence that says who requests what, for display to approvers.
///
/// A request is for a configuration change, a deployment (a schema migration), temporary access or
/// SQL. The caller chooses the tense: `wants_to` precedes a verb ("asked to"), and `wants` precedes
/// a noun ("asked for").
fn describe_with_verbs(request: &ApprovalRequest, wants_to: &str, wants: &str) -> String {
    let who = principal_label(&request.principal);

    if let Some(change) = request.config() {
        let actions = format_truncated_name_list(change.actions.clone(), LISTED_NAMES_MAX);
        return format!("{who} {wants_to} {actions}");
    }

    if let Some(deployment) = request.deployment() {
        let database = &request.database;
        let duration = deployment.duration.describe();
        return format!(
            "{who} {wants} the owner's access to {database} for a migration of up to {duration}, in {}",
            request.environment
        );
    }

    // The last principal in the chain is the one on whose behalf the request is made.
    let person = request.on_behalf_of.last().map(principal_label);
    if let Some(access) = request.access() {
        let group = &access.group;
        let duration = access.duration.describe();
        if request.is_for_observe_mode() {
            // Here `who` is the service to be observed, and `person` made the request.
            let requester = person.unwrap_or_default();
            return format!("{requester} {wants_to} put {who} in observe mode for {duration}");
        }
        if access.emergency {
            return format!("{who} took emergency access to {group} for {duration}");
        }
        return format!("{who} {wants_to} join {group} for {duration}");
    }

    // Any other request is for SQL: a statement, a script or a template.
    let behalf = match person {
        Some(person) => format!(", acting for {person},"),
        None => String::new(),
    };
    if !request.exposures().is_empty() {
        let copies = describe_flows(request.exposures());
        let database = &request.database;
        return format!(
            "{who}{behalf} {wants_to} copy {copies}, in {}/{database}",
            request.environment
        );
    }

    let action = describe_action(request);
    let place = describe_place(request);
    let unlimited = if has_no_row_limit(request) { ", with no row limit" } else { "" };
    format!("{who}{behalf} {wants_to} {action}, in {place}{unlimited}")
}

/// Returns the environment. It adds the database if a table is named with its schema, which can look like another database.
fn describe_place(request: &ApprovalRequest) -> String {
    let has_schema = request.columns.iter().any(|it| it.schema != "public")
        || request.objects.iter().any(|it| it.contains('.') && !it.starts_with("public."));
    match has_schema {
        true => format!("{}/{}", request.environment, request.database),
        false => request.environment.to_string(),
    }
}

fn measured_row_counts(request: &ApprovalRequest) -> Option<&RowCounts> {
    request.impact.as_ref()?.measured()
}

/// Returns the plan of a request for an undo. The database holds the undo to its counts.
fn undo_plan(request: &ApprovalRequest) -> Option<UndoPlan> {
    UndoPlan::from_sql(&request.statement_text)
}

/// Returns true if an approval lets a statement change any number of rows.
fn has_no_row_limit(request: &ApprovalRequest) -> bool {
    let changes_rows = |kind: &String| {
        matches!(
            kind.as_str(),
            "insert" | "update" | "delete" | "merge" | "truncate" | "copy_in" | "do" | "call"
        )
    };
    request.kinds.iter().any(changes_rows)
        && !request.impact.as_ref().is_some_and(|it| it.has_row_limit())
        && request.template().is_none()
        && undo_plan(request).is_none()
}

/// The number of changed rows from which a request is shown as dangerous.
const MANY_ROWS: u64 = 1_000;

/// Returns the reason why approving the request needs special care, or `None` if it does not.
#[must_use]
pub fn describe_danger(request: &ApprovalRequest) -> Option<String> {
    if !request.exposures().is_empty() {
        return Some("An approval masks the target for everybody who may not see the source's tags, including applications.".to_owned());
    }

    let has_kind = |kinds: &[&str]| request.kinds.iter().any(|kind| kinds.contains(&kind.as_str()));

    // Add up the rows that a dry run changed, over all tables.
    let mut deleted = 0_u64;
    let mut updated = 0_u64;
    if let Some(counts) = measured_row_counts(request) {
        for rows in counts.0.values() {
            deleted = deleted.saturating_add(rows.deleted);
            updated = updated.saturating_add(rows.updated);
        }
    }

    // Some kinds of request are dangerous regardless of the number of rows.
    let mut sentences = Vec::new();
    if request.deployment().is_some() {
        sentences.push("The command can read and change all data.".to_owned());
    }
    if has_kind(&["drop"]) {
        sentences.push("It drops objects, with any data in them.".to_owned());
    }
    if has_kind(&["truncate"]) {
        sentences.push("It deletes all rows.".to_owned());
    }
    if has_kind(&["alter"]) {
        sentences.push("It changes existing objects, which can discard data.".to_owned());
    }
    if has_kind(&["grant", "role"]) {
        sentences.push("It changes who can use the database without Writ.".to_owned());
    }

    // Any deletion is worth a warning.
    if deleted > 0 {
        sentences.push(format!("It deletes {}.", pluralize(deleted, "row")));
    }
    sentences.extend(describe_estimated_danger(request));

    // An update is worth one if it changes many rows, or more than half of the table. The table's
    // size is an estimate, so a single row never counts as most of it.
    let overwrites_most =
        updated > 1 && request.table_rows.is_some_and(|total| updated.saturating_mul(2) > total);
    if updated >= MANY_ROWS || overwrites_most {
        sentences.push(format!("It overwrites {}.", pluralize(updated, "row")));
    }
    if has_no_row_limit(request) {
        sentences.push("An approval has no row limit.".to_owned());
    }

    if sentences.is_empty() { None } else { Some(sentences.join(" ")) }
}

/// Describes the danger of a change whose approval is limited by an estimate.
fn describe_estimated_danger(request: &ApprovalRequest) -> Option<String> {
    let rows_max = request.impact.as_ref()?.estimated_rows_max()?;
    let rows = pluralize(rows_max, "row");

    if request.kinds.iter().any(|it| it == "delete") {
        return Some(format!("It deletes up to {rows}."));
    }
    let overwrites_most = request
        .rows_estimate
        .zip(request.table_rows)
        .is_some_and(|(some, all)| some > 1 && some.saturating_mul(2) > all);
    (rows_max >= MANY_ROWS || overwrites_most).then(|| format!("It overwrites up to {rows}."))
}

/// Returns the effect of granting the request, such as "delete about 12 rows".
#[must_use]
pub fn describe_effect(request: &ApprovalRequest) -> String {
    if let Some(deployment) = request.deployment() {
        return format!("give the owner's access for up to {}", deployment.duration.describe());
    }
    if request.config().is_some() {
        return "allow this change".to_owned();
    }
    if !request.exposures().is_empty() {
        let targets: BTreeSet<String> =
            request.exposures().iter().map(ColumnFlow::target_name).collect();
        return format!("tag and mask {}", format_tables(&targets));
    }

    // Observe mode and emergency access are special kinds of request for temporary access.
    if let Some(access) = request.access() {
        let duration = access.duration.describe();
        if request.is_for_observe_mode() {
            return format!("hold none of its statements for {duration}");
        }
        if access.emergency {
            return "the emergency was justified".to_owned();
        }
        return format!("grant {} for {duration}", access.group);
    }

    if let Some(template) = request.template() {
        return format!(
            "allow up to {} per hour for {}",
            pluralize(template.runs_per_hour.into(), "run"),
            template.lifetime.describe()
        );
    }

    // The remaining requests are for SQL. A row limit from a dry run is preferred to the planner's
    // estimate.
    let limit = request.impact.as_ref().and_then(|impact| impact.limit.as_ref());
    if let Some((kind, rows, others)) = dry_run_row_change(request, limit) {
        return format!("{kind} up to {}{others}", pluralize(rows, "row"));
    }

    if request.script().is_some() {
        return "allow one run of this script".to_owned();
    }
    if let Some((kind, rows)) = estimated_row_change(request) {
        let cascaded = describe_cascaded_changes(request);
        return format!("{kind} about {} {}{cascaded}", format_thousands(rows), row_or_rows(rows));
    }

    // No row count is available.
    if request.runs_later() {
        return "allow this change".to_owned();
    }
    describe_action(request)
}

/// Returns a user's name, or the kind and name of another principal.
#[must_use]
pub fn principal_label(id: &PrincipalId) -> String {
    match id.kind() {
        PrincipalKind::User => id.name().to_owned(),
        PrincipalKind::Service => format!("service {}", id.name()),
        PrincipalKind::Agent => format!("agent {}", id.name()),
    }
}

/// Describes what the SQL of `request` does, as in "DELETE about 12 of 4,001 rows in orders".
fn describe_action(request: &ApprovalRequest) -> String {
    let written = written_table_names(request);
    let keywords = format_statement_kinds(request);
    if let Some(UndoPlan { changes, rows, tables, .. }) = undo_plan(request) {
        let tables = tables.iter().map(|name| display_name(name)).collect();
        let changes = pluralize(changes.len() as u64, "change");
        return format!(
            "undo {changes} of {} in {}",
            pluralize(rows, "row"),
            format_tables(&tables)
        );
    }

    // The counts of a dry run are the most precise description.
    let measured = measured_row_counts(request);
    if let Some((_, rows, other_changes)) = dry_run_row_change(request, measured) {
        let count = pluralize(rows, "row");
        return format!("{keywords} {count} in {}{other_changes}", format_tables(&written));
    }

    // The planner's estimate is the next best.
    if let Some((_, rows)) = estimated_row_change(request) {
        let count = describe_row_estimate(rows, request.table_rows);
        let cascaded = describe_cascaded_changes(request);
        return format!("{keywords} about {count} in {}{cascaded}", format_tables(&written));
    }

    // Without a row count, only the affected objects can be named.
    let target = describe_affected_objects(request, written);
    match &request.subject {
        RequestSubject::Template(template) => {
            format!("add the template {} for {keywords} {target}", template.name)
        }
        RequestSubject::Script(_) => format!("run a script with {keywords} {target}"),
        _ => format!("run {keywords} {target}"),
    }
}

/// Formats an estimate of `rows` in a table that has `table_rows`, as in "12 of 4,001 rows".
fn describe_row_estimate(rows: u64, table_rows: Option<u64>) -> String {
    let count = format_thousands(rows);
    match table_rows {
        // The table's size is older than the estimate, and may be smaller.
        Some(total) if total >= rows => {
            format!("{count} of {} {}", format_thousands(total), row_or_rows(total))
        }
        _ => format!("{count} {}", row_or_rows(rows)),
    }
}

/// Names the `written` tables and the other objects that `request` changes, or else the tables
/// that it reads, as in "on orders".
fn describe_affected_objects(request: &ApprovalRequest, written: BTreeSet<String>) -> String {
    let mut changed = written;
    changed.extend(changed_object_names(request));
    let tables = if changed.is_empty() { read_table_names(request) } else { changed };

    if tables.is_empty() {
        format!("in database {}", request.database)
    } else if request.kinds.len() > 1 && tables.len() > 1 {
        // With several kinds of statement, "on" would suggest which one applies to which table.
        format!("involving {}", format_tables(&tables))
    } else {
        format!("on {}", format_tables(&tables))
    }
}

/// Returns the names of the tables that `request` writes.
fn written_table_names(request: &ApprovalRequest) -> BTreeSet<String> {
    table_names(request, true)
}

/// Returns the names of the tables that `request` reads.
fn read_table_names(request: &ApprovalRequest) -> BTreeSet<String> {
    table_names(request, false)
}

/// Summarizes `counts`, the rows that a trial run of the requested statement changed in each table.
///
/// Returns the statement's kind (such as "delete"), the number of rows that it changes directly,
/// and a clause such as " and change 3 more in items", which is empty if no other rows changed.
/// Returns `None` without `counts`, or unless the statement changes one table in one way.
fn dry_run_row_change<'r>(
    request: &'r ApprovalRequest,
    counts: Option<&RowCounts>,
) -> Option<(&'r str, u64, String)> {
    let counts = counts?;
    let [kind] = request.kinds.as_slice() else { return None };
    let written_tables = written_table_names(request);
    if written_tables.len() != 1 || kind == "merge" {
        return None;
    }

    // A change is direct if it is in the written table and of the statement's own kind. Other
    // changes come from foreign key actions or triggers, for example.
    let mut direct_rows = 0_u64;
    let mut other_rows = 0_u64;
    let mut other_tables = BTreeSet::new();
    for (table, rows) in &counts.0 {
        let table = display_name(table);
        let direct = if written_tables.contains(&table) {
            match kind.as_str() {
                "insert" => rows.inserted,
                "update" => rows.updated,
                _ => rows.deleted,
            }
        } else {
            0
        };

        direct_rows = direct_rows.saturating_add(direct);
        other_rows = other_rows.saturating_add(rows.total().saturating_sub(direct));
        if rows.total() > direct {
            other_tables.insert(table);
        }
    }

    let other_changes = if other_rows > 0 {
        let tables = format_tables(&other_tables);
        format!(" and change {} more in {tables}", format_thousands(other_rows))
    } else {
        String::new()
    };
    Some((kind.as_str(), direct_rows, other_changes))
}

/// Returns the kind and the row estimate of a statement that changes one table in one way. For any
/// other statement, the estimate may describe only a part of its effect.
fn estimated_row_change(request: &ApprovalRequest) -> Option<(&str, u64)> {
    let [kind] = request.kinds.as_slice() else { return None };
    let is_simple = matches!(kind.as_str(), "insert" | "update" | "delete")
        && request.script().is_none()
        && written_table_names(request).len() == 1;
    if !is_simple {
        return None;
    }
    Some((kind.as_str(), request.rows_estimate?))
}

fn format_statement_kinds(request: &ApprovalRequest) -> String {
    let keyword = |kind: &String| match kind.as_str() {
        "transaction" | "empty" => None,
        "copy_in" => Some("COPY FROM".to_owned()),
        "copy_out" => Some("COPY TO".to_owned()),
        other => Some(other.replace('_', " ").to_uppercase()),
    };
    let keywords: Vec<String> = request.kinds.iter().filter_map(keyword).collect();
    if keywords.is_empty() { "a statement".to_owned() } else { join_with_and(keywords) }
}

/// Returns the names of the written or the read tables.
fn table_names(request: &ApprovalRequest, written: bool) -> BTreeSet<String> {
    let columns = request.columns.iter().filter(|column| column.written == written);
    let distinct: BTreeSet<_> = columns.map(|column| (&column.schema, &column.relation)).collect();
    let qualified = |(schema, table): (&String, &String)| match schema.as_str() {
        "public" => display_identifier(table),
        _ => format!("{}.{}", display_identifier(schema), display_identifier(table)),
    };
    distinct.into_iter().map(qualified).collect()
}

/// Returns the names of the objects that are changed by DDL or by foreign key actions.
fn changed_object_names(request: &ApprovalRequest) -> BTreeSet<String> {
    // An index may have no name yet.
    let named = request.objects.iter().filter(|name| !name.is_empty() && !name.ends_with('.'));
    named.map(|name| display_name(name)).collect()
}

/// Returns the clause for the rows that a row change affects beyond its estimate.
fn describe_cascaded_changes(request: &ApprovalRequest) -> String {
    let tables = changed_object_names(request);
    if tables.is_empty() {
        String::new()
    } else {
        format!(" and any related rows in {}", format_tables(&tables))
    }
}

fn format_tables(tables: &BTreeSet<String>) -> String {
    format_truncated_name_list(tables.iter().cloned().collect(), LISTED_NAMES_MAX)
}

/// Lists the first `count` of `names`, and counts the others.
#[must_use]
pub fn format_truncated_name_list(mut names: Vec<String>, count: usize) -> String {
    let more = names.len().saturating_sub(count);
    names.truncate(count);
    names.extend((more > 0).then(|| format!("{more} more")));
    join_with_and(names)
}

fn join_with_and(mut words: Vec<String>) -> String {
    let last = words.pop().unwrap_or_default();
    if words.is_empty() { last } else { format!("{} and {last}", words.join(", ")) }
}

fn row_or_rows(rows: u64) -> &'static str {
    if rows == 1 { "row" } else { "rows" }
}
