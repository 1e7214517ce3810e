//! `writ detections`: lists, tests and applies detection rules.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};
use writ_lake_client::detections::RunError;
use writ_lake_client::{LakeError, LakeReader};
use writ_model::detection::{DetectionRule, Finding, RuleFile};
use writ_model::text::pluralize;
use writ_model::{DurationMs, Timestamp};
use writ_proto::v1;

use crate::args::{DetectionsCommand, LakeAddress};
use crate::client;
use crate::commands::audit;
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::output::{
    OutputFormat, format_ago, format_time, now_micros, print_note, print_result,
    print_rows_wrapped, say,
};
use crate::settings::ClientSettings;

/// Runs a `writ detections` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: DetectionsCommand,
) -> Result<CommandOutcome> {
    match command {
        DetectionsCommand::List => list(settings.format, &fetch_rules(settings).await?),
        DetectionsCommand::Show { name } => {
            let RuleFile { name, text } = find_rule(settings, &name).await?;
            print_result(settings.format, text.trim_end(), &json!({ "name": name, "text": text }));
        }
        DetectionsCommand::Test { rule, since, lake } => {
            test(settings, &rule, since, &lake).await?
        }
        DetectionsCommand::Apply { directory } => apply(settings, &directory).await?,
        DetectionsCommand::Disable { name } => set_disabled(settings, &name, true).await?,
        DetectionsCommand::Enable { name } => set_disabled(settings, &name, false).await?,
    }
    Ok(CommandOutcome::Done)
}

async fn fetch_rules(settings: &ClientSettings) -> Result<v1::ListDetectionsReply> {
    let mut client = client::connect_monitoring(settings).await?;
    Ok(client.list_detections(v1::Empty {}).await?.into_inner())
}

fn unknown_rule_error(name: &str) -> Failure {
    Failure::other(format!(
        "there is no rule `{name}`; run `writ detections list` to see which exist"
    ))
}

async fn find_rule(settings: &ClientSettings, name: &str) -> Result<RuleFile> {
    let found = fetch_rules(settings).await?.detections.into_iter().find(|it| it.name == name);
    found
        .map(|it| RuleFile { name: it.name, text: it.text })
        .ok_or_else(|| unknown_rule_error(name))
}

fn parse_rule(file: &RuleFile) -> Result<DetectionRule> {
    DetectionRule::parse(file).map_err(|error| Failure::usage(error.to_string()))
}

fn read_rule_file(path: &Path) -> Result<RuleFile> {
    let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    Ok(RuleFile {
        name,
        text: std::fs::read_to_string(path).map_err(|error| file_error(path, error))?,
    })
}

fn list(format: OutputFormat, reply: &v1::ListDetectionsReply) {
    let rows: Vec<Value> = reply.detections.iter().map(detection_row).collect();

    let columns = [
        ("RULE", "name"),
        ("SEVERITY", "severity"),
        ("INTERVAL", "interval"),
        ("SOURCE", "source"),
        ("STATE", "state"),
    ];
    print_rows_wrapped(format, &columns, &rows, "no rules");

    if !reply.problem.is_empty() {
        print_note(&format!("warning: no rule runs, because {}", reply.problem));
    }
}

async fn submit(settings: &ClientSettings, request: v1::SetDetectionsRequest) -> Result<()> {
    let submitted = client::connect_monitoring(settings).await?.set_detections(request).await;
    client::finish_change(settings, submitted).await
}

/// Replaces all custom detection rules with the `.sql` files in `directory`, and prints the
/// changes. A detection rule is a query on the audit log that raises alerts. Built-in rules stay,
/// unless a file has the same name.
async fn apply(settings: &ClientSettings, directory: &Path) -> Result<()> {
    let files = read_rule_directory(directory)?;
    let old_rules = fetch_rules(settings).await?.detections;

    // Compare the files with the current rules, to tell the user what changes.
    let mut changes = BTreeMap::new();
    for file in &files {
        let old_rule = old_rules.iter().find(|rule| rule.name == file.name);
        let change = match old_rule {
            None => "added",
            Some(rule) if rule.is_built_in => "replaces the built-in rule",
            Some(rule) if rule.text != file.text => "changed",
            Some(_unchanged) => continue,
        };
        changes.insert(file.name.clone(), change);
    }

    // A rule without a file is removed, unless it is built in.
    for rule in &old_rules {
        let has_file = files.iter().any(|file| file.name == rule.name);
        if !has_file && !rule.is_built_in {
            changes.insert(rule.name.clone(), "removed");
        }
    }

    // An absent `disabled` keeps the current list of disabled rules.
    let added = Some(v1::DetectionFiles { files });
    submit(settings, v1::SetDetectionsRequest { added, disabled: None }).await?;

    let mut lines = Vec::new();
    for (name, change) in &changes {
        lines.push(format!("{name}: {change}"));
    }
    let text =
        if lines.is_empty() { "The rules are unchanged.".to_owned() } else { lines.join("\n") };
    print_result(settings.format, &text, &json!({ "changes": changes }));
    Ok(())
}

