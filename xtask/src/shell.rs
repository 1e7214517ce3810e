//! Runs commands in the repository's root directory.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

/// Success, or a message that says which step failed.
pub(crate) type Outcome = Result<(), String>;

fn root() -> PathBuf {
    // Read at run time: checkouts that share a target directory also share this binary.
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| "xtask".into());
    Path::new(&manifest).join("..")
}

/// Returns Cargo's target directory.
pub(crate) fn target_directory() -> PathBuf {
    root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

fn command(script: &str) -> Command {
    let mut command = Command::new("bash");
    command.args(["-euc", script]).current_dir(root());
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

/// Runs a shell command and prints how long it took.
pub(crate) fn run(script: &str) -> Outcome {
    println!("xtask: {script}");
    let started = Instant::now();
    let status = command(script).status().map_err(|error| format!("cannot run bash: {error}"))?;
    if !status.success() {
        return Err(format!("`{script}` failed ({status})"));
    }
    let seconds = started.elapsed().as_secs();
    println!("xtask: {script}: passed in {} min {:02} s", seconds / 60, seconds % 60);
    Ok(())
}

/// Returns the standard output of a shell command, or `None` if the command fails.
pub(crate) fn output(script: &str) -> Option<String> {
    let output = command(script).output().ok().filter(|output| output.status.success())?;
    String::from_utf8(output.stdout).ok()
}
