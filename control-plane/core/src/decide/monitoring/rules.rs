//! Decides changes to the set of detection rules.

use std::collections::BTreeSet;

use writ_model::detection::{DetectionRule, RuleFile};

use crate::event::Event;
use crate::state::ControlState;
use crate::types::monitoring::rules::DetectionSettings;
use crate::types::refusal::Refusal;

/// The most rules that can be added, and the most that can be disabled.
const RULES_MAX: usize = 50;

/// Decides a change to the detection rules. `files` are the added rules, and `disabled` names the
/// rules that do not run. An argument that is `None` keeps its current value.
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
    if settings.files.len() > RULES_MAX || settings.disabled.len() > RULES_MAX {
        return Err(Refusal::Invalid(format!(
            "at most {RULES_MAX} rules can be added or disabled"
        )));
    }

    // The files are sorted so that a different order does not count as a change.
    settings.files.sort_by(|left, right| left.name.cmp(&right.name));

    // Every file must parse and have a unique name.
    let mut names = BTreeSet::new();
    for file in &settings.files {
        DetectionRule::parse(file).map_err(|error| Refusal::Invalid(error.to_string()))?;
        if !names.insert(&file.name) {
            return Err(Refusal::Invalid(format!("two rules have the name {}", file.name)));
        }
    }

    if settings == *old {
        return Ok(Vec::new());
    }
    Ok(vec![Event::DetectionRulesSet { settings }])
}
