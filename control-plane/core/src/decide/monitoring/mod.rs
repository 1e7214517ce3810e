//! Detection rules, their alerts, and the disclosure index.

pub mod alerts;
pub mod disclosures;
pub mod rules;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use writ_model::detection::{DETECTION_PRINCIPAL, Finding, RuleFile};
use writ_model::disclosure::DisclosureSettings;
use writ_model::{Principal, PrincipalId, Timestamp};

use self::alerts::{Alert, AlertSource};
use self::disclosures::DisclosureSearch;
use self::rules::{DetectionSettings, RuleProgress};
use crate::decide::{CommandContext, require_group_member, require_system_caller};
use crate::envelope::EventEnvelope;
use crate::event::Event;
use crate::persistent_map::{CopyOnWrite, PersistentMap};
use crate::refusal::Refusal;
use crate::state::ControlState;
use crate::{GROUP_ADMINS, GROUP_AUDITORS};

/// The state of detections, alerts and the disclosure index.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MonitoringState {
    /// The settings of the disclosure index.
    pub disclosure_index: CopyOnWrite<DisclosureSettings>,
    /// The start of each auditor's current hour of searches, and the number of searches in it.
    searches: PersistentMap<PrincipalId, (Timestamp, u32)>,
    /// The rules that differ from the built-in ones.
    pub detections: CopyOnWrite<DetectionSettings>,
    /// The latest recorded progress of each rule.
    pub progress: PersistentMap<String, RuleProgress>,
    /// All open alerts and the most recent closed ones, by number.
    pub alerts: PersistentMap<u64, Alert>,
    /// The number of the latest alert.
    last_alert: u64,
}

/// A command about detections, alerts or the disclosure index. Only the system may submit the last two.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MonitoringCommand {
    SetDisclosureIndex {
        settings: DisclosureSettings,
    },
    RecordSearch {
        search: DisclosureSearch,
        reason: String,
    },
    /// Replaces the added rules and the set of disabled ones. `None` keeps the current value.
    SetRules {
        files: Option<Vec<RuleFile>>,
        disabled: Option<BTreeSet<String>>,
    },
    CloseAlert {
        number: u64,
        reason: String,
    },
    /// Raises or repeats alerts. With `progress`, the rule's position advances in the same step.
    ReportFindings {
        source: AlertSource,
        findings: Vec<Finding>,
        progress: Option<RuleProgress>,
    },
    ReportProgress {
        rules: BTreeMap<String, RuleProgress>,
    },
}

/// Returns the principal under which the rules read the lake. No other principal can have its name.
#[must_use]
pub fn detection_principal() -> Option<Principal> {
    Some(Principal {
        id: DETECTION_PRINCIPAL.parse().ok()?,
        display_name: "Detection rules".to_owned(),
        groups: [GROUP_AUDITORS.parse().ok()?].into(),
        on_behalf_of: None,
        disabled: false,
        token_generation: 0,
        temporary: Vec::new(),
    })
}

pub(crate) fn decide(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    command: &MonitoringCommand,
) -> Result<Vec<Event>, Refusal> {
    match command {
        MonitoringCommand::SetDisclosureIndex { settings } => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
            disclosures::decide_settings(state, settings)
        }
        MonitoringCommand::RecordSearch { search, reason } => {
            disclosures::decide_search(state, (actor, at), search, reason)
        }
        MonitoringCommand::SetRules { files, disabled } => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
            rules::decide_settings(state, files.as_deref(), disabled.as_ref())
        }
        MonitoringCommand::CloseAlert { number, reason } => {
            alerts::decide_close(state, (actor, at), *number, reason)
        }
        MonitoringCommand::ReportFindings { source, findings, progress } => {
            require_system_caller(actor)?;

            let known = state.log.monitoring.progress.get(&source.rule);
            // A run whose report had an unknown outcome is repeated.
            if known
                .zip(progress.as_ref())
                .is_some_and(|(old, new)| old.next_record >= new.next_record)
            {
                return Ok(Vec::new());
            }

            let mut events = alerts::decide_findings(&state.log.monitoring, source, findings);
            let rules = progress.clone().map(|it| [(source.rule.clone(), it)].into());
            events.extend(rules.map(|rules| Event::DetectionsRan { rules }));
            Ok(events)
        }
        MonitoringCommand::ReportProgress { rules } => {
            require_system_caller(actor)?;
            Ok(vec![Event::DetectionsRan { rules: rules.clone() }])
        }
    }
}

pub(crate) fn evolve(state: &mut ControlState, envelope: &EventEnvelope) {
    let state = &mut state.log.monitoring;
    match &envelope.event {
        Event::DisclosureIndexSet { settings } => (*state.disclosure_index).clone_from(settings),
        Event::DisclosuresSearched { .. } => disclosures::apply_searched(state, envelope),
        Event::DetectionRulesSet { settings } => rules::apply_settings(state, settings),
        Event::DetectionsRan { rules } => {
            rules.iter().for_each(|(name, it)| state.progress.insert_mut(name.clone(), it.clone()));
        }
        _ => alerts::evolve(state, envelope),
    }
}
