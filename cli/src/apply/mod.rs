//! `writ apply`: makes the control plane's configuration match a file.

mod file;
mod plan;
mod report;
mod rules;

pub(crate) use file::parse_yaml;

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::Path;

use serde_json::{Value, json};
use writ_decision::limited_roles::SchemaObstacle;
use writ_model::database_reference::qualified_name;
use writ_policy::declarations::with_declarations;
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
use crate::commands::{databases, harden, policy};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{OutputFormat, confirm, print_note, print_result, say};
use crate::settings::ClientSettings;
use crate::setup::token::IssuedToken;

/// The changes that make Writ match the file.
struct ApplyPlan {
    /// The steps that have an effect, with what each needs from a second administrator. They are one atomic change.
    steps: Vec<(Step, v1::ChangeResult)>,
    /// An edge analyzes each template, so these are proposed afterwards.
    templates: Vec<rules::TemplateStep>,
}

/// Runs `writ apply`, which shows how the configuration differs from a file, and then changes it
/// to match.
pub(crate) async fn run(settings: &ClientSettings, args: &ApplyArgs) -> Result<CommandOutcome> {
    let manifest = read_manifest(args)?;
    let mut admin = client::connect(settings).await?;
    let planned = build_plan(settings, &mut admin, &manifest, args).await?;

    let changes = show_plan(settings, &planned, args);
    let mut shown = BTreeMap::new();
    for entry in planned.steps.iter().filter_map(|(step, _)| entry_with_roles(step)) {
        let obstacles = harden::preview_new_entry(settings, &mut admin, entry).await;
        shown.insert(qualified_name(&entry.environment, &entry.name), obstacles);
    }
    let changes_json: Value = changes.iter().map(ShownChange::to_json).collect();
    let mut result_json = json!({ "changes": changes_json, "applied": false });
    if changes.is_empty() || args.dry_run {
        print_result(settings.format, &summarize_plan(&changes, args), &result_json);
        return Ok(CommandOutcome::Done);
    }

    check_removals_allowed(&changes, args)?;
    if !args.yes && !confirm("Apply these changes?") {
        return Err(Failure::other("nothing was applied"));
    }

    propose_templates_early(settings, &planned, args).await;
    let next_steps =
        execute_plan(settings, &mut admin, planned, args, &shown, &mut result_json).await?;

    let (added, changed, removed) = count_changes(&changes);
    let epoch = &result_json["epoch"];
    let text = format!(
        "\nApplied: {added} added, {changed} changed, {removed} removed (epoch {epoch}).{next_steps}"
    );
    print_result(settings.format, &text, &result_json);
    Ok(CommandOutcome::Done)
}

/// Returns the changes of the plan, and prints them if the output is a table. JSON and Markdown
/// output include them in the final result instead.
fn show_plan(settings: &ClientSettings, planned: &ApplyPlan, args: &ApplyArgs) -> Vec<ShownChange> {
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
    changes
}

/// Returns the numbers of additions, changes and removals.
fn count_changes(changes: &[ShownChange]) -> (usize, usize, usize) {
    let count = |action| changes.iter().filter(|change| change.action == action).count();
    (count(Action::Add), count(Action::Change), count(Action::Remove))
}

/// Returns the summary of a plan that is empty, or that a dry run does not apply.
fn summarize_plan(changes: &[ShownChange], args: &ApplyArgs) -> String {
    let (added, changed, removed) = count_changes(changes);
    let mut text = if changes.is_empty() {
        format!("No changes: Writ matches {}.", args.file.display())
    } else {
        format!("\n{added} to add, {changed} to change, {removed} to remove.")
    };
    if changes.is_empty() && args.invite {
        text.push_str(" To invite an existing user, run `writ identities invite`.");
    }
    if removed > 0 && !args.prune {
        text.push_str(" Removal needs --prune.");
    }

    let is_markdown = args.format == Some(ChangesFormat::Markdown);
    if is_markdown { report::pull_request_comment(changes, &text) } else { text }
}

/// Fails if the plan removes anything without `--prune`. That blocks the whole plan.
fn check_removals_allowed(changes: &[ShownChange], args: &ApplyArgs) -> Result<()> {
    let removals = changes.iter().filter(|change| change.action == Action::Remove);
    let labels: Vec<&str> = removals.map(|change| &*change.label).collect();
    if labels.is_empty() || args.prune {
        return Ok(());
    }

    let path = args.file.display();
    Err(Failure::other(format!(
        "nothing was applied, because {path} would remove {}; add that to the file, or pass --prune",
        labels.join(", ")
    )))
}

