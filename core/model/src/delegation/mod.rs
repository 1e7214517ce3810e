//! Delegations. A delegation is one run of an agent for one person, with a purpose, a budget and an
//! end. A deployment and a run of a job are delegations too, in which a principal acts for itself.

pub mod untrusted_text;

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::approval::deployment::DeploymentTerms;
use crate::digest::DigestBuilder;
use crate::ids::{ColumnRef, DatabaseName, DelegationId, JobName, PrincipalId, Tag};
use crate::limits::{Budget, BudgetWindow, Usage, UsageCounter};
use crate::time::{DurationMs, Timestamp};

/// The longest lifetime of a delegation. Its counters are kept at least this long.
pub const LIFETIME_MAX: DurationMs = DurationMs::from_seconds(24 * 60 * 60);
/// The maximum length of a purpose, in bytes. Every audit record of the delegation repeats it.
pub const PURPOSE_BYTES_MAX: usize = 200;

/// The start of the ID of a run of a job.
pub const RUN_ID_PREFIX: &str = "run";

/// The terms under which an agent acts for a person. They are signed into the agent's token.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Delegation {
    /// The delegation's id, which is also the id of its token.
    pub id: DelegationId,
    /// The user that the agent acts for.
    pub person: PrincipalId,
    /// The task, in the person's words.
    pub purpose: String,
    /// The most that the agent may use in total.
    pub budget: DelegationAmounts,
    /// The time at which the token and its sessions end.
    pub expires_at: Timestamp,
    /// Set for a deployment. Its requester is the person, and acts without an agent or a budget.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployment: Option<Box<DeploymentTerms>>,
    /// Set for a run of a job. Its starter is the person, and acts without an agent or a budget.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobName>,
    /// True if an MCP client got it on the consent page. Its token is then no password for database clients.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_mcp_only: bool,
}

/// The four quantities that a delegation's budget limits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DelegationAmounts {
    /// Rows returned.
    pub rows: u64,
    /// Bytes returned.
    pub bytes: u64,
    /// Rows inserted, updated or deleted.
    pub rows_changed: u64,
    /// Statements sent to a database.
    pub statements: u64,
}

impl DelegationAmounts {
    /// The budget of a delegation whose person chose none.
    pub const DEFAULT_BUDGET: Self =
        Self { rows: 100_000, bytes: 100 << 20, rows_changed: 10_000, statements: 10_000 };

    /// Returns the part of this budget that remains after `used`.
    #[must_use]
    pub fn remaining_after(self, used: Self) -> Self {
        Self {
            rows: self.rows.saturating_sub(used.rows),
            bytes: self.bytes.saturating_sub(used.bytes),
            rows_changed: self.rows_changed.saturating_sub(used.rows_changed),
            statements: self.statements.saturating_sub(used.statements),
        }
    }
}

/// One of a delegation's counters. Each is an ordinary budget counter of the agent, so edges share
/// it and keep it across restarts. A single quantity is counted in [`Usage::rows`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DelegationMeter<'a> {
    /// The rows and bytes returned.
    Output,
    /// The rows changed.
    RowsChanged,
    /// The statements sent.
    Statements,
    /// Nonzero once the delegation has read a column with this tag.
    Read(&'a Tag),
    /// Nonzero once the run has created this column in this database. A whole table has the column `*`.
    Created(&'a DatabaseName, &'a ColumnRef),
}

const ROWS_CHANGED_SUFFIX: &str = "/rows-changed";
const STATEMENTS_SUFFIX: &str = "/statements";
const TAG_READ_INFIX: &str = "/read/";
/// A run can have thousands of these counters. They sort after the others, so that a search for those ends early.
const CREATED_INFIX: &str = "/table/";

impl DelegationId {
    /// Returns the counter behind `meter`.
    #[must_use]
    pub fn counter(&self, meter: DelegationMeter<'_>) -> UsageCounter {
        let rule = match meter {
            DelegationMeter::Output => self.budget_rule_id(&[]),
            DelegationMeter::RowsChanged => self.budget_rule_id(&[ROWS_CHANGED_SUFFIX]),
            DelegationMeter::Statements => self.budget_rule_id(&[STATEMENTS_SUFFIX]),
            DelegationMeter::Read(tag) => self.budget_rule_id(&[TAG_READ_INFIX, tag.as_str()]),
            DelegationMeter::Created(database, column) => {
                self.budget_rule_id(&[CREATED_INFIX, &column_digest(database, column)])
            }
        };
        UsageCounter::Budget { rule, span: BudgetWindow::Delegation }
    }

