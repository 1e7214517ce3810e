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

/// Creates the password file `name` in `dir`. Returns its path, or `None` if it already exists.
fn ensure_password_file(dir: &Path, name: &str) -> Result<Option<PathBuf>> {
    let path = dir.join(name);
    if path.exists() {
        return Ok(None);
    }

    let dir_metadata = std::fs::metadata(dir).map_err(|error| {
        Failure::other(format!(
            "{}: {error}; run this on an edge's machine, or name the edge's credentials_dir with --credentials-dir",
            dir.display()
        ))
    })?;
    read_or_create_secret(&path)?;

    // The file gets the directory's owner, so that the edge can read it.
    if let Err(error) = set_owner_and_mode(&path, dir_metadata.uid(), dir_metadata.gid()) {
        print_note(&format!("note: make sure that the edge can read {}: {error}", path.display()));
    }

    Ok(Some(path))
}

/// Gives a password file the owner and the group of its directory, and hides it from other users.
fn set_owner_and_mode(path: &Path, uid: u32, gid: u32) -> std::io::Result<()> {
    const ROOT: u32 = 0;
    chown(path, Some(uid), Some(gid))?;

    // The packages keep the directory as root's, and give the edge's group access to it.
    let edge_reads_as_group = uid == ROOT && gid != ROOT;
    let mode = if edge_reads_as_group { 0o640 } else { 0o600 };
    std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(mode))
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

/// Creates the limited database roles `roles` by running `script`, and then changes the
/// registration `entry` of the database `name` so that the edges (Writ's proxies) use them.
///
/// A limited role can read only unmasked columns, so that the database enforces masking too.
pub(super) async fn apply_script(
    settings: &ClientSettings,
    entry: v1::Database,
    name: &str,
    roles: &[ChosenRole],
    script: &SetupScript,
    options: SetupOptions,
) -> Result<()> {
    // The control plane hides the user name from everybody but administrators, so an empty one
    // means that the caller is not an administrator.
    if entry.username.is_empty() {
        return Err(Failure::other("only an administrator can set up a database's roles"));
    }
    if !entry.roles.is_empty() {
        return Err(Failure::other(format!(
            "{name} maps principals to roles with --role; limit the privileges of those roles instead"
        )));
    }

    let (password_dir, password_path_prefix) =
        choose_password_dir(&entry, options.credentials_dir)?;
    let new_entry = entry_with_limited_roles(entry, roles, &password_path_prefix);
    create_roles(&new_entry, password_dir, script, options.administrator).await?;

    // The roles exist now, so the edges can switch to them. `AddDatabase` replaces the old entry.
    let mut admin = client::connect(settings).await?;
    let command = Command::AddDatabase(v1::AddDatabase { database: Some(new_entry.clone()) });
    let reply = client::submit(&mut admin, command).await?;
    wait_until_edge_serves(&mut admin, &new_entry, reply.epoch).await?;

    let role_names: Vec<&str> = roles.iter().map(|role| role.name.as_str()).collect();
    let role_list = role_names.join(" and ");
    print_note(&format!("{name} uses the roles {role_list} (epoch {})", reply.epoch));

    let has_new_role = roles.iter().any(|role| !role.is_in_use);
    if has_new_role {
        print_manifest_lines(&new_entry);
    }
    Ok(())
}

/// Returns the absolute directory for the new password files, and the prefix with which the entry
/// names them. A name without a prefix works on every edge, wherever its credentials_dir is.
fn choose_password_dir(
    entry: &v1::Database,
    given_dir: Option<PathBuf>,
) -> Result<(PathBuf, PathBuf)> {
    let (dir, prefix) = if let Some(given_dir) = given_dir {
        (given_dir, PathBuf::new())
    } else if let Some(main_dir) = main_password_dir(entry) {
        (main_dir.to_owned(), main_dir.to_owned())
    } else {
        (layout::credentials_dir(), PathBuf::new())
    };

    let absolute_dir = std::path::absolute(dir)
        .map_err(|error| Failure::usage(format!("--credentials-dir: {error}")))?;
    Ok((absolute_dir, prefix))
}

