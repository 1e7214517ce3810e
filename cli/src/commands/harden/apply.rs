//! `writ databases harden --apply`: creates the roles over a direct connection, and adds them to the
//! database's entry. No password passes through the control plane or an edge.

use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use writ_edge_proxy::database::role_setup::RoleSetupError;
use writ_edge_proxy::upstream::{
    CredentialAllowList, CredentialSources, CredentialsConfig, VaultConfig,
};
use writ_model::config::{CredentialRef, Database, LimitedLogin};
use writ_proto::v1;
use writ_proto::v1::command::Command;

use super::SetupOptions;
use crate::commands::databases::wait_until_edge_serves;
use crate::engines::harden::{ChosenRole, RoleSetup, SetupScript};
use crate::failure::{Failure, Result};
use crate::output::print_note;
use crate::settings::{ClientSettings, read_or_create_secret};
use crate::setup::layout;
use crate::{client, engines};

/// Returns the settings of the Vault that the `vault` command is logged in to.
fn vault_cli_config() -> Option<VaultConfig> {
    Some(VaultConfig {
        address: std::env::var("VAULT_ADDR").ok()?,
        token_file: std::env::home_dir().unwrap_or_default().join(".vault-token"),
        ca_file: std::env::var_os("VAULT_CACERT").map(PathBuf::from),
        namespace: std::env::var("VAULT_NAMESPACE").ok(),
    })
}

/// Creates a password file unless it exists. It gets the directory's owner, so that the edge can read it.
fn ensure_password_file(dir: &Path, name: &str) -> Result<Option<PathBuf>> {
    let path = dir.join(name);
    if path.exists() {
        return Ok(None);
    }

    let missing = |error| {
        Failure::other(format!(
            "{}: {error}; run this on an edge's machine, or name the edge's credentials_dir with --credentials-dir",
            dir.display()
        ))
    };
    let owner = std::fs::metadata(dir).map_err(missing)?;
    read_or_create_secret(&path)?;

    let readable = || -> std::io::Result<()> {
        chown(&path, Some(owner.uid()), Some(owner.gid()))?;
        // The packages keep the directory as root's, and give the edge's group access to it.
        let mode = if owner.uid() == 0 && owner.gid() != 0 { 0o640 } else { 0o600 };
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(mode))
    };
    if let Err(error) = readable() {
        print_note(&format!("note: make sure that the edge can read {}: {error}", path.display()));
    }

    Ok(Some(path))
}

/// Returns the entry with both roles. A role without a credential source gets a file in `dir`.
fn entry_with_limited_roles(
    mut entry: v1::Database,
    roles: &[ChosenRole],
    dir: &Path,
) -> v1::Database {
    for (slot, role) in [&mut entry.restricted, &mut entry.writer].into_iter().zip(roles) {
        let file = dir.join(format!("{}.password", role.name)).display().to_string();
        let in_file = v1::CredentialRef { from: Some(v1::credential_ref::From::File(file)) };
        let credential = Some(role.credential.clone().unwrap_or(in_file));
        *slot = Some(v1::LimitedLogin { username: role.name.clone(), credential });
    }
    entry
}

