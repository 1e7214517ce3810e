//! Computes the steps from the current configuration to the one in the file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::{Value, json};
use writ_model::config::Database;
use writ_model::database_reference::qualified_name;
use writ_proto::v1;
use writ_proto::v1::change::Change;
use writ_proto::v1::command::Command;
use writ_proto::v1::federation_change::Change as TrustChange;
use writ_proto::v1::federation_setting::Kind;

use super::file::{ChannelSpec, EnvironmentSpec, Manifest, ProviderSpec, SecretReader};
use crate::args::{StaleBehavior, parse_duration_ms};
use crate::commands::environments::STALENESS_MAX_MS;
use crate::commands::identity_providers;
use crate::failure::{Failure, Result};
use crate::output::format_duration;

/// The configuration that the control plane has now.
#[derive(Debug, Default)]
pub(super) struct CurrentState {
    pub(super) environments: Vec<v1::Environment>,
    pub(super) databases: Vec<Database>,
    pub(super) principals: Vec<v1::Principal>,
    pub(super) providers: Vec<v1::IdentityProvider>,
    pub(super) mappings: Vec<v1::GroupMapping>,
    pub(super) channels: Vec<v1::ChannelStatus>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Add,
    Change,
    /// Takes something away, and so needs `--prune`.
    Remove,
    /// May be a change. A dry run lacks the secret that would tell.
    Unknown,
}

/// One change. The control plane reports whether it has an effect, because only it can compare secrets.
#[derive(Debug)]
pub(super) struct Step<C = Change> {
    pub(super) action: Action,
    pub(super) label: String,
    /// The settings that the step sets or changes, one per line.
    pub(super) details: Vec<String>,
    pub(super) change: C,
}

pub(super) fn change_from_command(command: Command) -> Change {
    Change::Command(v1::Command { command: Some(command) })
}

fn change_from_trust(change: TrustChange) -> Change {
    Change::Federation(v1::FederationChange { change: Some(change) })
}

impl<C> Step<C> {
    /// Creates the step that sets an object. `old` and `new` are its settings, as JSON objects.
    pub(super) fn create_or_update(
        label: String,
        old: Option<&Value>,
        new: &Value,
        change: C,
    ) -> Self {
        let keys: BTreeSet<&String> = old
            .into_iter()
            .chain([new])
            .filter_map(Value::as_object)
            .flat_map(|it| it.keys())
            .collect();
        let differences = old.into_iter().flat_map(|old| {
            keys.iter()
                .filter(|key| old[**key] != new[**key])
                .map(|key| format!("{key}: {} → {}", old[*key], new[*key]))
        });
        let action = if old.is_some() { Action::Change } else { Action::Add };
        Self { action, label, details: differences.collect(), change }
    }

    /// Notes a secret that could not be compared.
    fn note_missing_secret(mut self, secrets: SecretReader) -> Self {
        if self.action == Action::Change
            && let Some(variable) = secrets.missing_variable
        {
            self.action = if self.details.is_empty() { Action::Unknown } else { Action::Change };
            self.details.push(format!("not fully compared, because ${variable} is not set"));
        }
        self
    }

    pub(super) fn remove(label: String, change: C) -> Self {
        Self { action: Action::Remove, label, details: Vec::new(), change }
    }
}

fn prefix_error_with(label: &str) -> impl Fn(Failure) -> Failure {
    move |failure| Failure::usage(format!("{label}: {failure}"))
}

/// Returns the steps, in an order in which each finds what it refers to. `directory` contains the file.
/// `more` has the steps that follow the databases.
pub(super) fn plan_steps(
    manifest: &Manifest,
    current: &CurrentState,
    directory: &Path,
    more: Vec<Step>,
) -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    if let Some(environments) = &manifest.environments {
        for (name, spec) in environments {
            steps.extend(environment_steps(
                name,
                spec.as_ref().unwrap_or(&EnvironmentSpec::default()),
                current,
            )?);
        }

        let is_listed = |it: &&Database| {
            let environment = environments.get(it.environment.as_str()).and_then(Option::as_ref);
            environment.is_some_and(|spec| spec.databases.contains_key(it.name.as_str()))
        };
        for database in current.databases.iter().filter(|it| !is_listed(it)) {
            let name = qualified_name(database.environment.as_str(), database.name.as_str());
            steps.push(Step::remove(
                format!("database {name}"),
                change_from_command(Command::RemoveDatabase(v1::RemoveDatabase { name })),
            ));
        }
    }

    steps.extend(more);
    let (additions, reductions) = principal_and_membership_steps(manifest, current)?;
    steps.extend(additions);
    if let Some(specs) = &manifest.identity_providers {
        steps.extend(provider_steps(specs, current, directory, manifest.is_dry_run)?);
    }
    if let Some(specs) = &manifest.channels {
        steps.extend(channel_steps(specs, current, manifest.is_dry_run)?);
    }

    // These come last, because callers may remove themselves from `admins`.
    steps.extend(reductions);
    Ok(steps)
}

