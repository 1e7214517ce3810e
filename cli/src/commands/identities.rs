//! `writ identities`: users, services, agents and their groups.

use serde_json::{Value, json};
use writ_proto::v1;
use writ_proto::v1::command::Command;

use super::databases::print_submit_result;
use super::{edges, passwords};
use crate::args::IdentitiesCommand;
use crate::failure::{CommandOutcome, Result};
use crate::output::{OutputFormat, print_result, print_rows};
use crate::settings::ClientSettings;
use crate::setup::token::IssuedToken;
use crate::{client, planes};

/// Prints the invitation alone on standard output, so that a script can capture it. The
/// instructions go to standard error.
pub(crate) fn print_invitation(
    format: OutputFormat,
    issuer: &ClientSettings,
    reply: v1::InviteReply,
) {
    let name = reply.name.clone();
    let invitation = IssuedToken::from_invitation(issuer, reply);
    let ends = invitation.expires_at();
    let value = json!({ "invitation": invitation.text, "name": name, "expires_at": ends });
    print_result(format, &invitation.text, &value);
    eprintln!(
        "The invitation works once, until {ends}. Share it only with the invited user, who runs `writ join` and pastes it."
    );
}

/// Runs a `writ identities` subcommand.
pub(crate) async fn run(
    settings: &ClientSettings,
    command: IdentitiesCommand,
) -> Result<CommandOutcome> {
    let mut admin = connect(settings, &command).await?;

    // Each arm either returns, or yields a change and the message that reports its success.
    let (message, change) = match command {
        IdentitiesCommand::List => {
            let reply = admin.list_identities(v1::Empty {}).await?.into_inner();
            print_identities(settings, reply);
            return Ok(CommandOutcome::Done);
        }
        IdentitiesCommand::Add { id, name, groups, on_behalf_of } => {
            let message = format!("{id} is added");
            let display_name = if name.is_empty() { id.clone() } else { name };
            let principal = v1::Principal {
                id,
                display_name,
                groups,
                on_behalf_of,
                disabled: false,
                token_generation: 0,
                temporary: Vec::new(),
            };
            (message, Command::AddPrincipal(v1::AddPrincipal { principal: Some(principal) }))
        }
        IdentitiesCommand::Disable { id } => return disable(settings, &mut admin, id).await,
        IdentitiesCommand::Enable { id } => {
            let message = format!("{id} is enabled");
            (message, Command::EnablePrincipal(v1::EnablePrincipal { id }))
        }
        IdentitiesCommand::Groups { id, groups, none: _ } => {
            let message = format!("{id} has new groups");
            (message, Command::SetGroups(v1::SetGroups { id, groups }))
        }
        IdentitiesCommand::Invite { id, valid } => {
            // A validity of zero selects the default, which is one day.
            let request = v1::InviteRequest { principal: id, valid_ms: valid.unwrap_or(0) };
            let reply = client::fetch_approved_secret(&mut admin, async |admin| {
                admin.invite(request.clone()).await
            })
            .await?;
            print_invitation(settings.format, settings, reply);
            return Ok(CommandOutcome::Done);
        }
        IdentitiesCommand::Confirm { id, fingerprint, .. } => {
            let message = format!("the login key of {id} is confirmed");
            let request = v1::ConfirmLoginKeyRequest { principal: id, fingerprint };
            let reply = admin.confirm_login_key(request).await?.into_inner();
            return print_submit_result(settings, &message, reply);
        }
        IdentitiesCommand::Password { command } => return passwords::run(settings, command).await,
    };

    let reply = client::submit(&mut admin, change).await?;
    print_submit_result(settings, &message, reply)
}

/// Connects with the user's login, or with this machine's keys if `command` asks for that.
async fn connect(
    settings: &ClientSettings,
    command: &IdentitiesCommand,
) -> Result<client::AdminClient> {
    let IdentitiesCommand::Confirm { id, local: true, config, .. } = command else {
        return client::connect(settings).await;
    };
    let config = planes::load_given_or_default_path(config.as_deref())?;
    client::connect(&planes::key_access_client_settings(&config, id).await?).await
}

/// Prints the principals, and a note for each group membership that is not in effect yet.
fn print_identities(settings: &ClientSettings, reply: v1::ListIdentitiesReply) {
    let v1::ListIdentitiesReply { principals, groups: _, withheld, unconfirmed } = reply;
    let rows: Vec<Value> =
        principals.into_iter().map(|it| principal_row(it, &unconfirmed)).collect();
    let columns = [
        ("WHO", "id"),
        ("NAME", "display_name"),
        ("GROUPS", "groups"),
        ("ON BEHALF OF", "on_behalf_of"),
        ("DISABLED", "disabled"),
        ("LOGIN KEY", "login_key"),
    ];
    print_rows(settings.format, &columns, &rows, "no identities yet");

    if !unconfirmed.is_empty() {
        crate::output::print_note(
            "note: in approvals, a user with an unconfirmed key and the inviter count as one person. See `writ identities confirm --help`.",
        );
    }

    for v1::WithheldMembership { user, group } in withheld {
        crate::output::print_note(&format!(
            "note: only SCIM lists {user} in {group}. That takes effect when a login confirms it, or with `writ identities groups`."
        ));
    }
}

/// Disables a principal, and reports the nodes that have not applied the change, because disabling
/// is usually urgent.
async fn disable(
    settings: &ClientSettings,
    admin: &mut client::AdminClient,
    id: String,
) -> Result<CommandOutcome> {
    let what = format!("{id} is disabled; its sessions and those of its agents are ended");
    let command = Command::DisablePrincipal(v1::DisablePrincipal { id: id.clone() });
    let mut reply = client::submit(admin, command).await?;
    let late = edges::poll_for_lagging_nodes(admin, reply.epoch).await?.into_iter();
    reply.next_steps.extend(late.map(|late| {
        format!("{id} may still have access on a node that has not applied the change ({late}): stop that node, or repair it and check `writ edges list`")
    }));
    print_submit_result(settings, &what, reply)
}

fn principal_row(principal: v1::Principal, unconfirmed: &[String]) -> Value {
    let login_key = if unconfirmed.contains(&principal.id) { "unconfirmed" } else { "" };
    let groups = principal.shown_groups(crate::output::now_micros());
    let v1::Principal { id, display_name, on_behalf_of, disabled, .. } = principal;
    json!({
        "id": id, "display_name": display_name, "groups": groups,
        "on_behalf_of": on_behalf_of, "disabled": disabled, "login_key": login_key,
    })
}
