//! `writ apply`: makes the control plane's configuration match a file.

mod file;
mod plan;

pub(crate) use file::parse_yaml;

use std::io::IsTerminal;
use std::path::Path;

use serde_json::{Value, json};
use writ_proto::v1;
use writ_proto::v1::change::Change;
use writ_proto::v1::command::Command;
use writ_proto::v1::trust::Kind;

use self::file::Manifest;
use self::plan::{Action, CurrentState, Step};
use crate::args::ApplyArgs;
use crate::client::{self, AdminClient};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{OutputFormat, note, say, sentence};
use crate::settings::ClientSettings;
use crate::setup::token::IssuedToken;

/// A step that has an effect, with what it needs from a second administrator.
type PlannedStep = (Step, v1::ChangeResult);

/// Runs `writ apply`.
pub(crate) async fn run(settings: &ClientSettings, args: &ApplyArgs) -> Result<CommandOutcome> {
    let path = args.file.display();
    let text = std::fs::read_to_string(&args.file).map_err(|error| error.to_string());
    let manifest = text
        .and_then(|text| Manifest::parse(&text))
        .map_err(|problem| Failure::usage(format!("{path}: {problem}")))?;
    let mut admin = client::connect(settings).await?;
    let planned = plan(&mut admin, &manifest, args.file.parent().unwrap_or(Path::new("."))).await?;
    if settings.format == OutputFormat::Table {
        planned.iter().for_each(show);
    }
    let count = |action| planned.iter().filter(|(step, _)| step.action == action).count();
    let (added, changed, removed) =
        (count(Action::Add), count(Action::Change), count(Action::Remove));
    let mut value =
        json!({ "changes": planned.iter().map(to_json).collect::<Value>(), "applied": false });
    if planned.is_empty() || args.dry_run {
        let text = match planned.is_empty() {
            true if args.invite => format!(
                "No changes: Writ matches {path}. To invite an existing user, run `writ identities invite`."
            ),
            true => format!("No changes: Writ matches {path}."),
            false if removed > 0 && !args.prune => format!(
                "\n{added} to add, {changed} to change, {removed} to remove. Removal needs --prune."
            ),
            false => format!("\n{added} to add, {changed} to change, {removed} to remove."),
        };
        sentence(settings.format, &text, &value);
        return Ok(CommandOutcome::Done);
    }
    if removed > 0 && !args.prune {
        let labels: Vec<&str> = planned
            .iter()
            .filter(|(step, _)| step.action == Action::Remove)
            .map(|(step, _)| step.label.as_str())
            .collect();
        return Err(Failure::no(format!(
            "nothing was applied, because {path} would remove {}; add that to the file, or pass --prune",
            labels.join(", ")
        )));
    }
    if !args.yes && !is_confirmed() {
        return Err(Failure::no("nothing was applied"));
    }
    let changes = request(planned.iter().map(|(step, _)| step), false);
    let epoch =
        client::once_approved(&mut admin, false, async |admin| admin.apply(changes.clone()).await)
            .await?
            .epoch;
    let mut text =
        format!("\nApplied: {added} added, {changed} changed, {removed} removed (epoch {epoch}).");
    (value["applied"], value["epoch"]) = (json!(true), json!(epoch));
    if planned.iter().any(|(_, result)| result.needs_confirmation) {
        text += "\nAnother administrator must confirm the marked changes; see `writ identity-providers list`.";
    }
    for user in planned.iter().filter(|_| args.invite).filter_map(|(step, _)| new_user(step)) {
        let (invitation, condition) = invite(settings, &mut admin, user).await?;
        text += &format!("\n\n# {user} logs in with this{condition}:\nwrit join {invitation}");
        value["invitations"][user] = json!(invitation);
    }
    sentence(settings.format, &text, &value);
    Ok(CommandOutcome::Done)
}

