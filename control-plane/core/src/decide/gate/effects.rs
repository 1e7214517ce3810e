//! Describes events to an approver, with the old and the new state of each object.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::{Value, json};
use writ_model::config::{ColumnClassification, Database, Environment};
use writ_model::disclosure::DisclosureSettings;
use writ_model::flow::{ColumnFlow, describe_flows};
use writ_model::mask::is_safe_view_tag;
use writ_model::text::pluralize;
use writ_model::{ColumnRef, DatabaseKey, GroupName, PrincipalId, Tag, Timestamp};

use super::classes::{count_protective_tags, find_column_override, needs_second_admin};
use crate::event::Event;
use crate::state::ControlState;
use crate::types::federation::trust::{Trust, TrustRemoval};
use crate::types::gate::ChangedValue;
use crate::types::hash::EventHash;
use crate::types::monitoring::rules::DetectionSettings;
use crate::types::reviews::ReviewSettings;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// The change of one object. An approval is bound to all of it.
#[derive(Debug, Serialize)]
pub(super) struct Effect {
    /// A phrase that completes "wants to". It has names only, because notifications contain it.
    pub(super) action: String,
    object: String,
    old: Value,
    new: Value,
}

impl Effect {
    /// Returns the effect that adds, changes or removes an object. `None` stands for no object.
    fn from_object_change<T: Serialize>(object: String, old: Option<T>, new: Option<T>) -> Self {
        let verb = match (&old, &new) {
            (None, _) => "add",
            (_, None) => "remove",
            _ => "change",
        };
        let [old, new] = [old, new].map(|it| json!(it));
        Self { action: format!("{verb} the {object}"), object, old, new }
    }

    /// Returns an effect that its phrase describes in full. `basis` is the state that it depends on.
    fn from_description(action: String, basis: impl Serialize) -> Self {
        Self { action, object: String::new(), old: json!(basis), new: json!(basis) }
    }

    /// Returns the settings that differ.
    fn changed_values(&self, object: &str) -> Vec<ChangedValue> {
        let [old, new] = [&self.old, &self.new].map(|it| flatten_settings("", it));
        let settings: BTreeSet<_> = old.keys().chain(new.keys()).collect();
        let value = |setting: &String| {
            let [old, new] = [&old, &new].map(|it| it.get(setting).cloned().unwrap_or_default());
            (old != new).then(|| ChangedValue {
                object: object.to_owned(),
                setting: setting.clone(),
                old,
                new,
            })
        };
        settings.into_iter().filter_map(value).collect()
    }
}

/// Returns the changed settings of all effects. Each further step on an object gets a heading of its own.
pub(super) fn all_changed_values(effects: &[Effect]) -> Vec<ChangedValue> {
    let mut steps = BTreeMap::new();
    let of_effect = |it: &Effect| match steps
        .entry(it.object.clone())
        .and_modify(|step| *step += 1)
        .or_insert(1)
    {
        1 => it.changed_values(&it.object),
        step => it.changed_values(&format!("{}, step {step}", it.object)),
    };
    effects.iter().flat_map(of_effect).collect()
}

/// Quotes a text unless it is one plain word, so that it cannot imitate another value or line.
fn quote_if_needed(text: &str) -> String {
    let is_plain =
        !text.is_empty() && text.bytes().all(|it| it.is_ascii_graphic() && !b"\",".contains(&it));
    if is_plain { text.to_owned() } else { format!("{text:?}") }
}

fn format_value(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => quote_if_needed(text),
        Value::Array(items) => items.iter().map(format_value).collect::<Vec<_>>().join(", "),
        Value::Object(fields) => {
            let fields: Vec<_> = fields
                .iter()
                .map(|(name, it)| format!("{}: {}", quote_if_needed(name), format_value(it)))
                .collect();
            format!("{{{}}}", fields.join(", "))
        }
        Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}

/// Returns the text of each setting in `value`, by its path.
fn flatten_settings(path: &str, value: &Value) -> BTreeMap<String, String> {
    let digest = |text: &str| String::from(EventHash::digest(text.as_bytes()));
    let text = match (value, path) {
        (Value::Object(fields), _) => {
            let dot = if path.is_empty() { "" } else { "." };
            return fields
                .iter()
                .flat_map(|(name, it)| {
                    flatten_settings(&format!("{path}{dot}{}", quote_if_needed(name)), it)
                })
                .collect();
        }
        (Value::String(text), "sealed_target" | "sealed_client_secret") => {
            format!("encrypted, with the fingerprint {:.8}", digest(text))
        }
        (Value::String(text), "issuer.ca_pem" | "logins.certificates.ca_pem") => {
            format!("the file with SHA-256 {}", digest(text))
        }
        _ => format_value(value),
    };

    [(path.trim_start_matches("sealed_").to_owned(), text)].into()
}

