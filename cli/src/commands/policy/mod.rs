//! `writ policy`: checks, tests, plans and applies policy files (docs/guides/policy.md).

mod cases;
mod explain;
pub(crate) mod files;
mod history;
mod installation;
mod names;
mod observe;
pub(crate) mod plan;
mod report;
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
            visibility::run(
                settings,
                visibility::VisibilityQuery { principal: who, database, column, policies },
            )
            .await
        }
        PolicyCommand::Show { default_pack } => show(settings, default_pack).await,
    }
}

async fn check(
    settings: &ClientSettings,
    paths: &[PathBuf],
    allow_unknown: bool,
) -> Result<CommandOutcome> {
    let files = files::read(paths)?;
    let all = writ_policy::with_default_pack(&files);
    let mut problems: Vec<String> = Vec::new();
    let mut warnings: Vec<String> = Vec::new();
    match writ_policy::Policies::compile(&all) {
        Ok(policies) => warnings.extend(policies.warnings().iter().map(ToString::to_string)),
        Err(error) => problems.extend(error.problems.iter().map(ToString::to_string)),
    }

    let snapshots = snapshot::load_from_directories(paths)?;
    let unknown = if !problems.is_empty() {
        Ok(Vec::new())
    } else if !snapshots.is_empty() {
        Ok(KnownNames::from_snapshots(&snapshots).unknown_name_messages(&files))
    } else if settings.has_login() {
        match client::connect(settings).await {
            Ok(mut admin) => {
                names::find_unknown_names_online(settings, &mut admin, &files, &[]).await
            }
            Err(failure) => Err(failure),
        }
    } else {
        Err(Failure::other("you are not logged in"))
    };

    let names_checked = unknown.is_ok();
    match unknown {
        Ok(unknown) if allow_unknown => warnings.extend(unknown),
        Ok(unknown) => problems.extend(add_unknown_names_hint(unknown)),
        Err(why) => warnings.push(format!(
            "the names of groups, tables and tags were not checked: {why}; log in as an administrator, or run `writ policy snapshot`"
        )),
    }
    for warning in &warnings {
        print_note(&format!("warning: {warning}"));
    }

    let is_valid = problems.is_empty();
    let problem = problems.join("\n");
    let text = if is_valid {
        format!("{} policy files compile, including the default pack", all.len())
    } else {
        problem.clone()
    };
    let value = json!({ "ok": is_valid, "files": all.len(), "problem": problem, "warnings": warnings, "names_checked": names_checked });
    print_result(settings.format, &text, &value);
    Ok(if is_valid { CommandOutcome::Done } else { CommandOutcome::No })
}

fn add_unknown_names_hint(mut unknown: Vec<String>) -> Vec<String> {
    let advice = "correct the names, refresh a saved snapshot with `writ policy snapshot`, or add --allow-unknown if they will exist later";
    unknown.extend((!unknown.is_empty()).then(|| advice.to_owned()));
    unknown
}

/// Reads a policy set that is about to be applied. `declared` has the names that the same change creates.
pub(crate) async fn read_and_validate_policies(
    settings: &ClientSettings,
    paths: &[PathBuf],
    declared: &[(writ_policy::ReferenceKind, String)],
    allow_unknown: bool,
) -> Result<Vec<PolicyFile>> {
    let files = files::read(paths)?;
    let policies = files::compile(&files)?;
    for warning in policies.warnings() {
        print_note(&format!("warning: {warning}"));
    }

    let mut admin = client::connect(settings).await?;
    let unknown = names::find_unknown_names_online(settings, &mut admin, &files, declared).await?;
    let prefix = if allow_unknown { "warning: " } else { "" };
    for line in &unknown {
        print_note(&format!("{prefix}{line}"));
    }
    if !unknown.is_empty() && !allow_unknown {
        return Err(Failure::other(
            "nothing was applied; correct the names, or add --allow-unknown if they will exist later",
        ));
    }

    Ok(files)
}

async fn apply(settings: &ClientSettings, arguments: ApplyPolicyArgs) -> Result<CommandOutcome> {
    let ApplyPolicyArgs { paths, allow_unknown, replaces, approval } = arguments;
    let files = read_and_validate_policies(settings, &paths, &[], allow_unknown).await?;
    let mut admin = client::connect(settings).await?;
    let what = format!(
        "{} {} in force",
        pluralize(files.len() as u64, "policy file"),
        if files.len() == 1 { "is" } else { "are" }
    );
    print_submit_result(
        settings,
        &what,
        submit_policy_set(settings, &mut admin, &files, replaces.unwrap_or_default(), &approval)
            .await?,
    )
}

/// Replaces the set in force, which must have the digest `replaces` unless that is empty.
async fn submit_policy_set(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    files: &[PolicyFile],
    replaces: String,
    PolicyApprovalArgs { wait, lake }: &PolicyApprovalArgs,
) -> Result<v1::SubmitReply> {
    let command = |plan: &str| {
        let policies = Some(v1::PolicySet { files: files.iter().map(Into::into).collect() });
        let apply =
            v1::ApplyPolicies { policies, replaces: replaces.clone(), plan: plan.to_owned() };
        v1::Command { command: Some(Command::ApplyPolicies(apply)) }
    };

    // A plan takes time, so it is made only for a new request.
    let plan = match admin.submit(command("")).await {
        Err(status) if client::pending_approval_id(&status) == Some("") => {
            plan::plan_text_for_approver(settings, lake, files).await
        }
        Err(status) if client::pending_approval_id(&status).is_some() => String::new(),
        reply => return Ok(reply?.into_inner()),
    };

    client::submit_with_approval(admin, *wait, async |admin| admin.submit(command(&plan)).await)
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
