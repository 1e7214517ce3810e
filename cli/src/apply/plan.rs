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

/// Returns the steps, in an order in which each finds what it refers to. `directory` contains the
/// file. `rule_steps` are placed directly after the databases.
pub(super) fn plan_steps(
    manifest: &Manifest,
    current: &CurrentState,
    directory: &Path,
    rule_steps: Vec<Step>,
) -> Result<Vec<Step>> {
    // A section that is absent from the file is left alone.
    let mut steps = Vec::new();
    if let Some(specs) = &manifest.environments {
        steps.extend(environment_section_steps(specs, current)?);
    }
    steps.extend(rule_steps);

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

/// Returns the steps that make the environments and their databases match `specs`.
fn environment_section_steps(
    specs: &BTreeMap<String, Option<EnvironmentSpec>>,
    current: &CurrentState,
) -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    let default_spec = EnvironmentSpec::default();
    for (name, spec) in specs {
        let spec = spec.as_ref().unwrap_or(&default_spec);
        steps.extend(environment_steps(name, spec, current)?);
    }

    // A database that the file does not list is removed.
    for database in &current.databases {
        let spec = specs.get(database.environment.as_str()).and_then(Option::as_ref);
        let is_listed =
            spec.is_some_and(|spec| spec.databases.contains_key(database.name.as_str()));
        if !is_listed {
            let name = qualified_name(database.environment.as_str(), database.name.as_str());
            let label = format!("database {name}");
            let change = change_from_command(Command::RemoveDatabase(v1::RemoveDatabase { name }));
            steps.push(Step::remove(label, change));
        }
    }
    Ok(steps)
}

/// Returns the steps that add or change the environment `name` and its databases.
fn environment_steps(
    name: &str,
    spec: &EnvironmentSpec,
    current: &CurrentState,
) -> Result<Vec<Step>> {
    let label = format!("environment {name}");
    let staleness_max_ms = match &spec.staleness_max {
        Some(text) => {
            parse_duration_ms(text).map_err(Failure::usage).map_err(prefix_error_with(&label))?
        }
        None => STALENESS_MAX_MS,
    };
    let when_stale = spec.when_stale.unwrap_or(StaleBehavior::ReadOnly);

    let old = current.environments.iter().find(|environment| environment.name == name);
    let new = v1::Environment {
        name: name.to_owned(),
        protected: Some(spec.protected.unwrap_or(true)),
        staleness_max_ms,
        when_stale: v1::WhenStale::from(when_stale).into(),
        // An absent value means true, so only false is stored.
        console_connect: spec.console_connect.filter(|is_on| !is_on),
        console_query: spec.console_query,
        // `writ environments add` manages client authentication.
        logins: old.and_then(|old| old.logins.clone()),
    };

    // The environment comes before its databases, and needs a step only if it differs.
    let mut steps = Vec::new();
    if old != Some(&new) {
        let old_settings = old.map(environment_settings);
        let new_settings = environment_settings(&new);
        let command = Command::AddEnvironment(v1::AddEnvironment { environment: Some(new) });
        let change = change_from_command(command);
        steps.push(Step::create_or_update(label, old_settings.as_ref(), &new_settings, change));
    }

    for (database, database_spec) in &spec.databases {
        if let Some(step) = database_step(name, database, database_spec, current)? {
            steps.push(step);
        }
    }

    Ok(steps)
}

/// Returns the step that adds or changes a database, or `None` if it already matches `spec`.
fn database_step(
    environment: &str,
    name: &str,
    spec: &super::file::DatabaseSpec,
    current: &CurrentState,
) -> Result<Option<Step>> {
    let label = format!("database {}", qualified_name(environment, name));
    let new = spec.to_model(environment, name).map_err(prefix_error_with(&label))?;
    let old = current
        .databases
        .iter()
        .find(|old| old.environment == new.environment && old.name == new.name);
    if old == Some(&new) {
        return Ok(None);
    }

    let old_settings = old.map(|old| json!(old));
    let command = Command::AddDatabase(v1::AddDatabase { database: Some((&new).into()) });
    let change = change_from_command(command);
    let mut step = Step::create_or_update(label, old_settings.as_ref(), &json!(new), change);

    // A database that loses its roles loses a barrier, which needs `--prune`.
    let old_roles = old.and_then(|old| old.limited_roles.as_ref());
    if old_roles.is_some() && new.limited_roles.is_none() {
        step.action = Action::Remove;
        step.label = format!("the limited roles of {}", step.label);
    } else if old_roles != new.limited_roles.as_ref() {
        step.details.extend(crate::commands::harden::announce_roles(&new));
    }
    Ok(Some(step))
}

