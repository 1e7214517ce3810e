//! Developer commands, run as `cargo xtask COMMAND`.

mod lanes;
mod shell;

use std::collections::BTreeSet;
use std::process::ExitCode;

use lanes::Lane;
use shell::{Outcome, run};

const USAGE: &str = "\
Usage: cargo xtask COMMAND

Commands:
  lint             Check formatting, and run clippy with warnings denied
  tidy             Check the crate graph and the size limits
  test             Run the unit tests and a short whole-path test
  lane LANE...     Run end-to-end lanes: edge, control, lake, evidence
  ci               Run lint, test, docs, and the lanes affected since the last green run
  long             Run everything, including the suites that take hours
  docs             Regenerate the CLI reference, build the book and check its links
  dist [ARGS]      Build the tarball, the Debian package and the image (see deploy/dist)
  fuzz [ARGS]      Fuzz the session core (see fuzz/run)";

/// Suites that are too slow for every change. The random seeds change every day.
const LONG_SUITES: &[&str] = &[
    "WRIT_FUZZ_STATEMENTS=40000 WRIT_FUZZ_SEED=$(date +%Y%m%d) \
     cargo test -p writ-sql --test it -- --nocapture generated",
    "WRIT_FUZZ_STATEMENTS=100000 WRIT_FUZZ_SEED=$(date +%Y%m%d) \
     cargo test -p writ-edge-core --test it -- --nocapture oracle::",
    "WRIT_FUZZ_STATEMENTS=100000 WRIT_FUZZ_SEED=$(date +%Y%m%d) \
     WRIT_TEST_PG_BIN=$(tests/testkit/postgres-build 18) \
     cargo test -p writ-edge-core --test it -- --nocapture oracle::",
    "if command -v cargo-nextest >/dev/null; then cargo nextest run --workspace --profile long; fi",
    "tests/run -m 'slow and not long and not background' -n0",
    "tests/run -m 'slow and not long and background'",
    "tests/run -m long",
    "fuzz/run 300",
    "command -v cargo-deny >/dev/null || cargo install --locked cargo-deny",
    "cargo deny check",
];

/// The end-to-end tests run in these phases, one after another: a marker expression, and pytest's
/// options. Tests with deadlines run one at a time, because a second instance of Writ makes them
/// miss their deadlines on two cores. The lake runs SQL at low priority, so its CPU-bound tests
/// would starve beside the edge's.
const PHASES: [(&str, &str); 3] =
    [("not background", "-n0"), ("background and not lake", ""), ("background and lake", "")];

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let outcome = match args.as_slice() {
        ["lint"] => lint(),
        ["tidy"] => run("cargo test --quiet -p xtask --test tidy"),
        ["test"] => run("deploy/test"),
        ["lane", names @ ..] if !names.is_empty() => named_lanes(names),
        ["ci"] => ci(&lanes::affected_since_last_green()),
        ["long"] => {
            ci(&Lane::ALL.into()).and_then(|()| LONG_SUITES.iter().try_for_each(|s| run(s)))
        }
        ["docs"] => run("deploy/build").and_then(|()| run("docs/build")),
        ["dist", rest @ ..] => run(&format!("deploy/dist {}", rest.join(" "))),
        ["fuzz", rest @ ..] => run(&format!("fuzz/run {}", rest.join(" "))),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    if let Err(message) = outcome {
        eprintln!("xtask: {message}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn lint() -> Outcome {
    run("cargo fmt --all --check")?;
    run("cargo clippy --quiet --locked --workspace --all-targets -- --deny warnings")
}

fn named_lanes(names: &[&str]) -> Outcome {
    let lanes = names.iter().map(|name| name.parse()).collect::<Result<_, _>>()?;
    run("deploy/build")?;
    run_lanes(&lanes, "not long")?;
    run_slow_unit_tests(&lanes)
}

fn ci(lanes: &BTreeSet<Lane>) -> Outcome {
    let names: Vec<&str> = lanes.iter().map(|lane| lane.name()).collect();
    println!("xtask: lanes: {}", if names.is_empty() { "none".into() } else { names.join(", ") });
    lint()?;
    // The fuzzers are a separate workspace, whose lock file must keep up with this one.
    run("cargo metadata --locked --format-version 1 --manifest-path fuzz/Cargo.toml >/dev/null")?;
    run("deploy/test")?;
    run("docs/build --check")?;
    if lanes::is_first_run() {
        println!(
            "xtask: this run built everything, so slow and CPU-bound tests are left to the next one"
        );
        run_lanes(lanes, "not long and not slow and not quick and not background")?;
        return lanes::record_first_run();
    }
    if lanes::are_of_one_plane(lanes) {
        run_lanes(lanes, "not long and not quick")?;
        run_slow_unit_tests(lanes)?;
    } else if !lanes.is_empty() {
        println!(
            "xtask: the change spans planes, so slow tests are left to `cargo xtask lane` and `long`"
        );
        run_lanes(lanes, "not long and not slow and not quick")?;
    }
    lanes::record_green()
}

/// Runs the unit tests of `lanes` that nextest's default profile omits. Without nextest, `deploy/test`
/// has run them.
fn run_slow_unit_tests(lanes: &BTreeSet<Lane>) -> Outcome {
    if !lanes.contains(&Lane::Lake) && !lanes.contains(&Lane::Evidence) {
        return Ok(());
    }
    run(
        "if command -v cargo-nextest >/dev/null; then cargo nextest run --workspace --profile slow; fi",
    )
}

/// Runs the checks of `lanes`, and reports every step that fails. `markers` is a pytest expression
/// that narrows their tests.
fn run_lanes(lanes: &BTreeSet<Lane>, markers: &str) -> Outcome {
    if lanes.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = lanes.iter().map(|lane| lane.name()).collect();
    let mut outcomes = Vec::new();
    std::thread::scope(|scope| {
        // The end-to-end tests mostly wait, and an instruction count does not depend on load.
        let count = || run("nice -n 19 loadtest/instructions");
        let instructions = lanes.contains(&Lane::Edge).then(|| scope.spawn(count));
        for (index, (phase, options)) in PHASES.iter().enumerate() {
            let selected = format!("({}) and {markers} and {phase}", names.join(" or "));
            // Status 5 means that no test was selected. Every lane has tests in the first phase.
            let allow_none = if index > 0 { " || test $? = 5" } else { "" };
            outcomes.push(run(&format!("tests/run -m '{selected}' {options}{allow_none}")));
        }
        outcomes.extend(instructions.map(|thread| thread.join().expect("it does not panic")));
    });
    if lanes.contains(&Lane::Control) {
        outcomes.push(run("loadtest/faults 7"));
    }
    let failures: Vec<String> = outcomes.into_iter().filter_map(Result::err).collect();
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\nxtask: ")) }
}
