//! Runs commands in the repository's root directory.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Success, or a message that says which step failed.
pub type Outcome = Result<(), String>;

/// Returns the root directory of the developer's checkout.
pub(crate) fn repo_root() -> PathBuf {
    // Read at run time: checkouts that share a target directory also share this binary.
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| "xtask".into());
    let manifest = std::path::absolute(&manifest).unwrap_or_else(|_| manifest.into());
    manifest.parent().unwrap_or(&manifest).to_owned()
}

/// Returns the absolute path of Cargo's target directory.
pub(crate) fn target_directory() -> PathBuf {
    repo_root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// Returns a command that starts `program` in `directory`.
pub(crate) fn command(program: impl AsRef<std::ffi::OsStr>, directory: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(directory).env("CARGO_TARGET_DIR", target_directory());
    // `cargo run` sets these variables. Some build scripts track them, so passing them on would
    // rebuild dependencies whenever a developer switches between `cargo` and `cargo xtask`.
    let set_by_cargo = ["CARGO_PKG_", "CARGO_MANIFEST_", "LD_LIBRARY_PATH"];
    for (name, _) in std::env::vars_os() {
        if set_by_cargo.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command
}

/// Waits for `command`. `name` identifies it in the error.
pub(crate) fn run_checked(command: &mut Command, name: &str) -> Outcome {
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("`{name}` failed ({status})")),
        Err(error) => Err(format!("cannot run `{name}`: {error}")),
    }
}

/// Runs a shell command.
pub fn run(script: &str) -> Outcome {
    println!("xtask: {script}");
    run_checked(command("bash", &repo_root()).args(["-euc", script]), script)
}

/// Returns the standard output of a shell command, or `None` if the command fails.
pub(crate) fn capture_stdout(script: &str) -> Option<String> {
    let output = command("bash", &repo_root()).args(["-euc", script]).output().ok()?;
    if !output.status.success() {
        return None;
    }
    String::from_utf8(output.stdout).ok()
}

/// Returns a function that describes an error of the file at `path`.
pub(crate) fn file_error(path: &Path) -> impl Fn(std::io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

/// Quotes one word for the shell.
pub(crate) fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', "'\\''"))
}

/// Returns the text of a file in the developer's checkout.
pub(crate) fn read_file(path: &str) -> Result<String, String> {
    let path = repo_root().join(path);
    std::fs::read_to_string(&path).map_err(file_error(&path))
}

/// Replaces a file in the developer's checkout.
pub(crate) fn write_file(path: &str, text: &str) -> Outcome {
    let path = repo_root().join(path);
    std::fs::write(&path, text).map_err(file_error(&path))
}