fn environment_steps(
    name: &str,
    spec: &EnvironmentSpec,
    current: &CurrentState,
) -> Result<Vec<Step>> {
    let label = format!("environment {name}");
    let old = current.environments.iter().find(|it| it.name == name);
    let staleness = spec.staleness_max.as_deref().map_or(Ok(STALENESS_MAX_MS), parse_duration_ms);

    let new = v1::Environment {
        name: name.to_owned(),
        protected: Some(spec.protected.unwrap_or(true)),
        staleness_max_ms: staleness.map_err(Failure::usage).map_err(prefix_error_with(&label))?,
        when_stale: v1::WhenStale::from(spec.when_stale.unwrap_or(StaleBehavior::ReadOnly)).into(),
        console_connect: spec.console_connect.filter(|is_on| !is_on),
        console_query: spec.console_query,
        // `writ environments add` manages client authentication.
        logins: old.and_then(|old| old.logins.clone()),
    };

    let settings = |it: &v1::Environment| {
        let when_stale = it
            .when_stale()
            .as_str_name()
            .trim_start_matches("WHEN_STALE_")
            .to_lowercase()
            .replace('_', "-");
        json!({
            "protected": it.protected.unwrap_or(true), "staleness_max": format_duration(it.staleness_max_ms), "when_stale": when_stale,
            "console_connect": it.console_connect.unwrap_or(true), "console_query": it.console_query,
        })
    };

    let mut steps = Vec::new();
    if old != Some(&new) {
        let change = change_from_command(Command::AddEnvironment(v1::AddEnvironment {
            environment: Some(new.clone()),
        }));
        steps.push(Step::create_or_update(
            label,
            old.map(settings).as_ref(),
            &settings(&new),
            change,
        ));
    }

    for (database, spec) in &spec.databases {
        let label = format!("database {}", qualified_name(name, database));
        let new = spec.to_model(name, database).map_err(prefix_error_with(&label))?;
        let old = current
            .databases
            .iter()
            .find(|it| it.environment == new.environment && it.name == new.name);

        if old != Some(&new) {
            let change = change_from_command(Command::AddDatabase(v1::AddDatabase {
                database: Some((&new).into()),
            }));
            steps.push(Step::create_or_update(
                label,
                old.map(|old| json!(old)).as_ref(),
                &json!(new),
                change,
            ));
        }
    }

    Ok(steps)
}

/// Returns a note about each name that may be a mistake: a new group that resembles an existing one, or an
/// owner that is no group.
pub(super) fn typo_warnings(manifest: &Manifest, current: &CurrentState) -> Vec<String> {
    let granted = current.mappings.iter().map(|it| &it.group);
    let existing: BTreeSet<&String> =
        current.principals.iter().flat_map(|it| &it.groups).chain(granted).collect();
    let mapped = manifest.identity_providers.iter().flatten().flat_map(|(_, it)| it.groups.keys());
    let listed: BTreeSet<&String> = manifest
        .groups
        .iter()
        .flatten()
        .filter(|(_, members)| !members.is_empty())
        .map(|(name, _)| name)
        .chain(mapped)
        .collect();

    let is_near = |new: &str, old: &str| new.trim_end_matches('s') == old.trim_end_matches('s');
    let new = listed.difference(&existing).filter_map(|new| {
        let old = existing.iter().find(|old| is_near(new, old))?;
        Some(format!("{new} is a new group, and differs from the existing group {old}."))
    });

    let environments = manifest.environments.iter().flatten().filter_map(|(_, it)| it.as_ref());
    let owners =
        environments.flat_map(|it| &it.databases).filter(|(_, it)| !it.owner.contains(':'));
    let empty =
        owners.filter(|(_, it)| !existing.contains(&it.owner) && !listed.contains(&it.owner));

    let named = declared_principals(manifest);
    let disabled = current.principals.iter().filter(|it| it.disabled && named.contains_key(&it.id));
    let disabled = disabled
        .map(|it| format!("{0} stays disabled until you run `writ identities enable {0}`.", it.id));

    new.chain(disabled)
        .chain(
            empty.map(|(name, it)| {
                format!("nobody is in the group {}, which owns {name}.", it.owner)
            }),
        )
        .collect()
}

