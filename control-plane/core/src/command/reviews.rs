//! The commands for access reviews.

use serde::{Deserialize, Serialize};
use writ_model::BindingDigest;

use crate::types::reviews::{Membership, MembershipUsage, ReviewSettings};

/// A command about access reviews.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReviewCommand {
    SetSettings {
        settings: ReviewSettings,
    },
    /// Starts a review. For the system, this does nothing unless one is due.
    Start,
    Decide {
        membership: Membership,
        keep: bool,
        note: String,
        usage: Option<MembershipUsage>,
        /// [`crate::ControlState::policy_and_groups_digest`]
        /// of a state in which no rule restricts the group's members.
        unrestricted_in: Option<BindingDigest>,
    },
}
