//! The suites of the rotation. The script `tests/suite` defines them.

use crate::shell;

/// The prefix of the unit tests that are not in the gate.
pub const SLOW_TEST_PREFIX: &str = "slow_";
/// The suite that runs those tests.
pub(crate) const SLOW_UNIT_SUITE: &str = "slow-unit";

/// Returns the names of all suites.
pub fn names() -> Result<Vec<String>, String> {
    let list = shell::capture_stdout("tests/suite --list").ok_or("`tests/suite --list` failed")?;
    Ok(list.lines().map(str::to_owned).collect())
}

/// Returns the suite of an end-to-end module, which is its directory. Returns `None` for any other file.
#[must_use]
pub fn of_python_module(path: &str) -> Option<&str> {
    let (directory, file) = path.strip_prefix("tests/")?.split_once('/')?;
    (file.starts_with("test_") && file.ends_with(".py")).then_some(directory)
}

/// Returns the names of the tests in a Rust source file.
#[must_use]
pub fn unit_test_names(source: &str) -> Vec<&str> {
    let mut names = Vec::new();
    let mut is_test = false;
    for line in source.lines().map(str::trim_start) {
        is_test |= line.starts_with("#[test]") || line.starts_with("#[tokio::test");
        if is_test && let Some(signature) = line.trim_start_matches("async ").strip_prefix("fn ") {
            names.extend(signature.split('(').next());
            is_test = false;
        }
    }
    names
}

/// Returns the shell command that runs `cases` of a suite, or the whole suite if there are none.
pub(crate) fn command(suite: &str, cases: &[&str]) -> String {
    let words: Vec<String> = [suite].iter().chain(cases).map(|word| shell::quote(word)).collect();
    format!("tests/suite {}", words.join(" "))
}
