//! `writ apply`: makes the control plane's configuration match a file.

mod file;
mod plan;
mod report;
mod rules;

pub(crate) use file::parse_yaml;

use std::io::IsTerminal;
use std::path::Path;

use serde_json::{Value, json};
use writ_proto::v1;
use writ_proto::v1::change::Change;
use writ_proto::v1::command::Command;
use writ_proto::v1::federation_setting::Kind;

use self::file::Manifest;
use self::plan::{Action, CurrentState, Step};
use self::report::ShownChange;
use crate::args::{ApplyArgs, ChangesFormat};
use crate::client::{self, AdminClient};
use crate::commands::approvals::templates;
use crate::commands::policy;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{OutputFormat, print_note, print_result, say};
use crate::settings::ClientSettings;
use crate::setup::token::IssuedToken;

/// The changes that make Writ match the file.
struct ApplyPlan {
    /// The steps that have an effect, with what each needs from a second administrator. They are one atomic change.
    steps: Vec<(Step, v1::ChangeResult)>,
    /// An edge analyzes each template, so these are proposed afterwards.
    templates: Vec<rules::TemplateStep>,
}

/// Runs `writ apply`.
pub(crate) async fn run(settings: &ClientSettings, args: &ApplyArgs) -> Result<CommandOutcome> {
    let path = args.file.display();
    let manifest = read_manifest(args)?;
    let mut admin = client::connect(settings).await?;
    let planned = build_plan(settings, &mut admin, &manifest, args).await?;

    let mut changes = Vec::new();
    for (step, result) in &planned.steps {
        changes.push(ShownChange::from_step(step, *result));
    }
    changes.extend(planned.templates.iter().map(ShownChange::from_template));

    let is_markdown = args.format == Some(ChangesFormat::Markdown);
    if settings.format == OutputFormat::Table && !is_markdown {
        for change in &changes {
            say!("{}", change.to_text());
        }
    }

    let count = |action| changes.iter().filter(|change| change.action == action).count();
    let added = count(Action::Add);
    let changed = count(Action::Change);
    let removed = count(Action::Remove);
    let needs_prune = removed > 0 && !args.prune;
    let changes_json: Value = changes.iter().map(ShownChange::to_json).collect();
    let mut value = json!({ "changes": changes_json, "applied": false });

    if changes.is_empty() || args.dry_run {
        let mut text = if changes.is_empty() {
            format!("No changes: Writ matches {path}.")
        } else {
            format!("\n{added} to add, {changed} to change, {removed} to remove.")
        };
        if changes.is_empty() && args.invite {
            text.push_str(" To invite an existing user, run `writ identities invite`.");
        }
        if needs_prune {
            text.push_str(" Removal needs --prune.");
        }
        if is_markdown {
            text = report::pull_request_comment(&changes, &text);
        }
        print_result(settings.format, &text, &value);
        return Ok(CommandOutcome::Done);
    }

    if needs_prune {
        let removals = changes.iter().filter(|change| change.action == Action::Remove);
        let labels: Vec<&str> = removals.map(|change| &*change.label).collect();
        return Err(Failure::other(format!(
            "nothing was applied, because {path} would remove {}; add that to the file, or pass --prune",
            labels.join(", ")
        )));
    }

    if !args.yes && !prompt_to_confirm() {
        return Err(Failure::other("nothing was applied"));
    }

    propose_templates_early(settings, &planned, args).await;
    let next_steps = execute_plan(settings, &mut admin, planned, args, &mut value).await?;

    let epoch = &value["epoch"];
    let text = format!(
        "\nApplied: {added} added, {changed} changed, {removed} removed (epoch {epoch}).{next_steps}"
    );
    print_result(settings.format, &text, &value);
    Ok(CommandOutcome::Done)
}