/// Returns a note about each name that may be a mistake: a new group that resembles an existing
/// one, a principal that is disabled, or an owner that is no group.
pub(super) fn typo_warnings(manifest: &Manifest, current: &CurrentState) -> Vec<String> {
    let existing_groups = groups_in_use(current);
    let listed_groups = groups_in_file(manifest);
    let mut warnings = Vec::new();

    // A new group that differs from an existing one only by a final `s` is probably a typo.
    for new in listed_groups.difference(&existing_groups) {
        let singular = new.trim_end_matches('s');
        let similar = existing_groups.iter().find(|old| old.trim_end_matches('s') == singular);
        if let Some(old) = similar {
            let warning =
                format!("{new} is a new group, and differs from the existing group {old}.");
            warnings.push(warning);
        }
    }

    // Listing a disabled principal in the file does not enable it.
    let declared = declared_principals(manifest);
    for v1::Principal { id, disabled, .. } in &current.principals {
        if *disabled && declared.contains_key(id) {
            warnings
                .push(format!("{id} stays disabled until you run `writ identities enable {id}`."));
        }
    }

    for (_, environment) in manifest.environments.iter().flatten() {
        let Some(environment) = environment else { continue };
        for (name, database) in &environment.databases {
            let owner = &database.owner;
            // A principal's ID has the form `kind:name`. Any other owner is a group.
            let is_group = !owner.contains(':');
            if is_group && !existing_groups.contains(owner) && !listed_groups.contains(owner) {
                warnings.push(format!("nobody is in the group {owner}, which owns {name}."));
            }
        }
    }

    warnings
}

/// Returns the groups that now have a member, or that an identity provider grants.
fn groups_in_use(current: &CurrentState) -> BTreeSet<&String> {
    let with_members = current.principals.iter().flat_map(|principal| &principal.groups);
    let granted = current.mappings.iter().map(|mapping| &mapping.group);
    with_members.chain(granted).collect()
}

/// Returns the groups to which the file gives a member, or that one of its providers grants.
fn groups_in_file(manifest: &Manifest) -> BTreeSet<&String> {
    let mut groups = BTreeSet::new();
    for (group, members) in manifest.groups.iter().flatten() {
        if !members.is_empty() {
            groups.insert(group);
        }
    }
    for (_, provider) in manifest.identity_providers.iter().flatten() {
        groups.extend(provider.groups.keys());
    }
    groups
}

/// Returns the ID for a name in the file, whose kind may be left out.
fn principal_id(kind: &str, name: &str) -> String {
    if name.contains(':') { name.to_owned() } else { format!("{kind}:{name}") }
}

