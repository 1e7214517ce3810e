//! The counters and limits of one running statement.

use writ_model::{Limits, StatementFacts, Timestamp};

use crate::metering::cutoff::CutoffReason;
use crate::metering::row_limit::RowCheck;
use crate::usage::{BudgetBalance, Budgets, RemainingBudgets};

/// The state of a metered statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MeterStage {
    /// Within its limits so far.
    Counting,
    /// A limit was exceeded. Output is dropped until the server's error.
    Cut,
    /// The statement had already finished, so the server was sent one that fails.
    Refused,
}

/// The counters of the running statement. `S` is the state that the engine keeps for as long.
#[derive(Debug)]
pub struct StatementMeter<S> {
    pub(super) number: u64,
    /// Whether the statement is still within its limits.
    pub stage: MeterStage,
    /// The limits of the statement and of its cursors.
    pub limits: Limits,
    pub(super) rows_left: Option<u64>,
    pub(super) bytes_left: Option<u64>,
    /// The budget balances as of the last check.
    pub(super) balances: RemainingBudgets,
    pub(super) rows_affected: u64,
    /// The cursors whose counts carry over to the next fetch.
    pub(super) cursors: Vec<Box<[u8]>>,
    pub(super) rows: u64,
    pub(super) bytes: u64,
    /// True if a budget has ended the statement, and not one of its own limits.
    pub(super) has_exhausted_budget: bool,
    /// The check against the rows that an approval covers.
    pub check: Option<RowCheck>,
    /// The engine's state.
    pub engine: S,
}

impl<S> StatementMeter<S> {
    /// Counts one row of `bytes`. Returns the limit that it exceeds, if any.
    pub fn on_row(&mut self, bytes: u64) -> Option<CutoffReason> {
        self.count_row_against_limits(bytes).inspect(|reason| self.cut_off(reason))
    }

    fn cut_off(&mut self, reason: &CutoffReason) {
        self.stage = MeterStage::Cut;
        self.has_exhausted_budget |=
            matches!(reason, CutoffReason::Budget(..) | CutoffReason::ChangedOfDelegation);
    }

    fn count_row_against_limits(&mut self, bytes: u64) -> Option<CutoffReason> {
        let (rows, sum) = (self.rows + 1, self.bytes.saturating_add(bytes));
        if self.rows_left.is_some_and(|max| rows > max) {
            return Some(CutoffReason::Rows(self.limits.rows_max.unwrap_or(rows)));
        }
        if self.bytes_left.is_some_and(|max| sum > max) {
            return Some(CutoffReason::Bytes(self.limits.bytes_max.unwrap_or(sum)));
        }
        if let Some(position) = debit_budget(&mut self.balances.rows, 1) {
            return Some(CutoffReason::Budget("rows", self.limits.budgets.get(position).cloned()));
        }
        if let Some(position) = debit_budget(&mut self.balances.bytes, bytes) {
            return Some(CutoffReason::Budget("bytes", self.limits.budgets.get(position).cloned()));
        }
        (self.rows, self.bytes) = (rows, sum);
        None
    }

    /// Counts the rows that a statement has changed, and those that it stored in a new table. `is_partial` means that the
    /// statement is suspended, so that its count is not final. Returns the limit that it exceeds, if any.
    pub fn on_rows_changed(
        &mut self,
        facts: &StatementFacts,
        (changed, stored): (u64, u64),
        is_partial: bool,
        budgets: &impl Budgets,
        now: Timestamp,
    ) -> Option<CutoffReason> {
        let changed = changed.saturating_mul(u64::from(facts.cascade_rows) + 1);
        self.rows_affected = self.rows_affected.saturating_add(changed);
        // An export can report its rows in the same way as an import.
        let charged = stored.saturating_add(if changes_rows(facts) { changed } else { 0 });
        let charge =
            || (!budgets.charge_changed(charged, now)).then_some(CutoffReason::ChangedOfDelegation);
        self.check_changed_row_limit(facts, is_partial)
            .or_else(charge)
            .inspect(|reason| self.cut_off(reason))
    }

    fn check_changed_row_limit(
        &self,
        facts: &StatementFacts,
        is_partial: bool,
    ) -> Option<CutoffReason> {
        if let Some(check) = self.check.as_ref().filter(|check| check.is_within_limit != Some(true))
        {
            return Some(CutoffReason::Approved(check.statement.limit.clone()));
        }
        let max = self.limits.rows_affected_max?;
        if self.rows_affected > max {
            return Some(CutoffReason::Affected {
                max,
                cascade_rows: facts.cascade_rows,
                holds_retry: false,
            });
        }
        (is_partial && changes_rows(facts)).then_some(CutoffReason::Uncounted)
    }

    /// Returns the number of rows changed so far, with their possible cascades.
    #[must_use]
    pub fn rows_changed(&self) -> u64 {
        self.rows_affected
    }
}

/// Subtracts `amount` from a budget. Returns the budget's position if the balance is too small.
fn debit_budget(rest: &mut Option<BudgetBalance>, amount: u64) -> Option<usize> {
    let rest = rest.as_mut()?;
    match rest.remaining.checked_sub(amount) {
        Some(left) => {
            rest.remaining = left;
            None
        }
        None => Some(rest.position),
    }
}

/// Returns true if a statement may return rows to the client.
pub(super) fn returns_rows(facts: &StatementFacts) -> bool {
    use writ_model::StatementKind as K;
    let silent = |kind: &K| {
        matches!(kind, K::Transaction | K::Set | K::Discard | K::Notify | K::Lock | K::Empty)
    };
    !facts.opaque.is_empty() || !facts.kinds.iter().all(silent)
}

/// Returns true if a statement changes rows and reports their number in its command tag. PREPARE
/// alone changes nothing.
pub fn changes_rows(facts: &StatementFacts) -> bool {
    use writ_model::StatementKind as K;
    let only_prepares = facts.statements == 1 && !facts.prepares.is_empty();
    let changes = [K::Insert, K::Update, K::Delete, K::Merge, K::CopyIn];
    !only_prepares && changes.iter().any(|k| facts.kinds.contains(k))
}
