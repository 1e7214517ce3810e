//! Compares two policy sets, for approval requests and for `writ policy diff`.

use std::collections::BTreeMap;

use writ_model::config::PolicyFile;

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
    for PolicyFile { name, text } in crate::with_default_pack(before) {
        append(&mut all.entry(name).or_default().0, &text);
    }
    for PolicyFile { name, text } in crate::with_default_pack(after) {
        append(&mut all.entry(name).or_default().1, &text);
    }
    all.retain(|_, (before, after)| before != after);
    all
}
