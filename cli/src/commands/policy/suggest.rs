//! `writ policy suggest`: writes rules under which a service's observed statements run without approval.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::json;
use writ_decision::observe::{OBSERVED_HOLD_RULE, OBSERVED_REFUSAL_RULE, user_function_name};
use writ_decision::replay::traffic::{RecordedTraffic, StatementGroup};
use writ_decision::simulation::DatabaseProfile;
use writ_engines::TemplateSyntax;
use writ_lake_client::traffic::TrafficScope;
use writ_model::config::{DatabaseEngine, PolicyFile, policy_digest};
use writ_model::text::pluralize;
use writ_model::{DurationMs, PrincipalId, StatementFacts, StatementKind};
use writ_policy::declarations::{Declaration, OWNED_KINDS};
use writ_policy::entity_id;

use super::report::truncate_sql;
use super::{files, installation, traffic};
use crate::args::SuggestArgs;
use crate::client;
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::output::{print_note, print_result};
use crate::settings::ClientSettings;

/// The most schemas that a service may have changed for `owns` to be suggested. One with more has a schema for each tenant.
const OWNED_SCHEMAS_MAX: usize = 4;

/// The statements that one rule is about.
#[derive(Default)]
struct SuggestedRule {
    count: u64,
    examples: BTreeSet<String>,
    /// The values that each context attribute had.
    values: BTreeMap<&'static str, BTreeSet<String>>,
    /// True if the rule applies in every schema except `public`.
    excludes_public: bool,
}

/// What a rule permits.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SuggestedPermission {
    /// An exemption from these holds, for statements of these kinds.
    Exemption { holds: String, kinds: Vec<&'static str> },
    /// Calls of the function with this entity id.
    Call(String),
}

impl SuggestedRule {
    fn add_statement_group(&mut self, group: &StatementGroup, facts: &StatementFacts) {
        self.count += group.count;
        self.examples.insert(truncate_sql(&group.examples[0]));
        let mut add = |attribute, values: Vec<&str>| {
            self.values.entry(attribute).or_default().extend(values.into_iter().map(str::to_owned))
        };
        add("kinds", facts.kinds.iter().map(|it| it.as_str()).collect());
        add("written", facts.writes.iter().map(|it| it.name.as_str()).collect());
        add("defines", facts.defines.iter().map(String::as_str).collect());
        add("objects", facts.ddl.kinds.iter().map(String::as_str).collect());
        add(
            "schemas",
            facts.reads.iter().chain(&facts.writes).map(|it| it.schema.as_str()).collect(),
        );
        add("opaque", facts.opaque.iter().map(|it| it.as_str()).collect());
    }

    /// Makes the rule apply to tables of the same names in schemas that do not exist yet.
    fn extend_to_future_schemas(&mut self) {
        let Some(schemas) = self.values.remove("schemas") else { return };
        self.excludes_public = !schemas.contains("public");
        // These names may be qualified with the schema.
        if self.values.get("written").is_some_and(|it| !it.is_empty()) {
            self.values.remove("defines");
        }
    }

    /// Returns the rule in Cedar, below a comment that shows the reviewer what it is for.
    fn to_cedar(&self, service: &PrincipalId, key: &RuleKey) -> String {
        const EXAMPLES_MAX: usize = 3;

        let count = pluralize(self.count, "statement");
        let mut comment = format!("// {count}, such as:\n");
        for sql in self.examples.iter().take(EXAMPLES_MAX) {
            comment += &format!("//   {sql}\n");
        }

        let (name, warning) = match &key.permission {
            SuggestedPermission::Call(_) => {
                ("call".to_owned(), "// Masks do not apply inside the function.\n")
            }
            SuggestedPermission::Exemption { kinds, .. } => (kinds.join("-"), ""),
        };
        let body = self.cedar_body(service, key);
        let id = format!("observed.{name}.{}", short_digest(&body));
        format!("{comment}{warning}@id({id:?})\n{body}")
    }

    /// Returns the rule without its ID. Cedar's strings are written as Rust's `Debug` writes them.
    fn cedar_body(&self, service: &PrincipalId, key: &RuleKey) -> String {
        let RuleKey { environment, database, permission } = key;

        // The rule permits either calls of one function, or statements without an approval.
        let mut conditions = vec![format!("context.environment == {environment:?}")];
        let (annotation, action, resource) = match permission {
            SuggestedPermission::Call(function) => {
                (String::new(), "Call", format!("== Function::{function:?}"))
            }
            SuggestedPermission::Exemption { holds, .. } => {
                conditions.extend(self.exemption_conditions());
                let annotation = format!("@exempt_from({holds:?})\n");
                (annotation, "WithoutApproval", format!("in Database::{database:?}"))
            }
        };

        let service_name = service.name();
        let condition = conditions.join(" &&\n  ");
        format!(
            "{annotation}permit (principal == Service::{service_name:?}, action == Action::{action:?}, resource {resource})\nwhen {{\n  {condition}\n}};"
        )
    }

