//! The copy of the developer's checkout in which steps run.
//!
//! Cargo rebuilds a crate whose files have new modification times, and rustc discards its incremental
//! cache if the path changes. A fresh clone has both. CI therefore works in a copy at a fixed path,
//! in which only files with new contents are replaced.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::shell::{self, Outcome, file_error};

/// A directory with the repository's files.
pub(crate) struct Checkout {
    pub(crate) directory: PathBuf,
    _lock: File,
}

impl Checkout {
    /// Brings CI's copy up to date, uncommitted changes included, and locks it.
    pub(crate) fn copy_for_ci() -> Result<Self, String> {
        shell::run("deploy/install-deps rsync")?;
        let home = shell::target_directory().join("ci");
        fs::create_dir_all(&home).map_err(file_error(&home))?;
        let lock = File::create(home.join("lock")).map_err(file_error(&home))?;
        lock.try_lock()
            .map_err(|_| "another `cargo xtask` is using this target directory".to_owned())?;
        let directory = home.join("checkout");
        sync_working_tree_copy(&shell::repo_root(), &directory)?;
        Ok(Self { directory, _lock: lock })
    }

    /// Returns a command that starts one of the repository's scripts.
    pub(crate) fn script_command(&self, script: &str) -> Command {
        let mut command = shell::command(self.directory.join(script), &self.directory);
        // Cargo keeps the output of each wrapper apart. A build in another checkout therefore
        // cannot leave artifacts that seem to be up to date for the copy.
        command.env("RUSTC_WORKSPACE_WRAPPER", self.directory.join(".cargo/lint-rustc"));
        // `deploy/test` would turn this off, and then build everything a second time.
        command.env("CARGO_INCREMENTAL", "1");
        // Only a step's own script chooses a seed.
        command.env_remove("WRIT_FUZZ_SEED");
        command
    }
}

/// Makes `copy` equal to `source`, without the files that Git ignores. A file whose contents differ
/// gets the current time, and every other file keeps its time.
fn sync_working_tree_copy(source: &Path, copy: &Path) -> Outcome {
    let mut rsync = shell::command("rsync", source);
    rsync.args([
        "--recursive",
        "--links",
        "--perms",
        "--checksum",
        "--delete",
        "--delete-excluded",
    ]);
    rsync.args(["--exclude=/.git", "--filter=:- .gitignore", "./"]).arg(copy);
    shell::run_checked(&mut rsync, "rsync")
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;

    #[test]
    fn syncing_a_fresh_clone_updates_the_mtime_of_changed_files_only() {
        let home = tempfile::tempdir().expect("a directory");
        let copy = home.path().join("copy");
        let long_ago = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000);
        let age = |path: PathBuf| File::open(path).and_then(|file| file.set_modified(long_ago));
        let clone = |name: &str, files: &[(&str, &str)]| {
            let directory = home.path().join(name);
            fs::create_dir(&directory).expect("a directory");
            for (name, text) in [(".gitignore", "*.log")].iter().chain(files) {
                fs::write(directory.join(name), text).expect("written");
            }
            age(directory.join("edited")).expect("aged");
            sync_working_tree_copy(&directory, &copy).expect("copied");
        };
        clone("first", &[("same", "1"), ("edited", "1"), ("removed", "1")]);
        age(copy.join("same")).and(age(copy.join("edited"))).expect("aged");
        clone("second", &[("same", "1"), ("edited", "2"), ("ignored.log", "1")]);
        let modified = |name| fs::metadata(copy.join(name)).and_then(|file| file.modified()).ok();
        assert_eq!(modified("same"), Some(long_ago));
        assert!(modified("edited") > Some(long_ago), "although its size and time are the same");
        assert_eq!((modified("removed"), modified("ignored.log")), (None, None));
    }
}
