//! The usage of principals and delegations over time, and the budgets that limit it.

pub(crate) mod accounts;
pub mod ledger;

use std::collections::BTreeSet;

use writ_model::{Budget, ColumnRef, Limits, PrincipalId, StatementFacts, Tag, Timestamp};

/// The remaining row and byte budgets. `None` means that there is no budget.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RemainingBudgets {
    /// The remaining rows.
    pub rows: Option<BudgetBalance>,
    /// The remaining bytes.
    pub bytes: Option<BudgetBalance>,
}

/// The balance of the budget that is closest to exhaustion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BudgetBalance {
    /// The remaining amount.
    pub remaining: u64,
    /// The budget's position in the list that was given to [`Budgets::remaining`].
    pub position: usize,
}

/// The remaining hourly budget for bits of masked values that rolled-back changes may leak.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeakBudgetBalance {
    /// The principal in the delegation chain with the smallest balance.
    pub principal: PrincipalId,
    /// The hourly limit.
    pub max: u64,
    /// The remaining bits.
    pub remaining: u64,
}

/// The budgets that one session draws on. Every engine uses [`crate::UsageAccounts`], and tests use scripted balances.
pub trait Budgets {
    /// Returns the smallest row balance and the smallest byte balance among these budgets.
    fn remaining(&self, budgets: &[Budget], now: Timestamp) -> RemainingBudgets;
    /// Charges the rows and bytes that the client received to its principals, and to these budgets.
    fn charge(&self, now: Timestamp, rows: u64, bytes: u64, budgets: &[Budget]);
    /// Returns the unit of a delegation's budget that has no room for the statement.
    fn exhausted_unit(&self, facts: &StatementFacts, now: Timestamp) -> Option<&'static str>;
    /// Charges a statement to the session's delegation.
    fn charge_statement(&self, facts: &StatementFacts, now: Timestamp);
    /// Charges changed rows to the session's delegation. Returns false, and charges nothing, if they exceed its budget.
    fn charge_changed(&self, rows: u64, now: Timestamp) -> bool;
    /// Returns true if the session's delegation has read text that outsiders can write.
    fn has_read_untrusted_text(&self, now: Timestamp) -> bool;
    /// Remembers that the session's run or deployment receives values with these tags. Returns the tags that some edge may not
    /// know it to have read.
    fn note_program_read(&self, tags: &BTreeSet<Tag>, now: Timestamp) -> BTreeSet<Tag>;
    /// Remembers that every connected edge knows the session's run or deployment to have read these tags.
    fn note_reads_shared(&self, tags: &BTreeSet<Tag>);
    /// Remembers that the session's run creates these columns.
    fn note_created_columns(&self, columns: &BTreeSet<ColumnRef>, now: Timestamp);
    /// Charges the bits of masked values that rolled-back changes could have leaked.
    fn charge_bits(&self, now: Timestamp, bits: u64);
    /// Returns the remaining hourly budget for leaked bits, or `None` if there is no limit.
    fn bits_left(&self, limits: &Limits, now: Timestamp) -> Option<LeakBudgetBalance>;
}
