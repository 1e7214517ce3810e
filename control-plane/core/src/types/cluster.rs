//! The invited, admitted and removed nodes of the control plane.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use writ_model::Timestamp;

use super::hash::EventHash;
use crate::persistent_map::PersistentMap;

/// The control plane's node ids and outstanding invitations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlNodes {
    /// The last node id assigned, or 0 if none was. The first node's id is not assigned here.
    pub last: u64,
    /// The expiry times of outstanding join tokens, by token hash.
    pub invitations: PersistentMap<EventHash, Timestamp>,
    /// The ids of the nodes that have joined, and have not been removed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub joined: BTreeSet<u64>,
    /// The ids of permanently removed nodes.
    pub removed: BTreeSet<u64>,
}

impl ControlNodes {
    /// Returns true if `id` was assigned to a node that has not been removed.
    #[must_use]
    pub fn is_admitted(&self, id: u64) -> bool {
        (1..=self.last).contains(&id) && !self.removed.contains(&id)
    }

    /// Returns true if the control plane has only ever had its first node, and none is invited.
    #[must_use]
    pub fn is_untouched(&self) -> bool {
        self.last == 0 && self.invitations.is_empty() && self.removed.is_empty()
    }
}
