//! Runs the steps of a plan, several at a time, and measures them.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant};

use crate::checkout::Checkout;
use crate::plan::{Stage, Step};
use crate::report::{self, StepTime};
use crate::shell::{self, Outcome, file_error};

/// The interval at which a stage with several queues shows the progress of its steps.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);

/// Runs `stages` in order, prints the table of times, and fails if any step failed.
pub(crate) fn run(checkout: &Checkout, stages: &[Stage]) -> Outcome {
    let reports = shell::target_directory().join("reports");
    let _ = fs::remove_dir_all(&reports);
    fs::create_dir_all(&reports).map_err(file_error(&reports))?;
    let runner = StepRunner { checkout, reports, times: Mutex::default() };
    let started = Instant::now();
    for stage in stages {
        runner.run_stage(stage);
        if stage.is_prerequisite && !runner.failed_step_names().is_empty() {
            break;
        }
    }
    let tests = runner
        .read_reports("xml")
        .iter()
        .flat_map(|(_, xml)| report::parse_junit_times(xml))
        .collect();
    let times = runner.times.lock().expect("no step panics");
    print!("\n{}", report::format_timing_table(&times, started.elapsed().as_secs_f64(), tests));
    drop(times);
    match runner.failed_step_names() {
        failures if failures.is_empty() => Ok(()),
        failures => Err(format!("these steps failed: {}", failures.join(", "))),
    }
}

/// The state of one run.
struct StepRunner<'c> {
    checkout: &'c Checkout,
    /// The directory for each step's output, CPU time and JUnit report.
    reports: PathBuf,
    times: Mutex<Vec<StepTime>>,
}

impl StepRunner<'_> {
    fn run_stage(&self, stage: &Stage) {
        if let [queue] = stage.queues.as_slice() {
            for step in queue {
                if !self.run_step(step, None) && stage.is_prerequisite {
                    return;
                }
            }
            return;
        }
        let (running, all_ended) = mpsc::channel::<()>();
        std::thread::scope(|scope| {
            for queue in &stage.queues {
                let running = running.clone();
                scope.spawn(move || {
                    queue.iter().for_each(|step| self.run_step_with_buffered_output(step));
                    drop(running);
                });
            }
            drop(running);
            while all_ended.recv_timeout(PROGRESS_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout)
            {
                for (name, log) in self.read_reports("running") {
                    println!("xtask: {name}: {}", log.lines().last().unwrap_or("running"));
                }
            }
        });
    }

    /// Runs a step beside others, and prints its output in one piece when it ends.
    fn run_step_with_buffered_output(&self, step: &Step) {
        let path = self.report_path(step, "running");
        self.run_step(step, File::create(&path).ok());
        let log = fs::read(&path).unwrap_or_default();
        print!("xtask: output of {}:\n{}", step.name, String::from_utf8_lossy(&log));
        let _ = fs::rename(&path, self.report_path(step, "log"));
    }

    /// Runs a step, and returns true if it passed.
    fn run_step(&self, step: &Step, log: Option<File>) -> bool {
        println!("xtask: {}: started", step.name);
        let cpu_file = self.report_path(step, "cpu");
        let mut command = self.checkout.script_command("xtask/measure");
        command.arg(&cpu_file).args(["bash", "-euc", &step.script]).stdin(Stdio::null());
        command.env("WRIT_TEST_JUNIT", self.report_path(step, "xml"));
        if let Some((log, copy)) = log.and_then(|log| Some((log.try_clone().ok()?, log))) {
            command.stdout(log).stderr(copy);
        }
        let started = Instant::now();
        let outcome = shell::run_checked(&mut command, step.name);
        let wall_seconds = started.elapsed().as_secs_f64();
        let passed = outcome.is_ok();
        let result = outcome.err().unwrap_or_else(|| format!("{}: passed", step.name));
        println!("xtask: {result} after {}", report::format_minutes(wall_seconds));
        let cpu_seconds = fs::read_to_string(cpu_file).ok().and_then(|text| text.parse().ok());
        let (name, cpu_seconds) = (step.name.to_owned(), cpu_seconds.unwrap_or_default());
        let time = StepTime { name, passed, wall_seconds, cpu_seconds };
        self.times.lock().expect("no step panics").push(time);
        passed
    }

    fn failed_step_names(&self) -> Vec<String> {
        let times = self.times.lock().expect("no step panics");
        times.iter().filter(|step| !step.passed).map(|step| step.name.clone()).collect()
    }

    fn report_path(&self, step: &Step, extension: &str) -> PathBuf {
        self.reports.join(format!("{}.{extension}", step.name))
    }

    /// Returns the step name and the text of each report with this extension.
    fn read_reports(&self, extension: &str) -> Vec<(String, String)> {
        let read = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let step = name.strip_suffix(extension)?.strip_suffix('.')?.to_owned();
            Some((step, String::from_utf8_lossy(&fs::read(entry.path()).ok()?).into_owned()))
        };
        fs::read_dir(&self.reports).into_iter().flatten().flatten().filter_map(read).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_run_at_the_same_time_and_a_failure_does_not_stop_the_others() {
        let reports = tempfile::tempdir().expect("a directory");
        let (checkout, reports) = (Checkout::developer_working_tree(), reports.path().to_owned());
        // Opening a pipe blocks until its other end is opened.
        let pipe = reports.join("pipe").display().to_string();
        shell::run(&format!("mkfifo '{pipe}'")).expect("a pipe");
        let queues = vec![
            vec![
                Step::new("fails", "false"),
                Step::new("writes", format!("timeout 60 tee '{pipe}'")),
            ],
            vec![Step::new("reads", format!("timeout 60 cat '{pipe}'"))],
        ];
        let runner = StepRunner { checkout: &checkout, reports, times: Mutex::default() };
        runner.run_stage(&Stage { queues, is_prerequisite: false });
        assert_eq!(
            (runner.failed_step_names(), runner.read_reports("cpu").len()),
            (vec!["fails".to_owned()], 3)
        );
    }
}
