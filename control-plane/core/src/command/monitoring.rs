//! The commands for detection rules, alerts and the disclosure index.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use writ_model::detection::{Finding, RuleFile};
use writ_model::disclosure::DisclosureSettings;

use crate::types::monitoring::alerts::AlertSource;
use crate::types::monitoring::disclosures::DisclosureSearch;
use crate::types::monitoring::rules::RuleProgress;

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
