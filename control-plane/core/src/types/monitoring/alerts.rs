//! Alerts, and the rules that raised them.

use serde::{Deserialize, Serialize};
use writ_model::Timestamp;
use writ_model::detection::{Finding, Severity};

use crate::types::actor::ActorName;

/// The rule that an alert comes from. This is part of the log format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AlertSource {
    /// The rule's name.
    pub rule: String,
    /// The alert's title.
    pub title: String,
    /// The alert's severity.
    pub severity: Severity,
}

/// An alert with all its repeats.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// The alert's number.
    pub number: u64,
    /// Its rule.
    pub source: AlertSource,
    /// Its findings, merged.
    pub finding: Finding,
    /// The time at which it was raised.
    pub raised_at: Timestamp,
    /// `None` while it is open.
    pub closed: Option<AlertClosure>,
}

/// The end of an alert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertClosure {
    /// The person who closed it.
    pub by: ActorName,
    /// The time.
    pub at: Timestamp,
    /// The person's reason.
    pub reason: String,
}
