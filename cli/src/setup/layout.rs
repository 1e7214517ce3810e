//! The standard directories of an installation. `WRIT_ROOT` is a prefix for all of them.

use std::path::{Path, PathBuf};

use crate::failure::{Failure, Result};

/// The free space below which a data directory counts as full, in bytes.
pub(crate) const FREE_BYTES_MIN: u64 = 256 * 1024 * 1024;

/// Returns the value of `WRIT_ROOT` as an absolute path, if it is set.
pub(super) fn root_dir_from_env() -> Option<PathBuf> {
    std::path::absolute(std::env::var_os("WRIT_ROOT")?).ok()
}

fn path_under_root_dir(path: &str) -> PathBuf {
    root_dir_from_env().unwrap_or_else(|| "/".into()).join(path)
}

/// Returns the path of the configuration file of the service `name`.
pub(crate) fn config_file(name: &str) -> PathBuf {
    path_under_root_dir(&format!("etc/writ/{name}.toml"))
}

/// Returns the data directory of the service `name`.
pub(crate) fn data_dir(name: &str) -> PathBuf {
    path_under_root_dir("var/lib/writ").join(name)
}

/// Returns the directory with the edge's database passwords.
pub(crate) fn credentials_dir() -> PathBuf {
    path_under_root_dir("etc/writ/credentials")
}

/// Checks that a command may write into a service's data directory. The directory must have this
/// version's format. Root may not write into another user's, because the service could not read the
/// new files.
#[cfg(feature = "server")]
pub(crate) fn check_may_write(data_dir: &Path) -> Result<()> {
    use std::os::unix::fs::MetadataExt;

    use writ_node::directory::{DirectoryKind, check_format};

    check_format(data_dir, DirectoryKind::Server)?;

    let is_root = rustix::process::geteuid().is_root();
    if !is_root || !std::fs::metadata(data_dir).is_ok_and(|directory| directory.uid() != 0) {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{} belongs to the service's user; run this command as that user, with `sudo -u writ`",
        data_dir.display()
    )))
}
