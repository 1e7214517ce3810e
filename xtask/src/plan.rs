//! The steps of each command, and which of them run at the same time.

use std::collections::BTreeSet;

use crate::lanes::Lane;

/// A shell script whose time is measured.
pub(crate) struct Step {
    pub(crate) name: &'static str,
    pub(crate) script: String,
}

impl Step {
    pub(crate) fn new(name: &'static str, script: impl Into<String>) -> Self {
        Self { name, script: script.into() }
    }
}

/// Queues of steps. The queues run at the same time, and the steps of one queue run in order.
pub(crate) struct Stage {
    pub(crate) queues: Vec<Vec<Step>>,
    /// True if a failure ends the run. Otherwise the remaining steps still run.
    pub(crate) is_prerequisite: bool,
}

/// Builds `writ` with no optional feature and with each one alone, and then with all of them again.
/// `--workspace` keeps the features of the dependencies, so that they are not rebuilt. The builds give way to the
/// tests beside them, which have deadlines.
const FEATURE_BUILDS_SCRIPT: &str = "\
trap 'cargo build --quiet --workspace' EXIT
for feature in '' writ/control-plane writ/edge writ/lake; do
  nice -n 19 cargo build --quiet --workspace --bin writ --no-default-features --features \"$feature\"
  [ -n \"$feature\" ] || deploy/client/smoke-test \"$CARGO_TARGET_DIR/debug/writ\"
done";

/// The instruction count needs an optimized build, for which Clippy's driver would generate other code.
/// Without that wrapper, only a separate target directory keeps the artifacts of CI's copy apart.
const INSTRUCTION_COUNT_SCRIPT: &str = "\
CARGO_TARGET_DIR=$CARGO_TARGET_DIR/ci/optimized env -u RUSTC_WORKSPACE_WRAPPER loadtest/instructions";

/// The suites that are too slow for every change. The random seeds change every day.
const LONG_SUITES: [(&str, &str); 8] = [
    ("instructions", INSTRUCTION_COUNT_SCRIPT),
    (
        "generated-sql",
        "WRIT_FUZZ_STATEMENTS=40000 WRIT_FUZZ_SEED=$(date +%Y%m%d) \
         tests/unit -E 'binary_id(writ-sql::it) & test(generated)'",
    ),
    (
        "oracle",
        "WRIT_FUZZ_STATEMENTS=100000 WRIT_FUZZ_SEED=$(date +%Y%m%d) \
         tests/unit -E 'binary_id(writ-edge-postgres::it) & test(oracle::)'",
    ),
    (
        "oracle-18",
        "WRIT_FUZZ_STATEMENTS=100000 WRIT_FUZZ_SEED=$(date +%Y%m%d) \
         WRIT_TEST_PG_BIN=$(tests/testkit/postgres-build 18) \
         tests/unit -E 'binary_id(writ-edge-postgres::it) & test(oracle::)'",
    ),
    ("long-unit", "NEXTEST_PROFILE=long tests/unit --ignore-default-filter -E 'not default()'"),
    ("long-end-to-end", "tests/run -m long"),
    ("fuzz", "env -u RUSTC_WORKSPACE_WRAPPER fuzz/run 300"),
    ("deny", "$(deploy/install-tool cargo-deny 0.19.0) check"),
];

fn prerequisite_stage(steps: Vec<Step>) -> Stage {
    Stage { queues: vec![steps], is_prerequisite: true }
}

fn parallel_stage(mut queues: Vec<Vec<Step>>) -> Stage {
    queues.retain(|queue| !queue.is_empty());
    Stage { queues, is_prerequisite: false }
}

/// Returns the plan of `cargo xtask ci`. It has every unit test, and every end-to-end test of `lanes`,
/// except those marked `long`.
pub(crate) fn ci_stages(lanes: &BTreeSet<Lane>) -> Vec<Stage> {
    let build = prerequisite_stage(vec![
        Step::new("format", "cargo fmt --all --check"),
        Step::new("packages", "deploy/install-deps qpdf poppler-utils openssl"),
        // The fuzzers are a separate workspace, whose lock file must keep up with this one.
        Step::new(
            "lock files",
            "cargo metadata --locked --format-version 1 --manifest-path fuzz/Cargo.toml >/dev/null",
        ),
        Step::new("build and lint", "deploy/build --locked --all-targets"),
    ]);
    // The feature builds replace the `writ` binary. The end-to-end tests keep their own link to it, and
    // the steps that use it directly are in this queue.
    // The end-to-end tests of all lanes take longer than this queue, and more threads would only make them miss deadlines.
    let threads = if lanes.len() == Lane::ALL.len() { " --test-threads 2" } else { "" };
    let units = vec![
        Step::new("unit tests", format!("tests/unit{threads} -E 'not test(::alone_)'")),
        Step::new("docs", "docs/build --check"),
        Step::new("feature builds", FEATURE_BUILDS_SCRIPT),
    ];
    let markers: Vec<&str> = lanes.iter().map(|lane| lane.name()).chain(["quick"]).collect();
    let alone = Step::new("unit tests that run alone", "tests/unit -E 'test(::alone_)'");
    let alone = parallel_stage(vec![vec![alone]]);
    [build].into_iter().chain(e2e_test_stages(lanes, &markers, units)).chain([alone]).collect()
}

/// Returns the plan of `cargo xtask lane`.
pub(crate) fn lane_stages(lanes: &BTreeSet<Lane>) -> Vec<Stage> {
    let build = prerequisite_stage(vec![Step::new("build", "deploy/build")]);
    let markers: Vec<&str> = lanes.iter().map(|lane| lane.name()).collect();
    [build].into_iter().chain(e2e_test_stages(lanes, &markers, Vec::new())).collect()
}

/// Returns the stages that run the end-to-end tests with one of `markers`, beside the steps in `others`.
fn e2e_test_stages(lanes: &BTreeSet<Lane>, markers: &[&str], mut others: Vec<Step>) -> [Stage; 2] {
    let selected = format!("({}) and not long", markers.join(" or "));
    let end_to_end =
        Step::new("end-to-end tests", format!("tests/run -m '{selected} and not alone'"));
    // Status 5 means that no test was selected.
    let alone = format!("tests/run -n0 -m '{selected} and alone' || test $? = 5");
    if lanes.contains(&Lane::Control) {
        others.push(Step::new("fault injection", "loadtest/faults 7"));
    }
    [
        parallel_stage(vec![vec![end_to_end], others]),
        parallel_stage(vec![vec![Step::new("tests that run alone", alone)]]),
    ]
}

/// Returns the stage that runs the long suites with these names, or all of them if `names` is empty.
pub(crate) fn long_suites_stage(names: &[&str]) -> Result<Stage, String> {
    let known = LONG_SUITES.map(|(name, _)| name);
    if let Some(unknown) = names.iter().find(|name| !known.contains(name)) {
        return Err(format!("unknown suite \"{unknown}\"; the suites are {}", known.join(", ")));
    }
    let suites =
        LONG_SUITES.into_iter().filter(|(name, _)| names.is_empty() || names.contains(name));
    let build = Step::new("build", "deploy/build --locked --all-targets");
    let steps = [build].into_iter().chain(suites.map(|(name, script)| Step::new(name, script)));
    Ok(parallel_stage(vec![steps.collect()]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pytest_marker_filters(lanes: &BTreeSet<Lane>) -> Vec<String> {
        let steps = ci_stages(lanes).into_iter().flat_map(|stage| stage.queues).flatten();
        let pytest = steps.filter(|step| step.script.starts_with("tests/run"));
        pytest.filter_map(|step| step.script.split('\'').nth(1).map(str::to_owned)).collect()
    }

    #[test]
    fn ci_omits_only_the_long_tests_of_the_affected_lanes() {
        let all = "(edge or mysql or control or lake or evidence or quick) and not long";
        let both =
            |selected| [format!("{selected} and not alone"), format!("{selected} and alone")];
        assert_eq!(pytest_marker_filters(&Lane::ALL.into()), both(all));
        assert_eq!(
            pytest_marker_filters(&[Lane::Lake].into()),
            both("(lake or quick) and not long")
        );
        assert_eq!(pytest_marker_filters(&BTreeSet::new()), both("(quick) and not long"));
    }
}
