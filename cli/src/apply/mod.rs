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
    let text = std::fs::read_to_string(&args.file).map_err(|error| error.to_string());
    let manifest = text
        .and_then(|text| Manifest::parse(&text))
        .map_err(|problem| Failure::usage(format!("{path}: {problem}")))?;
    let manifest = Manifest { is_dry_run: args.dry_run, ..manifest };

    let mut admin = client::connect(settings).await?;
    let planned = build_plan(settings, &mut admin, &manifest, args).await?;

    let shown = planned.steps.iter().map(|(step, result)| ShownChange::from_step(step, *result));
    let shown: Vec<_> =
        shown.chain(planned.templates.iter().map(ShownChange::from_template)).collect();
    let is_markdown = args.format == Some(ChangesFormat::Markdown);
    if settings.format == OutputFormat::Table && !is_markdown {
        shown.iter().for_each(|it| say!("{}", it.to_text()));
    }

    let count = |action| shown.iter().filter(|it| it.action == action).count();
    let [added, changed, removed] = [Action::Add, Action::Change, Action::Remove].map(count);
    let mut value = json!({ "changes": shown.iter().map(ShownChange::to_json).collect::<Value>(), "applied": false });
    if shown.is_empty() || args.dry_run {
        let text = match shown.is_empty() {
            true if args.invite => format!(
                "No changes: Writ matches {path}. To invite an existing user, run `writ identities invite`."
            ),
            true => format!("No changes: Writ matches {path}."),
            false if removed > 0 && !args.prune => format!(
                "\n{added} to add, {changed} to change, {removed} to remove. Removal needs --prune."
            ),
            false => format!("\n{added} to add, {changed} to change, {removed} to remove."),
        };
        let text = if is_markdown { report::pull_request_comment(&shown, &text) } else { text };
        print_result(settings.format, &text, &value);
        return Ok(CommandOutcome::Done);
    }

    if removed > 0 && !args.prune {
        let labels: Vec<&str> =
            shown.iter().filter(|it| it.action == Action::Remove).map(|it| &*it.label).collect();
        return Err(Failure::other(format!(
            "nothing was applied, because {path} would remove {}; add that to the file, or pass --prune",
            labels.join(", ")
        )));
    }

    if !args.yes && !prompt_to_confirm() {
        return Err(Failure::other("nothing was applied"));
    }

    propose_templates_early(settings, &planned, args).await;
    let more = execute_plan(settings, &mut admin, planned, args, &mut value).await?;

    let epoch = &value["epoch"];
    let text = format!(
        "\nApplied: {added} added, {changed} changed, {removed} removed (epoch {epoch}).{more}"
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
    let ends_early = steps.iter().any(|(_, it)| it.needs_approval)
        && !args.approval.wait
        && !std::io::stderr().is_terminal();
    if !ends_early {
        return;
    }

    for Step { label, change: (database, proposal), .. } in templates {
        print_note(&match templates::submit_proposal(settings, database, None, proposal).await {
            Ok(id) => format!("The {label} waits for its own approval: writ approvals show {id}"),
            // An edge cannot analyze it for a database that does not exist yet.
            Err(failure) => format!(
                "note: the {label} was not proposed: {failure}. Apply the file again after the approval, or pass --wait."
            ),
        });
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
    for (step, _) in steps.iter_mut().filter(|(_, result)| result.needs_approval) {
        if let Change::Command(v1::Command { command: Some(Command::ApplyPolicies(apply)) }) =
            &mut step.change
        {
            let files: Vec<_> =
                apply.policies.iter().flat_map(|it| it.files.clone()).map(Into::into).collect();
            apply.plan =
                policy::plan::plan_text_for_approver(settings, &args.approval.lake, &files).await;
        }
    }

    let changes = build_apply_request(steps.iter().map(|(step, _)| step), false);
    let applied = client::submit_with_approval(admin, args.approval.wait, async |admin| {
        Ok(admin
            .apply(changes.clone())
            .await?
            .map(|it| v1::SubmitReply { epoch: it.epoch, ..Default::default() }))
    })
    .await?;
    value["applied"] = json!(true);
    value["epoch"] = json!(applied.epoch);

    let mut text = String::new();
    for Step { label, change: (database, proposal), .. } in templates {
        let id = templates::submit_proposal(settings, &database, None, &proposal).await.map_err(
            |failure| {
                Failure::other(format!(
                    "the other sections are applied, but the {label} was not proposed: {failure}"
                ))
            },
        )?;
        text += &format!("\nThe {label} waits for approval: writ approvals show {id}");
        value["requests"][label] = json!(id);
    }

    if args.invite {
        for user in steps.iter().filter_map(|(step, _)| added_user_id(step)) {
            match admin.invite(v1::InviteRequest { principal: user.to_owned(), valid_ms: 0 }).await
            {
                Ok(reply) => {
                    let invitation =
                        IssuedToken::from_invitation(settings, reply.into_inner()).text;
                    text += &format!("\n\n# {user} logs in with this:\nwrit join {invitation}");
                    value["invitations"][user] = json!(invitation);
                }
                Err(status) => {
                    let failed = || {
                        Failure::other(format!(
                            "the file is applied, but {user} was not invited: {}",
                            status.message()
                        ))
                    };
                    let id = client::pending_approval_id(&status).ok_or_else(failed)?;
                    text += &format!(
                        "\nAfter the approval of {id}, get the invitation with: writ identities invite {user}"
                    );
                    value["requests"][user] = json!(id);
                }
            }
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

    let listed = manifest.environments.as_ref();
    for environment in current
        .environments
        .iter()
        .filter(|it| listed.is_some_and(|all| !all.contains_key(&it.name)))
    {
        print_note(&format!(
            "note: environment {} is not in the file. It stays, because environments cannot be removed.",
            environment.name
        ));
    }
    for doubt in plan::typo_warnings(manifest, &current) {
        print_note(&format!("note: {doubt}"));
    }

    let mut more = rules::column_tag_steps(admin, manifest).await?;
    if let Some(spec) = &manifest.two_administrators {
        more.push(rules::two_admin_options_step(admin, spec).await?);
    }

    if let Some(path) = &manifest.policies {
        let declared = rules::declared_names(manifest);
        let files = policy::read_and_validate_policies(
            settings,
            &[directory.join(path)],
            &declared,
            args.allow_unknown,
        )
        .await?;
        more.push(rules::policy_step(admin, &files).await?);
    }

    let (templates, mut steps) = match &manifest.templates {
        Some(path) => rules::template_steps(admin, &directory.join(path)).await?,
        None => Default::default(),
    };
    steps.extend(plan::plan_steps(manifest, &current, directory, more)?);

    let results = admin.apply(build_apply_request(steps.iter(), true)).await?.into_inner().results;
    let effective = steps.into_iter().zip(results).filter(|(_, result)| result.has_effect);
    Ok(ApplyPlan { steps: effective.collect(), templates })
}

async fn fetch_current_state(admin: &mut AdminClient) -> Result<CurrentState> {
    // Only an administrator receives every setting of a database, and may make this call.
    admin.apply(build_apply_request([].iter(), true)).await?;

    let databases = admin.list_databases(v1::Empty {}).await?.into_inner().databases;
    let databases = databases
        .into_iter()
        .map(TryInto::try_into)
        .collect::<std::result::Result<_, writ_proto::convert::ConvertError>>();

    let mut current = CurrentState {
        databases: databases.map_err(|error| {
            Failure::other(format!("could not decode a database: {error}; upgrade this program"))
        })?,
        environments: admin.list_environments(v1::Empty {}).await?.into_inner().environments,
        principals: admin.list_identities(v1::Empty {}).await?.into_inner().principals,
        channels: admin.list_channels(v1::Empty {}).await?.into_inner().channels,
        ..CurrentState::default()
    };

    for trust in admin.list_trusts(v1::Empty {}).await?.into_inner().settings {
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
