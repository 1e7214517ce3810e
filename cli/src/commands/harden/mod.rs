//! `writ databases harden`: sets up, prints or checks a database's restricted role and writer role.

#[cfg(feature = "edge")]
mod apply;

use serde_json::json;
use writ_model::config::LoginKind;
use writ_proto::v1;

#[cfg(feature = "edge")]
use self::apply::apply_script;
use super::databases::LoginOptions;
use crate::args::HardenArgs;
use crate::engines::harden::{ChosenRole, HardenTarget};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::output::{OutputFormat, print_note};
use crate::settings::ClientSettings;
use crate::{client, engines};

/// Chooses the name and the password source of a database's two limited roles: the restricted role,
/// which reads only unmasked columns, and the writer role, which can also change rows.
///
/// `given` has the command-line options of the two roles, in that order. They take precedence over
/// the database's current registration, `entry`.
fn resolve_limited_roles(
    entry: &v1::Database,
    given: [LoginOptions; 2],
) -> Result<Vec<ChosenRole>> {
    let [restricted, writer] = given;
    let logins = [
        (LoginKind::Restricted, "restricted", restricted, entry.restricted.as_ref()),
        (LoginKind::Writer, "writer", writer, entry.writer.as_ref()),
    ];

    let mut roles = Vec::new();
    for (kind, suffix, options, current_login) in logins {
        // The name comes from the option, or else from the current login, or else is generated.
        let is_named = options.username.is_some() || current_login.is_some();
        let name = match (options.username, current_login) {
            (Some(given_name), _) => given_name,
            (None, Some(login)) => login.username.clone(),
            (None, None) => format!("{}_{suffix}", entry.name),
        };
        if name == entry.username {
            return Err(Failure::usage(format!(
                "{name} is the edge's main login; choose another --{suffix}-username"
            )));
        }

        // A role with a new name is a different role. It does not inherit the current login's
        // password, and no edge uses it yet.
        let kept_login = current_login.filter(|login| login.username == name);
        let kept_credential = kept_login.and_then(|login| login.credential.clone());
        let credential = options.credential.or(kept_credential);

        let is_in_use = kept_login.is_some();
        roles.push(ChosenRole { kind, name, credential, is_named, is_in_use });
    }

    Ok(roles)
}

/// Runs `writ databases harden`, which prints a SQL script that creates a database's limited roles.
/// Those roles cannot read masked columns, so the database enforces masking too.
///
/// With `--apply` it runs the script, and with `--check` it only checks the existing roles.
pub(crate) async fn run(settings: &ClientSettings, args: HardenArgs) -> Result<CommandOutcome> {
    let HardenArgs {
        name,
        check,
        apply,
        login,
        edge,
        credentials_dir,
        admin_username,
        admin_password_variable,
    } = args;

    // The roles default to those in the database's registration, which only administrators can see.
    let mut admin = client::connect(settings).await?;
    let entry = client::find_database(&mut admin, &name).await?;
    let roles = resolve_limited_roles(&entry, LoginOptions::from_args(login))?;

    let engine = client::engine_of(&entry)?;
    let hardener = engines::commands_for(engine).harden;
    let mut target = HardenTarget { settings, database: &name, edge, roles: &roles };
    if check {
        return hardener.check(&mut target).await;
    }

    let script = hardener.build_script(&mut target).await?;
    if apply {
        // The script runs as another role only if both its name and its password are given.
        let administrator = admin_username.zip(admin_password_variable);
        let options = SetupOptions { credentials_dir, administrator };
        apply_script(settings, entry, &name, &roles, &script, options).await?;
        hardener.print_remaining_problems(&mut target).await?;
    } else {
        print_script(settings, &entry, &name, &roles, &script.text);
    }
    Ok(CommandOutcome::Done)
}

/// The options of `--apply`.
#[cfg_attr(not(feature = "edge"), expect(dead_code, reason = "only --apply uses it"))]
struct SetupOptions {
    /// The value of `--credentials-dir`.
    credentials_dir: Option<std::path::PathBuf>,
    /// The name and the password variable of the role that runs the script.
    administrator: Option<(String, String)>,
}

#[cfg(not(feature = "edge"))]
async fn apply_script(
    _: &ClientSettings,
    _: v1::Database,
    _: &str,
    _: &[ChosenRole],
    _: &SetupScript,
    _: SetupOptions,
) -> Result<()> {
    Err(Failure::usage("this build has no edge; run --apply on an edge's machine"))
}

fn print_script(
    settings: &ClientSettings,
    entry: &v1::Database,
    name: &str,
    roles: &[ChosenRole],
    script: &str,
) {
    match settings.format {
        OutputFormat::Json => println!(
            "{}",
            json!({ "roles": roles.iter().map(|it| &it.name).collect::<Vec<_>>(), "script": script })
        ),
        _ => print!("{script}"),
    }
    if !entry.username.is_empty() && roles.iter().any(|role| !role.is_in_use) {
        print_note(&format!(
            "note: nothing was changed. To set up both roles and use them, run `writ databases harden {name} --apply`"
        ));
    }
}