    /// Returns the Cedar conditions that limit an exemption to statements like the observed ones.
    fn exemption_conditions(&self) -> Vec<String> {
        // Each attribute may have only the values that were observed.
        let mut conditions = Vec::new();
        for (attribute, values) in &self.values {
            if values.is_empty() {
                conditions.push(format!("context.{attribute}.isEmpty()"));
            } else {
                let list = Vec::from_iter(values);
                conditions.push(format!("{list:?}.containsAll(context.{attribute})"));
            }
        }

        if self.excludes_public {
            conditions.push("!context.schemas.contains(\"public\")".to_owned());
        }

        // A rule that does not limit the defined objects applies only if a table is written.
        if !self.values.contains_key("defines") {
            conditions.push("!context.written.isEmpty()".to_owned());
        }
        conditions
    }
}

/// The database and the permission that one rule is about.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RuleKey {
    environment: String,
    database: String,
    permission: SuggestedPermission,
}

/// Returns six digits that keep the names of different suggestions apart.
fn short_digest(text: &str) -> String {
    policy_digest(&[PolicyFile { name: String::new(), text: text.to_owned() }])
        .chars()
        .take(6)
        .collect()
}

/// Returns the statements that observe mode let through, with their facts.
fn observe_mode_statements(
    traffic: &RecordedTraffic,
) -> impl Iterator<Item = (&StatementGroup, &StatementFacts)> {
    let groups = traffic.groups.iter().filter(|it| {
        it.rules().any(|rule| [OBSERVED_HOLD_RULE, OBSERVED_REFUSAL_RULE].contains(&rule))
    });
    groups.filter_map(|group| Some((group, &traffic.facts_for_group(group)?.0)))
}

/// Returns the policy rules that a service needs to keep working after observe mode. In that mode,
/// statements that policy would have stopped are recorded and run anyway.
///
/// A hold rule makes a statement wait for approval. `holds` has the IDs of those from which the
/// service may be exempted.
fn suggest_rules(
    traffic: &RecordedTraffic,
    holds: &BTreeSet<String>,
    owned: &BTreeSet<String>,
) -> BTreeMap<RuleKey, SuggestedRule> {
    // Statements that need the same permission in the same database share one rule.
    let mut rules: BTreeMap<RuleKey, SuggestedRule> = BTreeMap::new();
    for (group, facts) in observe_mode_statements(traffic) {
        if is_owners_work(facts, owned) {
            continue;
        }
        for permission in needed_permissions(group, facts, holds) {
            let key = RuleKey {
                environment: group.inputs.environment.as_str().to_owned(),
                database: group.inputs.database.as_str().to_owned(),
                permission,
            };
            let rule = rules.entry(key).or_default();
            rule.add_statement_group(group, facts);
        }
    }

    // A service that creates schemas, such as one per tenant, will use schemas that do not exist
    // yet. Its rules for that database must cover them.
    for group in traffic.groups.iter().filter(|group| creates_schema(traffic, group)) {
        for (key, rule) in &mut rules {
            if key.environment == group.inputs.environment && key.database == group.inputs.database
            {
                rule.extend_to_future_schemas();
            }
        }
    }

    rules
}

/// Returns true if a statement changes only tables and views of the `owned` schemas.
fn is_owners_work(facts: &StatementFacts, owned: &BTreeSet<String>) -> bool {
    let changed = facts.changed_schemas();
    let has_owned_kinds = facts.ddl.kinds.iter().all(|kind| OWNED_KINDS.contains(&kind.as_str()));
    has_owned_kinds && !changed.is_empty() && changed.iter().all(|schema| owned.contains(*schema))
}

