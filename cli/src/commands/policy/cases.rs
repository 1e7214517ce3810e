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
    /// Builds the circumstances of this test case's statement that a policy can depend on, such as
    /// the time and the client's address. Fails with a message if they are impossible for `actor`.
    fn to_request_context(&self, actor: &Actor) -> std::result::Result<RequestContext, String> {
        let time_text = self.time.as_deref().unwrap_or(DEFAULT_TIME);
        let time = OffsetDateTime::parse(time_text, &Rfc3339)
            .map_err(|_| format!("invalid time {time_text}; write it as {DEFAULT_TIME}"))?;
        let unix_seconds = time.unix_timestamp();

        // An agent (a program that acts for a person) works under a delegation, which tracks what
        // it has read so far. Other actors have none, so they cannot use `has_read`.
        let delegation = default_agent_delegation(actor);
        let is_agent = delegation.is_some();
        let channel = if is_agent { self.agent_channel()? } else { self.user_channel()? };
        if !is_agent && !self.has_read.is_empty() {
            return Err("has_read applies only to an agent".to_owned());
        }
        let delegated = delegation
            .map(|defaults| DelegatedContext { has_read: self.has_read.clone(), ..defaults });

        // A case that lists authentication methods (`amr`) logs in at the time of its statement.
        let login = (!self.amr.is_empty()).then(|| AuthenticationFacts {
            auth_time: unix_seconds,
            acr: String::new(),
            amr: self.amr.clone(),
        });

        let unix_micros = unix_seconds * 1_000_000;
        Ok(RequestContext {
            channel,
            client_address: self.client,
            application_name: self.application.clone(),
            authentication: login.map(Into::into),
            delegated: delegated.map(Into::into),
            rows_expected: self.rows_expected,
            ..RequestContext::at_time(Timestamp(unix_micros))
        })
    }

    /// Parses the channel of a case whose principal is an agent.
    fn agent_channel(&self) -> std::result::Result<SessionChannel, String> {
        match self.channel.as_deref() {
            None | Some("native") => Ok(SessionChannel::Native),
            Some("query") => Ok(SessionChannel::Query),
            Some("propose_change") => Ok(SessionChannel::ProposeChange),
            Some(_) => Err("an agent's channel must be native, query or propose_change".to_owned()),
        }
    }

    /// Parses the channel of a case whose principal is a user or a service.
    fn user_channel(&self) -> std::result::Result<SessionChannel, String> {
        match self.channel.as_deref() {
            None | Some("native") => Ok(SessionChannel::Native),
            Some("console") => Ok(SessionChannel::Console),
            Some(_) => {
                Err("the channel of a user or a service must be native or console".to_owned())
            }
        }
    }
}