/// Prints the lines that add the limited logins of `entry` to a `writ.yaml`.
fn print_manifest_lines(entry: &v1::Database) {
    print_note(
        "If a writ.yaml lists this database, add these lines there, or `writ apply` removes the roles:",
    );
    if let Some(login) = &entry.restricted {
        print_note(&format!("  restricted: {}", login_as_yaml(login)));
    }
    if let Some(login) = &entry.writer {
        print_note(&format!("  writer: {}", login_as_yaml(login)));
    }
}

/// Returns the directory of the main login's password file, if `entry` gives an absolute path.
fn main_password_dir(entry: &v1::Database) -> Option<&Path> {
    let credential = entry.credential.as_ref()?;
    let Some(v1::credential_ref::From::File(file)) = &credential.from else {
        return None;
    };
    Path::new(file).parent().filter(|parent| parent.is_absolute())
}

/// Runs `script`, which creates the limited (restricted and writer) roles of the database `entry`,
/// over a direct connection. Each of those roles gets a password file in `dir` unless it has one.
///
/// `administrator` is the role that runs the script, given as its name and the environment variable
/// that holds its password.
async fn create_roles(
    entry: &v1::Database,
    dir: PathBuf,
    script: &SetupScript,
    administrator: Option<(String, String)>,
) -> Result<()> {
    let database =
        Database::try_from(entry.clone()).map_err(|error| Failure::usage(error.to_string()))?;
    let mut logins: Vec<&LimitedLogin> = Vec::new();
    logins.extend(database.restricted.as_deref());
    logins.extend(database.writer.as_deref());
    let created_files = create_missing_password_files(&dir, &logins)?;

    // Without a named administrator, the script runs as the edge's main login.
    let database_as_admin = match administrator {
        Some((username, variable)) => {
            let credential = CredentialRef::Variable(variable);
            database.with_login(&LimitedLogin { username, credential })
        }
        None => database.clone(),
    };
    let credentials = open_credential_sources(dir)?;

    let hardener = engines::commands_for(database.engine).harden;
    let setup =
        RoleSetup { script, admin: &database_as_admin, credentials: &credentials, logins: &logins };
    hardener.run_script(&setup).await.map_err(|error| match error {
        RoleSetupError::NotPermitted(reason) => {
            let privileges = hardener.required_privileges();
            Failure::other(format!(
                "{} may not set up the roles: {reason}. Name a role that may {privileges}: \
                 WRIT_CREDENTIAL_ADMIN=PASSWORD writ databases harden {} --apply --admin-username ROLE --admin-password-variable WRIT_CREDENTIAL_ADMIN",
                database_as_admin.username, database.name
            ))
        }
        RoleSetupError::Failed(reason) => {
            Failure::other(format!("the roles were not set up: {reason}"))
        }
    })?;

    for path in created_files {
        print_note(&format!("wrote {}; copy it to the environment's other edges", path.display()));
    }
    Ok(())
}

/// Creates each password file that `logins` name and `dir` lacks, and returns the new paths.
fn create_missing_password_files(dir: &Path, logins: &[&LimitedLogin]) -> Result<Vec<PathBuf>> {
    let mut created_files = Vec::new();
    for login in logins {
        if let CredentialRef::File(name) = &login.credential {
            created_files.extend(ensure_password_file(dir, name)?);
        }
    }
    Ok(created_files)
}

/// Opens the sources of database passwords, with `dir` as the directory of the password files.
fn open_credential_sources(dir: PathBuf) -> Result<CredentialSources> {
    // An administrator chose the host and the secret, so the edge's allow lists apply here too.
    let lists: crate::planes::CredentialLists = crate::planes::load_given_or_default_path(None)?;
    let allowed = CredentialAllowList::new(lists.credential_sources, &lists.credential_hosts)
        .map_err(|error| Failure::usage(error.to_string()))?;
    let config = CredentialsConfig { dir, vault: vault_cli_config(), allowed };
    CredentialSources::new(config).map_err(|error| Failure::usage(error.to_string()))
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
