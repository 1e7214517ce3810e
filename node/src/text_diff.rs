//! Formats the changes between two sets of files as a unified diff.

use std::collections::BTreeMap;
use std::time::Duration;

/// The time to search for the shortest diff of one file. After that, the diff is longer but still correct.
const SEARCH_TIME_MAX: Duration = Duration::from_millis(50);

/// Returns the diff of `files`, which maps each name to its text before and after. `from` and `to`
/// label the two sides.
#[must_use]
pub fn unified_diff(
    from: &str,
    to: &str,
    files: BTreeMap<String, (Option<String>, Option<String>)>,
) -> String {
    let patch = |(name, (before, after)): (String, (Option<String>, Option<String>))| {
        let before = before.unwrap_or_default();
        let after = after.unwrap_or_default();
        let lines =
            similar::TextDiff::configure().timeout(SEARCH_TIME_MAX).diff_lines(&before, &after);
        let name = name.escape_debug();
        lines
            .unified_diff()
            .header(&format!("{name} ({from})"), &format!("{name} ({to})"))
            .to_string()
    };
    files.into_iter().map(patch).collect()
}
