//! Access reviews. A review lists every membership, and a reviewer keeps or removes each.
//!
//! An item stays open, with its first due date, until it is kept or the membership has ended. A later review does not
//! replace it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use writ_model::{DurationMs, GroupName, PrincipalId, Timestamp};

use super::actor::ActorName;
use crate::GROUP_ADMINS;
use crate::persistent_map::{CopyOnWrite, PersistentMap};

const DAY_SECONDS: u64 = 24 * 60 * 60;

/// The schedule and the reviewers. This is part of the log format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReviewSettings {
    /// The time from one review to the next. With `None`, only an administrator starts one.
    pub interval: Option<DurationMs>,
    /// The time that reviewers have.
    pub due_after: DurationMs,
    /// The group that reviews each group. Administrators review all other groups.
    pub reviewers: BTreeMap<GroupName, GroupName>,
}

impl Default for ReviewSettings {
    fn default() -> Self {
        Self {
            interval: Some(DurationMs::from_seconds(90 * DAY_SECONDS)),
            due_after: DurationMs::from_seconds(14 * DAY_SECONDS),
            reviewers: BTreeMap::new(),
        }
    }
}

impl ReviewSettings {
    /// Returns the group whose members review `group`.
    #[must_use]
    pub fn reviewer_of(&self, group: &GroupName) -> &str {
        self.reviewers.get(group).map_or(GROUP_ADMINS, GroupName::as_str)
    }
}

/// A principal's permanent membership of a group. This is part of the log format.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Membership {
    /// The member.
    pub id: PrincipalId,
    /// The group.
    pub group: GroupName,
}

/// What a membership has done for its member. Of several findings, the greatest counts. This is part of the log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Need {
    /// Nothing would have been decided differently without it.
    Unused,
    /// The member needed either this group or another one under review.
    Redundant,
    /// Some of the member's statements cannot be replayed.
    Unknown,
    /// The member would have had more access without it.
    Restricting,
    /// The member would have had less access without it.
    Needed,
}

impl Need {
    /// Returns the name in the log and in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unused => "unused",
            Self::Redundant => "redundant",
            Self::Unknown => "unknown",
            Self::Restricting => "restricting",
            Self::Needed => "needed",
        }
    }
}

/// A finding with its time. This is part of the log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MembershipUsage {
    /// The finding.
    pub need: Need,
    /// The latest activity with this finding. For an unused membership, it is the start of the examined period.
    pub at: Timestamp,
}

/// A reviewer's decision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReviewDecision {
    /// The reviewer.
    pub by: ActorName,
    /// The time.
    pub at: Timestamp,
    /// True to keep the membership, false to remove it.
    pub keep: bool,
    /// The reviewer's note.
    pub note: String,
    /// What Writ knew about the membership's use.
    pub usage: Option<MembershipUsage>,
}

/// One membership under review.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReviewItem {
    /// The number of the review that listed it.
    pub review: u64,
    /// The time by which it must be kept or have ended.
    pub due_at: Timestamp,
    /// The latest decision.
    pub decision: Option<ReviewDecision>,
    /// True if the member has left the group.
    pub(crate) has_ended: bool,
}

impl ReviewItem {
    /// Returns true if the membership was kept or has ended.
    pub(crate) fn is_complete(&self) -> bool {
        self.has_ended || self.decision.as_ref().is_some_and(|it| it.keep)
    }
}

/// The progress of an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ItemStatus {
    /// It needs a decision.
    Waiting,
    /// The reviewer has removed it, and the identity provider still grants it.
    AwaitingProvider,
    /// The reviewer has kept it.
    Kept,
    /// The reviewer has removed it, and it has ended.
    Removed,
    /// It has ended without a decision.
    Ended,
    /// The member is disabled. The item is open again if the member is enabled.
    Disabled,
}

impl ItemStatus {
    /// Returns true if somebody must still act.
    #[must_use]
    pub fn is_open(self) -> bool {
        matches!(self, Self::Waiting | Self::AwaitingProvider)
    }

    /// Returns the name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::AwaitingProvider => "awaiting_provider",
            Self::Kept => "kept",
            Self::Removed => "removed",
            Self::Ended => "ended",
            Self::Disabled => "disabled",
        }
    }
}

/// The state of access reviews.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReviewState {
    /// The settings.
    pub settings: CopyOnWrite<ReviewSettings>,
    /// The number and the start of the latest review.
    pub latest: Option<(u64, Timestamp)>,
    /// The items of that review, and those of earlier reviews that were incomplete when it began.
    pub(crate) items: PersistentMap<PrincipalId, BTreeMap<GroupName, ReviewItem>>,
}

impl ReviewState {
    /// Iterates over the items, with their members and groups.
    pub fn items(&self) -> impl Iterator<Item = (&PrincipalId, &GroupName, &ReviewItem)> {
        self.items.iter().flat_map(|(id, own)| own.iter().map(move |(group, it)| (id, group, it)))
    }

    pub(crate) fn item(&self, id: &PrincipalId, group: &GroupName) -> Option<&ReviewItem> {
        self.items.get(id)?.get(group)
    }

    /// Returns the time of the next scheduled review in a cluster that was created at `created_at`.
    #[must_use]
    pub fn next_start(&self, created_at: Timestamp) -> Option<Timestamp> {
        Some(self.latest.map_or(created_at, |(_, at)| at).plus(self.settings.interval?))
    }
}
