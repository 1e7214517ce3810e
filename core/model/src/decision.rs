//! The result of evaluating policy on one statement.

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, GroupName, RuleId};
use crate::limits::Limits;
use crate::time::DurationMs;

/// The conditions for approving a held statement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldTerms {
    /// Members of any of these groups may vote.
    pub approvers: Vec<GroupName>,
    /// The number of distinct approvals required. It is 0, with no approvers, if a confirmation
    /// is enough.
    pub quorum: u32,
    /// How long the request waits before it expires.
    pub expires: DurationMs,
    /// The reason for the hold, shown to the requester and the approvers.
    pub reason: String,
    /// True if each approver must log in at the identity provider again to approve.
    pub step_up: bool,
    /// True if the person behind the requester must confirm the statement before any vote.
    #[serde(default)]
    pub confirm: bool,
}

impl HoldTerms {
    /// Adds the terms of another rule: the common approvers, the larger quorum and the shorter
    /// expiry. Returns false, and keeps the approvers, if the two have none in common.
    pub fn merge(&mut self, other: &Self) -> bool {
        let is_common = |group: &GroupName| other.quorum == 0 || other.approvers.contains(group);
        let is_possible = self.quorum == 0 || self.approvers.iter().any(is_common);
        if self.quorum == 0 {
            self.approvers.clone_from(&other.approvers);
        } else if is_possible {
            self.approvers.retain(is_common);
        }
        self.quorum = self.quorum.max(other.quorum);
        self.step_up |= other.step_up;
        self.confirm |= other.confirm;
        self.expires = self.expires.min(other.expires);
        if !self.reason.contains(&other.reason) {
            self.reason = format!("{}; {}", self.reason, other.reason);
        }
        is_possible
    }
}

/// The explanation of a denial.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Denial {
    /// The reason, in one sentence.
    pub reason: String,
    /// The next step for the person or agent that was refused.
    pub next_step: String,
}

/// The outcome of a decision: allow, hold or deny.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The statement is forwarded, with the principal's masks applied.
    Allow,
    /// The statement waits for an approval.
    Hold(HoldTerms),
    /// The statement is rejected.
    Deny(Denial),
}

impl Verdict {
    /// `allow`, `hold` or `deny`.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Hold(_) => "hold",
            Self::Deny(_) => "deny",
        }
    }
}

/// A verdict, the rules that made it and the epoch it was made under (E5).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The verdict.
    pub verdict: Verdict,
    /// The determining rules; never empty for a deny or a hold.
    pub rules: Vec<RuleId>,
    /// The epoch of the policies, identities, masks and classifications used.
    pub epoch: Epoch,
    /// True if the intent record must be durable before the statement is forwarded (E6).
    pub strict: bool,
    /// The limits to enforce while the statement runs.
    #[serde(default)]
    pub limits: Limits,
}