/// Describes what `event` changes, for the second administrator who must approve a configuration
/// change. Returns `None` if the event only accompanies another one.
///
/// The approval is bound to the state that the effect depends on. `from_description` takes that
/// state as its second argument, and `from_object_change` takes the object's old and new values.
pub(super) fn event_effect(state: &ControlState, at: Timestamp, event: &Event) -> Option<Effect> {
    let channel_effect = |name, new| {
        let old = state.channel(name).ok().map(|entry| &entry.channel);
        Effect::from_object_change(format!("channel {name}"), old, new)
    };

    let effect = match event {
        Event::PoliciesApplied { files } => {
            Effect::from_description("change the policy".to_owned(), (&state.policies, files))
        }

        // These events change principals.
        Event::PrincipalAdded { principal } => effect_of_adding_principal(principal),
        Event::PrincipalGroupsSet { id, groups } => effect_of_setting_groups(state, at, id, groups),
        Event::PrincipalEnabled { id } => effect_of_enabling_principal(state, at, id),
        Event::PrincipalDisabled { id } => Effect::from_description(format!("disable {id}"), ()),

        // These events change databases and environments.
        Event::ClassificationOverridden { database, classification } => {
            classification_effect(state, database, &classification.column, Some(classification))
        }
        Event::ClassificationReset { database, column } => {
            classification_effect(state, database, column, None)
        }
        Event::FlowsDeclaredHarmless { database, flows, reason } => {
            effect_of_declaring_harmless(database, flows, reason)
        }
        Event::DatabaseSet { database, .. } => effect_of_setting_database(state, database),
        Event::DatabaseRemoved { name } => {
            let old = state.databases.get(name);
            let effect = Effect::from_object_change(format!("database {name}"), old, None);
            let tags = pluralize(count_protective_tags(state, name) as u64, "manual tag");
            Effect { action: format!("remove the database {name} with {tags}"), ..effect }
        }
        Event::EnvironmentSet { environment } => effect_of_setting_environment(state, environment),

        // These events change single sign-on, notification channels and nodes.
        Event::TrustAdded { trust } => effect_of_adding_trust(state, trust),
        Event::TrustRemoved { removal } => effect_of_removing_trust(state, removal),
        Event::ChannelSet { channel: new } => channel_effect(&new.name, Some(new)),
        Event::ChannelRemoved { name } => channel_effect(name, None),
        Event::NodeRemoved { name, .. } => {
            let key = state.nodes.get(name).map(|node| node.key);
            Effect::from_description(format!("remove the node {name}"), key)
        }
        Event::EdgeResumed { name } => effect_of_resuming_edge(state, name),
        Event::ApprovalRevoked { id, .. } => Effect::from_description(format!("revoke {id}"), ()),

        // These events change the controls over administrators, and monitoring.
        Event::TwoAdministratorRuleSet { enabled: false, .. } => {
            Effect::from_description("turn off the two-administrator rule".to_owned(), ())
        }
        Event::TwoAdministratorOptionsSet { options } => Effect::from_object_change(
            "options of the two-administrator rule".to_owned(),
            Some(&state.rule_options),
            Some(options),
        ),
        Event::DisclosureIndexSet { settings: new } => effect_of_setting_index(state, new),
        Event::ReviewSettingsSet { settings } => effect_of_setting_reviews(state, settings),
        Event::DetectionRulesSet { settings } => effect_of_setting_detections(state, settings),

        // Any other event is shown only if it needs a second administrator. The change of an
        // account is left out, because it accompanies a change of groups or trust.
        Event::ExternalAccountSet { .. } => return None,
        _ if !needs_second_admin(state, event) => return None,
        _ => effect_of_other_event(state, at, event),
    };
    Some(effect)
}

/// Returns the effect that adds `principal` with its groups.
fn effect_of_adding_principal(principal: &writ_model::Principal) -> Effect {
    let id = &principal.id;
    let action = match format_groups(&principal.groups) {
        Some(group_names) => format!("add {id} to {group_names}"),
        None => format!("add {id}"),
    };
    let new = json!({
        "name": principal.display_name,
        "groups": principal.groups,
        "on_behalf_of": principal.on_behalf_of,
        "disabled": principal.disabled.then_some(true)
    });
    Effect { action, object: id.to_string(), old: Value::Null, new }
}

