//! Developer commands, run as `cargo xtask COMMAND`.

use std::process::ExitCode;

use xtask::shell::run;
use xtask::{check, costs, rotation};

const USAGE: &str = "\
Usage: cargo xtask COMMAND

Commands:
  check               Run the static checks, the gate, and the test modules that changed
  rotate --minutes N  Run the suites that have waited longest, and update tests/rotation.tsv
  rotate SUITE...     Run these suites instead, or all of them with --all
  costs [MODULE...]   Measure modules of the gate, and update tests/costs.tsv
  lint                Run only the static checks
  tidy                Check the crate graph, the size limits and the gate's budget
  docs                Regenerate the CLI reference, build the book and check its links
  dist [ARGS]         Build the tarball, the Debian package and the image (see deploy/dist)
  fuzz [ARGS]         Fuzz the session core (see fuzz/run)";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();

    let outcome = match args.as_slice() {
        ["check"] => check::run_all(),
        ["rotate", "--minutes", minutes] => rotation::run_for_minutes(minutes),
        ["rotate", "--all"] => rotation::run_all(),
        ["rotate", suites @ ..] if !suites.is_empty() => rotation::run_named(suites),
        ["costs", modules @ ..] => costs::measure(modules),
        ["lint"] => check::run_static(),
        ["tidy"] => run(check::TIDY_SCRIPT),
        ["docs"] => run("deploy/build --bin writ").and_then(|()| run("docs/build")),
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
