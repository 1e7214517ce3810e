//! `writ audit disclosed`, `exposure` and `index`: the searches in the disclosure index, and its settings.

use serde_json::{Value, json};
use writ_audit::questions::period_condition;
use writ_lake_client::disclosures::{
    DisclosingStatement, SearchRange, StatementList, describe_coverage, describe_possible,
};
use writ_lake_client::{LakeError, LakeReader};
use writ_model::text::{format_thousands, pluralize};
use writ_proto::v1;

use crate::args::{DisclosedArgs, DisclosureIndexArgs, ExposureArgs, SearchArgs};
use crate::client;
use crate::commands::audit;
use crate::commands::auth::read_secret_from_stdin;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{OutputFormat, format_time, print_json, print_result, print_rows_wrapped, say};
use crate::settings::ClientSettings;

/// A search that the control plane has recorded.
struct StartedSearch {
    reply: v1::DisclosureSearchReply,
    lake: LakeReader,
    range: SearchRange,
}

impl StartedSearch {
    async fn start(
        settings: &ClientSettings,
        request: v1::DisclosureSearchRequest,
        since: Option<&str>,
        args: &SearchArgs,
    ) -> Result<Self> {
        let period = period_condition(since, args.until.as_deref());
        let period = period.map_err(|error| Failure::usage(error.to_string()))?;
        let request = v1::DisclosureSearchRequest {
            reason: args.reason.clone().unwrap_or_default(),
            ..request
        };
        let mut client = client::connect_monitoring(settings).await?;
        let reply = client.start_disclosure_search(request).await?.into_inner();
        let lake =
            LakeReader::new(audit::connect_and_warn_if_restricted(settings, &args.lake).await?);
        Ok(Self { reply, lake, range: SearchRange { period, limit: args.limit.into() } })
    }

    fn describe_coverage(&self) -> String {
        let v1::DisclosureSettings { tags, services } =
            self.reply.settings.clone().unwrap_or_default();
        describe_coverage(&tags, &services)
    }
}

fn lake_failure(LakeError(error): LakeError) -> Failure {
    Failure::other(error)
}

/// Runs `writ audit disclosed`, which finds the SQL statements whose results contained the given
/// sensitive values. The lake (the audit log's server) indexes such values by their digests.
///
/// The report separates the statements that certainly returned a value from those that may have.
pub(crate) async fn find_disclosed(
    settings: &ClientSettings,
    args: DisclosedArgs,
) -> Result<CommandOutcome> {
    // The argument `-` stands for a value on standard input.
    let mut values = Vec::new();
    for argument in args.value {
        let value = if argument == "-" { read_secret_from_stdin("value")? } else { argument };
        values.push(value);
    }

    // The control plane records the search itself. It also computes the digests of the values,
    // separately for each environment.
    let request = v1::DisclosureSearchRequest { values, ..Default::default() };
    let since = args.since.as_deref();
    let search = StartedSearch::start(settings, request, since, &args.search).await?;
    let mut digests = std::collections::BTreeMap::new();
    for entry in &search.reply.environments {
        digests.insert(entry.environment.clone(), entry.digests.clone());
    }

    // The lake is searched by digest, so it never receives the values.
    let result = search.lake.find_disclosed(&digests, &args.tag, &search.range).await;
    let mut report = result.map_err(lake_failure)?;
    report.caveats.push(search.describe_coverage());

    if settings.format == OutputFormat::Json {
        print_json(&json!(report));
        return Ok(CommandOutcome::Done);
    }

    let certain_count = pluralize(report.certain.total, "statement");
    say!("Certain: {certain_count} returned this data");
    print_statements(&report.certain, &[]);

    let possible_count = pluralize(report.possible.total, "statement");
    say!("\nPossible: {possible_count} may have returned any row");
    print_statements(&report.possible, &[("BECAUSE", "possible")]);

    say!("\n{}", report.caveats.join("\n"));
    Ok(CommandOutcome::Done)
}