/// Returns every principal that the file names, with its listed groups.
pub(super) fn declared_principals(manifest: &Manifest) -> BTreeMap<String, BTreeSet<String>> {
    let services = manifest.services.iter().flatten().map(|it| principal_id("service", it));
    let agents = manifest.agents.iter().flatten().map(|it| principal_id("agent", it.0));
    let subjects = manifest.access.iter().flatten().map(|(subject, _)| subject.clone());
    let services = services.chain(subjects.filter(|it| it.starts_with("service:")));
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

/// Returns two lists of steps that make the principals (users, agents and so on) match the file.
/// The first adds principals and group memberships. The second disables principals and removes
/// memberships, and must run last because it can take away the caller's own rights.
fn principal_and_membership_steps(
    manifest: &Manifest,
    current: &CurrentState,
) -> Result<(Vec<Step>, Vec<Step>)> {
    let mut declared = declared_principals(manifest);
    let mut additions = Vec::new();
    let mut reductions = steps_to_disable_unlisted(manifest, current)?;

    // `declared` maps each principal in the file to its groups. Existing ones are taken out of it.
    for principal in &current.principals {
        let listed_groups = declared.remove(&principal.id).unwrap_or_default();
        let (addition, reduction) = membership_steps(manifest, current, principal, &listed_groups);
        additions.extend(addition);
        reductions.extend(reduction);
    }

    // The principals that remain are new. An agent comes after the principal for which it acts.
    let (agents, others): (Vec<_>, Vec<_>) =
        declared.into_iter().partition(|(id, _)| id.starts_with("agent:"));
    for (id, groups) in others.into_iter().chain(agents) {
        let step = add_principal_step(manifest, id, groups.into_iter().collect())?;
        additions.push(step);
    }

    Ok((additions, reductions))
}

/// Returns up to two steps that give an existing principal the groups `listed` for it in the file.
/// The first adds the missing groups. The second removes the unlisted ones, but only those that the
/// file manages: it lists the group, and no identity provider grants it.
///
/// The steps are separate because removals run last. The caller may be removing itself from
/// `admins`.
fn membership_steps(
    manifest: &Manifest,
    current: &CurrentState,
    principal: &v1::Principal,
    listed: &BTreeSet<String>,
) -> (Option<Step>, Option<Step>) {
    let v1::Principal { id, groups: old_groups, .. } = principal;
    let gained: Vec<String> =
        listed.iter().filter(|group| !old_groups.contains(group)).cloned().collect();
    let old_and_gained = [old_groups.clone(), gained.clone()].concat();
    let is_lost =
        |group: &String| is_managed_group(manifest, current, group) && !listed.contains(group);
    let (lost, kept): (Vec<_>, Vec<_>) = old_and_gained.iter().cloned().partition(is_lost);

    // Each step replaces the principal's whole list of groups, so the first sets `old_and_gained`,
    // and the second sets what is `kept` of those.
    let set_groups = |groups: Vec<String>| {
        change_from_command(Command::SetGroups(v1::SetGroups { id: id.clone(), groups }))
    };
    let addition = (!gained.is_empty()).then(|| Step {
        action: Action::Add,
        label: format!("{id} to {}", gained.join(", ")),
        details: Vec::new(),
        change: set_groups(old_and_gained),
    });
    let reduction = (!lost.is_empty())
        .then(|| Step::remove(format!("{id} from {}", lost.join(", ")), set_groups(kept)));
    (addition, reduction)
}

/// Returns true if the file lists `group`, and no identity provider grants it.
fn is_managed_group(manifest: &Manifest, current: &CurrentState, group: &str) -> bool {
    let is_in_file = manifest.groups.as_ref().is_some_and(|groups| groups.contains_key(group));
    is_in_file && current.mappings.iter().all(|mapping| mapping.group != group)
}

/// Returns the steps that make the identity providers and their group mappings match `specs`.
fn provider_steps(
    specs: &BTreeMap<String, ProviderSpec>,
    current: &CurrentState,
    directory: &Path,
    is_dry_run: bool,
) -> Result<Vec<Step>> {
    let mut steps = Vec::new();

    // Removals come first, because a renamed provider has the same issuer.
    for v1::IdentityProvider { name, .. } in &current.providers {
        if !specs.contains_key(name) {
            let change = change_from_trust(TrustChange::RemoveProvider(name.clone()));
            steps.push(Step::remove(format!("identity provider {name}"), change));
        }
    }

    // Every listed provider gets a step, because only the control plane can compare its secret.
    for (name, spec) in specs {
        let label = format!("identity provider {name}");
        let mut secrets = SecretReader::new(is_dry_run);
        let new =
            spec.to_proto(name, directory, &mut secrets).map_err(prefix_error_with(&label))?;
        let old = current.providers.iter().find(|provider| provider.name == *name);

        let old_settings = old.map(provider_settings);
        let new_settings = provider_settings(&new);
        let addition = identity_providers::build_add_trust_change(Kind::Provider(new));
        let change = change_from_trust(addition);
        let step = Step::create_or_update(label, old_settings.as_ref(), &new_settings, change);
        steps.push(step.note_missing_secret(secrets));
        steps.extend(group_mapping_steps(name, spec, current));
    }

    Ok(steps)
}

/// Returns the steps that add and remove the group mappings of the provider `name`.
fn group_mapping_steps(name: &str, spec: &ProviderSpec, current: &CurrentState) -> Vec<Step> {
    let describe = |mapping: &v1::GroupMapping| {
        let v1::GroupMapping { provider, provider_group, group } = mapping;
        format!("mapping of {provider} group {provider_group:?} to {group}")
    };

    // The file lists, for each group in Writ, the provider's groups that grant it.
    let mut wanted = Vec::new();
    for (group, provider_groups) in &spec.groups {
        for provider_group in provider_groups {
            wanted.push(v1::GroupMapping {
                provider: name.to_owned(),
                provider_group: provider_group.clone(),
                group: group.clone(),
            });
        }
    }

    // Add the missing mappings. A mapping has no settings to show.
    let mut steps = Vec::new();
    for mapping in &wanted {
        if !current.mappings.contains(mapping) {
            let addition =
                identity_providers::build_add_trust_change(Kind::Mapping(mapping.clone()));
            let change = change_from_trust(addition);
            steps.push(Step::create_or_update(describe(mapping), None, &Value::Null, change));
        }
    }

    // Remove this provider's mappings that the file does not list.
    for mapping in &current.mappings {
        if mapping.provider == name && !wanted.contains(mapping) {
            let change = change_from_trust(TrustChange::RemoveMapping(mapping.clone()));
            steps.push(Step::remove(describe(mapping), change));
        }
    }

    steps
}

/// Returns the steps that make the notification channels match `specs`.
fn channel_steps(
    specs: &BTreeMap<String, ChannelSpec>,
    current: &CurrentState,
    is_dry_run: bool,
) -> Result<Vec<Step>> {
    let mut steps = Vec::new();

    // Every listed channel gets a step, because only the control plane can compare its secrets.
    for (name, spec) in specs {
        let label = format!("channel {name}");
        let mut secrets = SecretReader::new(is_dry_run);
        let new =
            spec.to_add_channel_request(name, &mut secrets).map_err(prefix_error_with(&label))?;
        let old = current.channels.iter().find(|channel| channel.name == *name);

        let old_settings = old.map(|channel| channel_filter_settings(channel.filter.as_ref()));
        let new_settings = channel_filter_settings(new.filter.as_ref());
        let change = Change::AddChannel(new);
        let mut step = Step::create_or_update(label, old_settings.as_ref(), &new_settings, change);
        step = step.note_missing_secret(secrets);
        step.details.push(format!("sends to {}", spec.describe_destination()));
        steps.push(step);
    }

    // A channel that the file does not list is removed.
    for channel in &current.channels {
        let name = &channel.name;
        if !specs.contains_key(name) {
            let change = Change::RemoveChannel(v1::ChannelRequest { name: name.clone() });
            steps.push(Step::remove(format!("channel {name}"), change));
        }
    }

    Ok(steps)
}

/// Returns the settings of an environment as the file spells them.
fn environment_settings(environment: &v1::Environment) -> Value {
    let when_stale = environment.when_stale().as_str_name().trim_start_matches("WHEN_STALE_");
    json!({
        "protected": environment.protected.unwrap_or(true),
        "staleness_max": format_duration(environment.staleness_max_ms),
        "when_stale": when_stale.to_lowercase().replace('_', "-"),
        "console_connect": environment.console_connect.unwrap_or(true),
        "console_query": environment.console_query,
    })
}

/// Returns the step that adds the principal `id`, as a member of `groups`.
fn add_principal_step(manifest: &Manifest, id: String, groups: Vec<String>) -> Result<Step> {
    let delegator = agent_delegator_id(manifest, &id);
    if delegator.is_none() && id.starts_with("agent:") {
        return Err(Failure::usage(format!("{id} does not exist; add it to `agents`")));
    }
    let on_behalf_of = delegator.unwrap_or_default();

    let mut label = id.clone();
    if !on_behalf_of.is_empty() {
        label += &format!(", for {on_behalf_of}");
    }
    let group_list = groups.join(", ");
    if !group_list.is_empty() {
        label += &format!(", in {group_list}");
    }

    let principal =
        v1::Principal { display_name: id.clone(), id, groups, on_behalf_of, ..Default::default() };
    let command = Command::AddPrincipal(v1::AddPrincipal { principal: Some(principal) });
    let change = change_from_command(command);
    Ok(Step { action: Action::Add, label, details: Vec::new(), change })
}

/// Returns the settings of an identity provider that a plan shows.
fn provider_settings(provider: &v1::IdentityProvider) -> Value {
    let v1::TokenIssuer { url, ca_pem } = provider.issuer.clone().unwrap_or_default();
    json!({
        "issuer": url,
        "issuer_ca_file": format!("{} bytes", ca_pem.len()),
        "client_id": provider.client_id,
        "omitted_scopes": provider.omitted_scopes,
        "authorization_parameters": provider.authorization_parameters,
        "scopes": provider.scopes,
        "name_claim": provider.name_claim,
        "groups_claim": provider.groups_claim,
        "subject_claim": if provider.subject_is_oid { "oid" } else { "sub" },
        "required_claims": provider.required_claims,
    })
}

/// Returns a channel's filter as sorted sets, so that the order of its entries does not count.
fn channel_filter_settings(filter: Option<&v1::ChannelFilter>) -> Value {
    let v1::ChannelFilter { environments, groups, events } = filter.cloned().unwrap_or_default();
    json!({
        "environments": BTreeSet::from_iter(environments),
        "groups": BTreeSet::from_iter(groups),
        "events": BTreeSet::from_iter(events),
    })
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