    /// Returns true if a counter with this name records that a delegation has read a tag.
    #[must_use]
    pub fn is_tag_read_counter(name: &str) -> bool {
        name.contains(TAG_READ_INFIX)
    }

    /// Returns true if a counter with this name records that a run has created a table or a column.
    #[must_use]
    pub fn is_creation_counter(name: &str) -> bool {
        name.starts_with(RUN_ID_PREFIX) && name.contains(CREATED_INFIX)
    }
}

/// Returns 32 hexadecimal digits that stand for a column, whose own name may not fit in that of a counter.
fn column_digest(database: &DatabaseName, column: &ColumnRef) -> String {
    let mut digest = DigestBuilder::new("writ created column v1");
    digest.field(database.as_str()).field(column);
    digest.finish().iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

impl Delegation {
    /// Returns the person that the token's subject acts for. The subject of a deployment or a run acts for itself.
    #[must_use]
    pub fn acts_for(&self) -> Option<&PrincipalId> {
        (self.deployment.is_none() && self.job.is_none()).then_some(&self.person)
    }

    /// Returns the budget for the rows and bytes that `agent` receives under this delegation.
    #[must_use]
    pub fn output_budget(&self, agent: &PrincipalId) -> Budget {
        Budget {
            principal: agent.clone(),
            rule: self.id.budget_rule_id(&[]),
            span: BudgetWindow::Delegation,
            rows_max: Some(self.budget.rows),
            bytes_max: Some(self.budget.bytes),
        }
    }
}

/// The totals of one delegation's counters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DelegationUsage {
    /// The part of the budget that is used.
    pub used: DelegationAmounts,
    /// The tags of the columns whose values the agent has read.
    pub has_read: BTreeSet<Tag>,
}

impl DelegationUsage {
    /// Adds the value of `counter`. Returns false if the counter is not part of the usage of delegation `id`.
    pub fn add(&mut self, id: &DelegationId, counter: &UsageCounter, usage: Usage) -> bool {
        let UsageCounter::Budget { rule, span } = counter else { return false };
        let Some(meter) = rule.as_str().strip_prefix(id.as_str()) else { return false };
        let add = |total: &mut u64, amount| *total = total.saturating_add(amount);
        match meter {
            _ if meter.starts_with(CREATED_INFIX) => return false,
            // A policy rule that is named like the delegation has another window.
            _ if *span != BudgetWindow::Delegation || usage == Usage::default() => {}
            "" => {
                add(&mut self.used.rows, usage.rows);
                add(&mut self.used.bytes, usage.bytes);
            }
            ROWS_CHANGED_SUFFIX => add(&mut self.used.rows_changed, usage.rows),
            STATEMENTS_SUFFIX => add(&mut self.used.statements, usage.rows),
            _ => self
                .has_read
                .extend(meter.strip_prefix(TAG_READ_INFIX).and_then(|tag| tag.parse().ok())),
        }
        true
    }
}

/// The inputs to decisions that only the sessions of a delegation have.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct DelegatedContext {
    /// The delegation.
    pub delegation: Arc<Delegation>,
    /// The tags that the delegation has read so far, in any session. For a run or a deployment, only the values count that
    /// its program has received unmasked.
    pub has_read: BTreeSet<Tag>,
}

impl DelegatedContext {
    /// Returns the context of a session whose delegation has read nothing.
    #[must_use]
    pub fn new(delegation: Delegation) -> Self {
        Self { delegation: Arc::new(delegation), has_read: BTreeSet::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_summed_for_their_own_delegation_only() {
        let id = |text: &str| text.parse::<DelegationId>().expect("an id");
        let own = id("dlg-1");
        let other = id("dlg-12");
        let tag: Tag = "untrusted.text".parse().expect("a tag");
        let meters = [
            DelegationMeter::Output,
            DelegationMeter::RowsChanged,
            DelegationMeter::Statements,
            DelegationMeter::Read(&tag),
        ];
        let total = |counted: &DelegationId| {
            let mut total = DelegationUsage::default();
            for (meter, rows) in meters.into_iter().zip(1..) {
                total.add(&own, &counted.counter(meter), Usage { rows, bytes: 9, bits: 0 });
            }
            total
        };
        let used = DelegationAmounts { rows: 1, bytes: 9, rows_changed: 2, statements: 3 };
        assert_eq!(total(&own), DelegationUsage { used, has_read: [tag.clone()].into() });
        assert_eq!(total(&other), DelegationUsage::default());
    }
}
