//! The result of evaluating policy on one statement.

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, GroupName, RuleId};
use crate::limits::Limits;
use crate::time::DurationMs;

/// The approvals that a request needs from one set of groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalStep {
    /// Members of any of these groups may vote.
    pub approvers: Vec<GroupName>,
    /// The number of distinct approvals required.
    pub quorum: u32,
}

impl ApprovalStep {
    /// Describes the step, such as "dba or owners" or "2 of dba".
    #[must_use]
    pub fn describe(&self) -> String {
        let groups: Vec<&str> = self.approvers.iter().map(GroupName::as_str).collect();
        let count = if self.quorum > 1 { format!("{} of ", self.quorum) } else { String::new() };
        format!("{count}{}", groups.join(" or "))
    }

    /// Describes a sequence of steps, such as "owners, then dba".
    #[must_use]
    pub fn describe_all(steps: &[Self]) -> String {
        steps.iter().map(Self::describe).collect::<Vec<_>>().join(", then ")
    }

    /// Returns `earlier` followed by the last step, unless that needs no votes.
    #[must_use]
    pub fn with_final_step(earlier: &[Self], approvers: &[GroupName], quorum: u32) -> Vec<Self> {
        let last = (quorum > 0).then(|| Self { approvers: approvers.to_vec(), quorum });
        earlier.iter().cloned().chain(last).collect()
    }
}

/// The conditions for approving a held statement.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    pub confirm: bool,
    /// True if a rule requires nothing but a confirmation. No template replaces that.
    pub confirm_each_run: bool,
    /// The steps that must be complete, in order, before `approvers` vote.
    pub earlier_steps: Vec<ApprovalStep>,
    /// True if the statement's effect is measured first, and the approval is limited to it.
    pub dry_run: bool,
    /// The margin of that limit. `None` stands for the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub row_margin: Option<crate::approval::impact::RowMargin>,
    /// The patterns of the ticket references that a request needs, one reference for each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ticket_patterns: Vec<String>,
    /// True if the statement may be shown and approved in Slack.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub approve_in_slack: bool,
}

impl HoldTerms {
    /// Returns all steps in order. There are none if a confirmation is enough.
    #[must_use]
    pub fn steps(&self) -> Vec<ApprovalStep> {
        ApprovalStep::with_final_step(&self.earlier_steps, &self.approvers, self.quorum)
    }

    /// Adds the approval terms of another rule to these, so that one approval satisfies both rules.
    ///
    /// An approval is a sequence of steps, each of which needs a quorum of votes from some groups.
    /// A step of `other` that has groups in common with an existing one narrows that step to those
    /// groups. Any other step is added at the end.
    pub fn merge(&mut self, other: &Self) {
        // Voting in Slack is allowed only if every rule that asks for votes allows it. A rule with
        // a quorum of 0 asks for none, so its setting does not count.
        if self.quorum == 0 {
            self.approve_in_slack = other.approve_in_slack;
        } else if other.quorum > 0 {
            self.approve_in_slack &= other.approve_in_slack;
        }

        // The request needs the tickets of both rules.
        for pattern in &other.ticket_patterns {
            if !self.ticket_patterns.contains(pattern) {
                self.ticket_patterns.push(pattern.clone());
            }
        }

        // `approvers` and `quorum` describe the last step, and `earlier_steps` has the others.
        let mut steps = self.merged_steps(other);
        if let Some(last_step) = steps.pop() {
            self.earlier_steps = steps;
            self.approvers = last_step.approvers;
            self.quorum = last_step.quorum;
        }

        // A login or a confirmation is required if either rule requires it.
        self.step_up |= other.step_up;
        self.confirm |= other.confirm;
        self.confirm_each_run |= other.confirm_each_run;
        // A dry run takes place only if both rules ask for it.
        self.dry_run &= other.dry_run;

        self.expires = self.expires.min(other.expires);
        if !self.reason.contains(&other.reason) {
            self.reason = format!("{}; {}", self.reason, other.reason);
        }
    }

    /// Returns the steps that satisfy the steps of both `self` and `other`.
    fn merged_steps(&self, other: &Self) -> Vec<ApprovalStep> {
        let mut steps = self.steps();
        // The steps of `other` keep their order, so each one is matched after the previous one.
        let mut first_free = 0;
        for step in other.steps() {
            let is_common = |group: &GroupName| step.approvers.contains(group);
            let mut candidates = steps.iter_mut().enumerate().skip(first_free);
            let overlapping =
                candidates.find(|(_, existing)| existing.approvers.iter().any(is_common));
            if let Some((index, existing)) = overlapping {
                existing.approvers.retain(is_common);
                existing.quorum = existing.quorum.max(step.quorum);
                first_free = index + 1;
            } else {
                steps.push(step);
                first_free = steps.len();
            }
        }
        steps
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
    /// Those of `rules` that only permit. They do not explain a refusal or a hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub permits: Vec<RuleId>,
    /// The epoch of the policies, identities, masks and classifications used.
    pub epoch: Epoch,
    /// True if the intent record must be durable before the statement is forwarded (E6).
    pub strict: bool,
    /// The limits to enforce while the statement runs.
    pub limits: Limits,
}

impl Decision {
    /// Returns the rules that a client is told of. For a refusal or a hold, these are the rules that caused it.
    #[must_use]
    pub fn deciding_rules(&self) -> Vec<&str> {
        let is_cause =
            |rule: &&RuleId| self.verdict != Verdict::Allow && !self.permits.contains(rule);
        let causes = Vec::from_iter(self.rules.iter().filter(is_cause).map(RuleId::as_str));
        if causes.is_empty() { self.rules.iter().map(RuleId::as_str).collect() } else { causes }
    }
}
