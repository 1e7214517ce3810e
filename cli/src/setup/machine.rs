//! The changes that setting up makes to this machine. They are undone unless the setup finishes.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use writ_node::directory::{DirectoryKind, FORMAT_FILE, check_format, ensure_format};

use super::configs::NewConfig;
use super::layout::{self, FREE_BYTES_MIN};
use crate::args::{MachineArgs, Plane};
use crate::commands::auth::read_without_echo;
use crate::failure::{Failure, Result};
use crate::output::print_note;

/// A setup in progress. Dropping it removes what it has created.
#[derive(Default)]
pub(super) struct PendingSetup {
    created: Vec<PathBuf>,
    /// The data directories, which were empty. They may be mount points, so they are only emptied.
    claimed_data_dirs: Vec<PathBuf>,
    planes: Vec<Plane>,
}

/// Returns the name at which others reach this machine.
pub(super) fn public_host_name(args: &MachineArgs) -> Result<String> {
    let own = || fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let host = args.host.clone().unwrap_or_else(own).trim().to_lowercase();
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if host.is_empty() || !host.chars().all(is_valid) {
        return Err(Failure::usage(format!(
            "invalid host `{host}`; give --host a host name or an IPv4 address, without a port"
        )));
    }
    Ok(host)
}

/// Asks for the passwords of `--credential`, and returns each with its file. Call this before anything
/// is created, because the user may press Ctrl-C.
pub(super) fn ask_for_credentials(
    args: &MachineArgs,
    has_edge: bool,
) -> Result<Vec<(PathBuf, String)>> {
    let ask = |name: &String| {
        let path = layout::credentials_dir().join(name);
        if !has_edge || name.contains('/') || name.starts_with('.') {
            return Err(Failure::usage(
                "--credential is only for an edge, and takes a name without a directory",
            ));
        }
        if path.exists() {
            return Err(Failure::other(format!(
                "{} already exists; omit --credential {name} to keep it",
                path.display()
            )));
        }
        Ok((path, read_without_echo(&format!("database password for {name}"))?))
    };
    args.credentials.iter().map(ask).collect()
}

/// Runs `work` unless a signal interrupts it. Its [`PendingSetup`] is then dropped.
pub(super) async fn run_interruptible<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        result = work => result,
        ended = crate::planes::wait_for_stop_signal() => ended.and(Err(Failure::other("interrupted; nothing was set up"))),
    }
}

fn write_error(path: &Path, error: &io::Error) -> Failure {
    let fix = match error.kind() {
        ErrorKind::PermissionDenied => {
            "run this command as root, or set WRIT_ROOT to a directory of your own"
        }
        ErrorKind::ReadOnlyFilesystem => {
            "mount it read-write, or set WRIT_ROOT to another directory"
        }
        ErrorKind::StorageFull => "free some space",
        _ => "check that path",
    };
    Failure::other(format!("cannot write {}: {error}; {fix}", path.display()))
}

/// Returns the entries of a directory, except the one that a new file system has.
fn directory_entries(directory: &Path) -> Vec<PathBuf> {
    let all = fs::read_dir(directory).into_iter().flatten().flatten();
    all.filter(|entry| entry.file_name() != "lost+found").map(|entry| entry.path()).collect()
}

impl PendingSetup {
    /// Checks that the server described by `config` can be set up on this machine, and creates its
    /// data directory. The directory is recorded in `self`, so that a failed setup can be undone.
    pub(super) fn claim_data_dir(&mut self, config: &NewConfig) -> Result<()> {
        let name = config.plane.name();
        let config_file = layout::config_file(name);
        let data_dir = layout::data_dir(name);

        // An earlier setup is never overwritten. A directory that holds only the file with its
        // format version has no data, so it may be used.
        let entries = directory_entries(&data_dir);
        if !entries.is_empty() {
            check_format(&data_dir, DirectoryKind::Server)?;
        }
        let has_data = entries.iter().any(|entry| !entry.ends_with(FORMAT_FILE));
        if config_file.exists() || has_data {
            return Err(Failure::other(format!(
                "the {name} is already set up on this machine; to start again, stop it, and move {} and {} away",
                config_file.display(),
                data_dir.display()
            )));
        }

        // Each port is bound briefly, to check that it is free.
        for address in &config.listeners {
            if let Err(error) = TcpListener::bind(address) {
                let port = address.port();
                return Err(Failure::other(format!(
                    "cannot listen on {address}: {error}; stop the program that uses the port (`ss -ltnp sport = {port}` names it), or choose other ports with --port-base"
                )));
            }
        }

        // The directory must be writable, which a temporary file tests, and have enough space.
        let owner_only = 0o700;
        self.create_directory(&data_dir, owner_only)?;
        tempfile::tempfile_in(&data_dir).map_err(|error| write_error(&data_dir, &error))?;
        if let Ok(free_bytes) = writ_node::platform::free_bytes(&data_dir)
            && free_bytes < FREE_BYTES_MIN
        {
            let required_mib = FREE_BYTES_MIN >> 20;
            return Err(Failure::other(format!(
                "{} has less than {required_mib} MiB free; free some space",
                data_dir.display()
            )));
        }

        self.claimed_data_dirs.push(data_dir.clone());
        self.planes.push(config.plane);
        ensure_format(&data_dir, DirectoryKind::Server)?;
        Ok(())
    }

