//! `writ policy`: checks, tests, plans and applies policy files (docs/guides/policy.md).

mod cases;
mod explain;
pub(crate) mod files;
mod history;
mod installation;
mod names;
mod observe;
pub(crate) mod plan;
pub(crate) mod report;
pub(crate) mod safe_views;
mod snapshot;
mod suggest;
mod traffic;
mod visibility;

use std::path::PathBuf;

use serde_json::{Value, json};
use writ_model::config::PolicyFile;
use writ_model::text::pluralize;
use writ_proto::v1;
use writ_proto::v1::command::Command;

use super::databases::print_submit_result;
use crate::args::{ApplyPolicyArgs, PolicyApprovalArgs, PolicyCommand};
use crate::client::{self, AdminClient};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{OutputFormat, print_note, print_result};
use crate::settings::ClientSettings;
use names::KnownNames;

/// Runs a `writ policy` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: PolicyCommand,
) -> Result<CommandOutcome> {
    match command {
        PolicyCommand::Check { paths, allow_unknown } => {
            check(settings, &paths, allow_unknown).await
        }
        PolicyCommand::Explain(arguments) => explain::run(settings, &arguments).await,
        PolicyCommand::Snapshot(arguments) => snapshot::run(settings, &arguments).await,
        PolicyCommand::Test { dir, max_age } => cases::run(settings.format, &dir, max_age),
        PolicyCommand::Plan(arguments) => plan::run(settings, &arguments).await,
        PolicyCommand::Apply(arguments) => apply(settings, arguments).await,
        PolicyCommand::History => history::list(settings).await,
        PolicyCommand::Diff { from, to } => history::diff(settings, from, to).await,
        PolicyCommand::Rollback { number, approval } => {
            history::roll_back(settings, number, &approval).await
        }
        PolicyCommand::Observe(arguments) => observe::run(settings, arguments).await,
        PolicyCommand::Suggest(arguments) => suggest::run(settings, &arguments).await,
        PolicyCommand::Sees { who, database, column, policies } => {
            let query = visibility::VisibilityQuery { principal: who, database, column, policies };
            visibility::run(settings, query).await
        }
        PolicyCommand::Show { default_pack } => show(settings, default_pack).await,
    }
}

/// Checks that the policy files at `paths` compile together with the built-in rules, and that the
/// groups, tables and tags that they name exist. Returns `No` if there is a problem. With
/// `allow_unknown`, an unknown name is only a warning.
async fn check(
    settings: &ClientSettings,
    paths: &[PathBuf],
    allow_unknown: bool,
) -> Result<CommandOutcome> {
    let files = files::read(paths)?;
    let all_files = writ_policy::with_default_pack(&files);

    let mut problems: Vec<String> = Vec::new();
    let mut warnings: Vec<String> = Vec::new();
    match writ_policy::Policies::compile(&all_files) {
        Ok(policies) => warnings.extend(policies.warnings().iter().map(ToString::to_string)),
        Err(error) => problems.extend(error.problems.iter().map(ToString::to_string)),
    }

    // Names are looked up only in files that compile. A failed lookup is only a warning.
    let snapshots = snapshot::load_from_directories(paths)?;
    let files_compile = problems.is_empty();
    let mut names_checked = false;
    if files_compile {
        let lookup = find_unknown_names(settings, &snapshots, &files).await;
        names_checked = lookup.is_ok();
        match lookup {
            Ok(unknown_names) if allow_unknown => warnings.extend(unknown_names),
            Ok(unknown_names) => problems.extend(add_unknown_names_hint(unknown_names)),
            Err(failure) => {
                warnings.push(format!(
                    "the names of groups, tables and tags were not checked: {failure}; log in as an administrator, or run `writ policy snapshot`"
                ));
            }
        }
    }

    let report = CheckReport { file_count: all_files.len(), problems, warnings, names_checked };
    report.print(settings.format);
    Ok(if report.problems.is_empty() { CommandOutcome::Done } else { CommandOutcome::No })
}

/// The result of `writ policy check`.
struct CheckReport {
    /// The number of policy files, including those of the default pack.
    file_count: usize,
    problems: Vec<String>,
    warnings: Vec<String>,
    /// False if the lookup of the names failed or was skipped.
    names_checked: bool,
}

impl CheckReport {
    /// Prints the warnings, and then the problems or a confirmation.
    fn print(&self, format: OutputFormat) {
        for warning in &self.warnings {
            print_note(&format!("warning: {warning}"));
        }

        let is_valid = self.problems.is_empty();
        let problem_text = self.problems.join("\n");
        let value = json!({
            "ok": is_valid,
            "files": self.file_count,
            "problem": problem_text,
            "warnings": self.warnings,
            "names_checked": self.names_checked,
        });
        let text = if is_valid {
            format!("{} policy files compile, including the default pack", self.file_count)
        } else {
            problem_text
        };
        print_result(format, &text, &value);
    }
}

/// Returns a message for each unknown name in `files`. The known names come from `snapshots`, or
/// from the running installation if there are none.
async fn find_unknown_names(
    settings: &ClientSettings,
    snapshots: &[snapshot::SchemaSnapshot],
    files: &[PolicyFile],
) -> Result<Vec<String>> {
    if !snapshots.is_empty() {
        return Ok(KnownNames::from_snapshots(snapshots).unknown_name_messages(files));
    }
    if !settings.has_login() {
        return Err(Failure::other("you are not logged in"));
    }

    let mut admin = client::connect(settings).await?;
    names::find_unknown_names_online(settings, &mut admin, files, &[]).await
}

