//! The set of detection rules, and the progress of each.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use writ_model::Timestamp;
use writ_model::detection::RuleFile;

/// The rules that differ from the built-in ones. This is part of the log format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DetectionSettings {
    /// The added rules, by name. One with the name of a built-in rule replaces it.
    pub files: Vec<RuleFile>,
    /// The names of the rules that do not run.
    pub disabled: BTreeSet<String>,
}

/// A rule's position in the lake, and its runs since the previous report. This is part of the log format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RuleProgress {
    /// The lake index of the first record that the rule has not examined.
    pub next_record: u64,
    /// The time at which it last had examined all records.
    pub checked_at: Timestamp,
    /// The number of runs that succeeded.
    pub runs: u64,
    /// The number of runs that failed.
    pub failures: u64,
}
