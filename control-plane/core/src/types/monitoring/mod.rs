//! Detection rules, their alerts, and the disclosure index.

pub mod alerts;
pub mod disclosures;
pub mod rules;

use serde::{Deserialize, Serialize};
use writ_model::detection::DETECTION_PRINCIPAL;
use writ_model::disclosure::DisclosureSettings;
use writ_model::{Principal, PrincipalId, Timestamp};

use self::alerts::Alert;
use self::rules::{DetectionSettings, RuleProgress};
use crate::GROUP_AUDITORS;
use crate::persistent_map::{CopyOnWrite, PersistentMap};

/// The state of detections, alerts and the disclosure index.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MonitoringState {
    /// The settings of the disclosure index.
    pub disclosure_index: CopyOnWrite<DisclosureSettings>,
    /// The start of each auditor's current hour of searches, and the number of searches in it.
    pub(crate) searches: PersistentMap<PrincipalId, (Timestamp, u32)>,
    /// The rules that differ from the built-in ones.
    pub detections: CopyOnWrite<DetectionSettings>,
    /// The latest recorded progress of each rule.
    pub progress: PersistentMap<String, RuleProgress>,
    /// All open alerts and the most recent closed ones, by number.
    pub alerts: PersistentMap<u64, Alert>,
    /// The number of the latest alert.
    pub(crate) last_alert: u64,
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
