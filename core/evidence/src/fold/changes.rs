//! Builds the tables of account changes, configuration changes and denied commands.

use std::collections::HashMap;

use serde_json::Value;

use super::{TimedEvent, json_str_at, json_strings_at};
use crate::checks::EMERGENCY_ACCESS;
use crate::moment::Moment;
use crate::tables::{AccountChange, CryptoModules, PeriodSettings, RefusedCommand, RuleChange};
use crate::text::{StringInterner, join_commas};

/// Replays the control plane's `events`, and returns the rows for the changes in the audit period:
/// first those to accounts, then those to the configuration.
pub(super) fn change_rows(
    events: &[TimedEvent],
    settings: &PeriodSettings,
    names: &mut StringInterner,
) -> (Vec<AccountChange>, Vec<RuleChange>) {
    let mut groups_by_account: HashMap<String, String> = HashMap::new();
    let mut approval_by_command: HashMap<(Moment, &str), String> = HashMap::new();
    let mut account_changes = Vec::new();
    let mut rule_changes = Vec::new();

    for event in events {
        let kind = event.body.kind.as_str();
        let payload = event.payload();

        // A change's event does not name its approval. But one command logs both the use of the
        // approval and then the change, with the same time and actor, so those link the two.
        let command = (event.at, event.body.actor.as_str());
        if let Some(approval_id) = approval_used_for_change(kind, &payload) {
            approval_by_command.insert(command, approval_id.to_owned());
        }

        // Events before the period are parsed too, because they set the accounts' earlier groups.
        let account_change = parse_account_change(event, &payload, &mut groups_by_account);
        if event.at < settings.period_start {
            continue;
        }

        if let Some(change) = account_change {
            let approval_id = approval_by_command.get(&command).map_or("", String::as_str);
            account_changes.push(account_change_row(event, &payload, change, approval_id, names));
        } else if let Some(summary) = describe_rule_change(kind, &payload) {
            rule_changes.push(RuleChange {
                time: event.at,
                event_seq: event.body.event_seq,
                kind: names.intern(kind),
                actor: names.intern(&event.body.actor),
                summary: summary.into(),
            });
        }
    }

    (account_changes, rule_changes)
}

/// Returns the approval's id if an event is the use of an approval for a change. The key of such a
/// use is the approval's own id.
fn approval_used_for_change<'p>(kind: &str, payload: &'p Value) -> Option<&'p str> {
    let id = json_str_at(payload, "/id");
    (kind == "approval_used" && json_str_at(payload, "/key") == id).then_some(id)
}

/// Builds the row for an event that changed the account `subject` from `before` to `after`.
fn account_change_row(
    event: &TimedEvent,
    payload: &Value,
    (subject, before, after): (String, String, String),
    approval_id: &str,
    names: &mut StringInterner,
) -> AccountChange {
    let kind = event.body.kind.as_str();
    let is_emergency = is_emergency_access_grant(kind, payload);
    let listed_kind = if is_emergency { EMERGENCY_ACCESS } else { kind };
    AccountChange {
        time: event.at,
        event_seq: event.body.event_seq,
        kind: names.intern(listed_kind),
        subject: names.intern(&subject),
        actor: names.intern(&event.body.actor),
        before: before.into(),
        after: after.into(),
        approval_id: names.intern(approval_id),
    }
}

/// Returns the last report of the cryptographic modules before the period, and each one in it.
pub(super) fn crypto_module_rows(
    events: &[TimedEvent],
    settings: &PeriodSettings,
) -> Vec<CryptoModules> {
    let mut rows = Vec::new();
    for event in events.iter().filter(|event| event.body.kind == "crypto_modules_changed") {
        if event.at < settings.period_start {
            rows.clear();
        }

        let payload = event.payload();
        let listed = payload.get("modules").and_then(Value::as_array).into_iter().flatten();
        let modules: Vec<&str> = listed.filter_map(Value::as_str).collect();
        rows.push(CryptoModules {
            time: event.at,
            event_seq: event.body.event_seq,
            modules: modules.join(",").as_str().into(),
        });
    }
    rows
}

/// Returns the commands denied in the period.
pub(super) fn refused_command_rows(
    events: &[TimedEvent],
    settings: &PeriodSettings,
    names: &mut StringInterner,
) -> Vec<RefusedCommand> {
    let is_one = |event: &&TimedEvent| {
        event.at >= settings.period_start && event.body.kind == "command_refused"
    };
    let row = |event: &TimedEvent| {
        let payload = event.payload();
        RefusedCommand {
            time: event.at,
            event_seq: event.body.event_seq,
            actor: names.intern(&event.body.actor),
            command: names.intern(json_str_at(&payload, "/command")),
            reason: json_str_at(&payload, "/reason").into(),
            unnamed: payload.pointer("/unnamed").and_then(Value::as_u64).unwrap_or(0),
        }
    };
    events.iter().filter(is_one).map(row).collect()
}

fn is_emergency_access_grant(kind: &str, payload: &Value) -> bool {
    kind == "access_granted" && payload.pointer("/emergency") == Some(&true.into())
}

