//! The table of times that ends a run.

use std::fmt::Write;

/// The number of tests that the table lists.
const SLOWEST_TESTS: usize = 10;

/// The result and the times of one step.
pub(crate) struct StepTime {
    pub(crate) name: String,
    pub(crate) passed: bool,
    pub(crate) wall_seconds: f64,
    /// The user and system time of all of its processes.
    pub(crate) cpu_seconds: f64,
}

/// The name of a test and its wall time in seconds, with setup and teardown.
pub(crate) type TestTime = (String, f64);

/// Returns the tests in a JUnit report of nextest or pytest.
pub(crate) fn parse_junit_times(junit: &str) -> Vec<TestTime> {
    let test = |element: &str| {
        let attribute = |name| element.split_once(&format!(" {name}=\""))?.1.split('"').next();
        // pytest-xdist appends the test's group after an `@`.
        let name = attribute("name")?.split('@').next()?;
        Some((format!("{} {name}", attribute("classname")?), attribute("time")?.parse().ok()?))
    };
    junit.split("<testcase").skip(1).filter_map(test).collect()
}

/// Formats a time as minutes and seconds.
pub(crate) fn format_minutes(seconds: f64) -> String {
    let seconds = seconds.round() as u64;
    format!("{}:{:02}", seconds / 60, seconds % 60)
}

/// Formats the steps and the slowest tests. Steps overlap, so `wall_seconds` is less than their sum.
pub(crate) fn format_timing_table(
    steps: &[StepTime],
    wall_seconds: f64,
    mut tests: Vec<TestTime>,
) -> String {
    let mut text = String::new();
    let mut row = |name: &str, wall: &str, cpu: &str, result: &str| {
        let _ = writeln!(text, "{}", format!("{name:<32}{wall:>8}{cpu:>8}  {result}").trim_end());
    };
    row("Step (min:s)", "Wall", "CPU", "");
    for step in steps {
        let result = if step.passed { "" } else { "FAILED" };
        row(
            &step.name,
            &format_minutes(step.wall_seconds),
            &format_minutes(step.cpu_seconds),
            result,
        );
    }
    let cpu_seconds = steps.iter().map(|step| step.cpu_seconds).sum();
    row("Total", &format_minutes(wall_seconds), &format_minutes(cpu_seconds), "");
    if !tests.is_empty() {
        let _ = writeln!(text, "\nThe slowest of {} tests", tests.len());
    }
    tests.sort_by(|(_, one), (_, other)| other.total_cmp(one));
    for (name, seconds) in tests.iter().take(SLOWEST_TESTS) {
        let _ = writeln!(text, "{:>6}  {name}", format_minutes(*seconds));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_lists_every_step_and_the_ten_slowest_tests_of_both_runners() {
        let nextest =
            r#"<testcase name="a::b" classname="writ" timestamp="2026" time="61.2"></testcase>"#;
        let pytest = r#"<testcase classname="tests.e2e" name="test_c@shared" time="0.5" />"#;
        let tests =
            parse_junit_times(&format!("<testsuite name=\"all\">{}{nextest}", pytest.repeat(11)));
        let step = |name: &str, passed| StepTime {
            name: name.to_owned(),
            passed,
            wall_seconds: 90.0,
            cpu_seconds: 59.6,
        };
        let table =
            format_timing_table(&[step("build", true), step("unit tests", false)], 100.0, tests);
        let lines: Vec<String> = table
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        let steps = ["build 1:30 1:00", "unit tests 1:30 1:00 FAILED", "Total 1:40 1:59"];
        assert_eq!(lines[1..4], steps);
        assert_eq!(
            lines[5..8],
            ["The slowest of 12 tests", "1:01 writ a::b", "0:01 tests.e2e test_c"]
        );
        assert_eq!(lines.len(), 6 + SLOWEST_TESTS);
    }
}