/// Returns the ID for a name in the file, whose kind may be left out.
fn principal_id(kind: &str, name: &str) -> String {
    if name.contains(':') { name.to_owned() } else { format!("{kind}:{name}") }
}

/// Returns every principal that the file names, with its listed groups.
pub(super) fn declared_principals(manifest: &Manifest) -> BTreeMap<String, BTreeSet<String>> {
    let services = manifest.services.iter().flatten().map(|it| principal_id("service", it));
    let agents = manifest.agents.iter().flatten().map(|it| principal_id("agent", it.0));
    let mut wanted: BTreeMap<_, BTreeSet<_>> =
        services.chain(agents).map(|id| (id, BTreeSet::new())).collect();
    for (group, members) in manifest.groups.iter().flatten() {
        for member in members {
            wanted.entry(principal_id("user", member)).or_default().insert(group.clone());
        }
    }
    wanted
}

/// Returns the principal for which a declared agent acts. It is empty if there is none.
fn agent_delegator_id(manifest: &Manifest, id: &str) -> Option<String> {
    let (_, spec) =
        manifest.agents.iter().flatten().find(|it| principal_id("agent", it.0) == id)?;
    Some(spec.iter().flat_map(|it| &it.on_behalf_of).map(|it| principal_id("user", it)).collect())
}

/// Returns the steps that disable the services and agents that their section lacks.
fn steps_to_disable_unlisted(manifest: &Manifest, current: &CurrentState) -> Result<Vec<Step>> {
    let wanted = declared_principals(manifest);
    let mut steps = Vec::new();
    for v1::Principal { id, on_behalf_of, disabled, .. } in &current.principals {
        if agent_delegator_id(manifest, id).is_some_and(|it| it != *on_behalf_of) {
            return Err(Failure::usage(format!(
                "{id} has on_behalf_of {on_behalf_of:?}, which cannot change; give the new agent another name"
            )));
        }

        let has_section = (id.starts_with("service:") && manifest.services.is_some())
            || (id.starts_with("agent:") && manifest.agents.is_some());
        if has_section && !disabled && !wanted.contains_key(id) {
            steps.push(Step::remove(
                id.clone(),
                change_from_command(Command::DisablePrincipal(v1::DisablePrincipal {
                    id: id.clone(),
                })),
            ));
        }
    }

    Ok(steps)
}

/// Returns the steps that add principals and memberships, and those that end them.
fn principal_and_membership_steps(
    manifest: &Manifest,
    current: &CurrentState,
) -> Result<(Vec<Step>, Vec<Step>)> {
    let mut wanted = declared_principals(manifest);
    // A provider decides who is in a group that it grants.
    let is_managed = |group: &String| {
        manifest.groups.iter().any(|it| it.contains_key(group))
            && current.mappings.iter().all(|it| it.group != *group)
    };
    let list = |groups: &[String]| groups.join(", ");
    let set = |id: &String, groups: Vec<String>| {
        change_from_command(Command::SetGroups(v1::SetGroups { id: id.clone(), groups }))
    };

    let mut additions = Vec::new();
    let mut reductions = steps_to_disable_unlisted(manifest, current)?;
    for v1::Principal { id, groups: old, .. } in &current.principals {
        let listed = wanted.remove(id).unwrap_or_default();
        let gained: Vec<String> = listed.iter().filter(|it| !old.contains(it)).cloned().collect();
        let all = [old.clone(), gained.clone()].concat();
        let (lost, kept): (Vec<_>, Vec<_>) =
            all.iter().cloned().partition(|it| is_managed(it) && !listed.contains(it));

        if !gained.is_empty() {
            let label = format!("{id} to {}", list(&gained));
            additions.push(Step {
                action: Action::Add,
                label,
                details: Vec::new(),
                change: set(id, all),
            });
        }
        if !lost.is_empty() {
            reductions.push(Step::remove(format!("{id} from {}", list(&lost)), set(id, kept)));
        }
    }

    // An agent comes after the principal for which it acts.
    let (agents, others): (Vec<_>, Vec<_>) =
        wanted.into_iter().partition(|it| it.0.starts_with("agent:"));
    for (id, groups) in others.into_iter().chain(agents) {
        let on_behalf_of =
            agent_delegator_id(manifest, &id).or((!id.starts_with("agent:")).then(String::new));
        let on_behalf_of = on_behalf_of
            .ok_or_else(|| Failure::usage(format!("{id} does not exist; add it to `agents`")))?;

        let groups: Vec<String> = groups.into_iter().collect();
        let part = |word, text: &str| {
            if text.is_empty() { String::new() } else { format!(", {word} {text}") }
        };
        let label = format!("{id}{}{}", part("for", &on_behalf_of), part("in", &list(&groups)));

        let principal = v1::Principal {
            display_name: id.clone(),
            id,
            groups,
            on_behalf_of,
            ..Default::default()
        };
        let change = change_from_command(Command::AddPrincipal(v1::AddPrincipal {
            principal: Some(principal),
        }));
        additions.push(Step { action: Action::Add, label, details: Vec::new(), change });
    }

    Ok((additions, reductions))
}