/// Proposes the templates now if the command will end before its change is approved, and names the steps that are left.
async fn propose_templates_early(
    settings: &ClientSettings,
    ApplyPlan { steps, templates }: &ApplyPlan,
    args: &ApplyArgs,
) {
    let needs_approval = steps.iter().any(|(_, result)| result.needs_approval);
    let ends_early = needs_approval && !args.approval.wait && !std::io::stderr().is_terminal();
    if !ends_early {
        return;
    }

    for Step { label, change: (database, proposal), .. } in templates {
        let submitted = templates::submit_proposal(settings, database, None, proposal).await;
        let note = match submitted {
            Ok(id) => format!("The {label} waits for its own approval: writ approvals show {id}"),
            // An edge cannot analyze it for a database that does not exist yet.
            Err(failure) => format!(
                "note: the {label} was not proposed: {failure}. Apply the file again after the approval, or pass --wait."
            ),
        };
        print_note(&note);
    }

    if args.invite {
        print_note(
            "note: to invite the new users, run `writ identities invite` after the approval, or pass --wait.",
        );
    }
}

/// Makes the changes, and adds the results to `value`. Returns the user's next steps as text.
async fn execute_plan(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    ApplyPlan { mut steps, templates }: ApplyPlan,
    args: &ApplyArgs,
    value: &mut Value,
) -> Result<String> {
    for (step, result) in &mut steps {
        if result.needs_approval
            && let Change::Command(command) = &mut step.change
            && let Some(Command::ApplyPolicies(apply)) = &mut command.command
        {
            let files = apply.policies.iter().flat_map(|policy| policy.files.clone());
            let files: Vec<_> = files.map(Into::into).collect();
            apply.plan =
                policy::plan::plan_text_for_approver(settings, &args.approval.lake, &files).await;
        }
    }

    let request = build_apply_request(steps.iter().map(|(step, _)| step), false);
    let applied = client::submit_with_approval(admin, args.approval.wait, async |admin| {
        let response = admin.apply(request.clone()).await?;
        Ok(response.map(|reply| v1::SubmitReply { epoch: reply.epoch, ..Default::default() }))
    })
    .await?;
    value["applied"] = json!(true);
    value["epoch"] = json!(applied.epoch);

    let mut text = String::new();
    for Step { label, change: (database, proposal), .. } in templates {
        let submitted = templates::submit_proposal(settings, &database, None, &proposal).await;
        let id = submitted.map_err(|failure| {
            Failure::other(format!(
                "the other sections are applied, but the {label} was not proposed: {failure}"
            ))
        })?;
        text += &format!("\nThe {label} waits for approval: writ approvals show {id}");
        value["requests"][label] = json!(id);
    }

    if args.invite {
        for (step, _) in &steps {
            let Some(user) = added_user_id(step) else { continue };
            let instructions = invite_added_user(settings, admin, user, value).await?;
            text += &instructions;
        }
    }

    Ok(text)
}

/// Returns the steps that have an effect. The control plane has checked that it would accept them.
async fn build_plan(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    manifest: &Manifest,
    args: &ApplyArgs,
) -> Result<ApplyPlan> {
    let directory = args.file.parent().unwrap_or(Path::new("."));
    let current = fetch_current_state(admin).await?;

    if let Some(listed_environments) = &manifest.environments {
        for environment in &current.environments {
            if !listed_environments.contains_key(&environment.name) {
                print_note(&format!(
                    "note: environment {} is not in the file. It stays, because environments cannot be removed.",
                    environment.name
                ));
            }
        }
    }
    for warning in plan::typo_warnings(manifest, &current) {
        print_note(&format!("note: {warning}"));
    }

    let mut rule_steps = rules::column_tag_steps(admin, manifest).await?;
    if let Some(spec) = &manifest.two_administrators {
        let step = rules::two_admin_options_step(admin, spec).await?;
        rule_steps.push(step);
    }

    if let Some(path) = &manifest.policies {
        let paths = [directory.join(path)];
        let declared = rules::declared_names(manifest);
        let files =
            policy::read_and_validate_policies(settings, &paths, &declared, args.allow_unknown)
                .await?;
        let step = rules::policy_step(admin, &files).await?;
        rule_steps.push(step);
    }

    let (templates, mut steps) = match &manifest.templates {
        Some(path) => rules::template_steps(admin, &directory.join(path)).await?,
        None => (Vec::new(), Vec::new()),
    };
    let other_steps = plan::plan_steps(manifest, &current, directory, rule_steps)?;
    steps.extend(other_steps);

    let dry_run = build_apply_request(steps.iter(), true);
    let results = admin.apply(dry_run).await?.into_inner().results;
    let effective = steps.into_iter().zip(results).filter(|(_, result)| result.has_effect);
    Ok(ApplyPlan { steps: effective.collect(), templates })
}

