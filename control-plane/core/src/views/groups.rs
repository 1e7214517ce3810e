//! Warns of group names that look misspelt. A group needs no declaration, so nothing else would.

use std::collections::BTreeSet;

use writ_model::GroupName;
use writ_model::config::PolicyFile;

/// The most edits by which a misspelt group differs from the intended one.
const TYPO_EDITS_MAX: usize = 2;

/// Returns a warning for each of `groups` that neither exists nor is named in `rules`, and that resembles one that does.
pub fn warn_of_misspelt_groups<'g>(
    groups: &BTreeSet<GroupName>,
    existing: impl Iterator<Item = &'g GroupName>,
    rules: &'g [PolicyFile],
) -> Vec<String> {
    let mut known: BTreeSet<&str> = existing.map(GroupName::as_str).collect();
    for file in rules {
        known
            .extend(file.text.split("Group::\"").skip(1).filter_map(|rest| rest.split('"').next()));
    }

    let mut warnings = Vec::new();
    for group in groups.iter().map(GroupName::as_str).filter(|group| !known.contains(group)) {
        let edits_max = TYPO_EDITS_MAX.min(group.len() / 4);
        if let Some(meant) =
            known.iter().find(|it| strsim::damerau_levenshtein(it, group) <= edits_max)
        {
            warnings.push(format!(
                "check the new group \"{group}\", which no rule names; did you mean \"{meant}\"?"
            ));
        }
    }
    warnings
}
