//! Runs steps one at a time in the copy of the checkout, and measures them.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Instant;

use crate::checkout::Checkout;
use crate::report::{self, StepResult, Verdict};
use crate::shell::{self, Outcome, file_error};

/// Builds and lints `writ` and the unit tests. The examples are left to the rotation.
pub(crate) const BUILD_SCRIPT: &str = "deploy/build --locked --bins --tests";

/// The state of one run.
pub(crate) struct StepRunner {
    checkout: Checkout,
    /// The directory for the current step's CPU time and JUnit report.
    reports: PathBuf,
    results: Vec<StepResult>,
}

impl StepRunner {
    /// Updates and locks the copy of the checkout.
    pub(crate) fn start() -> Result<Self, String> {
        let checkout = Checkout::copy_for_ci()?;
        let reports = shell::target_directory().join(format!("ci/reports-{}", std::process::id()));
        Ok(Self { checkout, reports, results: Vec::new() })
    }

    /// Runs a shell script. Fails only if the script cannot be started.
    ///
    /// The script may write a JUnit report to `$WRIT_TEST_JUNIT`. If it lacks something that it
    /// cannot install, it names that in the file `$WRIT_TEST_MISSING` and succeeds.
    pub(crate) fn run(&mut self, name: &str, script: &str) -> Result<StepResult, String> {
        fs::create_dir_all(&self.reports).map_err(file_error(&self.reports))?;
        let mut command = self.checkout.script_command("xtask/measure");
        command.arg(self.reports.join("cpu")).args(["bash", "-euc", script]).stdin(Stdio::null());
        command.env("WRIT_TEST_JUNIT", self.reports.join("junit.xml"));
        command.env("WRIT_TEST_MISSING", self.reports.join("missing"));

        println!("xtask: {name}: started");
        let started = Instant::now();
        let status = command.status().map_err(|error| format!("cannot run {name}: {error}"))?;
        let wall_seconds = started.elapsed().as_secs_f64();

        let junit = self.read_report("junit.xml");
        let verdict = Verdict::new(status.success(), &junit, &self.read_report("missing"));
        let cpu_seconds = self.read_report("cpu").parse().unwrap_or_default();
        fs::remove_dir_all(&self.reports).map_err(file_error(&self.reports))?;
        println!(
            "xtask: {name}: {} after {}",
            verdict.word(),
            report::format_minutes(wall_seconds)
        );

        let name = name.to_owned();
        let passed_cases = report::passed_cases(&junit);
        let result = StepResult { name, verdict, passed_cases, wall_seconds, cpu_seconds };
        self.results.push(result.clone());
        Ok(result)
    }

    /// Runs a step that later steps depend on, and ends the run if it fails.
    pub(crate) fn require(&mut self, name: &str, script: &str) -> Outcome {
        if self.run(name, script)?.verdict.is_failure() { self.finish() } else { Ok(()) }
    }

    /// Prints the table of times, and fails if any step failed.
    pub(crate) fn finish(&self) -> Outcome {
        print!("\n{}", report::format_table(&self.results));

        let failed = self.results.iter().filter(|step| step.verdict.is_failure());
        let names: Vec<&str> = failed.map(|step| step.name.as_str()).collect();
        if names.is_empty() { Ok(()) } else { Err(format!("failed: {}", names.join(", "))) }
    }

    fn read_report(&self, name: &str) -> String {
        fs::read_to_string(self.reports.join(name)).unwrap_or_default()
    }
}