/// Submits the file's templates for approval now, if the command is going to exit before it reaches
/// them.
///
/// Templates are normally proposed after the configuration change. If that change needs a second
/// administrator and the command does not wait, it exits at that point. This also tells the user
/// which steps are then left to do.
async fn propose_templates_early(
    settings: &ClientSettings,
    ApplyPlan { steps, templates }: &ApplyPlan,
    args: &ApplyArgs,
) {
    // The command waits for an approval only on a terminal or with `--wait`.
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

    // The new users do not exist until the change is approved.
    if args.invite {
        print_note(
            "note: to invite the new users, run `writ identities invite` after the approval, or pass --wait.",
        );
    }
}

/// Applies the planned configuration change, then proposes the templates and invites the new users.
/// Adds the results to `result_json`, and returns the user's next steps as text.
async fn execute_plan(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    ApplyPlan { mut steps, templates }: ApplyPlan,
    args: &ApplyArgs,
    shown: &BTreeMap<String, Vec<SchemaObstacle>>,
    result_json: &mut Value,
) -> Result<String> {
    // If a second administrator must approve a change of the policies, they get a report of its
    // effect.
    for (step, result) in &mut steps {
        if result.needs_approval {
            attach_policy_report(settings, step, args).await;
        }
    }

    // All steps are applied as one atomic change. If it needs an approval, `submit_with_approval`
    // either waits for that or fails with the request's id.
    let is_dry_run = false;
    let request = build_apply_request(steps.iter().map(|(step, _)| step), is_dry_run);
    let applied = client::submit_with_approval(admin, args.approval.wait, async |admin| {
        let response = admin.apply(request.clone()).await?;
        Ok(response.map(|reply| v1::SubmitReply { epoch: reply.epoch, ..Default::default() }))
    })
    .await?;
    result_json["applied"] = json!(true);
    result_json["epoch"] = json!(applied.epoch);

    let mut next_steps = String::new();
    for entry in steps.iter().filter_map(|(step, _)| entry_with_roles(step)) {
        let shown = shown.get(&qualified_name(&entry.environment, &entry.name));
        let shown = shown.map_or(&[][..], Vec::as_slice);
        next_steps += &set_up_roles(settings, admin, entry, applied.epoch, shown).await?;
    }

    // A template's SQL must be analyzed by the proxy (edge) for its database, so templates are
    // proposed only after their databases exist.
    next_steps += &propose_templates(settings, templates, result_json).await?;

    if args.invite {
        for (step, _) in &steps {
            let Some(user) = added_user_id(step) else { continue };
            let instructions = invite_added_user(settings, admin, user, result_json).await?;
            next_steps += &instructions;
        }
    }

    Ok(next_steps)
}

/// Returns the new entry if `step` adds or changes a database with limited roles.
fn entry_with_roles(step: &Step) -> Option<&v1::Database> {
    let Change::Command(v1::Command { command: Some(Command::AddDatabase(add)) }) = &step.change
    else {
        return None;
    };
    add.database.as_ref().filter(|entry| !entry.no_roles)
}

/// Has an edge set up the roles of a new entry. Returns the remaining steps.
async fn set_up_roles(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    entry: &v1::Database,
    epoch: u64,
    shown: &[SchemaObstacle],
) -> Result<String> {
    if !databases::is_reached_in_time(admin, entry, epoch).await? {
        return Ok(format!("\nLeft to do: {}", databases::create_roles_later_hint(entry)));
    }
    match harden::set_up_new_roles(settings, entry, None, shown).await {
        Ok(()) => Ok(String::new()),
        Err(failure) => Ok(format!("\nLeft to do: {failure}")),
    }
}

/// If `step` changes the policies, adds a report of its effect for the approver.
async fn attach_policy_report(settings: &ClientSettings, step: &mut Step, args: &ApplyArgs) {
    let Change::Command(command) = &mut step.change else { return };
    let Some(Command::ApplyPolicies(apply)) = &mut command.command else { return };

    let proposed = apply.policies.iter().flat_map(|policy| policy.files.clone());
    let files: Vec<_> = proposed.map(Into::into).collect();
    apply.plan = policy::plan::plan_text_for_approver(settings, &args.approval.lake, &files).await;
}

/// Proposes each template, and adds its request to `result_json`. Returns the next steps as text.
async fn propose_templates(
    settings: &ClientSettings,
    template_steps: Vec<rules::TemplateStep>,
    result_json: &mut Value,
) -> Result<String> {
    let mut next_steps = String::new();
    for Step { label, change: (database, proposal), .. } in template_steps {
        let submitted = templates::submit_proposal(settings, &database, None, &proposal).await;
        let id = submitted.map_err(|failure| {
            Failure::other(format!(
                "the other sections are applied, but the {label} was not proposed: {failure}"
            ))
        })?;
        next_steps += &format!("\nThe {label} waits for approval: writ approvals show {id}");
        result_json["requests"][label] = json!(id);
    }
    Ok(next_steps)
}