fn add_unknown_names_hint(mut unknown: Vec<String>) -> Vec<String> {
    let advice = "correct the names, refresh a saved snapshot with `writ policy snapshot`, or add --allow-unknown if they will exist later";
    unknown.extend((!unknown.is_empty()).then(|| advice.to_owned()));
    unknown
}

/// Validates a policy set that is about to be applied. `declared` has the names that the
/// same change creates.
pub(crate) async fn validate_policies(
    settings: &ClientSettings,
    files: &[PolicyFile],
    declared: &[(writ_policy::ReferenceKind, String)],
    allow_unknown: bool,
) -> Result<()> {
    let policies = files::compile(files)?;
    for warning in policies.warnings() {
        print_note(&format!("warning: {warning}"));
    }

    let mut admin = client::connect(settings).await?;
    let unknown_names =
        names::find_unknown_names_online(settings, &mut admin, files, declared).await?;

    // A name that does not exist is an error, unless the user expects it to exist later.
    let prefix = if allow_unknown { "warning: " } else { "" };
    for message in &unknown_names {
        print_note(&format!("{prefix}{message}"));
    }
    if !unknown_names.is_empty() && !allow_unknown {
        return Err(Failure::other(
            "nothing was applied; correct the names, or add --allow-unknown if they will exist later",
        ));
    }

    Ok(())
}

/// The longest that `writ policy apply` waits for edges to check the roles that the policy needs.
const ROLE_CHECK_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(3);

async fn apply(settings: &ClientSettings, arguments: ApplyPolicyArgs) -> Result<CommandOutcome> {
    let ApplyPolicyArgs { paths, allow_unknown, replaces, approval } = arguments;
    let files = files::read(&paths)?;
    validate_policies(settings, &files, &[], allow_unknown).await?;

    let mut admin = client::connect(settings).await?;
    let what = format!(
        "{} {} in force",
        pluralize(files.len() as u64, "policy file"),
        if files.len() == 1 { "is" } else { "are" }
    );

    let files = files::keep_active_declarations(&mut admin, files).await?;
    // An edge that is down must not keep a policy from being applied.
    let role_check =
        tokio::time::timeout(ROLE_CHECK_TIME_MAX, plan::find_missing_roles(settings, &files)).await;
    for warning in role_check.ok().and_then(Result::ok).unwrap_or_default() {
        print_note(&format!("warning: {warning}"));
    }
    print_submit_result(
        settings,
        &what,
        submit_policy_set(settings, &mut admin, &files, replaces.unwrap_or_default(), &approval)
            .await?,
    )
}

/// Replaces the policies in force with `files`, and handles the approval if the change needs a
/// second administrator.
///
/// `replaces` guards against a concurrent change: unless it is empty, it must be the digest of the
/// policies in force.
async fn submit_policy_set(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    files: &[PolicyFile],
    replaces: String,
    approval: &PolicyApprovalArgs,
) -> Result<v1::SubmitReply> {
    let command_with_plan = |plan: &str| {
        let policy_set = v1::PolicySet { files: files.iter().map(Into::into).collect() };
        let apply = v1::ApplyPolicies {
            policies: Some(policy_set),
            replaces: replaces.clone(),
            plan: plan.to_owned(),
        };
        v1::Command { command: Some(Command::ApplyPolicies(apply)) }
    };

    // A plan tells the approver how the new policies would change the decisions on recent
    // statements. It is slow to make, so the first attempt goes without one.
    let refusal = match admin.submit(command_with_plan("")).await {
        Ok(reply) => return Ok(reply.into_inner()),
        Err(refusal) => refusal,
    };

    // If the refusal asks for an approval, it carries a request ID. Any other refusal is an error.
    let plan = match client::pending_approval_id(&refusal) {
        // An empty ID means that the control plane needs a plan for a new approval request.
        Some("") => plan::plan_text_for_approver(settings, &approval.lake, files).await,
        // The approval request exists already, so no plan is needed.
        Some(_existing_request) => String::new(),
        None => return Err(refusal.into()),
    };

    client::submit_with_approval(admin, approval.wait, async |admin| {
        admin.submit(command_with_plan(&plan)).await
    })
    .await
}

async fn show(settings: &ClientSettings, default_pack: bool) -> Result<CommandOutcome> {
    let mut files = if default_pack && !settings.has_login() {
        print_note("note: you are not logged in, so only the default pack is shown");
        Vec::new()
    } else {
        files::fetch_active(&mut client::connect(settings).await?).await?
    };
    if default_pack || files.is_empty() {
        files = writ_policy::with_default_pack(&files);
    }
    if settings.format == OutputFormat::Json {
        let list: Vec<Value> =
            files.iter().map(|f| json!({ "name": f.name, "text": f.text })).collect();
        crate::output::print_json_line(&Value::Array(list));
        return Ok(CommandOutcome::Done);
    }
    for f in files {
        crate::output::say!("// ---- {}\n{}", f.name, f.text.trim_end());
    }
    Ok(CommandOutcome::Done)
}
