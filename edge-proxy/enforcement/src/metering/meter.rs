//! The counters and limits of one running statement.

use std::collections::BTreeMap;

use writ_model::approval::impact::{ENTRIES_MAX, RowCounts};
use writ_model::facts::measurement::WriteMeasurement;
use writ_model::{Limits, StatementFacts, Timestamp};

use crate::decision::StatementDecision;
use crate::metering::cutoff::CutoffReason;
use crate::metering::review::WriteReview;
use crate::metering::row_limit::RowCheck;
use crate::usage::{BudgetBalance, Budgets, RemainingBudgets};

/// The way in which admission meters a statement that it admits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MeterPlan<'a> {
    /// Start a meter if policy, an approval or a cursor limits the statement, or if its changes are measured.
    Start {
        /// The cursor that the statement executes.
        cursor: Option<&'a [u8]>,
        /// True if the engine needs a meter for a reason of its own.
        is_required: bool,
    },
    /// Start no meter, because the request gets no rows from the server. If the statement runs in a later request, call
    /// [`crate::Enforcer::start_meter`] then.
    Skip,
}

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
    /// `None` until the write is measured.
    pub(super) measured: Option<Box<MeasuredWrite>>,
    /// The engine's state.
    pub engine: S,
}

#[derive(Debug)]
pub(super) struct MeasuredWrite {
    /// The changed rows of all permanent tables, or `None` if the server does not count them.
    counts: Option<RowCounts>,
    measurement: WriteMeasurement,
    objection: Option<CutoffReason>,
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
        let rows = self.rows + 1;
        let sum = self.bytes.saturating_add(bytes);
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
        self.rows = rows;
        self.bytes = sum;
        None
    }

    /// Takes the server's counts and their review. The next call of [`Self::on_rows_changed`] enforces them.
    pub fn on_measured(
        &mut self,
        decision: &StatementDecision,
        counts: Option<RowCounts>,
        review: WriteReview,
    ) {
        let revised_max = review.revised.as_ref().and_then(|it| it.limits.rows_affected_max);
        self.limits.rows_affected_max =
            self.limits.rows_affected_max.into_iter().chain(revised_max).min();

        let objection = review.objection(decision);
        self.measured =
            Some(Box::new(MeasuredWrite { counts, measurement: review.measurement, objection }));
    }

    /// Counts the rows that a statement reports as changed, and those that it stored in a new table. Returns the limit
    /// or the rule that it violates, if any.
    pub fn on_rows_changed(
        &mut self,
        facts: &StatementFacts,
        reported: u64,
        stored: u64,
        budgets: &impl Budgets,
        now: Timestamp,
    ) -> Option<CutoffReason> {
        // An export can report its rows in the same way as an import.
        let reported = if facts.changes_rows() { reported } else { 0 };
        let estimated = reported.saturating_mul(u64::from(facts.cascade_rows) + 1);
        // A measurement covers the whole query string, but no temporary or foreign table.
        let measured = self.measured.as_ref().map_or(0, |it| it.measurement.rows);
        let changed = estimated.max(measured.saturating_sub(self.rows_affected));
        self.rows_affected = self.rows_affected.saturating_add(changed);

        let charged = stored.saturating_add(changed);
        let charge =
            || (!budgets.charge_changed(charged, now)).then_some(CutoffReason::ChangedOfDelegation);
        self.find_violation(facts).or_else(charge).inspect(|reason| self.cut_off(reason))
    }

    fn find_violation(&mut self, facts: &StatementFacts) -> Option<CutoffReason> {
        if let Some(objection) = self.measured.as_mut().and_then(|it| it.objection.take()) {
            return Some(objection);
        }
        if let Some(check) = self.check.as_ref().filter(|check| !check.is_within_limit) {
            return Some(CutoffReason::Approved(check.statement.limit.clone()));
        }

        let max = self.limits.rows_affected_max.filter(|max| self.rows_affected > *max)?;
        Some(CutoffReason::Affected { max, cascade_rows: facts.cascade_rows, holds_retry: false })
    }

    /// Returns what the statement has changed so far, for the decision on its retry.
    #[must_use]
    pub fn measurement(&self) -> WriteMeasurement {
        let measured = self.measured.as_ref().map(|it| it.measurement.clone());
        WriteMeasurement { rows: self.rows_affected, ..measured.unwrap_or_default() }
    }

    /// Returns the counts for the audit record, as JSON. At most [`ENTRIES_MAX`] tables are listed.
    pub(super) fn recorded_counts(&self) -> Option<String> {
        let counts = self.measured.as_ref()?.counts.as_ref()?;
        let listed: BTreeMap<_, _> = counts.0.iter().take(ENTRIES_MAX).collect();
        serde_json::to_string(&listed).ok()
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
