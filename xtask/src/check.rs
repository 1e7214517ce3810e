//! `cargo xtask check`: everything that a change must pass.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::runner::{BUILD_SCRIPT, StepRunner};
use crate::shell::{self, Outcome, capture_stdout, file_error};
use crate::{rotation, suites};

/// Runs the tidy test. It needs no other crate, so it takes seconds on a new machine.
pub const TIDY_SCRIPT: &str = "cargo test --quiet --locked -p xtask --test tidy";

/// The static checks. Those that need no build come first.
const STATIC_CHECKS: [(&str, &str); 6] = [
    ("format", "cargo fmt --all --check"),
    ("tidy", TIDY_SCRIPT),
    // The fuzzers are a separate workspace, whose lock file must keep up with this one.
    (
        "lock files",
        "cargo metadata --locked --format-version 1 --manifest-path fuzz/Cargo.toml >/dev/null",
    ),
    ("build and lint", BUILD_SCRIPT),
    (
        "OpenAPI document",
        "tests/run -q -n0 --durations=1 tests/api/test_json_api.py::test_the_published_document_is_current",
    ),
    ("generated pages and links", "docs/build --check"),
];

/// The time for all changed test modules. An interrupted module has the rest of five minutes to stop its servers.
const CHANGED_MODULES_TIME_MAX: Duration = Duration::from_secs(270);

fn pass_static_checks() -> Result<StepRunner, String> {
    let mut runner = StepRunner::start()?;
    for (name, script) in STATIC_CHECKS {
        runner.require(name, script)?;
    }
    Ok(runner)
}

/// Runs only the static checks.
pub fn run_static() -> Outcome {
    pass_static_checks()?.finish()
}

/// Runs the static checks, the gate, the cases that failed in the rotation, and the changed test modules.
pub fn run_all() -> Outcome {
    // Read these now, because the developer may go on working while the copy is tested.
    let commit = capture_stdout("test -z \"$(git status --porcelain)\" && git rev-parse HEAD");
    let changed = changed_modules();
    let last_runs = rotation::read_table()?;

    let mut runner = pass_static_checks()?;
    runner.require("gate", "deploy/test")?;
    for (suite, run) in last_runs.iter().filter(|(_, run)| run.verdict.is_failure()) {
        let command = suites::command(suite, &cases_to_repeat(&run.verdict.details()));
        let script = format!("WRIT_FUZZ_SEED={} {command}", run.seed);
        runner.run(&format!("{suite}, which failed in the rotation"), &script)?;
    }
    run_changed_modules(&mut runner, &changed)?;
    runner.finish()?;

    let Some(commit) = commit else { return Ok(()) };
    let path = last_green_commit_path();
    std::fs::write(&path, commit).map_err(file_error(&path))
}

/// Replaces each end-to-end test with its module. A test may depend on earlier ones, and the last
/// one is blamed for what any of them has logged.
fn cases_to_repeat<'c>(failed: &[&'c str]) -> Vec<&'c str> {
    let mut cases = Vec::new();
    for case in failed {
        match case.split_once("::") {
            Some((module, _)) if module.ends_with(".py") => cases.push(module),
            _ => cases.push(*case),
        }
    }
    cases.dedup();
    cases
}

/// A changed file that has tests outside the gate.
struct ChangedModule {
    path: String,
    command: String,
}

impl ChangedModule {
    fn from_path(path: &str) -> Option<Self> {
        let source = shell::read_file(path).ok()?;
        if let Some(suite) = suites::of_python_module(path) {
            let command = suites::command(suite, &["-qx", "-n0", "--durations=1", path]);
            return Some(Self { path: path.to_owned(), command });
        }

        let mut tests = suites::unit_test_names(&source);
        tests.retain(|name| name.starts_with(suites::SLOW_TEST_PREFIX));
        if !path.ends_with(".rs") || tests.is_empty() {
            return None;
        }
        let command = suites::command(suites::SLOW_UNIT_SUITE, &tests);
        Some(Self { path: path.to_owned(), command })
    }
}

fn run_changed_modules(runner: &mut StepRunner, modules: &[ChangedModule]) -> Outcome {
    let started = Instant::now();
    for (position, ChangedModule { path, command }) in modules.iter().enumerate() {
        let seconds = CHANGED_MODULES_TIME_MAX.saturating_sub(started.elapsed()).as_secs();
        if seconds == 0 {
            println!(
                "xtask: {} changed modules are left to the rotation",
                modules.len() - position
            );
            break;
        }
        runner.run(path, &format!("xtask/within {seconds} {command}"))?;
    }
    Ok(())
}

/// Returns the file that names the last commit that passed with this target directory.
fn last_green_commit_path() -> PathBuf {
    shell::target_directory().join("last-green-commit")
}

/// Returns the commit that changes are counted from: the last that passed here, or else the last
/// that is a day old.
fn base_commit() -> Option<String> {
    let last_green = std::fs::read_to_string(last_green_commit_path()).unwrap_or_default();
    capture_stdout(&format!("git merge-base HEAD {}", shell::quote(last_green.trim())))
        .or_else(|| capture_stdout("git rev-list -1 --before='1 day ago' HEAD"))
}

/// Returns the changed modules: untracked ones first, and then those with the most added lines.
fn changed_modules() -> Vec<ChangedModule> {
    let Some(base) = base_commit() else { return Vec::new() };
    let script = format!(
        "git ls-files --others --exclude-standard
         git diff --numstat --no-renames {} -- | sort -rn | cut -f3",
        base.trim()
    );
    capture_stdout(&script)
        .unwrap_or_default()
        .lines()
        .filter_map(ChangedModule::from_path)
        .collect()
}