fn provider_steps(
    specs: &BTreeMap<String, ProviderSpec>,
    current: &CurrentState,
    directory: &Path,
    is_dry_run: bool,
) -> Result<Vec<Step>> {
    let settings = |it: &v1::IdentityProvider| {
        let v1::TokenIssuer { url, ca_pem } = it.issuer.clone().unwrap_or_default();
        json!({
            "issuer": url, "issuer_ca_file": format!("{} bytes", ca_pem.len()), "client_id": it.client_id,
            "omitted_scopes": it.omitted_scopes, "authorization_parameters": it.authorization_parameters,
            "scopes": it.scopes, "name_claim": it.name_claim, "groups_claim": it.groups_claim,
            "subject_claim": if it.subject_is_oid { "oid" } else { "sub" }, "required_claims": it.required_claims,
        })
    };

    let mut steps = Vec::new();
    // Removals come first, because a renamed provider has the same issuer.
    for name in
        current.providers.iter().map(|it| &it.name).filter(|name| !specs.contains_key(*name))
    {
        steps.push(Step::remove(
            format!("identity provider {name}"),
            change_from_trust(TrustChange::RemoveProvider(name.clone())),
        ));
    }

    for (name, spec) in specs {
        let label = format!("identity provider {name}");
        let mut secrets = SecretReader::new(is_dry_run);
        let new =
            spec.to_proto(name, directory, &mut secrets).map_err(prefix_error_with(&label))?;
        let old = current.providers.iter().find(|it| it.name == *name).map(settings);

        let new_settings = settings(&new);
        let change =
            change_from_trust(identity_providers::build_add_trust_change(Kind::Provider(new)));
        steps.push(
            Step::create_or_update(label, old.as_ref(), &new_settings, change)
                .note_missing_secret(secrets),
        );
        steps.extend(group_mapping_steps(name, spec, current));
    }

    Ok(steps)
}

/// Returns the steps that add and remove the group mappings of the provider `name`.
fn group_mapping_steps(name: &str, spec: &ProviderSpec, current: &CurrentState) -> Vec<Step> {
    let describe = |it: &v1::GroupMapping| {
        format!("mapping of {} group {:?} to {}", it.provider, it.provider_group, it.group)
    };

    let mut steps = Vec::new();
    let pairs = spec
        .groups
        .iter()
        .flat_map(|(group, theirs)| theirs.iter().map(move |it| (group.clone(), it.clone())));
    let wanted: Vec<_> = pairs
        .map(|(group, provider_group)| v1::GroupMapping {
            provider: name.to_owned(),
            provider_group,
            group,
        })
        .collect();

    for mapping in wanted.iter().filter(|it| !current.mappings.contains(it)) {
        steps.push(Step::create_or_update(
            describe(mapping),
            None,
            &Value::Null,
            change_from_trust(identity_providers::build_add_trust_change(Kind::Mapping(
                mapping.clone(),
            ))),
        ));
    }

    for mapping in current.mappings.iter().filter(|it| it.provider == name && !wanted.contains(it))
    {
        steps.push(Step::remove(
            describe(mapping),
            change_from_trust(TrustChange::RemoveMapping(mapping.clone())),
        ));
    }

    steps
}