    fn create_directory(&mut self, path: &Path, mode: u32) -> Result<()> {
        if path.is_dir() {
            return Ok(());
        }
        path.parent().map_or(Ok(()), |parent| self.create_directory(parent, 0o755))?;
        fs::create_dir(path).map_err(|error| write_error(path, &error))?;
        self.created.push(path.to_owned());
        fs::set_permissions(path, Permissions::from_mode(mode))
            .map_err(|error| write_error(path, &error))
    }

    /// Creates a file that does not exist yet.
    pub(super) fn create_file(&mut self, path: &Path, text: &str, mode: u32) -> Result<()> {
        path.parent().map_or(Ok(()), |parent| self.create_directory(parent, 0o755))?;
        let mut file = fs::File::create_new(path).map_err(|error| write_error(path, &error))?;
        self.created.push(path.to_owned());
        let written =
            io::Write::write_all(&mut file, text.as_bytes()).and_then(|()| file.sync_all());
        written
            .and_then(|()| file.set_permissions(Permissions::from_mode(mode)))
            .map_err(|error| write_error(path, &error))
    }

    /// Writes a configuration file, which has no secrets, and returns its path.
    pub(super) fn write_config(&mut self, config: &NewConfig) -> Result<PathBuf> {
        let path = layout::config_file(config.plane.name());
        self.create_file(&path, &config.text, 0o644).map(|()| path)
    }

    /// Stores database passwords. In the package's directory, a new file gets the service's group.
    pub(super) fn store_credentials(&mut self, credentials: &[(PathBuf, String)]) -> Result<()> {
        self.create_directory(&layout::credentials_dir(), 0o750)?;
        credentials.iter().try_for_each(|(path, password)| self.create_file(path, password, 0o640))
    }

    /// Keeps all changes, and starts the services if systemd manages them.
    pub(super) fn commit_and_start_services(mut self, args: &MachineArgs) -> Result<()> {
        // Dropping `self` removes whatever these lists still name.
        self.created.clear();
        self.claimed_data_dirs.clear();

        // systemd is used only if its units are installed and `WRIT_ROOT` has not moved the files.
        let has_units =
            layout::root_dir_from_env().is_none() && try_systemctl(&["cat", "writ-edge.service"]);

        for plane in &self.planes {
            let name = plane.name();
            let unit = format!("writ-{name}");
            let config_file = layout::config_file(name);
            let config = config_file.display();

            if !has_units {
                print_note(&format!("To start the {name}, run: writ {name} --config {config}"));
                continue;
            }
            if args.no_start {
                print_note(&format!("To start the {name}, run: systemctl enable --now {unit}"));
                continue;
            }

            let is_started = try_systemctl(&["enable", "--now", &unit]);
            if !is_started {
                return Err(Failure::other(format!(
                    "the setup is complete, but {unit} did not start; see `journalctl -u {unit}`"
                )));
            }
            print_note(&format!("Started {unit}, configured in {config}."));
        }

        Ok(())
    }
}

impl Drop for PendingSetup {
    fn drop(&mut self) {
        for path in self.claimed_data_dirs.iter().flat_map(|directory| directory_entries(directory))
        {
            let _ = fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path));
        }
        for path in self.created.iter().rev() {
            let _ = fs::remove_file(path).or_else(|_| fs::remove_dir(path));
        }
    }
}

fn try_systemctl(arguments: &[&str]) -> bool {
    let mut command = Command::new("systemctl");
    command.args(arguments).stdout(Stdio::null()).stderr(Stdio::null());
    Path::new("/run/systemd/system").exists()
        && command.status().is_ok_and(|status| status.success())
}