/// Sets up `roles` with `script`, and makes the edges use them.
pub(super) async fn apply_script(
    settings: &ClientSettings,
    entry: v1::Database,
    name: &str,
    roles: &[ChosenRole],
    script: &SetupScript,
    SetupOptions { credentials_dir: dir, administrator }: SetupOptions,
) -> Result<()> {
    if entry.username.is_empty() {
        return Err(Failure::other("only an administrator can set up a database's roles"));
    }
    if !entry.roles.is_empty() {
        return Err(Failure::other(format!(
            "{name} maps principals to roles with --role; limit the privileges of those roles instead"
        )));
    }

    let main_credential = entry.credential.as_ref().and_then(|credential| credential.from.as_ref());
    let main_password_dir = match main_credential {
        Some(v1::credential_ref::From::File(file)) => {
            Path::new(file).parent().filter(|parent| parent.is_absolute())
        }
        _ => None,
    };

    // A name without a directory works on every edge, wherever its credentials_dir is.
    let (dir, prefix) = if let Some(dir) = dir {
        (dir, PathBuf::new())
    } else if let Some(dir) = main_password_dir {
        (dir.to_owned(), dir.to_owned())
    } else {
        (layout::credentials_dir(), PathBuf::new())
    };
    let dir = std::path::absolute(dir)
        .map_err(|error| Failure::usage(format!("--credentials-dir: {error}")))?;

    let entry = entry_with_limited_roles(entry, roles, &prefix);
    create_roles(&entry, dir, script, administrator).await?;

    let mut admin = client::connect(settings).await?;
    let command = Command::AddDatabase(v1::AddDatabase { database: Some(entry.clone()) });
    let reply = client::submit(&mut admin, command).await?;
    wait_until_edge_serves(&mut admin, &entry, reply.epoch).await?;

    let names = roles.iter().map(|role| role.name.as_str()).collect::<Vec<_>>().join(" and ");
    print_note(&format!("{name} uses the roles {names} (epoch {})", reply.epoch));
    if roles.iter().any(|role| !role.is_in_use) {
        print_note(
            "If a writ.yaml lists this database, add these lines there, or `writ apply` removes the roles:",
        );
        for (key, login) in [("restricted", &entry.restricted), ("writer", &entry.writer)] {
            if let Some(login) = login {
                print_note(&format!("  {key}: {}", login_as_yaml(login)));
            }
        }
    }
    Ok(())
}

async fn create_roles(
    entry: &v1::Database,
    dir: PathBuf,
    script: &SetupScript,
    administrator: Option<(String, String)>,
) -> Result<()> {
    let database =
        Database::try_from(entry.clone()).map_err(|error| Failure::usage(error.to_string()))?;
    let logins: Vec<&LimitedLogin> =
        database.restricted.as_deref().into_iter().chain(database.writer.as_deref()).collect();

    let mut created = Vec::new();
    for login in &logins {
        if let CredentialRef::File(name) = &login.credential {
            let new_file = ensure_password_file(&dir, name)?;
            created.extend(new_file);
        }
    }

    let connecting = match administrator {
        Some((username, variable)) => {
            let credential = CredentialRef::Variable(variable);
            database.with_login(&LimitedLogin { username, credential })
        }
        None => database.clone(),
    };

    // An administrator chose the host and the secret, so the edge's lists apply here too.
    let lists: crate::planes::CredentialLists = crate::planes::load_given_or_default_path(None)?;
    let allowed = CredentialAllowList::new(lists.credential_sources, &lists.credential_hosts)
        .map_err(|error| Failure::usage(error.to_string()))?;
    let credentials =
        CredentialSources::new(CredentialsConfig { dir, vault: vault_cli_config(), allowed })
            .map_err(|error| Failure::usage(error.to_string()))?;

    let hardener = engines::commands_for(database.engine).harden;
    let rights = hardener.required_privileges();
    let setup =
        RoleSetup { script, admin: &connecting, credentials: &credentials, logins: &logins };
    hardener.run_script(&setup).await.map_err(|error| match error {
        RoleSetupError::NotPermitted(reason) => Failure::other(format!(
            "{} may not set up the roles: {reason}. Name a role that may {rights}: \
             WRIT_CREDENTIAL_ADMIN=PASSWORD writ databases harden {} --apply --admin-username ROLE --admin-password-variable WRIT_CREDENTIAL_ADMIN",
            connecting.username, database.name
        )),
        RoleSetupError::Failed(reason) => Failure::other(format!("the roles were not set up: {reason}")),
    })?;

    for path in created {
        print_note(&format!("wrote {}; copy it to the environment's other edges", path.display()));
    }
    Ok(())
}

/// Returns a login as `writ.yaml` declares it.
fn login_as_yaml(login: &v1::LimitedLogin) -> String {
    use v1::credential_ref::From;
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    let password = match login.credential.as_ref().and_then(|it| it.from.as_ref()) {
        Some(From::File(it)) => format!(", password_file: {}", quoted(it)),
        Some(From::Variable(it)) => format!(", password_variable: {}", quoted(it)),
        Some(From::Vault(it) | From::Cloud(it)) => format!(", password_from: {}", quoted(it)),
        Some(From::None(_)) | None => String::new(),
    };
    format!("{{username: {}{password}}}", quoted(&login.username))
}