fn channel_steps(
    specs: &BTreeMap<String, ChannelSpec>,
    current: &CurrentState,
    is_dry_run: bool,
) -> Result<Vec<Step>> {
    let settings = |filter: &Option<v1::ChannelFilter>| {
        let v1::ChannelFilter { environments, groups, events } = filter.clone().unwrap_or_default();
        let [environments, groups, events] =
            [environments, groups, events].map(BTreeSet::from_iter);
        json!({ "environments": environments, "groups": groups, "events": events })
    };

    let mut steps = Vec::new();
    for (name, spec) in specs {
        let label = format!("channel {name}");
        let mut secrets = SecretReader::new(is_dry_run);
        let new =
            spec.to_add_channel_request(name, &mut secrets).map_err(prefix_error_with(&label))?;
        let old =
            current.channels.iter().find(|it| it.name == *name).map(|it| settings(&it.filter));

        let mut step = Step::create_or_update(
            label,
            old.as_ref(),
            &settings(&new.filter),
            Change::AddChannel(new),
        )
        .note_missing_secret(secrets);
        step.details.push(format!("sends to {}", spec.describe_destination()));
        steps.push(step);
    }

    for name in current.channels.iter().map(|it| &it.name).filter(|name| !specs.contains_key(*name))
    {
        steps.push(Step::remove(
            format!("channel {name}"),
            Change::RemoveChannel(v1::ChannelRequest { name: name.clone() }),
        ));
    }

    Ok(steps)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(text: &str, current: &CurrentState) -> Vec<(Action, String)> {
        let steps =
            plan_steps(&Manifest::parse(text).expect("valid"), current, Path::new("."), Vec::new())
                .expect("a plan");
        steps.into_iter().map(|step| (step.action, step.label)).collect()
    }

    #[test]
    fn only_the_members_of_listed_local_groups_are_removed() {
        let member = |id: &str, groups: &[&str]| v1::Principal {
            id: id.into(),
            groups: groups.iter().map(|it| (*it).into()).collect(),
            ..Default::default()
        };
        let current = CurrentState {
            principals: vec![
                member("user:ada", &["admins", "dba"]),
                member("user:sam", &["developers"]),
            ],
            mappings: vec![v1::GroupMapping { group: "developers".into(), ..Default::default() }],
            ..CurrentState::default()
        };
        assert_eq!(
            plan("groups: {dba: [dora], developers: [ada]}", &current),
            [
                (Action::Add, "user:ada to developers".to_owned()),
                (Action::Add, "user:dora, in dba".to_owned()),
                (Action::Remove, "user:ada from dba".to_owned()),
            ]
        );
        assert_eq!(plan("channels: {}", &current), []);
    }

    #[test]
    fn a_manifest_cannot_read_unrelated_environment_variables() {
        let manifest =
            Manifest::parse("channels: {chat: {slack: {url_env: PATH}}}").expect("valid");
        let failure = plan_steps(&manifest, &CurrentState::default(), Path::new("."), Vec::new())
            .expect_err("refused");
        assert!(failure.to_string().contains("the file cannot read PATH"), "{failure}");
    }

    #[test]
    fn a_mistyped_group_gets_a_note() {
        let principal = v1::Principal { groups: vec!["dba".into()], ..Default::default() };
        let current = CurrentState { principals: vec![principal], ..CurrentState::default() };
        let count = |owner: &str, group: &str| {
            let text = format!(
                "environments: {{prod: {{databases: {{shop: {{owner: {owner}, host: h, username: u}}}}}}}}\ngroups: {{{group}: [a]}}"
            );
            typo_warnings(&Manifest::parse(&text).expect("valid"), &current).len()
        };
        assert_eq!(
            [count("dba", "new"), count("new", "new"), count("dbz", "new"), count("dba", "dbas")],
            [0, 0, 1, 1]
        );
    }

    #[test]
    fn manifest_errors_include_the_line_number() {
        let problem = |text| Manifest::parse(text).expect_err("a mistake");
        assert_eq!(
            problem("environments:\n  prod:\n    databses: {}"),
            "line 3: unknown key `databses`; did you mean `databases`?"
        );
        assert!(problem("groups:\n  dba: [a]\n  dba: [b]").starts_with("line 3: "));
        assert!(Manifest::parse("# nothing").is_err());
    }
}