fn effect_of_other_event(state: &ControlState, at: Timestamp, event: &Event) -> Effect {
    match describe_new_secret(state, at, event) {
        Some(action) => Effect::from_description(action, ()),
        None => Effect::from_object_change(format!("event {}", event.kind()), None, Some(event)),
    }
}

fn effect_of_setting_reviews(state: &ControlState, new: &ReviewSettings) -> Effect {
    let value = |ReviewSettings { interval, due_after, reviewers }: &ReviewSettings| {
        let every = interval.map_or_else(|| "never".to_owned(), |it| it.describe());
        Some(json!({ "every": every, "due_after": due_after.describe(), "reviewers": reviewers }))
    };
    let old = value(&state.log.reviews.settings);
    Effect::from_object_change("settings of access reviews".to_owned(), old, value(new))
}

fn effect_of_setting_index(state: &ControlState, new: &DisclosureSettings) -> Effect {
    let old = &*state.log.monitoring.disclosure_index;
    Effect::from_object_change("disclosure index".to_owned(), Some(old), Some(new))
}

fn effect_of_setting_detections(state: &ControlState, new: &DetectionSettings) -> Effect {
    let by_name = |DetectionSettings { files, disabled }: &DetectionSettings| {
        let texts: BTreeMap<_, _> = files.iter().map(|it| (&it.name, &it.text)).collect();
        Some(json!({ "rule": texts, "disabled": disabled }))
    };
    Effect::from_object_change(
        "detection rules".to_owned(),
        by_name(&state.log.monitoring.detections),
        by_name(new),
    )
}

/// Describes the secret that `event` issues, or returns `None` if it issues none. The description
/// omits the secret's value, which differs when the author collects it after the approval.
fn describe_new_secret(state: &ControlState, at: Timestamp, event: &Event) -> Option<String> {
    // The lifetime is rounded up to whole days, because it starts again on collection.
    let validity = |end: Timestamp| {
        let days = end.since(at).0.div_ceil(DAY_MS).max(1);
        format!("valid for up to {}", pluralize(days, "day"))
    };

    let description = match event {
        Event::TokenIssued { token } => {
            let owner = describe_principal(state, &token.principal);
            let audience = &token.audience;
            format!("issue a token of {owner} for {audience}, {}", validity(token.expires_at))
        }
        Event::PasswordSet { id, environments, .. } => {
            let owner = describe_principal(state, id);
            let names: Vec<&str> = environments.iter().map(|name| name.as_str()).collect();
            format!("set a password for {owner} in {}", names.join(" and "))
        }
        Event::InvitationIssued { principal, expires_at, .. } => {
            let invitee = describe_principal(state, principal);
            let has_account = state.has_ever_logged_in(principal);
            let remark = if has_account { ", who already has an account" } else { "" };
            format!("get an invitation for {invitee}{remark}, {}", validity(*expires_at))
        }
        Event::JoinTokenIssued { kind, environment, replaces, expires_at, hash: _ } => {
            let node = match replaces {
                Some(replaced) => format!("a replacement for {replaced}"),
                None => format!("a new {}", kind.as_str()),
            };
            let in_environment = match environment {
                Some(name) => format!(" in {name}"),
                None => String::new(),
            };
            format!("get a join token for {node}{in_environment}, {}", validity(*expires_at))
        }
        _ => return None,
    };
    Some(description)
}

fn format_groups<'g>(groups: impl IntoIterator<Item = &'g GroupName>) -> Option<String> {
    groups.into_iter().map(ToString::to_string).reduce(|all, one| format!("{all} and {one}"))
}

/// Names a principal with its groups.
fn describe_principal(state: &ControlState, id: &PrincipalId) -> String {
    format_groups(&state.groups_of(id))
        .map_or_else(|| id.to_string(), |it| format!("{id} (in {it})"))
}

/// Returns a remark about the other people who would gain what `id` gains, or an empty text.
fn credential_holders_note(state: &ControlState, at: Timestamp, id: &PrincipalId) -> String {
    let all = state.describe_credential_holders(id, at);
    if all.is_empty() { String::new() } else { format!(" ({})", all.join("; ")) }
}

