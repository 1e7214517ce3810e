//! The set of detection rules, and the progress of each.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use writ_model::Timestamp;
use writ_model::detection::{DetectionRule, RuleFile};

use super::MonitoringState;
use crate::event::Event;
use crate::refusal::Refusal;
use crate::state::ControlState;

/// The most rules that can be added, and the most that can be disabled.
const RULES_MAX: usize = 50;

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

pub(super) fn decide_settings(
    state: &ControlState,
    files: Option<&[RuleFile]>,
    disabled: Option<&BTreeSet<String>>,
) -> Result<Vec<Event>, Refusal> {
    let old = &*state.log.monitoring.detections;
    let mut settings = DetectionSettings {
        files: files.unwrap_or(&old.files).to_vec(),
        disabled: disabled.unwrap_or(&old.disabled).clone(),
    };
    if settings.files.len().max(settings.disabled.len()) > RULES_MAX {
        return Err(Refusal::Invalid(format!(
            "at most {RULES_MAX} rules can be added or disabled"
        )));
    }

    settings.files.sort_by(|a, b| a.name.cmp(&b.name));
    let mut names = BTreeSet::new();
    for file in &settings.files {
        DetectionRule::parse(file).map_err(|error| Refusal::Invalid(error.to_string()))?;
        if !names.insert(&file.name) {
            return Err(Refusal::Invalid(format!("two rules have the name {}", file.name)));
        }
    }

    Ok((settings != *old).then_some(Event::DetectionRulesSet { settings }).into_iter().collect())
}

/// A changed rule continues where it was. A removed or disabled one starts at the newest record if it comes back.
pub(super) fn apply_settings(state: &mut MonitoringState, settings: &DetectionSettings) {
    let old = std::mem::replace(&mut *state.detections, settings.clone());
    let removed = old.files.iter().map(|it| &it.name);
    let removed = removed.filter(|name| settings.files.iter().all(|it| it.name != **name));
    for name in removed.chain(&settings.disabled) {
        state.progress.remove_mut(name);
    }
}
