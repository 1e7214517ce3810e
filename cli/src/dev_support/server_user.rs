//! The operating system user that runs the private database servers, and the directories that it can reach.

use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::failure::{Failure, Result, file_error};

/// The users to run the servers as if this process is root, because PostgreSQL refuses to run as
/// root.
const UNPRIVILEGED_OS_USERS: [&str; 2] = ["postgres", "nobody"];

/// An operating system user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct OsAccount {
    uid: u32,
    gid: u32,
}

/// Returns the user to run the servers as, or `None` for the current user.
fn server_account() -> Result<Option<OsAccount>> {
    if !rustix::process::geteuid().is_root() {
        return Ok(None);
    }
    let users = std::fs::read_to_string("/etc/passwd")
        .map_err(|e| file_error(Path::new("/etc/passwd"), e))?;
    UNPRIVILEGED_OS_USERS.iter().find_map(|name| find_account(&users, name)).map(Some).ok_or_else(|| {
        Failure::other("PostgreSQL cannot run as root, and neither the user postgres nor the user nobody exists; run as another user")
    })
}

/// Returns true if the servers run as a different user than this process.
pub(crate) fn runs_as_other_user() -> Result<bool> {
    Ok(server_account()?.is_some())
}

fn find_account(users: &str, name: &str) -> Option<OsAccount> {
    let line = users.lines().find(|line| line.split(':').next() == Some(name))?;
    let mut numbers = line.split(':').skip(2);
    Some(OsAccount { uid: numbers.next()?.parse().ok()?, gid: numbers.next()?.parse().ok()? })
}

/// Returns the servers' data directory. It is inside `dir`, unless their user cannot
/// traverse that path (as with root's home directory).
pub(crate) fn data_dir(dir: &Path) -> Result<PathBuf> {
    let Some(account) = server_account()? else { return Ok(dir.join("postgres")) };
    if dir.ancestors().all(|d| can_traverse(d, account)) {
        return Ok(dir.join("postgres"));
    }
    let name: String = dir
        .to_string_lossy()
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .collect();
    Ok(Path::new("/var/lib").join(format!("writ-dev{name}")))
}

fn can_traverse(dir: &Path, account: OsAccount) -> bool {
    // A directory that does not exist yet will be created with traverse permission.
    let Ok(meta) = std::fs::metadata(dir) else { return true };
    let needed = if meta.uid() == account.uid {
        0o100
    } else if meta.gid() == account.gid {
        0o010
    } else {
        0o001
    };
    meta.mode() & needed != 0
}

/// Creates a directory that only the user of the database servers can read.
pub(crate) fn create_server_directory(dir: &Path) -> Result<()> {
    let account = server_account()?;
    let made = std::fs::create_dir_all(dir)
        .and_then(|()| chown(dir, account.map(|it| it.uid), account.map(|it| it.gid)));
    made.and_then(|()| std::fs::set_permissions(dir, Permissions::from_mode(0o700)))
        .map_err(|error| file_error(dir, error))
}

/// Makes the user of the database servers the owner of `path`.
pub(crate) fn give_to_server_user(path: &Path) -> Result<()> {
    let Some(account) = server_account()? else { return Ok(()) };
    chown(path, Some(account.uid), Some(account.gid)).map_err(|error| file_error(path, error))
}

/// Returns a command that runs a database server's program, and not as root.
pub(crate) fn unprivileged_command(program: &Path) -> Result<Command> {
    let mut command = Command::new(program);
    command.stdin(Stdio::null()).current_dir("/").env("LC_ALL", "C.UTF-8");
    if let Some(account) = server_account()? {
        command.uid(account.uid).gid(account.gid);
    }
    Ok(command)
}

pub(crate) fn run_checked_command(mut command: Command, what: &str) -> Result<()> {
    let output = command.output().map_err(|error| Failure::other(format!("{what}: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    let message = [output.stderr, output.stdout].concat();
    Err(Failure::other(format!("{what} failed: {}", String::from_utf8_lossy(&message).trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_is_found_by_its_exact_name() {
        let users =
            "postgres2:x:1:2::/:\npostgres:x:101:103:,,,:/var/lib/postgresql:/bin/bash\nbroken:x\n";
        assert_eq!(find_account(users, "postgres"), Some(OsAccount { uid: 101, gid: 103 }));
        assert_eq!(find_account(users, "broken"), None);
        assert_eq!(find_account(users, "nobody"), None);
    }

    #[test]
    fn other_users_need_execute_permission_to_traverse_a_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let stranger = OsAccount { uid: u32::MAX - 7, gid: u32::MAX - 7 };
        let set =
            |mode| std::fs::set_permissions(dir.path(), Permissions::from_mode(mode)).expect("set");
        set(0o700);
        assert!(!can_traverse(dir.path(), stranger));
        set(0o711);
        assert!(can_traverse(dir.path(), stranger));
    }
}