/// Returns an invitation for a new user, and a remark if it needs a confirmation.
async fn invite(
    settings: &ClientSettings,
    admin: &mut AdminClient,
    user: &str,
) -> Result<(String, String)> {
    let invited = admin.invite(v1::InviteRequest { principal: user.to_owned(), valid_ms: 0 }).await;
    let failed = |status: tonic::Status| {
        Failure::no(format!(
            "the file is applied, but {user} was not invited: {}",
            status.message()
        ))
    };
    let reply = invited.map_err(failed)?.into_inner();
    let condition = match reply.confirmed {
        true => String::new(),
        false => {
            format!(" (after another administrator runs `writ identities confirm {}`)", reply.name)
        }
    };
    Ok((IssuedToken::invitation(settings, reply).text, condition))
}

/// Returns the steps that have an effect. The control plane has checked that it would accept them.
async fn plan(
    admin: &mut AdminClient,
    manifest: &Manifest,
    directory: &Path,
) -> Result<Vec<PlannedStep>> {
    let current = current_state(admin).await?;
    let listed = manifest.environments.as_ref();
    for environment in current
        .environments
        .iter()
        .filter(|it| listed.is_some_and(|all| !all.contains_key(&it.name)))
    {
        note(&format!(
            "note: environment {} is not in the file. It stays, because environments cannot be removed.",
            environment.name
        ));
    }
    for doubt in plan::doubts(manifest, &current) {
        note(&format!("note: {doubt}"));
    }
    let steps = plan::steps(manifest, &current, directory)?;
    let results = admin.apply(request(steps.iter(), true)).await?.into_inner().results;
    let effective = steps.into_iter().zip(results).filter(|(_, result)| result.has_effect);
    Ok(effective.collect())
}

async fn current_state(admin: &mut AdminClient) -> Result<CurrentState> {
    // Only an administrator receives every setting of a database, and may make this call.
    admin.apply(request([].iter(), true)).await?;
    let databases = admin.list_databases(v1::Empty {}).await?.into_inner().databases;
    let databases = databases
        .into_iter()
        .map(TryInto::try_into)
        .collect::<std::result::Result<_, writ_proto::convert::ConvertError>>();
    let mut current = CurrentState {
        databases: databases.map_err(|error| {
            Failure::no(format!("could not decode a database: {error}; upgrade this program"))
        })?,
        environments: admin.list_environments(v1::Empty {}).await?.into_inner().environments,
        principals: admin.list_identities(v1::Empty {}).await?.into_inner().principals,
        channels: admin.list_channels(v1::Empty {}).await?.into_inner().channels,
        ..CurrentState::default()
    };
    for trust in admin.list_trusts(v1::Empty {}).await?.into_inner().trusts {
        match trust.kind {
            Some(Kind::Provider(provider)) => current.providers.push(provider),
            Some(Kind::Mapping(mapping)) => current.mappings.push(mapping),
            _ => {}
        }
    }
    Ok(current)
}

fn request<'a>(steps: impl Iterator<Item = &'a Step>, dry_run: bool) -> v1::ApplyRequest {
    let change =
        |step: &Step| v1::Change { label: step.label.clone(), change: Some(step.change.clone()) };
    v1::ApplyRequest { changes: steps.map(change).collect(), dry_run }
}

/// Returns the ID of the user that a step adds.
fn new_user(step: &Step) -> Option<&str> {
    let Change::Command(v1::Command { command: Some(Command::AddPrincipal(add)) }) = &step.change
    else {
        return None;
    };
    Some(add.principal.as_ref()?.id.as_str()).filter(|id| id.starts_with("user:"))
}

fn show((step, result): &PlannedStep) {
    let sign = match step.action {
        Action::Add => '+',
        Action::Change => '~',
        Action::Remove => '-',
    };
    let waits = result.needs_confirmation || result.needs_approval;
    say!("{sign} {}{}", step.label, if waits { " (needs a second administrator)" } else { "" });
    step.details.iter().for_each(|line| say!("    {line}"));
    if step.action == Action::Change && step.details.is_empty() {
        say!("    a secret changes");
    }
}

fn to_json((step, result): &PlannedStep) -> Value {
    let action = format!("{:?}", step.action).to_lowercase();
    json!({ "action": action, "object": step.label, "details": step.details, "needs_confirmation": result.needs_confirmation, "needs_approval": result.needs_approval })
}

/// Asks the user, if there is one.
fn is_confirmed() -> bool {
    if !std::io::stdin().is_terminal() {
        return true;
    }
    eprint!("\nApply these changes? [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).is_ok()
        && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
}
