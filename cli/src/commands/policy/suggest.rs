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
use writ_policy::entity_id;

use super::report::truncate_sql;
use super::{files, installation, traffic};
use crate::args::SuggestArgs;
use crate::client;
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::output::{print_note, print_result};
use crate::settings::ClientSettings;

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

    /// Returns the rule in Cedar, whose strings are written as Rust's `Debug` writes them.
    fn to_cedar(&self, service: &PrincipalId, key: &RuleKey) -> String {
        let RuleKey { environment, database, permission } = key;
        let mut conditions = vec![format!("context.environment == {environment:?}")];
        let (name, annotation, action, resource) = match permission {
            SuggestedPermission::Call(function) => {
                ("call".to_owned(), String::new(), "Call", format!("== Function::{function:?}"))
            }
            SuggestedPermission::Exemption { holds, kinds } => {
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
                if !self.values.contains_key("defines") {
                    conditions.push("!context.written.isEmpty()".to_owned());
                }
                (
                    kinds.join("-"),
                    format!("@exempt_from({holds:?})\n"),
                    "WithoutApproval",
                    format!("in Database::{database:?}"),
                )
            }
        };

        let body = format!(
            "{annotation}permit (principal == Service::{:?}, action == Action::{action:?}, resource {resource})\nwhen {{\n  {}\n}};",
            service.name(),
            conditions.join(" &&\n  "),
        );

        let examples: String =
            self.examples.iter().take(3).map(|sql| format!("//   {sql}\n")).collect();
        let warning =
            if action == "Call" { "// Masks do not apply inside the function.\n" } else { "" };
        let count = pluralize(self.count, "statement");
        let id = format!("observed.{name}.{}", short_digest(&body));
        format!("// {count}, such as:\n{examples}{warning}@id({id:?})\n{body}")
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

fn suggest_rules(
    traffic: &RecordedTraffic,
    holds: &BTreeSet<String>,
) -> BTreeMap<RuleKey, SuggestedRule> {
    let mut rules: BTreeMap<RuleKey, SuggestedRule> = BTreeMap::new();
    for (group, facts) in observe_mode_statements(traffic) {
        let environment = group.inputs.environment.as_str();
        let database = group.inputs.database.as_str();

        let mut permissions = Vec::new();
        if group.rules().any(|rule| rule == OBSERVED_REFUSAL_RULE) {
            for (schema, name) in facts.opaque.iter().filter_map(user_function_name) {
                permissions.push(SuggestedPermission::Call(entity_id(&[database, schema, name])));
            }
        }
        let held_by: Vec<&str> = group.rules().filter(|rule| holds.contains(*rule)).collect();
        if !held_by.is_empty() {
            let kinds = facts.kinds.iter().map(|kind| kind.as_str()).collect();
            permissions.push(SuggestedPermission::Exemption { holds: held_by.join(", "), kinds });
        }

        for permission in permissions {
            let key = RuleKey {
                environment: environment.to_owned(),
                database: database.to_owned(),
                permission,
            };
            rules.entry(key).or_default().add_statement_group(group, facts);
        }
    }

    // A service that creates schemas, such as one per tenant, will use schemas that do not exist yet.
    let creates_schema = |facts: &StatementFacts| {
        facts.kinds.contains(&StatementKind::Create) && facts.ddl.kinds.contains("schema")
    };
    for group in traffic.groups.iter().filter(|group| group.inputs.decision != "deny") {
        let Some((facts, _)) = traffic.facts_for_group(group) else { continue };
        if !creates_schema(facts) {
            continue;
        }
        for (key, rule) in &mut rules {
            if key.environment == group.inputs.environment && key.database == group.inputs.database
            {
                rule.extend_to_future_schemas();
            }
        }
    }

    rules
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
    let mut templates = BTreeMap::new();
    for (group, facts) in observe_mode_statements(traffic) {
        if !facts.opaque.is_empty() || !facts.defines.is_empty() {
            continue;
        }
        let Some(syntax) = template_syntax(databases, group) else { continue };
        let mut texts = vec![group.examples[0].as_str(), &group.examples[1]];
        if texts[0].contains('…') {
            continue;
        }
        let Some(key) = syntax.key(texts[0]) else {
            continue;
        };

        texts.retain(|text| syntax.key(text).as_ref() == Some(&key));
        let Some((sql, parameters)) = syntax.suggest(&texts) else { continue };
        let Some(kind) = facts.kinds.iter().find(|kind| kind.is_modifying()) else { continue };

        let database = format!("{}/{}", group.inputs.environment, group.inputs.database);
        let name =
            format!("{}_{}", kind.as_str(), short_digest(&format!("{service} {database} {sql}")));
        let database = json!(database);
        let sql = json!(sql);
        let parameters = json!(parameters);
        let limits = format!(
            "max_rows: 100\nruns_per_hour: 1000\nexpires_in: 30d\nprincipals: [\"{service}\"]\n"
        );
        templates.insert(
            name.clone(),
            format!(
                "name: {name}\ndatabase: {database}\nsql: {sql}\nparameters: {parameters}\n{limits}"
            ),
        );
    }

    std::fs::create_dir_all(directory).map_err(|error| file_error(directory, error))?;
    for (name, text) in &templates {
        let path = directory.join(format!("{name}.yaml"));
        std::fs::write(&path, text).map_err(|error| file_error(&path, error))?;
    }

    Ok(templates.len() as u64)
}

/// Runs `writ policy suggest`.
pub(super) async fn run(
    settings: &ClientSettings,
    arguments: &SuggestArgs,
) -> Result<CommandOutcome> {
    let SuggestArgs { service, since, templates, lake } = arguments;
    let mut admin = client::connect(settings).await?;
    let active_files = files::fetch_active(&mut admin).await?;
    let in_force = files::compile(&active_files)?;
    let holds = in_force
        .rule_summaries(&[])
        .into_iter()
        // An exemption from the hold on stored code gives the rights of the database's owner.
        .filter(|rule| rule.effect == "hold" && rule.id.as_str() != "pack.hold-code")
        .map(|rule| rule.id.to_string())
        .collect();

    let traffic =
        traffic::load(settings, lake, DurationMs(*since), TrafficScope::Actor(service), &[])
            .await?;
    let rules: Vec<String> = suggest_rules(&traffic, &holds)
        .iter()
        .map(|(key, rule)| rule.to_cedar(service, key))
        .collect();
    if rules.is_empty() {
        let count = traffic.groups.iter().map(|it| it.count).sum();
        let period = DurationMs(*since).describe();
        return Err(Failure::other(format!(
            "{service} sent {} in the last {period}, and observe mode lifted no hold; see `writ policy observe --help`",
            pluralize(count, "statement")
        )));
    }

    if let Some(directory) = templates {
        let mut admin = client::connect(settings).await?;
        let databases = installation::fetch_databases(&mut admin).await?;
        let count = write_templates_for_holds(&traffic, &databases, service, directory)?;
        print_note(&format!("wrote {} to {}", pluralize(count, "template"), directory.display()));
    }

    let text = format!(
        "// Rules for the statements that {service} ran in observe mode. Review each one.\n\n{}",
        rules.join("\n\n")
    );
    print_result(settings.format, &text, &json!({ "rules": rules }));
    Ok(CommandOutcome::Done)
}
