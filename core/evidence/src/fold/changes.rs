//! Builds the tables of account changes, configuration changes and denied commands.

use std::collections::HashMap;

use serde_json::Value;

use super::{TimedEvent, json_str_at, json_strings_at};
use crate::checks::EMERGENCY_ACCESS;
use crate::moment::Moment;
use crate::tables::{AccountChange, PeriodSettings, RefusedCommand, RuleChange};
use crate::text::{StringInterner, join_commas};

/// Returns the account and configuration changes in the period.
pub(super) fn change_rows(
    events: &[TimedEvent],
    settings: &PeriodSettings,
    names: &mut StringInterner,
) -> (Vec<AccountChange>, Vec<RuleChange>) {
    let mut groups: HashMap<String, String> = HashMap::new();
    let mut accounts = Vec::new();
    let mut rules = Vec::new();
    // The command that uses an approval of a change logs that use first, with the same time and actor.
    let mut approved: HashMap<(Moment, &str), String> = HashMap::new();

    for event in events {
        let kind = event.body.kind.as_str();
        let payload = event.payload();
        let id = json_str_at(&payload, "/id");
        let command = (event.at, event.body.actor.as_str());
        if kind == "approval_used" && json_str_at(&payload, "/key") == id {
            approved.insert(command, id.to_owned());
        }

        let change = parse_account_change(kind, &payload, &mut groups);
        if event.at < settings.period_start {
            continue;
        }

        let actor = names.intern(&event.body.actor);
        if let Some((subject, before, after)) = change {
            accounts.push(AccountChange {
                time: event.at,
                event_seq: event.body.event_seq,
                kind: names.intern(if is_emergency_access_grant(kind, &payload) {
                    EMERGENCY_ACCESS
                } else {
                    kind
                }),
                subject: names.intern(&subject),
                actor,
                before: before.into(),
                after: after.into(),
                approval_id: names.intern(approved.get(&command).map_or("", String::as_str)),
            });
        } else if let Some(summary) = describe_rule_change(kind, &payload) {
            rules.push(RuleChange {
                time: event.at,
                event_seq: event.body.event_seq,
                kind: names.intern(kind),
                actor,
                summary: summary.into(),
            });
        }
    }

    (accounts, rules)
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

/// Returns the changed account with its old and new value.
fn parse_account_change(
    kind: &str,
    payload: &Value,
    groups: &mut HashMap<String, String>,
) -> Option<(String, String, String)> {
    let id = json_str_at(payload, "/id").to_owned();
    let enabled = |is: bool| if is { "enabled" } else { "disabled" }.to_owned();
    let password = || {
        let number = payload.pointer("/number").and_then(Value::as_u64).unwrap_or_default();
        format!("password {number}")
    };
    let access = || {
        format!(
            "{} under request {}",
            json_str_at(payload, "/group"),
            json_str_at(payload, "/request")
        )
    };

    Some(match kind {
        "principal_added" => {
            let id = json_str_at(payload, "/principal/id").to_owned();
            let new = join_commas(json_strings_at(payload, "/principal/groups"));
            groups.insert(id.clone(), new.clone());
            (id, String::new(), new)
        }
        "principal_groups_set" => {
            let new = join_commas(json_strings_at(payload, "/groups"));
            let before = groups.insert(id.clone(), new.clone()).unwrap_or_default();
            (id, before, new)
        }
        "principal_disabled" => (id, enabled(true), enabled(false)),
        "principal_enabled" => (id, enabled(false), enabled(true)),
        "password_set" => (id, String::new(), password()),
        "password_removed" => (id, password(), String::new()),
        "access_granted" => (id, String::new(), access()),
        "access_revoked" => (id, access(), String::new()),
        _ => return None,
    })
}

/// Summarizes a configuration change. Returns `None` for other events.
fn describe_rule_change(kind: &str, payload: &Value) -> Option<String> {
    let column = |path: &str| {
        let part = |name: &str| json_str_at(payload, &format!("{path}/{name}")).to_owned();
        let database = json_str_at(payload, "/database");
        format!("{database} {}.{}.{}", part("schema"), part("relation"), part("column"))
    };
    let count = |path: &str| payload.pointer(path).and_then(Value::as_array).map_or(0, Vec::len);

    Some(match kind {
        "policies_applied" => {
            let files = payload.pointer("/files").and_then(Value::as_array);
            join_commas(files.into_iter().flatten().map(|file| json_str_at(file, "/name")))
        }
        "environment_set" => json_str_at(payload, "/environment/name").to_owned(),
        "database_set" => json_str_at(payload, "/database/name").to_owned(),
        "database_removed" => json_str_at(payload, "/name").to_owned(),
        "classification_detected" => {
            format!("{}: {} columns", json_str_at(payload, "/database"), count("/columns"))
        }
        "classification_overridden" => {
            let tag = json_str_at(payload, "/classification/tag");
            let tag = if tag.is_empty() { "harmless" } else { tag };
            format!("{} is {tag}", column("/classification/column"))
        }
        "deployment_started" => {
            format!("{}: {}", json_str_at(payload, "/id"), json_str_at(payload, "/summary"))
        }
        "deployment_ended" => {
            format!("{}: {}", json_str_at(payload, "/id"), json_str_at(payload, "/reason"))
        }
        "deployment_reported" => {
            let [schema, code, classified, roles] =
                ["schema", "code", "classified", "role_problems"]
                    .map(|part| join_commas(json_strings_at(payload, &format!("/report/{part}"))));
            format!(
                "{}: schema [{schema}], stored code [{code}], classified [{classified}], role problems [{roles}]",
                json_str_at(payload, "/id")
            )
        }
        "classification_reset" => column("/column"),
        _ => return None,
    })
}