async fn fetch_current_state(admin: &mut AdminClient) -> Result<CurrentState> {
    // Only an administrator receives every setting of a database, and may make this call.
    admin.apply(build_apply_request([].iter(), true)).await?;

    let mut current = CurrentState::default();
    let databases = admin.list_databases(v1::Empty {}).await?.into_inner().databases;
    for database in databases {
        let database =
            database.try_into().map_err(|error: writ_proto::convert::ConvertError| {
                Failure::other(format!(
                    "could not decode a database: {error}; upgrade this program"
                ))
            })?;
        current.databases.push(database);
    }

    current.environments = admin.list_environments(v1::Empty {}).await?.into_inner().environments;
    current.principals = admin.list_identities(v1::Empty {}).await?.into_inner().principals;
    current.channels = admin.list_channels(v1::Empty {}).await?.into_inner().channels;

    let trusts = admin.list_trusts(v1::Empty {}).await?.into_inner().settings;
    for trust in trusts {
        match trust.kind {
            Some(Kind::Provider(provider)) => current.providers.push(provider),
            Some(Kind::Mapping(mapping)) => current.mappings.push(mapping),
            _ => {}
        }
    }

    Ok(current)
}

fn build_apply_request<'a>(
    steps: impl Iterator<Item = &'a Step>,
    dry_run: bool,
) -> v1::ApplyRequest {
    let change =
        |step: &Step| v1::Change { label: step.label.clone(), change: Some(step.change.clone()) };
    v1::ApplyRequest { changes: steps.map(change).collect(), dry_run }
}

/// Returns the ID of the user that a step adds.
fn added_user_id(step: &Step) -> Option<&str> {
    let Change::Command(v1::Command { command: Some(Command::AddPrincipal(add)) }) = &step.change
    else {
        return None;
    };
    Some(add.principal.as_ref()?.id.as_str()).filter(|id| id.starts_with("user:"))
}

/// Asks the user, if there is one.
fn prompt_to_confirm() -> bool {
    if !std::io::stdin().is_terminal() {
        return true;
    }
    eprint!("\nApply these changes? [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).is_ok()
        && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
}

/// Reads and parses the file that `args` names.
fn read_manifest(args: &ApplyArgs) -> Result<Manifest> {
    let path = args.file.display();
    let text = std::fs::read_to_string(&args.file)
        .map_err(|error| Failure::usage(format!("{path}: {error}")))?;
    let manifest =
        Manifest::parse(&text).map_err(|problem| Failure::usage(format!("{path}: {problem}")))?;
    Ok(Manifest { is_dry_run: args.dry_run, ..manifest })
}

/// Invites `user`, and adds the result to `value`. Returns the next step as text.
async fn invite_added_user(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    user: &str,
    value: &mut Value,
) -> Result<String> {
    let request = v1::InviteRequest { principal: user.to_owned(), valid_ms: 0 };
    match admin.invite(request).await {
        Ok(reply) => {
            let invitation = IssuedToken::from_invitation(settings, reply.into_inner()).text;
            value["invitations"][user] = json!(invitation);
            Ok(format!("\n\n# {user} logs in with this:\nwrit join {invitation}"))
        }
        Err(status) => {
            let Some(id) = client::pending_approval_id(&status) else {
                return Err(Failure::other(format!(
                    "the file is applied, but {user} was not invited: {}",
                    status.message()
                )));
            };
            value["requests"][user] = json!(id);
            Ok(format!(
                "\nAfter the approval of {id}, get the invitation with: writ identities invite {user}"
            ))
        }
    }
}
