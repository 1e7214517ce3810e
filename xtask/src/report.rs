//! The results of steps, and the table that ends a run.

use std::collections::BTreeSet;

/// How a step ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    Passed,
    /// The step failed in these test cases. The set is empty if the step named none.
    Failed(BTreeSet<String>),
    /// Nothing failed, but some or all tests could not run, for these reasons.
    NotRun(BTreeSet<String>),
}

impl Verdict {
    /// Combines a script's exit status, its JUnit report, and its lines about missing tools.
    pub(crate) fn new(has_succeeded: bool, junit: &str, missing: &str) -> Self {
        let mut failed = BTreeSet::new();
        let mut reasons: BTreeSet<String> = missing.lines().map(str::to_owned).collect();
        for case in junit.split("<testcase").skip(1) {
            if case.contains("<failure") || case.contains("<error") {
                failed.extend(case_name(case));
            } else if let Some((_, skipped)) = case.split_once("<skipped") {
                reasons.extend(attribute(skipped, "message"));
            }
        }

        if !has_succeeded || !failed.is_empty() {
            Self::Failed(failed)
        } else if reasons.is_empty() {
            Self::Passed
        } else {
            Self::NotRun(reasons)
        }
    }

    pub(crate) fn is_failure(&self) -> bool {
        matches!(self, Self::Failed(_))
    }

    pub(crate) fn word(&self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed(_) => "failed",
            Self::NotRun(_) => "not run",
        }
    }

    /// Returns the failed cases, or the reasons why tests did not run.
    pub(crate) fn details(&self) -> Vec<&str> {
        match self {
            Self::Passed => Vec::new(),
            Self::Failed(details) | Self::NotRun(details) => {
                details.iter().map(String::as_str).collect()
            }
        }
    }
}

/// Returns the cases of a JUnit report that ran and passed.
pub(crate) fn passed_cases(junit: &str) -> BTreeSet<String> {
    let cases = junit.split("<testcase").skip(1);
    cases
        .filter(|case| !["<failure", "<error", "<skipped"].iter().any(|tag| case.contains(tag)))
        .filter_map(case_name)
        .collect()
}

fn attribute(element: &str, name: &str) -> Option<String> {
    let escaped = element.split_once(&format!(" {name}=\""))?.1.split('"').next()?;
    let entities = [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&amp;", "&")];
    Some(entities.iter().fold(escaped.to_owned(), |text, (from, to)| text.replace(from, to)))
}

/// Returns the argument that makes pytest or nextest run a `testcase` element again.
fn case_name(element: &str) -> Option<String> {
    let class = attribute(element, "classname")?;
    let name = attribute(element, "name")?;

    if class.starts_with("tests.") {
        Some(format!("{}.py::{name}", class.replace('.', "/")))
    } else if name.starts_with("tests.") {
        // pytest could not import this module.
        Some(format!("{}.py", name.replace('.', "/")))
    } else {
        Some(name)
    }
}

/// The verdict and the times of one step.
#[derive(Clone)]
pub(crate) struct StepResult {
    pub(crate) name: String,
    pub(crate) verdict: Verdict,
    pub(crate) passed_cases: BTreeSet<String>,
    pub(crate) wall_seconds: f64,
    /// The user and system time of all of its processes.
    pub(crate) cpu_seconds: f64,
}

/// Formats a time as minutes and seconds.
pub(crate) fn format_minutes(seconds: f64) -> String {
    let seconds = seconds.round() as u64;
    format!("{}:{:02}", seconds / 60, seconds % 60)
}

fn format_times(name: &str, wall_seconds: f64, cpu_seconds: f64) -> String {
    format!("{name:<48}{:>8}{:>8}", format_minutes(wall_seconds), format_minutes(cpu_seconds))
}

/// Formats the times and the verdict of each step.
pub(crate) fn format_table(steps: &[StepResult]) -> String {
    let mut lines = vec![format!("{:<48}{:>8}{:>8}", "Step (min:s)", "Wall", "CPU")];
    for step in steps {
        let times = format_times(&step.name, step.wall_seconds, step.cpu_seconds);
        lines.push(format!("{times}  {}", step.verdict.word()));
        lines.extend(step.verdict.details().iter().map(|detail| format!("  {detail}")));
    }

    let wall_seconds = steps.iter().map(|step| step.wall_seconds).sum();
    let cpu_seconds = steps.iter().map(|step| step.cpu_seconds).sum();
    lines.push(format_times("Total", wall_seconds, cpu_seconds));
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSED: &str = r#"<testcase classname="tests.e2e.test_a" name="test_b" />"#;
    const SKIPPED: &str = r#"<testcase classname="tests.e2e.test_a" name="test_c"><skipped message="needs root"/></testcase>"#;
    const FAILED: &str = r#"<testcase classname="tests.e2e.test_a" name="test_d[1 &lt; 2.5]"><error /></testcase>
        <testcase classname="" name="tests.e2e.test_e"><error /></testcase>
        <testcase name="f::slow_g" classname="writ-postgres::it"><failure /></testcase>"#;

    #[test]
    fn a_step_passes_only_if_its_script_succeeded_and_every_case_ran_and_passed() {
        assert_eq!(Verdict::new(true, PASSED, ""), Verdict::Passed);
        assert!(Verdict::new(false, PASSED, "").is_failure());

        let not_run = Verdict::new(true, &[PASSED, SKIPPED].concat(), "needs a network\n");
        assert_eq!(not_run.word(), "not run");
        assert_eq!(not_run.details(), ["needs a network", "needs root"]);

        let failed = Verdict::new(true, &[PASSED, FAILED, SKIPPED].concat(), "");
        let cases = ["f::slow_g", "tests/e2e/test_a.py::test_d[1 < 2.5]", "tests/e2e/test_e.py"];
        assert!(failed.is_failure());
        assert_eq!(failed.details(), cases);

        let passed = passed_cases(&[PASSED, FAILED, SKIPPED].concat());
        assert_eq!(Vec::from_iter(passed), ["tests/e2e/test_a.py::test_b"]);
    }
}
