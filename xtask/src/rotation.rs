//! `cargo xtask rotate`, and the table of each suite's last result.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::time::Instant;

use crate::report::Verdict;
use crate::runner::{BUILD_SCRIPT, StepRunner};
use crate::shell::{self, Outcome};
use crate::suites;

const TABLE_PATH: &str = "tests/rotation.tsv";
const TABLE_HEADER: &str = "suite\tdate\tresult\tminutes\tseed\tfailed cases or missing tools\n";

/// The last run of a suite.
#[derive(Debug, PartialEq)]
pub(crate) struct SuiteRun {
    /// The time in UTC, in a form that sorts as text.
    date: String,
    pub(crate) verdict: Verdict,
    minutes: u64,
    pub(crate) seed: u64,
}

/// The last run of each suite. A suite that has never run has no entry.
type RotationTable = BTreeMap<String, SuiteRun>;

/// Reads the committed table.
pub(crate) fn read_table() -> Result<RotationTable, String> {
    let text = shell::read_file(TABLE_PATH)?;
    let rows = text.lines().skip(1);
    rows.map(|row| parse_row(row).ok_or(format!("{TABLE_PATH} has an invalid row: {row}")))
        .collect()
}

fn parse_row(row: &str) -> Option<(String, SuiteRun)> {
    let fields: Vec<&str> = row.split('\t').collect();
    let [suite, date, result, minutes, seed, ref details @ ..] = fields[..] else { return None };

    let details = details.iter().map(ToString::to_string).collect();
    let verdict = match result {
        "passed" => Verdict::Passed,
        "failed" => Verdict::Failed(details),
        "not run" => Verdict::NotRun(details),
        _ => return None,
    };

    let minutes = minutes.parse().ok()?;
    let seed = seed.parse().ok()?;
    Some((suite.to_owned(), SuiteRun { date: date.to_owned(), verdict, minutes, seed }))
}

fn format_row(suite: &str, run: &SuiteRun) -> String {
    let SuiteRun { date, verdict, minutes, seed } = run;
    let details: String = verdict.details().iter().flat_map(|detail| ["\t", detail]).collect();
    format!("{suite}\t{date}\t{}\t{minutes}\t{seed}{details}\n", verdict.word())
}

/// Returns true if `last` has a failure that a run with only these passed cases has not tried again.
fn has_untried_failure(last: &Verdict, passed_cases: &BTreeSet<String>) -> bool {
    match last {
        Verdict::Failed(cases) => cases.is_empty() || !cases.is_subset(passed_cases),
        Verdict::Passed | Verdict::NotRun(_) => false,
    }
}

fn record(suite: &str, run: SuiteRun, passed_cases: &BTreeSet<String>) -> Outcome {
    let known = suites::names()?;
    let mut table = read_table()?;

    if matches!(run.verdict, Verdict::NotRun(_))
        && let Some(last) = table.get(suite)
        && has_untried_failure(&last.verdict, passed_cases)
    {
        return Ok(());
    }
    table.insert(suite.to_owned(), run);
    table.retain(|suite, _| known.contains(suite));

    let rows: String = table.iter().map(|(suite, run)| format_row(suite, run)).collect();
    shell::write_file(TABLE_PATH, &format!("{TABLE_HEADER}{rows}"))
}

/// Sorts the failed suites first, then those that have never run, and then the rest by age.
fn sort_by_urgency(suites: &mut [String], table: &RotationTable) {
    suites.sort_by_key(|suite| match table.get(suite) {
        Some(run) => (!run.verdict.is_failure(), run.date.as_str()),
        None => (true, ""),
    });
}

/// Runs the most urgent suite, and then each further one whose last run would fit in the time that is left.
pub fn run_for_minutes(minutes: &str) -> Outcome {
    let minutes =
        minutes.parse().map_err(|_| format!("\"{minutes}\" is not a number of minutes"))?;
    let mut suites = suites::names()?;
    sort_by_urgency(&mut suites, &read_table()?);
    run_suites(&suites, minutes)
}

/// Runs every suite.
pub fn run_all() -> Outcome {
    run_suites(&suites::names()?, u64::MAX)
}

/// Runs the suites with these names.
pub fn run_named(names: &[&str]) -> Outcome {
    let known = suites::names()?;
    let suites: Vec<String> = names.iter().map(ToString::to_string).collect();
    if let Some(unknown) = suites.iter().find(|suite| !known.contains(suite)) {
        return Err(format!("unknown suite \"{unknown}\"; the suites are {}", known.join(", ")));
    }
    run_suites(&suites, u64::MAX)
}

fn run_suites(suites: &[String], minutes_max: u64) -> Outcome {
    let table = read_table()?;
    let mut runner = StepRunner::start()?;

    // With another binary under test, the suites that need a test build make their own.
    if std::env::var_os("WRIT_TEST_BINARY").is_none() {
        runner.require("build", BUILD_SCRIPT)?;
    }

    let started = Instant::now();
    for (position, suite) in suites.iter().enumerate() {
        let expected_minutes = table.get(suite).map_or(1, |run| run.minutes);
        if position > 0 && started.elapsed().as_secs() / 60 + expected_minutes > minutes_max {
            continue;
        }

        let seed = 2 + RandomState::new().hash_one(suite) % 1_000_000;
        let script = format!("WRIT_FUZZ_SEED={seed} {}", suites::command(suite, &[]));
        let result = runner.run(suite, &script)?;

        let date = shell::capture_stdout("date -u +%FT%RZ").ok_or("`date` failed")?;
        let date = date.trim().to_owned();
        let minutes = (result.wall_seconds / 60.0).ceil() as u64;
        let run = SuiteRun { date, verdict: result.verdict, minutes, seed };
        record(suite, run, &result.passed_cases)?;
    }
    runner.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROWS: &str = "\
failed\t2027-01-03T10:00Z\tfailed\t4\t17\ta.py::b[c d]\te::f
new\t2027-01-02T10:00Z\tpassed\t1\t18
old\t2027-01-02T09:00Z\tnot run\t9\t19\tneeds root
";

    #[test]
    fn the_table_round_trips_and_puts_failed_and_oldest_suites_first() {
        let table: RotationTable = ROWS.lines().filter_map(parse_row).collect();
        let written: String = table.iter().map(|(suite, run)| format_row(suite, run)).collect();
        assert_eq!(written, ROWS);
        assert_eq!(parse_row("a\t2027-01-02T10:00Z\tFAILED\t1\t18"), None);

        let mut suites = ["new", "old", "never", "failed"].map(str::to_owned);
        sort_by_urgency(&mut suites, &table);
        assert_eq!(suites, ["failed", "never", "old", "new"]);
    }

    #[test]
    fn a_partial_run_clears_a_failure_only_if_all_of_its_cases_passed() {
        let passed = BTreeSet::from(["a".to_owned(), "b".to_owned()]);

        for (failed, is_untried) in [(&["a"][..], false), (&["a", "c"], true), (&[], true)] {
            let last = Verdict::Failed(failed.iter().map(ToString::to_string).collect());
            assert_eq!(has_untried_failure(&last, &passed), is_untried, "{failed:?}");
        }
    }
}