fn effect_of_setting_groups(
    state: &ControlState,
    at: Timestamp,
    id: &PrincipalId,
    new: &BTreeSet<GroupName>,
) -> Effect {
    let old = state.groups_of(id);
    let joins = format_groups(new.difference(&old)).map(|it| format!("add {id} to {it}"));
    let leaves = format_groups(old.difference(new)).map(|it| format!("remove {id} from {it}"));
    let action = joins.into_iter().chain(leaves).collect::<Vec<_>>().join(" and ")
        + &credential_holders_note(state, at, id);
    let is_disabled = state.principals.get(id).map(|it| it.disabled);
    let account = state.credentials.federation.accounts.get(id).map(|it| (&it.issuer, &it.subject));
    let [old, new] =
        [&old, new].map(|it| json!({ "groups": it, "disabled": is_disabled, "account": account }));
    Effect { action, object: id.to_string(), old, new }
}

fn effect_of_enabling_principal(state: &ControlState, at: Timestamp, id: &PrincipalId) -> Effect {
    let has_account = state.credentials.federation.accounts.contains_key(id);
    let mapped = if has_account { ", with all groups that their provider grants" } else { "" };
    let generation = state.principals.get(id).map(|it| it.token_generation);
    let [old, new] = [true, false].map(|it| json!({ "disabled": it, "generation": generation }));
    Effect {
        action: format!(
            "enable {}{mapped}{}",
            describe_principal(state, id),
            credential_holders_note(state, at, id)
        ),
        object: id.to_string(),
        old,
        new,
    }
}

fn effect_of_resuming_edge(state: &ControlState, name: &writ_model::EdgeId) -> Effect {
    let drain = state.nodes.get(name).and_then(|it| it.drain.as_ref());
    Effect {
        action: format!("let the edge {name} accept sessions again"),
        ..Effect::from_object_change(format!("drain of {name}"), drain, None)
    }
}

/// Describes a change to a column's manual tag for the administrator who must approve it.
///
/// A tag names the kind of sensitive data in a column. A scan detects tags, and a manual tag
/// overrides the detected one. `new` is the manual tag to set, or `None` to remove it. The result
/// holds a phrase for the action, and the tag before and after the change.
fn classification_effect(
    state: &ControlState,
    database: &DatabaseKey,
    column: &ColumnRef,
    new: Option<&ColumnClassification>,
) -> Effect {
    // Without a manual tag, the column has the tag that the scan has detected, if any. A first scan that finds none changes
    // nothing that an approver has seen.
    let stored = state.classifications.get(database);
    let detected =
        stored.and_then(|stored| stored.detected.iter().find(|entry| entry.column == *column));
    let detected_tag = detected.and_then(|entry| entry.tag.as_ref()).map(Tag::as_str);

    let tag_json = |tag: Option<&str>, source: &str, reason: Option<&str>| {
        json!({
            "tag": tag,
            "source": source,
            "column": column,
            "reason": reason
        })
    };

    let old = match find_column_override(state, database, column) {
        Some(manual_tag) => tag_json(Some(tag_name(manual_tag)), "manual", None),
        None => tag_json(detected_tag, "scan", None),
    };

    let object = format!("{} in {database}", quote_if_needed(&column.to_string()));
    let Some(manual) = new else {
        let action = format!("remove the manual tag of {object}");
        return Effect { action, object, old, new: tag_json(detected_tag, "scan", None) };
    };

    // An override without a tag marks the column as harmless.
    let action = match &manual.tag {
        Some(tag) if is_safe_view_tag(tag) => {
            format!("declare the view {object} safe, so that masked principals get its real result")
        }
        Some(tag) => format!("tag {object} as {tag}"),
        None => format!("unmask {object}"),
    };
    let reason = if manual.reason.is_empty() { None } else { Some(manual.reason.as_str()) };
    let new = tag_json(Some(tag_name(manual.tag.as_ref())), "manual", reason);
    Effect { action, object, old, new }
}

fn effect_of_declaring_harmless(
    database: &DatabaseKey,
    flows: &[ColumnFlow],
    reason: &str,
) -> Effect {
    let copies: Vec<String> = flows.iter().map(ColumnFlow::describe).collect();
    Effect {
        action: format!("allow unmasked copies of {} in {database}", describe_flows(flows)),
        object: format!("harmless copies in {database}"),
        old: Value::Null,
        new: json!({ "copies": copies, "reason": reason }),
    }
}