/// Returns the declaration under which a service owns the schemas in which it has replaced tables.
///
/// An application's own schema is left out, and so is a service that needs DDL anywhere else: as an owner, it would be held there.
fn suggest_ownership(traffic: &RecordedTraffic, databases: &[DatabaseProfile]) -> Declaration {
    let mut declaration = Declaration::default();
    for (group, facts) in
        observe_mode_statements(traffic).filter(|(_, facts)| facts.has_permanent_ddl())
    {
        let is_default = |schema: &str| {
            schema == "public" || databases.iter().any(|it| it.name.as_str() == schema)
        };
        let schemas =
            facts.changed_schemas().into_iter().filter(|it| !it.is_empty() && !is_default(it));
        declaration.owns.extend(schemas.map(str::to_owned));
        declaration
            .databases
            .insert(format!("{}/{}", group.inputs.environment, group.inputs.database));
    }

    // A service that only adds tables, as for each new tenant, gets rules that cover future schemas instead.
    let mut observed = observe_mode_statements(traffic);
    if !observed.any(|(_, facts)| facts.kinds.contains(&StatementKind::Drop)) {
        return Declaration::default();
    }

    let all_facts =
        traffic.groups.iter().filter_map(|group| Some(&traffic.facts_for_group(group)?.0));
    let mut definitions =
        all_facts.filter(|facts| facts.has_permanent_ddl() && !facts.ddl.kinds.contains("schema"));
    let has_many_schemas = declaration.owns.len() > OWNED_SCHEMAS_MAX;
    if has_many_schemas || !definitions.all(|facts| is_owners_work(facts, &declaration.owns)) {
        return Declaration::default();
    }
    declaration
}

/// Returns the lines for `writ.yaml` as a Cedar comment, so that the whole output is still a policy file.
fn describe_ownership(service: &PrincipalId, declaration: &Declaration) -> String {
    let list =
        |names: &BTreeSet<String>| Vec::from_iter(names.iter().map(String::as_str)).join(", ");
    format!(
        "// {service} manages tables in schemas of its own. Add this to writ.yaml, and run `writ apply`:\n//\n\
         // access:\n//   {service}:\n//     owns: [{}]\n//     databases: [{}]",
        list(&declaration.owns),
        list(&declaration.databases)
    )
}

/// Returns true if the statements of `group` create a schema, and were not denied.
fn creates_schema(traffic: &RecordedTraffic, group: &StatementGroup) -> bool {
    if group.inputs.decision == "deny" {
        return false;
    }
    let Some((facts, _)) = traffic.facts_for_group(group) else { return false };
    facts.kinds.contains(&StatementKind::Create) && facts.ddl.kinds.contains("schema")
}

/// Returns the permissions that a group of similar statements needs to run outside observe mode,
/// which lets a service run statements that policy would have stopped.
///
/// A hold rule makes a statement wait for approval. `holds` has the IDs of those from which an
/// exemption may be suggested.
fn needed_permissions(
    group: &StatementGroup,
    facts: &StatementFacts,
    holds: &BTreeSet<String>,
) -> Vec<SuggestedPermission> {
    let mut permissions = Vec::new();

    // Writ cannot see what a user-defined function does (it is "opaque"), so it refuses the call
    // unless a rule permits that function.
    if group.rules().any(|rule| rule == OBSERVED_REFUSAL_RULE) {
        let database = group.inputs.database.as_str();
        for (schema, name) in facts.opaque.iter().filter_map(user_function_name) {
            let function = entity_id(&[database, schema, name]);
            permissions.push(SuggestedPermission::Call(function));
        }
    }

    // A statement that would have been held needs an exemption from those holds.
    let held_by: Vec<&str> = group.rules().filter(|rule| holds.contains(*rule)).collect();
    if !held_by.is_empty() {
        let kinds = facts.kinds.iter().map(|kind| kind.as_str()).collect();
        permissions.push(SuggestedPermission::Exemption { holds: held_by.join(", "), kinds });
    }

    permissions
}

/// Returns the syntax of templates for the database of `group`, or `None` if its engine has no templates. The engine of
/// a removed database is not recorded, so it may be any.
fn template_syntax(
    databases: &[DatabaseProfile],
    group: &StatementGroup,
) -> Option<&'static dyn TemplateSyntax> {
    let syntax_of = |engine| writ_engines::support_for(engine).template_syntax();
    let database = databases.iter().find(|it| {
        it.name.as_str() == group.inputs.database
            && it.environment.as_str() == group.inputs.environment
    });

    match database {
        Some(database) => syntax_of(database.engine),
        None => DatabaseEngine::ALL.into_iter().find_map(syntax_of),
    }
}

/// Writes a template for each held change whose text was recorded in full. Returns their number.
fn write_templates_for_holds(
    traffic: &RecordedTraffic,
    databases: &[DatabaseProfile],
    service: &PrincipalId,
    directory: &Path,
) -> Result<u64> {
    // Groups that yield the same template get the same name, so it is written once.
    let mut templates = BTreeMap::new();
    for (group, facts) in observe_mode_statements(traffic) {
        if let Some((name, text)) = suggest_template(group, facts, databases, service) {
            templates.insert(name, text);
        }
    }

    std::fs::create_dir_all(directory).map_err(|error| file_error(directory, error))?;
    for (name, text) in &templates {
        let path = directory.join(format!("{name}.yaml"));
        std::fs::write(&path, text).map_err(|error| file_error(&path, error))?;
    }

    Ok(templates.len() as u64)
}

