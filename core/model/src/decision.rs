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
    /// The number of distinct approvals required. At least 1.
    pub quorum: u32,
    /// How long the request waits before it expires.
    pub expires: DurationMs,
    /// The reason for the hold, shown to the requester and the approvers.
    pub reason: String,
    /// True if each approver must log in at the identity provider again to approve.
    pub step_up: bool,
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