/// Compares the file `manifest` with the control plane's configuration, and returns the steps that
/// make them match. The control plane has checked that it would accept the steps, and those without
/// an effect are left out.
async fn build_plan(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    manifest: &Manifest,
    args: &ApplyArgs,
) -> Result<ApplyPlan> {
    let directory = args.file.parent().unwrap_or(Path::new("."));
    let current = fetch_current_state(admin).await?;
    print_likely_mistakes(manifest, &current);

    // The rules consist of the column tags, the two-administrator options and the policies.
    let mut rule_steps = rules::column_tag_steps(admin, manifest).await?;
    if let Some(spec) = &manifest.two_administrators {
        rule_steps.push(rules::two_admin_options_step(admin, spec).await?);
    }
    if manifest.policies.is_some() || manifest.access.is_some() {
        let paths = Vec::from_iter(manifest.policies.as_ref().map(|path| directory.join(path)));
        let mut files = policy::files::read_or_fetch_active(admin, &paths).await?;
        if let Some(declarations) = &manifest.access {
            files = with_declarations(&files, declarations)
                .map_err(|error| Failure::usage(error.to_string()))?;
        }

        let declared = rules::declared_names(manifest);
        policy::validate_policies(settings, &files, &declared, args.allow_unknown).await?;
        rule_steps.push(rules::policy_step(admin, &files).await?);
    }

    // Each new template needs its own approval, so it is kept apart from the steps. Revoking a
    // template is an ordinary step.
    let (templates, revocations) = match &manifest.templates {
        Some(path) => rules::template_steps(admin, &directory.join(path)).await?,
        None => (Vec::new(), Vec::new()),
    };
    let mut steps = revocations;
    steps.extend(plan::plan_steps(manifest, &current, directory, rule_steps)?);

    // Only the control plane can compare secrets, so a dry run tells which steps have an effect.
    let is_dry_run = true;
    let request = build_apply_request(steps.iter(), is_dry_run);
    let results = admin.apply(request).await?.into_inner().results;
    let effective = steps.into_iter().zip(results).filter(|(_, result)| result.has_effect);
    Ok(ApplyPlan { steps: effective.collect(), templates })
}

/// Prints a note about each environment that the file omits, and about each likely typo.
fn print_likely_mistakes(manifest: &Manifest, current: &CurrentState) {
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
    for warning in plan::typo_warnings(manifest, current) {
        print_note(&format!("note: {warning}"));
    }
}

/// Reads the configuration that the control plane has now. Fails unless the caller is an
/// administrator.
async fn fetch_current_state(admin: &mut AdminClient) -> Result<CurrentState> {
    // Only an administrator receives every setting of a database. An empty dry run fails for
    // anybody else.
    let permission_check = v1::ApplyRequest { changes: Vec::new(), dry_run: true };
    admin.apply(permission_check).await?;

    let mut current = CurrentState::default();
    let databases = admin.list_databases(v1::Empty {}).await?.into_inner().databases;
    let decode_failure = |error: writ_proto::convert::ConvertError| {
        Failure::other(format!("could not decode a database: {error}; upgrade this program"))
    };
    for message in databases {
        let database = message.try_into().map_err(decode_failure)?;
        current.databases.push(database);
    }

    current.environments = admin.list_environments(v1::Empty {}).await?.into_inner().environments;
    current.principals = admin.list_identities(v1::Empty {}).await?.into_inner().principals;
    current.channels = admin.list_channels(v1::Empty {}).await?.into_inner().channels;

    // Of the trust settings, the file manages only identity providers and their group mappings.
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

/// Reads and parses the file that `args` names.
fn read_manifest(args: &ApplyArgs) -> Result<Manifest> {
    let path = args.file.display();
    let text = std::fs::read_to_string(&args.file)
        .map_err(|error| Failure::usage(format!("{path}: {error}")))?;
    let manifest =
        Manifest::parse(&text).map_err(|problem| Failure::usage(format!("{path}: {problem}")))?;
    Ok(Manifest { is_dry_run: args.dry_run, ..manifest })
}

/// Invites `user`, and adds the result to `result_json`. Returns the next step as text.
async fn invite_added_user(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    user: &str,
    result_json: &mut Value,
) -> Result<String> {
    // A validity of zero selects the default of one day.
    let request = v1::InviteRequest { principal: user.to_owned(), valid_ms: 0 };
    match admin.invite(request).await {
        Ok(reply) => {
            let invitation = IssuedToken::from_invitation(settings, reply.into_inner()).text;
            result_json["invitations"][user] = json!(invitation);
            Ok(format!("\n\n# {user} logs in with this:\nwrit join {invitation}"))
        }
        Err(status) => {
            // An invitation that needs a second administrator is refused with the request's id.
            let Some(id) = client::pending_approval_id(&status) else {
                return Err(Failure::other(format!(
                    "the file is applied, but {user} was not invited: {}",
                    status.message()
                )));
            };
            result_json["requests"][user] = json!(id);
            Ok(format!(
                "\nAfter the approval of {id}, get the invitation with: writ identities invite {user}"
            ))
        }
    }
}