fn effect_of_setting_database(state: &ControlState, new: &Database) -> Effect {
    let old = state.database_in_environment(&new.environment, &new.name).map(|(_, it)| it);
    let mut effect = Effect::from_object_change(
        format!("database {}/{}", new.environment, new.name),
        old,
        Some(new),
    );
    // Another name for a database has none of its manual tags, and escapes the rules that name it.
    let is_twin = |it: &&Database| {
        Some(*it) != old
            && it.dbname == new.dbname
            && (it.environment == new.environment || it.host == new.host)
    };
    if let Some(twin) = state.databases.values().find(is_twin) {
        effect.action +=
            &format!(", which may be another name for {}/{}", twin.environment, twin.name);
    }
    effect
}

fn effect_of_setting_environment(state: &ControlState, new: &Environment) -> Effect {
    let old = state.environments.get(&new.name);
    let value = |it: &Environment| {
        let Environment { name: _, staleness_max, when_stale, protected, logins, console } = it;
        json!({ "staleness_max_ms": staleness_max, "when_stale": when_stale, "protected": protected, "logins": logins,
            "console_connect": console.connect, "console_query": console.query })
    };
    let mut effect = Effect::from_object_change(
        format!("environment {}", new.name),
        old.map(value),
        Some(value(new)),
    );
    if !new.protected && old.is_none_or(|it| it.protected) {
        effect.action += " and make it unprotected";
    }
    effect
}

/// Describes the addition of `trust` for the administrator who must approve it. A trust is a
/// setting for logins through an identity provider, and may replace one of the same name.
///
/// The result holds a phrase for the action, and the old and new values. The approval is valid only
/// for exactly these values.
fn effect_of_adding_trust(state: &ControlState, trust: &Trust) -> Effect {
    let federation = &state.credentials.federation;
    // A provider can be replaced by another of the same name. The values therefore include its
    // issuer URL, so that an earlier approval does not apply to the replacement.
    let issuer_of =
        |name| federation.providers.get(name).map(|provider| &provider.settings.issuer.url);

    match trust {
        Trust::Provider { name, settings } => {
            let old = federation.providers.get(name).map(|provider| &provider.settings);
            Effect::from_object_change(format!("identity provider {name}"), old, Some(settings))
        }
        Trust::Mapping { provider, mapping } => {
            let new =
                json!({ "issuer": issuer_of(provider), "provider_group": mapping.provider_group });
            let object = format!("mapping from {provider} to {}", mapping.group);
            Effect::from_object_change(object, None, Some(new))
        }
        Trust::Workload { name, rule } => {
            let old = federation.workloads.get(name);
            let effect =
                Effect::from_object_change(format!("workload rule {name}"), old, Some(rule));
            let service = describe_principal(state, &rule.service);
            Effect { action: format!("{} for {service}", effect.action), ..effect }
        }
        Trust::Link { provider, subject, user } => {
            let old = match federation.accounts.get(user) {
                Some(account) => json!({ "issuer": account.issuer, "subject": account.subject }),
                None => Value::Null,
            };
            let new = json!({ "issuer": issuer_of(provider), "subject": subject });
            let owner = describe_principal(state, user);
            let action = format!("link {owner} to an account at {provider}");
            Effect { action, object: format!("account of {user}"), old, new }
        }
        Trust::ScimToken { provider, hash: _ } => {
            // The new token is not shown. The approval is bound to the token that it replaces.
            let old_token = federation.providers.get(provider).map(|entry| entry.directory.token);
            let action = format!("get a new SCIM token for {provider}");
            Effect::from_description(action, (issuer_of(provider), old_token))
        }
    }
}

/// Returns the effect of `removal`, with the current state of the object that it removes.
fn effect_of_removing_trust(state: &ControlState, removal: &TrustRemoval) -> Effect {
    let federation = &state.credentials.federation;
    match removal {
        TrustRemoval::Provider { name } => {
            let old = federation.providers.get(name).map(|provider| {
                let issuer = &provider.settings.issuer.url;
                json!({ "issuer": issuer, "mappings": provider.mappings })
            });
            Effect::from_object_change(format!("identity provider {name}"), old, None)
        }
        TrustRemoval::Mapping { provider, mapping } => {
            let object = format!("mapping from {provider} to {}", mapping.group);
            Effect::from_object_change(object, Some(mapping), None)
        }
        TrustRemoval::Workload { name } => {
            let old = federation.workloads.get(name);
            Effect::from_object_change(format!("workload rule {name}"), old, None)
        }
        TrustRemoval::ScimToken { provider } => {
            Effect::from_description(format!("revoke the SCIM token of {provider}"), ())
        }
    }
}

/// Returns the name of a column's tag. A classified column without a tag is harmless.
fn tag_name(tag: Option<&Tag>) -> &str {
    tag.map_or("harmless", Tag::as_str)
}
