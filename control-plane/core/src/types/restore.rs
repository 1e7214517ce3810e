//! The configuration version that a node holds, and the events that a restore lost.

use serde::{Deserialize, Serialize};
use writ_model::{DurationMs, Epoch, EventSeq, Timestamp};

/// How long after a restore is first detected nodes may still report newer events. A node that
/// reports later may be months out of date.
const NODE_REPORT_WINDOW: DurationMs = DurationMs::from_seconds(24 * 60 * 60);

/// The problem that the cluster's status shows until a restore is declared. The log stores this text, and the state
/// machine compares it.
pub const UNDECLARED_RESTORE_REASON: &str = "a node has a newer configuration than this log, and gets no updates; if you started the control plane from an older copy, run `writ cluster declare-restore` on its machines; otherwise rotate the keys and remove the node";

/// The configuration version that a node has proved it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeldConfigVersion {
    /// The configuration's epoch.
    pub epoch: Epoch,
    /// The last event that the configuration reflects, if this log lacks that event or has a
    /// different one in its position. `None` if unknown.
    pub event: Option<EventSeq>,
    /// The time at which the control plane signed the configuration.
    pub signed_at: Timestamp,
}

/// The events that this log is known to have lost in a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostEvents {
    /// The latest event that a node has proved it knows, or 0 if no node has reported yet.
    pub event: EventSeq,
    /// The time at which the loss was detected.
    pub detected_at: Timestamp,
}

impl LostEvents {
    /// Returns `self` if nodes may still report newer events at `at`.
    pub(crate) fn if_within_report_window(self, at: Timestamp) -> Option<Self> {
        (at < self.detected_at.plus(NODE_REPORT_WINDOW)).then_some(self)
    }
}