/// Suggests a template for a group of similar statements that `service` ran. A template is a
/// statement with parameters that is approved once, and then runs without further approval.
///
/// Returns its name and its YAML file, or `None` if no template can cover the statements.
fn suggest_template(
    group: &StatementGroup,
    facts: &StatementFacts,
    databases: &[DatabaseProfile],
    service: &PrincipalId,
) -> Option<(String, String)> {
    // A template cannot cover a statement with unknown ("opaque") effects, or one that defines,
    // alters or drops an object.
    if !facts.opaque.is_empty() || !facts.defines.is_empty() {
        return None;
    }
    let syntax = template_syntax(databases, group)?;

    // An ellipsis marks SQL that was not recorded in full.
    let [first_example, second_example] = &group.examples;
    if first_example.contains('…') {
        return None;
    }

    // The parameters are derived from the examples. `syntax.key` ignores a statement's values, so
    // the second example is used only if it differs from the first in nothing else.
    let first_shape = syntax.key(first_example)?;
    let mut examples = vec![first_example.as_str()];
    if syntax.key(second_example) == Some(first_shape) {
        examples.push(second_example.as_str());
    }
    let (sql, parameters) = syntax.suggest(&examples)?;

    // Only a change gets a template. Its name is the kind of change and a digest.
    let kind = facts.kinds.iter().find(|kind| kind.is_modifying())?;
    let database = format!("{}/{}", group.inputs.environment, group.inputs.database);
    let digest = short_digest(&format!("{service} {database} {sql}"));
    let name = format!("{}_{digest}", kind.as_str());

    // JSON is valid YAML, so it serves to quote the values.
    let limits = format!(
        "max_rows: 100\nruns_per_hour: 1000\nexpires_in: 30d\nprincipals: [\"{service}\"]\n"
    );
    let text = format!(
        "name: {name}\ndatabase: {}\nsql: {}\nparameters: {}\n{limits}",
        json!(database),
        json!(sql),
        json!(parameters)
    );
    Some((name, text))
}

/// Runs `writ policy suggest`. In observe mode, a service may run statements that policy would have
/// refused, or held for approval. This reads those statements from the audit log, and prints the
/// rules that would permit them afterwards.
pub(super) async fn run(
    settings: &ClientSettings,
    arguments: &SuggestArgs,
) -> Result<CommandOutcome> {
    let SuggestArgs { service, since, templates, lake } = arguments;
    let mut admin = client::connect(settings).await?;
    let active_files = files::fetch_active(&mut admin).await?;
    let active_policies = files::compile(&active_files)?;

    // Collect the hold rules from which the service may be exempted. `pack.hold-code` holds
    // statements that store functions or triggers. It is left out, because an exemption from it
    // would give the rights of the database's owner.
    let mut holds = BTreeSet::new();
    for rule in active_policies.rule_summaries(&[]) {
        if rule.effect == "hold" && rule.id.as_str() != "pack.hold-code" {
            holds.insert(rule.id.to_string());
        }
    }

    // Derive the rules from the service's recorded statements.
    let scope = TrafficScope::Actor(service);
    let traffic = traffic::load(settings, lake, DurationMs(*since), scope, &[]).await?;
    let databases = installation::fetch_databases(&mut admin).await?;
    let declaration = suggest_ownership(&traffic, &databases);
    let mut rules = Vec::new();
    for (key, rule) in suggest_rules(&traffic, &holds, &declaration.owns) {
        rules.push(rule.to_cedar(service, &key));
    }
    if rules.is_empty() && declaration.owns.is_empty() {
        let count = traffic.groups.iter().map(|group| group.count).sum();
        let statements = pluralize(count, "statement");
        let period = DurationMs(*since).describe();
        return Err(Failure::other(format!(
            "{service} sent {statements} in the last {period}, and observe mode lifted no hold; see `writ policy observe --help`"
        )));
    }

    // With `--templates`, the held changes are also written as template files.
    if let Some(directory) = templates {
        let count = write_templates_for_holds(&traffic, &databases, service, directory)?;
        print_note(&format!("wrote {} to {}", pluralize(count, "template"), directory.display()));
    }

    let mut parts = Vec::new();
    let mut access = json!({});
    if !declaration.owns.is_empty() {
        parts.push(describe_ownership(service, &declaration));
        access[service.to_string()] = json!(declaration);
    }
    if !rules.is_empty() {
        parts.push(format!(
            "// Rules for the statements that {service} ran in observe mode. Review each one."
        ));
        parts.extend(rules.iter().cloned());
    }
    print_result(
        settings.format,
        &parts.join("\n\n"),
        &json!({ "access": access, "rules": rules }),
    );
    Ok(CommandOutcome::Done)
}
