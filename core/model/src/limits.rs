//! Limits that are enforced while an allowed statement runs.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::{PrincipalId, RuleId};

/// The sliding window of a budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum BudgetWindow {
    /// The last 60 minutes, in steps of five.
    Hour,
    /// The last 24 hours, in steps of an hour.
    Day,
    /// The lifetime of a delegation: today and yesterday, in steps of a day.
    Delegation,
}

/// A cap on the data that one principal may read under one rule within a window.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget {
    /// The connected principal, or one in its delegation chain.
    pub principal: PrincipalId,
    /// The rule that sets the budget. Only statements that it permits are counted.
    pub rule: RuleId,
    /// The window.
    pub span: BudgetWindow,
    /// The maximum number of rows returned.
    pub rows_max: Option<u64>,
    /// The maximum size of the rows returned, in bytes.
    pub bytes_max: Option<u64>,
}

/// A cap on the bits of masked values that one principal's rolled-back writes may reveal per hour.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeakLimit {
    /// The connected principal, or one in its delegation chain.
    pub principal: PrincipalId,
    /// The maximum number of bits.
    pub bits_max: u64,
}

/// A usage counter of a principal. Counters are shared by all edges and survive restarts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum UsageCounter {
    /// The bits that rolled-back writes may have revealed.
    Bits,
    /// The data read under one rule.
    Budget {
        /// The rule.
        rule: RuleId,
        /// The window.
        span: BudgetWindow,
    },
}

impl UsageCounter {
    /// Returns the length of one step of the window, in minutes. The usage of a step expires all at
    /// once.
    #[must_use]
    pub fn step_minutes(&self) -> i64 {
        match self {
            Self::Bits => 1,
            Self::Budget { span: BudgetWindow::Hour, .. } => 5,
            Self::Budget { span: BudgetWindow::Day, .. } => 60,
            Self::Budget { span: BudgetWindow::Delegation, .. } => 24 * 60,
        }
    }

    /// Returns the number of steps in the window, excluding the current one.
    #[must_use]
    pub fn step_count(&self) -> i64 {
        match self {
            Self::Bits => 60,
            Self::Budget { span: BudgetWindow::Hour, .. } => 12,
            Self::Budget { span: BudgetWindow::Day, .. } => 24,
            Self::Budget { span: BudgetWindow::Delegation, .. } => 1,
        }
    }
}

/// The usage of a principal over a period.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Rows returned.
    pub rows: u64,
    /// Bytes sent.
    pub bytes: u64,
    /// Bits of masked values that rolled-back writes could have revealed.
    pub bits: u64,
}

/// The limits on a whole session. They are set at login. `None` means no limit.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SessionTerms {
    /// The longest time without a running or held statement.
    pub idle_timeout: Option<crate::DurationMs>,
    /// The longest duration.
    pub max_session: Option<crate::DurationMs>,
    /// The longest wait for a lock.
    pub lock_timeout: Option<crate::DurationMs>,
    /// The longest run of an ordinary statement.
    pub statement_timeout: Option<crate::DurationMs>,
    /// The longest time in an open transaction without a running or held statement.
    pub idle_transaction_timeout: Option<crate::DurationMs>,
    /// The texts that the client gets at login.
    pub notices: Vec<String>,
    /// True if the rows that the session changes get images, in a database that has them.
    pub has_row_images: bool,
}

/// The limits on one statement. If several rules set the same limit, the smallest applies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Rows that the statement may return.
    pub rows_max: Option<u64>,
    /// Bytes of rows that the statement may return.
    pub bytes_max: Option<u64>,
    /// Rows that the statement may insert, update or delete, with its cascades and triggers.
    pub rows_affected_max: Option<u64>,
    /// The budgets of the principals in the delegation chain that have one.
    pub budgets: Vec<Budget>,
    /// The caps on revealed bits, for the principals in the chain for which policy sets one.
    pub bits: Vec<LeakLimit>,
    /// True if the session is read-only, apart from `owned_schemas`.
    pub read_only: bool,
    /// The schemas that the session's principal owns. Only the limits of a whole session have any.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub owned_schemas: BTreeSet<String>,
}

impl Limits {
    /// Returns true if a session with these limits may change nothing, so that the server can enforce that.
    #[must_use]
    pub fn forbids_all_changes(&self) -> bool {
        self.read_only && self.owned_schemas.is_empty()
    }

    /// Returns true if no limit is set.
    #[must_use]
    pub fn is_unlimited(&self) -> bool {
        *self == Self::default()
    }

    /// Returns true if the rows or bytes sent to the client must be counted.
    #[must_use]
    pub fn needs_output_counting(&self) -> bool {
        self.rows_max.is_some() || self.bytes_max.is_some() || !self.budgets.is_empty()
    }

    /// Merges `other` into `self`, keeping the smaller of each limit.
    pub fn tighten(&mut self, other: &Self) {
        self.rows_max = min_limit(self.rows_max, other.rows_max);
        self.bytes_max = min_limit(self.bytes_max, other.bytes_max);
        self.rows_affected_max = min_limit(self.rows_affected_max, other.rows_affected_max);
        self.read_only |= other.read_only;
        other.budgets.iter().for_each(|budget| self.add_budget(budget.clone()));
        other.bits.iter().for_each(|bits| self.tighten_leak_limit(bits.clone()));
    }

    /// Adds a rule's budget. Budgets are per rule, so one never replaces another.
    pub fn add_budget(&mut self, budget: Budget) {
        if !self.budgets.contains(&budget) {
            self.budgets.push(budget);
        }
    }

    /// Adds a principal's cap on revealed bits, keeping the smaller one if it already has one.
    pub fn tighten_leak_limit(&mut self, other: LeakLimit) {
        match self.bits.iter_mut().find(|known| known.principal == other.principal) {
            Some(known) => known.bits_max = known.bits_max.min(other.bits_max),
            None => self.bits.push(other),
        }
    }
}

fn min_limit(a: Option<u64>, b: Option<u64>) -> Option<u64> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (one, other) => one.or(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tightening_keeps_the_smallest_limit_and_one_budget_per_rule() {
        let budget = |rule: &str, rows: u64| Budget {
            principal: "user:dana".parse().expect("id"),
            rule: rule.parse().expect("id"),
            span: BudgetWindow::Day,
            rows_max: Some(rows),
            bytes_max: None,
        };
        let bits =
            |who: &str, bits_max| LeakLimit { principal: who.parse().expect("id"), bits_max };
        let mut limits = Limits { rows_max: Some(10), ..Limits::default() };
        limits.tighten(&Limits {
            rows_max: Some(3),
            bytes_max: Some(7),
            budgets: vec![budget("a", 5)],
            bits: vec![bits("user:dana", 5)],
            ..Limits::default()
        });
        limits.tighten(&Limits {
            rows_max: Some(4),
            budgets: vec![budget("a", 5), budget("b", 2)],
            bits: vec![bits("user:dana", 9), bits("agent:a", 2)],
            ..Limits::default()
        });
        assert_eq!((limits.rows_max, limits.bytes_max), (Some(3), Some(7)));
        assert_eq!(limits.rows_affected_max, None);
        assert_eq!(limits.budgets, [budget("a", 5), budget("b", 2)], "each rule has its own");
        assert_eq!(limits.bits, [bits("user:dana", 5), bits("agent:a", 2)]);
        assert!(
            limits.needs_output_counting()
                && !limits.is_unlimited()
                && Limits::default().is_unlimited()
        );
    }
}