/// Runs `writ audit exposure`, which reports how many sensitive values a principal (a user or a
/// service) saw unmasked. It queries an index in the lake (the audit log's server), which covers
/// the columns with selected tags, such as `pii.email`.
pub(crate) async fn find_exposure(
    settings: &ClientSettings,
    args: ExposureArgs,
) -> Result<CommandOutcome> {
    // The control plane records the search before the lake is queried.
    let principal = with_default_kind(&args.principal, "user");
    let request =
        v1::DisclosureSearchRequest { principal: principal.clone(), ..Default::default() };
    let search = StartedSearch::start(settings, request, Some(&args.since), &args.search).await?;

    let result = search.lake.find_exposure(&principal, &search.range).await;
    let mut report = result.map_err(lake_failure)?;
    report.caveats.push(search.describe_coverage());

    if settings.format == OutputFormat::Json {
        print_json(&json!(report));
        return Ok(CommandOutcome::Done);
    }

    // The first table has the totals for each tag. Some statements may have returned any row, so
    // they are counted separately.
    let mut rows = Vec::new();
    for exposure in &report.tags {
        let possibly_all_rows = match exposure.possible_statements {
            0 => "no".to_owned(),
            count => format!("yes, in {}", pluralize(count, "statement")),
        };
        rows.push(json!({
            "environment": exposure.environment,
            "tag": exposure.tag,
            "people": format_thousands(exposure.distinct_values),
            "statements": format_thousands(exposure.statements),
            "all": possibly_all_rows,
        }));
    }
    let columns = [
        ("ENVIRONMENT", "environment"),
        ("TAG", "tag"),
        ("PEOPLE", "people"),
        ("STATEMENTS", "statements"),
        ("POSSIBLY ALL ROWS", "all"),
    ];
    let empty_text =
        format!("The index has no value that {principal} saw unmasked in this period.");
    print_rows_wrapped(OutputFormat::Table, &columns, &rows, &empty_text);

    // The second table lists the statements behind those totals.
    if !report.tags.is_empty() {
        say!("PEOPLE is the number of different values.\n");
        let extra_columns = [("VALUES", "values"), ("POSSIBLY ALL", "possible")];
        print_statements(&report.statements, &extra_columns);
    }

    say!("\n{}", report.caveats.join("\n"));
    Ok(CommandOutcome::Done)
}

fn with_default_kind(name: &str, kind: &str) -> String {
    if name.contains(':') { name.to_owned() } else { format!("{kind}:{name}") }
}

/// Prints a list with the columns that every list has, and with `more`.
fn print_statements(list: &StatementList, more: &[(&str, &str)]) {
    if list.statements.is_empty() {
        return;
    }

    let mut columns = vec![("TIME", "time"), ("WHO", "who"), ("DATA", "data")];
    columns.extend_from_slice(more);
    columns.push(("ACCESS", "access"));
    if list.statements.iter().any(|statement| !statement.why.is_empty()) {
        columns.push(("WHY", "why"));
    }
    columns.push(("RECORD", "record"));

    let rows: Vec<Value> = list.statements.iter().map(disclosing_statement_row).collect();
    print_rows_wrapped(OutputFormat::Table, &columns, &rows, "");

    if list.total > rows.len() as u64 {
        say!(
            "These are the newest {} of {}. To see more, raise --limit.",
            rows.len(),
            format_thousands(list.total)
        );
    }
}

/// Runs `writ audit index`, which edits and prints the tags and services that the disclosure index
/// covers.
pub(crate) async fn configure_index(
    settings: &ClientSettings,
    args: DisclosureIndexArgs,
) -> Result<CommandOutcome> {
    let mut client = client::connect_monitoring(settings).await?;
    let current = client.show_disclosure_index(v1::Empty {}).await?.into_inner();

    // The user may name a service without its kind.
    let service_id = |name: &String| with_default_kind(name, "service");
    let added_services: Vec<_> = args.add_service.iter().map(service_id).collect();
    let removed_services: Vec<_> = args.remove_service.iter().map(service_id).collect();

    let edited = v1::DisclosureSettings {
        tags: edit_list(&current.tags, &args.add_tag, &args.remove_tag)?,
        services: edit_list(&current.services, &added_services, &removed_services)?,
    };

    // Without a change, the command only prints the settings.
    if edited != current {
        let response = client.set_disclosure_index(edited.clone()).await;
        client::finish_change(settings, response).await?;
    }

    let text = describe_coverage(&edited.tags, &edited.services);
    let value = json!({ "tags": edited.tags, "services": edited.services });
    print_result(settings.format, &text, &value);
    Ok(CommandOutcome::Done)
}

fn edit_list(list: &[String], added: &[String], removed: &[String]) -> Result<Vec<String>> {
    if let Some(name) = removed.iter().find(|it| !list.contains(it)) {
        return Err(Failure::usage(format!(
            "{name} is not selected; run `writ audit index` to see what is"
        )));
    }
    let mut all: Vec<String> =
        list.iter().filter(|it| !removed.contains(it)).chain(added).cloned().collect();
    all.sort();
    all.dedup();
    Ok(all)
}

/// Converts a statement to a row of a printed list.
fn disclosing_statement_row(statement: &DisclosingStatement) -> Value {
    let DisclosingStatement { principal, on_behalf_of, environment, database, .. } = statement;
    let behalf =
        if on_behalf_of.is_empty() { String::new() } else { format!(" for {on_behalf_of}") };
    let possible: Vec<_> =
        statement.possible.iter().map(|reason| describe_possible(reason)).collect();

    json!({
        "time": format_time(statement.time_micros),
        "who": format!("{principal}{behalf}"),
        "data": format!("{environment}/{database}: {}", statement.columns.join(", ")),
        "values": statement.value_count,
        "possible": possible.join(", "),
        "access": statement.access.join(", "),
        "why": statement.why.join("; "),
        "record": statement.lake_index,
    })
}
