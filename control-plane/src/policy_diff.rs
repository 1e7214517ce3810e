//! Compares two policy sets, for approval requests and for `writ policy diff`.

use std::collections::BTreeMap;
use std::time::Duration;

use writ_model::config::PolicyFile;

/// The time to search for the shortest diff of one file. After that, the diff is longer but still correct.
const SEARCH_TIME_MAX: Duration = Duration::from_millis(50);

/// Returns the names of the files that were added, changed or removed, each with its text before and after.
#[must_use]
pub fn changed_files(
    before: &[PolicyFile],
    after: &[PolicyFile],
) -> BTreeMap<String, (Option<String>, Option<String>)> {
    let mut all: BTreeMap<String, (Option<String>, Option<String>)> = BTreeMap::new();
    // Two files can have one name. A comment at the end of the first must not seem to cover the second.
    let append = |all: &mut Option<String>, text: &str| {
        *all = Some(all.take().map_or_else(|| text.to_owned(), |first| format!("{first}\n{text}")));
    };
    for PolicyFile { name, text } in writ_policy::with_default_pack(before) {
        append(&mut all.entry(name).or_default().0, &text);
    }
    for PolicyFile { name, text } in writ_policy::with_default_pack(after) {
        append(&mut all.entry(name).or_default().1, &text);
    }
    all.retain(|_, (before, after)| before != after);
    all
}

/// Returns a unified diff between two sets, each given with its label. It is empty if they are the same.
#[must_use]
pub fn unified(
    (from, before): (&str, &[PolicyFile]),
    (to, after): (&str, &[PolicyFile]),
) -> String {
    let patch = |(name, (before, after)): (String, (Option<String>, Option<String>))| {
        let (before, after) = (before.unwrap_or_default(), after.unwrap_or_default());
        let lines =
            similar::TextDiff::configure().timeout(SEARCH_TIME_MAX).diff_lines(&before, &after);
        let name = name.escape_debug();
        lines
            .unified_diff()
            .header(&format!("{name} ({from})"), &format!("{name} ({to})"))
            .to_string()
    };
    changed_files(before, after).into_iter().map(patch).collect()
}