impl PolicyCase {
    /// Compares the actual decision with the expected one. The error describes the first mismatch.
    fn check_expectation(&self, actual: &ExplainedStatement) -> std::result::Result<(), String> {
        check_sql_fits_snapshot(actual)?;

        let expected = format!("{:?}", self.expect).to_lowercase();
        let decision = actual.decision();
        let rules = actual.rules();
        let masked: Vec<&str> = actual.masked.iter().map(|(column, _)| column.as_str()).collect();

        if decision != expected {
            let rule_list = rules.join(", ");
            let detail =
                if decision == "mask" { masked.join(", ") } else { actual.reason().to_owned() };
            let message = format!("expected {expected}, got {decision} by {rule_list}: {detail}");

            // The detail can be empty, which leaves a trailing colon.
            return Err(message.trim_end_matches([':', ' ']).to_owned());
        }

        // The rule and the masked columns are checked only if the case names them.
        if let Some(rule) = self.rule.as_deref()
            && !rules.contains(&rule)
        {
            return Err(format!("expected the rule {rule}, got {}", rules.join(", ")));
        }
        if let Some(listed) = &self.masked {
            check_masked_columns(listed, &masked)?;
        }
        Ok(())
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

/// Runs each case of the policy test file at `path`, and returns whether it passed. A case names a
/// principal, a SQL statement and the decision that it expects from `policies`.
///
/// No database is contacted. The schema comes from the one of `snapshots` that the file names.
fn run_test_file(
    path: &Path,
    policies: &Policies,
    snapshots: &[SchemaSnapshot],
) -> Result<Vec<CaseResult>> {
    let test_file = read_test_file(path)?;
    let snapshot_index = snapshot::index_by_database_name(snapshots, &test_file.database)?;
    let snapshot = &snapshots[snapshot_index];
    let database = SnapshotDatabase::new(snapshot);
    let principals = merge_principals(snapshot, test_file.principals);

    // Which columns are masked depends only on the principal and the context, so cases that agree
    // in both share one cache entry.
    let mut mask_cache: HashMap<(PrincipalId, CaseContext), SessionMasks> = HashMap::new();
    let mut run_case = |case: &PolicyCase| {
        let id = &case.principal;
        if !principals.contains_key(id) {
            return Err(format!("{id} is not in the snapshot; list it under `principals`"));
        }
        let actor = resolve_actor(&principals, id).map_err(|error| error.to_string())?;
        let context = case.context.to_request_context(&actor)?;

        let masks = mask_cache.entry((id.clone(), case.context.clone())).or_default();
        let actual = database.explain(policies, &actor, &context, masks, &case.sql);
        case.check_expectation(&actual)
    };

    // An error from `run_case` fails only that case, and the remaining cases still run.
    let mut results = Vec::new();
    for case in &test_file.cases {
        let name = match &case.name {
            Some(name) => name.clone(),
            None => format!("{}: {}", case.principal, case.sql.trim()),
        };
        let failure = run_case(case).err();
        results.push(CaseResult { file: path.display().to_string(), name, failure });
    }
    Ok(results)
}

/// Reads a test file. Fails if it has no cases.
fn read_test_file(path: &Path) -> Result<PolicyTestFile> {
    let invalid_file = |reason: String| Failure::usage(format!("{}: {reason}", path.display()));
    let text = files::read_text(path)?;
    let test_file: PolicyTestFile = crate::apply::parse_yaml(&text).map_err(invalid_file)?;
    if test_file.cases.is_empty() {
        return Err(invalid_file("the file has no cases".to_owned()));
    }
    Ok(test_file)
}

/// Returns the principals of the snapshot and of a test file. If both define an ID, the file wins.
fn merge_principals(
    snapshot: &SchemaSnapshot,
    from_file: BTreeMap<PrincipalId, TestPrincipal>,
) -> BTreeMap<PrincipalId, Principal> {
    let mut principals = snapshot.principals();
    for (id, TestPrincipal { groups, on_behalf_of }) in from_file {
        let principal = Principal {
            id: id.clone(),
            display_name: Default::default(),
            groups,
            on_behalf_of,
            disabled: Default::default(),
            token_generation: Default::default(),
            temporary: Default::default(),
        };
        principals.insert(id, principal);
    }
    principals
}

/// Fails if the statement is invalid, or names an object that the snapshot lacks. A typo in the SQL
/// or an outdated snapshot would otherwise pass as an expected refusal.
fn check_sql_fits_snapshot(actual: &ExplainedStatement) -> std::result::Result<(), String> {
    let is_function_undefined = actual.outcome.sqlstate == sqlstate::UNDEFINED_FUNCTION;
    for reason in &actual.outcome.facts.opaque {
        match reason {
            OpaqueReason::UnknownRelation(name) | OpaqueReason::UnknownColumn(name) => {
                return Err(not_in_snapshot_message(name));
            }
            OpaqueReason::UntrustedFunction(name) if is_function_undefined => {
                return Err(not_in_snapshot_message(name));
            }
            OpaqueReason::Syntax(error) => return Err(format!("the SQL is invalid: {error}")),
            _ => {}
        }
    }
    Ok(())
}

/// Fails unless the columns that a case has `listed` are exactly those that are `masked`.
fn check_masked_columns(listed: &[String], masked: &[&str]) -> std::result::Result<(), String> {
    // A case may leave out the leading parts of a column's name.
    let is_same = |short: &str, full: &str| full == short || full.ends_with(&format!(".{short}"));
    let are_all_masked = listed.iter().all(|short| masked.iter().any(|full| is_same(short, full)));
    let are_all_listed = masked.iter().all(|full| listed.iter().any(|short| is_same(short, full)));
    if are_all_masked && are_all_listed {
        return Ok(());
    }

    let listed_names = listed.join(", ");
    let masked_names = masked.join(", ");
    Err(format!("expected masks on [{listed_names}], got [{masked_names}]"))
}

/// Runs `writ policy test` on the test files, policies and snapshots in `dir`.
pub(super) fn run(format: OutputFormat, dir: &Path, max_age_ms: u64) -> Result<CommandOutcome> {
    let test_paths = files::files_with_suffix(dir, &[".test.yaml", ".test.yml"])?;
    if test_paths.is_empty() {
        return Err(Failure::usage(format!(
            "{} has no test files; their names end in .test.yaml",
            dir.display()
        )));
    }

    let dirs = [dir.to_owned()];
    let policy_files = files::read(&dirs)?;
    let policies = files::compile(&policy_files)?;
    let snapshots = snapshot::load_from_directories(&dirs)?;

    // An old snapshot may no longer describe its database, so it is rejected.
    let max_age = DurationMs(max_age_ms);
    for snapshot in &snapshots {
        let age = Timestamp(now_micros()).since(snapshot.taken_at);
        if age > max_age {
            let name = qualified_database_name(&snapshot.database);
            let limit = max_age.describe();
            return Err(Failure::other(format!(
                "the snapshot of {name} is older than {limit}; update it with `writ policy snapshot`"
            )));
        }
    }

    let mut results: Vec<CaseResult> = Vec::new();
    for path in &test_paths {
        let file_results = run_test_file(path, &policies, &snapshots)?;
        results.extend(file_results);
    }
    print_case_results(format, &results);

    let has_passed = results.iter().all(|result| result.failure.is_none());
    Ok(if has_passed { CommandOutcome::Done } else { CommandOutcome::No })
}

/// Prints the totals, with all cases in JSON, or with only the failed ones in a table.
fn print_case_results(format: OutputFormat, results: &[CaseResult]) {
    let failed = results.iter().filter(|result| result.failure.is_some()).count();
    let passed = results.len() - failed;

    if format == OutputFormat::Json {
        let mut cases = Vec::new();
        for CaseResult { file, name, failure } in results {
            cases.push(json!({ "file": file, "name": name, "failure": failure }));
        }
        crate::output::print_json(&json!({ "passed": passed, "failed": failed, "cases": cases }));
        return;
    }

    for CaseResult { file, name, failure } in results {
        if let Some(reason) = failure {
            say!("FAILED  {file}: {name}\n        {reason}");
        }
    }
    say!("{}: {passed} passed, {failed} failed", pluralize(results.len() as u64, "case"));
}
