//! Developer commands, run as `cargo xtask COMMAND`.

mod checkout;
mod lanes;
mod plan;
mod report;
mod runner;
mod shell;

use std::process::ExitCode;

use checkout::Checkout;
use lanes::Lane;
use shell::{Outcome, run};

const USAGE: &str = "\
Usage: cargo xtask COMMAND

Commands:
  lint             Check formatting, and run clippy with warnings denied
  tidy             Check the crate graph and the size limits
  test             Run the unit tests and a short whole-path test
  lane LANE...     Run end-to-end lanes: edge, mysql, control, lake, evidence
  ci               Run lint, unit tests, docs, and the lanes affected since the last green run
  long [SUITE...]  Run the named long suites, or everything, which takes hours
  docs             Regenerate the CLI reference, build the book and check its links
  dist [ARGS]      Build the tarball, the Debian package and the image (see deploy/dist)
  fuzz [ARGS]      Fuzz the session core (see fuzz/run)";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let outcome = match args.as_slice() {
        ["lint"] => lint(),
        ["tidy"] => run("cargo test --quiet -p xtask --test tidy"),
        ["test"] => run("deploy/test"),
        ["lane", names @ ..] if !names.is_empty() => run_named_lanes(names),
        ["ci"] => run_ci(),
        ["long", suites @ ..] => run_long_suites(suites),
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

fn run_named_lanes(names: &[&str]) -> Outcome {
    let lanes = names.iter().map(|name| name.parse()).collect::<Result<_, _>>()?;
    runner::run(&Checkout::developer_working_tree(), &plan::lane_stages(&lanes))
}

fn run_ci() -> Outcome {
    let lanes = lanes::affected_since_last_green();
    let names: Vec<&str> = lanes.iter().map(|lane| lane.name()).collect();
    println!("xtask: lanes: {}", if names.is_empty() { "none".into() } else { names.join(", ") });
    // Read the commit now, because the developer may go on working while the copy is tested.
    let commit = lanes::head_commit_if_clean();
    runner::run(&Checkout::copy_for_ci()?, &plan::ci_stages(&lanes))?;
    commit.map_or(Ok(()), |commit| lanes::record_green_commit(&commit))
}

fn run_long_suites(suites: &[&str]) -> Outcome {
    let mut stages =
        if suites.is_empty() { plan::ci_stages(&Lane::ALL.into()) } else { Vec::new() };
    stages.push(plan::long_suites_stage(suites)?);
    runner::run(&Checkout::copy_for_ci()?, &stages)
}
