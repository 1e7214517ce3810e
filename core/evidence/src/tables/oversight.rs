//! The rows for alerts, detection rules, access reviews and deployments.

use serde::{Deserialize, Serialize};

use crate::moment::Moment;
use crate::text::SharedStr;

/// An alert that was open during the period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct AlertRow {
    pub number: i64,
    pub time: Moment,
    pub rule: SharedStr,
    pub severity: SharedStr,
    pub summary: SharedStr,
    pub subject: SharedStr,
    /// The principals of all its findings, sorted and comma-separated.
    pub involved: SharedStr,
    pub closed_at: Option<Moment>,
    pub closed_by: Option<SharedStr>,
    pub reason: Option<SharedStr>,
}

/// The runs of all detection rules that were logged on one day.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct DetectionDay {
    pub day: SharedStr,
    /// The runs that succeeded.
    pub runs: i64,
    pub failures: i64,
}

/// A membership whose review was open during the period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct ReviewItemRow {
    pub review: i64,
    pub principal: SharedStr,
    pub group_name: SharedStr,
    pub time: Moment,
    pub due_at: Moment,
    /// The latest decision: `keep` or `remove`.
    pub decision: Option<SharedStr>,
    pub decided_by: Option<SharedStr>,
    pub decided_at: Option<Moment>,
    /// What Writ told the reviewer about the membership's use.
    pub need: Option<SharedStr>,
    /// The time at which the membership was kept or ended, or the member was disabled.
    pub closed_at: Option<Moment>,
}

/// A deployment that was running during the period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct DeploymentRow {
    pub approval_id: SharedStr,
    pub time: Moment,
    pub actor_user: SharedStr,
    pub summary: SharedStr,
    /// The time of its approval, if that preceded its start.
    pub granted_at: Option<Moment>,
    /// Its end, or its time limit if that is earlier.
    pub ends_at: Moment,
    pub outcome: Option<SharedStr>,
}

impl DeploymentRow {
    /// The tolerance for clocks and for a revocation to reach the edges, in microseconds.
    pub(crate) const TOLERANCE_US: i64 = 60_000_000;
}