/// Returns the account that an event changes, with the old and the new value. Returns `None` for
/// other events. Updates `groups_by_account`, because an event has only the new groups.
fn parse_account_change(
    event: &TimedEvent,
    payload: &Value,
    groups_by_account: &mut HashMap<String, String>,
) -> Option<(String, String, String)> {
    let kind = event.body.kind.as_str();
    let id_path = match kind {
        "principal_added" => "/principal/id",
        "invitation_issued" => "/principal",
        _ => "/id",
    };
    let account = json_str_at(payload, id_path).to_owned();

    // An empty string stands for a value that does not exist before or after the change.
    let (before, after) = match kind {
        "principal_added" => {
            let groups = join_commas(json_strings_at(payload, "/principal/groups"));
            groups_by_account.insert(account.clone(), groups.clone());
            (String::new(), groups)
        }
        "principal_groups_set" => {
            let groups = join_commas(json_strings_at(payload, "/groups"));
            let old_groups = groups_by_account.insert(account.clone(), groups.clone());
            (old_groups.unwrap_or_default(), groups)
        }
        "principal_disabled" => ("enabled".to_owned(), "disabled".to_owned()),
        "principal_enabled" => ("disabled".to_owned(), "enabled".to_owned()),
        "password_set" => (String::new(), describe_password(payload)),
        "password_removed" => (describe_password(payload), String::new()),
        "access_granted" => (String::new(), describe_access(payload)),
        "access_revoked" => (describe_access(payload), String::new()),
        // A key from such an invitation needs no confirmation.
        "login_key_confirmed" | "invitation_issued" if event.body.actor == "system" => {
            (String::new(), "on a control plane machine".to_owned())
        }
        _ => return None,
    };
    Some((account, before, after))
}

/// Identifies the password that an event sets or removes.
fn describe_password(payload: &Value) -> String {
    let number = payload.pointer("/number").and_then(Value::as_u64).unwrap_or_default();
    format!("password {number}")
}

/// Identifies the temporary access that an event grants or revokes.
fn describe_access(payload: &Value) -> String {
    let group = json_str_at(payload, "/group");
    let request = json_str_at(payload, "/request");
    format!("{group} under request {request}")
}

/// Summarizes a configuration change. Returns `None` for other events.
fn describe_rule_change(kind: &str, payload: &Value) -> Option<String> {
    let field = |path: &str| json_str_at(payload, path);

    let summary = match kind {
        "policies_applied" => {
            let files = payload.pointer("/files").and_then(Value::as_array);
            let file_names = files.into_iter().flatten().map(|file| json_str_at(file, "/name"));
            join_commas(file_names)
        }
        "environment_set" => field("/environment/name").to_owned(),
        "database_set" => field("/database/name").to_owned(),
        "database_removed" => field("/name").to_owned(),

        "classification_detected" => {
            let columns = payload.pointer("/columns").and_then(Value::as_array);
            format!("{}: {} columns", field("/database"), columns.map_or(0, Vec::len))
        }
        "classification_overridden" => {
            let column = describe_column(payload, "/classification/column");
            // An override without a tag marks the column as harmless.
            match field("/classification/tag") {
                "" => format!("{column} is harmless"),
                tag => format!("{column} is {tag}"),
            }
        }
        "flows_declared_harmless" => {
            let flows = payload.pointer("/flows").and_then(Value::as_array);
            let count = flows.map_or(0, Vec::len);
            format!("{}, {count} in all", describe_column(payload, "/flows/0/target"))
        }
        "classification_reset" => describe_column(payload, "/column"),

        "trust_added" | "trust_removed" => {
            let setting = if kind == "trust_added" { "/trust" } else { "/removal" };
            let [kind, name, provider] =
                ["kind", "name", "provider"].map(|it| field(&format!("{setting}/{it}")));
            format!("{kind} {name}{provider}")
        }
        "two_administrator_rule_set" => {
            match payload.pointer("/enabled").and_then(Value::as_bool) {
                Some(true) => "on".to_owned(),
                Some(false) => "off".to_owned(),
                None => String::new(),
            }
        }
        "two_administrator_options_set" => {
            format!(
                "open groups [{}]",
                join_commas(json_strings_at(payload, "/options/open_groups"))
            )
        }

        "deployment_started" => format!("{}: {}", field("/id"), field("/summary")),
        "deployment_ended" => format!("{}: {}", field("/id"), field("/reason")),
        "deployment_reported" => describe_deployment_report(payload),
        _ => return None,
    };
    Some(summary)
}

/// Returns the database of an event and the qualified name of its column at `path`.
fn describe_column(payload: &Value, path: &str) -> String {
    let database = json_str_at(payload, "/database");
    let schema = json_str_at(payload, &format!("{path}/schema"));
    let relation = json_str_at(payload, &format!("{path}/relation"));
    let column = json_str_at(payload, &format!("{path}/column"));
    format!("{database} {schema}.{relation}.{column}")
}

/// Summarizes a `deployment_reported` event.
fn describe_deployment_report(payload: &Value) -> String {
    let id = json_str_at(payload, "/id");
    let schema = join_commas(json_strings_at(payload, "/report/schema"));
    let code = join_commas(json_strings_at(payload, "/report/code"));
    let classified = join_commas(json_strings_at(payload, "/report/classified"));
    let roles = join_commas(json_strings_at(payload, "/report/role_problems"));
    format!(
        "{id}: schema [{schema}], stored code [{code}], classified [{classified}], \
         role problems [{roles}]"
    )
}
