//! The modules of the gate and their measured costs. A module is a crate or a file of end-to-end tests.

use std::collections::BTreeMap;

use crate::runner::{BUILD_SCRIPT, StepRunner};
use crate::shell::{self, Outcome};
use crate::suites;

const TABLE_PATH: &str = "tests/costs.tsv";
const TABLE_HEADER: &str = "module\ttests\tCPU seconds at 2 GHz\n";
const REFERENCE_CLOCK_MHZ: f64 = 2_000.0;
/// The least CPU time that pytest or nextest needs to start. The gate starts each once, not once for each module.
const RUNNER_START_SECONDS: f64 = 2.0;

/// One module's share of the gate, when it was last measured.
#[derive(Debug, Clone, Copy)]
pub struct ModuleCost {
    /// The number of its tests in the gate.
    pub tests: usize,
    /// The user and system time of those tests and their servers, scaled to a 2 GHz core.
    pub cpu_seconds: u64,
}

/// Returns the committed cost of each module.
pub fn read_table() -> Result<BTreeMap<String, ModuleCost>, String> {
    let text = shell::read_file(TABLE_PATH)?;
    let rows = text.lines().skip(1);
    rows.map(|row| parse_row(row).ok_or(format!("{TABLE_PATH} has an invalid row: {row}")))
        .collect()
}

fn parse_row(row: &str) -> Option<(String, ModuleCost)> {
    let fields: Vec<&str> = row.split('\t').collect();
    let [module, tests, cpu_seconds] = fields[..] else { return None };
    let cost = ModuleCost { tests: tests.parse().ok()?, cpu_seconds: cpu_seconds.parse().ok()? };
    Some((module.to_owned(), cost))
}

/// Returns the file and the name of each test in `tests/gate.tsv`.
pub fn listed_gate_tests() -> Result<Vec<(String, String)>, String> {
    let text = shell::read_file("tests/gate.tsv")?;
    let mut tests = Vec::new();
    for row in text.lines().filter(|row| !row.is_empty() && !row.starts_with('#')) {
        let test = row.split_once('\t').and_then(|(test, _reason)| test.split_once("::"));
        let (file, name) = test.ok_or(format!("tests/gate.tsv has an invalid row: {row}"))?;
        tests.push((file.to_owned(), name.to_owned()));
    }
    Ok(tests)
}

/// Returns the number of tests that each module has in the gate now.
pub fn count_gate_tests() -> Result<BTreeMap<String, usize>, String> {
    let mut counts = BTreeMap::new();
    for (file, _) in listed_gate_tests()?.into_iter().filter(|(file, _)| file.ends_with(".py")) {
        *counts.entry(file).or_default() += 1;
    }

    let find = "find * -name target -prune -o -name '*.rs' -print";
    for file in shell::capture_stdout(find).ok_or("cannot list the Rust files")?.lines() {
        let source = shell::read_file(file)?;
        let mut tests = suites::unit_test_names(&source);
        tests.retain(|name| !name.starts_with(suites::SLOW_TEST_PREFIX));
        if !tests.is_empty() {
            *counts.entry(package_of(file)?).or_default() += tests.len();
        }
    }
    Ok(counts)
}

fn package_of(file: &str) -> Result<String, String> {
    let mut manifests =
        file.rmatch_indices('/').map(|(at, _)| format!("{}/Cargo.toml", &file[..at]));
    let manifest = manifests.find_map(|path| shell::read_file(&path).ok()).unwrap_or_default();
    let name = manifest.lines().find_map(|line| line.strip_prefix("name = "));
    Ok(name.ok_or(format!("{file} is in no crate"))?.trim_matches('"').to_owned())
}

fn clock_mhz() -> Result<f64, String> {
    let output =
        shell::capture_stdout("sed -n 's/^cpu MHz.*: //p' /proc/cpuinfo | sort -rn | head -n 1");
    let mhz = output.and_then(|text| text.trim().parse().ok());
    mhz.ok_or("/proc/cpuinfo shows no clock rate; measure on another machine".to_owned())
}

/// Runs the gate's tests of the named modules, or of all modules, and records their costs.
pub fn measure(names: &[&str]) -> Outcome {
    let counts = count_gate_tests()?;
    if let Some(unknown) = names.iter().find(|name| !counts.contains_key(**name)) {
        return Err(format!("{unknown} has no test in the gate; see {TABLE_PATH} for the modules"));
    }
    let scale = clock_mhz()? / REFERENCE_CLOCK_MHZ;
    let mut table = read_table()?;
    table.retain(|module, _| counts.contains_key(module));

    let mut runner = StepRunner::start()?;
    runner.require("build", BUILD_SCRIPT)?;
    for (module, tests) in counts {
        if !names.is_empty() && !names.contains(&module.as_str()) {
            continue;
        }
        let script = match suites::of_python_module(&module) {
            Some(_) => format!("tests/run -q -n0 --gate {module}"),
            // The test of the budget fails until the costs are recorded.
            None => format!("tests/unit -E 'package(={module}) - test(the_gate_stays_within)'"),
        };
        let result = runner.run(&module, &script)?;
        if !result.verdict.is_failure() {
            let own_seconds = result.cpu_seconds * scale - RUNNER_START_SECONDS;
            let cpu_seconds = own_seconds.max(1.0).ceil() as u64;
            table.insert(module, ModuleCost { tests, cpu_seconds });
        }
    }

    let mut text = TABLE_HEADER.to_owned();
    for (module, ModuleCost { tests, cpu_seconds }) in table {
        text += &format!("{module}\t{tests}\t{cpu_seconds}\n");
    }
    shell::write_file(TABLE_PATH, &text)?;
    runner.finish()
}