/// Reads the `.sql` files in `directory`, sorted by name. Fails if one is not a valid rule.
fn read_rule_directory(directory: &Path) -> Result<Vec<v1::DetectionFile>> {
    let unreadable = |error| file_error(directory, error);
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        if path.extension().is_some_and(|extension| extension == "sql") {
            let file = read_rule_file(&path)?;
            parse_rule(&file)?;
            files.push(v1::DetectionFile { name: file.name, text: file.text });
        }
    }

    files.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(files)
}

async fn set_disabled(settings: &ClientSettings, name: &str, is_disabled: bool) -> Result<()> {
    let rules = fetch_rules(settings).await?.detections;
    if rules.iter().all(|it| it.name != name) {
        return Err(unknown_rule_error(name));
    }
    let disabled =
        rules.into_iter().filter(|it| if it.name == name { is_disabled } else { it.is_disabled });
    let disabled = Some(v1::DetectionNames { names: disabled.map(|it| it.name).collect() });
    submit(settings, v1::SetDetectionsRequest { added: None, disabled }).await?;
    let text = format!("Rule {name} is {}.", if is_disabled { "disabled" } else { "enabled" });
    print_result(settings.format, &text, &json!({ "name": name, "disabled": is_disabled }));
    Ok(())
}

/// Runs a rule on the records of the last `since`, and prints the alerts that it would raise.
async fn test(
    settings: &ClientSettings,
    name_or_path: &str,
    since: DurationMs,
    lake: &LakeAddress,
) -> Result<()> {
    // An argument with an extension is a file. Any other is the name of an installed rule.
    let path = Path::new(name_or_path);
    let file = if path.extension().is_some() {
        read_rule_file(path)?
    } else {
        find_rule(settings, name_or_path).await?
    };
    let rule = parse_rule(&file)?;

    let client = audit::connect_and_warn_if_restricted(settings, lake).await?;
    let reader = LakeReader::new(client);
    let (first, last) = find_record_range(&reader, since).await?;

    let history_start = match rule.history {
        Some(period) => reader
            .find_history_start(first, period, 0)
            .await
            .map_err(|LakeError(error)| Failure::other(error))?,
        None => first,
    };

    let started = std::time::Instant::now();
    let result =
        reader.run_rule(&rule, &(first..=last), history_start, Timestamp(now_micros())).await;
    let findings = result.map_err(|error| {
        let has_too_many_rows = matches!(error, RunError::TooManyRows);
        let hint = if has_too_many_rows { ", or choose a shorter --since" } else { "" };
        Failure::other(format!("the rule {} failed: {error}{hint}", rule.name))
    })?;

    let columns = [("LAST SEEN", "last_seen_at"), ("TIMES", "count"), ("WHAT HAPPENED", "summary")];
    let rows: Vec<Value> = findings.iter().map(finding_to_json).collect();
    print_rows_wrapped(settings.format, &columns, &rows, "no findings");

    if settings.format == OutputFormat::Table {
        let alerts = pluralize(rows.len() as u64, "alert");
        let records = pluralize(last - first + 1, "record");
        let elapsed = started.elapsed().as_secs_f64();
        say!("{} would raise {alerts} for {records}. It took {elapsed:.1} s.", rule.name);
    }

    Ok(())
}

/// Returns the lake indexes of the first and the last record that arrived in the last `since`.
async fn find_record_range(reader: &LakeReader, since: DurationMs) -> Result<(u64, u64)> {
    let seconds = since.0 / 1_000;
    let in_period =
        format!("FROM records WHERE received_at > now() - INTERVAL '{seconds} seconds'");
    let first_query = format!("SELECT min(lake_index) {in_period}");
    let last_query = format!("SELECT max(lake_index) {in_period}");

    let failed = |LakeError(error)| Failure::other(error);
    let first = reader.query_number(&first_query).await.map_err(failed)?;
    let last = reader.query_number(&last_query).await.map_err(failed)?;
    first.zip(last).ok_or_else(|| {
        Failure::other("there are no records in that period; choose a longer --since")
    })
}

fn finding_to_json(finding: &Finding) -> Value {
    let mut value = json!(finding);
    value["last_seen_at"] = json!(format_time(finding.at.0));
    value
}

/// Describes a rule and the state of its last run.
fn detection_row(detection: &v1::Detection) -> Value {
    // A rule that does not parse is listed without its title, severity and interval.
    let file = RuleFile { name: detection.name.clone(), text: detection.text.clone() };
    let rule = DetectionRule::parse(&file).ok();

    let source = if detection.is_built_in { "built-in" } else { "added" };
    let state = if detection.is_disabled {
        "disabled".to_owned()
    } else if !detection.problem.is_empty() {
        format!("failing: {}", detection.problem)
    } else if detection.checked_at_micros == 0 {
        "not run yet".to_owned()
    } else {
        let ago = format_ago(detection.checked_at_micros, now_micros());
        format!("checked {ago}")
    };

    json!({
        "name": detection.name,
        "title": rule.as_ref().map(|rule| &rule.title),
        "severity": rule.as_ref().map(|rule| rule.severity),
        "interval": rule.as_ref().map(|rule| rule.interval.describe()),
        "source": source,
        "state": state,
        "disabled": detection.is_disabled,
        "problem": detection.problem,
        "checked_at": format_time(detection.checked_at_micros),
    })
}
