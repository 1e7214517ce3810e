//! `writ policy test`: runs the cases of test files against snapshots. docs/guides/policy.md describes the files.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::path::Path;

use serde::Deserialize;
use serde_json::json;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use writ_decision::simulation::default_agent_delegation;
use writ_model::config::resolve_actor;
use writ_model::text::pluralize;
use writ_model::{
    Actor, AuthenticationFacts, DelegatedContext, DurationMs, GroupName, OpaqueReason, Principal,
    PrincipalId, SessionChannel, Tag, Timestamp, sqlstate,
};
use writ_policy::{Policies, RequestContext};

use super::explain::{ExplainedStatement, SessionMasks, SnapshotDatabase};
use super::files;
use super::installation::qualified_database_name;
use super::snapshot::{self, SchemaSnapshot};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{OutputFormat, now_micros, say};

/// The time of a case that gives none: a Wednesday at noon. A fixed time keeps results repeatable.
const DEFAULT_TIME: &str = "2025-01-01T12:00:00Z";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PolicyTestFile {
    database: String,
    /// Principals that exist only in this file. They replace those of the snapshot.
    #[serde(default)]
    principals: BTreeMap<PrincipalId, TestPrincipal>,
    cases: Vec<PolicyCase>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TestPrincipal {
    #[serde(default)]
    groups: BTreeSet<GroupName>,
    on_behalf_of: Option<PrincipalId>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PolicyCase {
    name: Option<String>,
    #[serde(rename = "who")]
    principal: PrincipalId,
    sql: String,
    expect: ExpectedDecision,
    /// A rule that must be among the determining ones.
    rule: Option<String>,
    /// All masked columns that the statement reads.
    masked: Option<Vec<String>>,
    #[serde(default)]
    context: CaseContext,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ExpectedDecision {
    Allow,
    Mask,
    Hold,
    Deny,
}

#[derive(Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct CaseContext {
    time: Option<String>,
    client: Option<IpAddr>,
    application: String,
    amr: BTreeSet<String>,
    channel: Option<String>,
    has_read: BTreeSet<Tag>,
    rows_expected: Option<u64>,
}

impl CaseContext {
    fn to_request_context(&self, actor: &Actor) -> std::result::Result<RequestContext, String> {
        let time = self.time.as_deref().unwrap_or(DEFAULT_TIME);
        let time = OffsetDateTime::parse(time, &Rfc3339)
            .map_err(|_| format!("invalid time {time}; write it as {DEFAULT_TIME}"))?;

        let delegated = default_agent_delegation(actor);
        let channel = match (self.channel.as_deref(), delegated.is_some()) {
            (None | Some("native"), _) => SessionChannel::Native,
            (Some("query"), true) => SessionChannel::Query,
            (Some("propose_change"), true) => SessionChannel::ProposeChange,
            (Some("console"), false) => SessionChannel::Console,
            (_, true) => {
                return Err("an agent's channel must be native, query or propose_change".to_owned());
            }
            (_, false) => {
                return Err(
                    "the channel of a user or a service must be native or console".to_owned()
                );
            }
        };

        if delegated.is_none() && !self.has_read.is_empty() {
            return Err("has_read applies only to an agent".to_owned());
        }

        let login = AuthenticationFacts {
            auth_time: time.unix_timestamp(),
            acr: String::new(),
            amr: self.amr.clone(),
        };
        Ok(RequestContext {
            channel,
            client_address: self.client,
            application_name: self.application.clone(),
            authentication: (!self.amr.is_empty()).then(|| login.into()),
            delegated: delegated
                .map(|it| DelegatedContext { has_read: self.has_read.clone(), ..it }.into()),
            rows_expected: self.rows_expected,
            ..RequestContext::at_time(Timestamp(time.unix_timestamp() * 1_000_000))
        })
    }
}

impl PolicyCase {
    /// Compares the decision with the expectation.
    fn check_expectation(&self, found: &ExplainedStatement) -> std::result::Result<(), String> {
        // A typo in the SQL or an outdated snapshot would otherwise pass as an expected refusal.
        for reason in &found.outcome.facts.opaque {
            match reason {
                OpaqueReason::UnknownRelation(name) | OpaqueReason::UnknownColumn(name) => {
                    return Err(not_in_snapshot_message(name));
                }
                OpaqueReason::UntrustedFunction(name)
                    if found.outcome.sqlstate == sqlstate::UNDEFINED_FUNCTION =>
                {
                    return Err(not_in_snapshot_message(name));
                }
                OpaqueReason::Syntax(why) => return Err(format!("the SQL is invalid: {why}")),
                _ => {}
            }
        }

        let expected = format!("{:?}", self.expect).to_lowercase();
        let rules = found.rules();
        let masked: Vec<&str> = found.masked.iter().map(|(column, _)| column.as_str()).collect();
        if expected != found.decision() {
            let why = if found.decision() == "mask" {
                masked.join(", ")
            } else {
                found.reason().to_owned()
            };
            let message = format!(
                "expected {expected}, got {} by {}: {why}",
                found.decision(),
                rules.join(", ")
            );
            return Err(message.trim_end_matches([':', ' ']).to_owned());
        }

        if let Some(rule) = self.rule.as_deref().filter(|rule| !rules.contains(rule)) {
            return Err(format!("expected the rule {rule}, got {}", rules.join(", ")));
        }

        let Some(listed) = &self.masked else { return Ok(()) };
        // A case may leave out the leading parts of a column's name.
        let is_same_column =
            |short: &str, full: &str| full == short || full.ends_with(&format!(".{short}"));
        let is_masked = |short: &String| masked.iter().any(|full| is_same_column(short, full));
        let is_listed = |full: &&str| listed.iter().any(|short| is_same_column(short, full));
        if listed.iter().all(is_masked) && masked.iter().all(is_listed) {
            return Ok(());
        }
        Err(format!("expected masks on [{}], got [{}]", listed.join(", "), masked.join(", ")))
    }
}

fn not_in_snapshot_message(name: &str) -> String {
    format!(
        "the snapshot has no {name}; correct the SQL, or update the snapshot with `writ policy snapshot`"
    )
}

/// The result of one case.
struct CaseResult {
    file: String,
    name: String,
    failure: Option<String>,
}

fn run_test_file(
    path: &Path,
    policies: &Policies,
    snapshots: &[SchemaSnapshot],
) -> Result<Vec<CaseResult>> {
    let invalid = |why: String| Failure::usage(format!("{}: {why}", path.display()));
    let text = files::read_text(path)?;
    let PolicyTestFile { database, principals: test_principals, cases } =
        crate::apply::parse_yaml(&text).map_err(invalid)?;
    if cases.is_empty() {
        return Err(invalid("the file has no cases".to_owned()));
    }

    let snapshot = &snapshots[snapshot::index_by_database_name(snapshots, &database)?];
    let database = SnapshotDatabase::new(snapshot);

    let mut principals = snapshot.principals();
    for (id, TestPrincipal { groups, on_behalf_of }) in test_principals {
        principals.insert(
            id.clone(),
            Principal {
                id,
                display_name: Default::default(),
                groups,
                on_behalf_of,
                disabled: Default::default(),
                token_generation: Default::default(),
                temporary: Default::default(),
            },
        );
    }

    let mut masks: HashMap<(PrincipalId, CaseContext), SessionMasks> = HashMap::new();
    let mut check = |case: &PolicyCase| {
        if !principals.contains_key(&case.principal) {
            return Err(format!(
                "{} is not in the snapshot; list it under `principals`",
                case.principal
            ));
        }
        let actor =
            resolve_actor(&principals, &case.principal).map_err(|error| error.to_string())?;
        let context = case.context.to_request_context(&actor)?;
        let masks = masks.entry((case.principal.clone(), case.context.clone())).or_default();
        case.check_expectation(&database.explain(policies, &actor, &context, masks, &case.sql))
    };

    let mut results = Vec::new();
    for case in &cases {
        let name = match &case.name {
            Some(name) => name.clone(),
            None => format!("{}: {}", case.principal, case.sql.trim()),
        };
        let failure = check(case).err();
        results.push(CaseResult { file: path.display().to_string(), name, failure });
    }
    Ok(results)
}

/// Runs `writ policy test`. `max_age` is in milliseconds.
pub(super) fn run(format: OutputFormat, dir: &Path, max_age: u64) -> Result<CommandOutcome> {
    let paths = files::files_with_suffix(dir, &[".test.yaml", ".test.yml"])?;
    if paths.is_empty() {
        return Err(Failure::usage(format!(
            "{} has no test files; their names end in .test.yaml",
            dir.display()
        )));
    }

    let dirs = [dir.to_owned()];
    let policy_files = files::read(&dirs)?;
    let policies = files::compile(&policy_files)?;
    let snapshots = snapshot::load_from_directories(&dirs)?;
    let is_too_old = |taken_at| Timestamp(now_micros()).since(taken_at) > DurationMs(max_age);
    if let Some(old) = snapshots.iter().find(|snapshot| is_too_old(snapshot.taken_at)) {
        let name = qualified_database_name(&old.database);
        let age = DurationMs(max_age).describe();
        return Err(Failure::other(format!(
            "the snapshot of {name} is older than {age}; update it with `writ policy snapshot`"
        )));
    }

    let mut results: Vec<CaseResult> = Vec::new();
    for path in &paths {
        let file_results = run_test_file(path, &policies, &snapshots)?;
        results.extend(file_results);
    }
    let failed = results.iter().filter(|result| result.failure.is_some()).count();
    let passed = results.len() - failed;

    if format == OutputFormat::Json {
        let cases: Vec<_> = results
            .iter()
            .map(|case| json!({ "file": case.file, "name": case.name, "failure": case.failure }))
            .collect();
        crate::output::print_json(&json!({ "passed": passed, "failed": failed, "cases": cases }));
    } else {
        for CaseResult { file, name, failure } in &results {
            if let Some(why) = failure {
                say!("FAILED  {file}: {name}\n        {why}");
            }
        }
        say!("{}: {passed} passed, {failed} failed", pluralize(results.len() as u64, "case"));
    }

    Ok(if failed == 0 { CommandOutcome::Done } else { CommandOutcome::No })
}
