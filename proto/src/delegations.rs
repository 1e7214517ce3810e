//! Conversions and summaries for delegations and confirmations.

use writ_model::DelegationAmounts;

use crate::v1;

impl From<DelegationAmounts> for v1::DelegationAmounts {
    fn from(model: DelegationAmounts) -> Self {
        let DelegationAmounts { rows, bytes, rows_changed, statements } = model;
        Self { rows, bytes, rows_changed, statements }
    }
}

impl From<v1::DelegationAmounts> for DelegationAmounts {
    fn from(wire: v1::DelegationAmounts) -> Self {
        let v1::DelegationAmounts { rows, bytes, rows_changed, statements } = wire;
        Self { rows, bytes, rows_changed, statements }
    }
}

impl v1::Delegation {
    /// Describes the budget that is closest to its end, such as "12% of rows".
    #[must_use]
    pub fn most_used(&self) -> String {
        let used = self.used.unwrap_or_default();
        let budget = self.budget.unwrap_or_default();
        let shares = [
            (used.bytes, budget.bytes, "bytes"),
            (used.rows_changed, budget.rows_changed, "rows changed"),
            (used.rows, budget.rows, "rows"),
            (used.statements, budget.statements, "statements"),
        ];
        let percent =
            |(used, budget, name): (u64, u64, _)| (used.saturating_mul(100) / budget.max(1), name);
        match shares.map(percent).into_iter().max_by_key(|(percent, _)| *percent) {
            Some((percent @ 1.., name)) => format!("{}% of {name}", percent.min(100)),
            _ => "under 1%".to_owned(),
        }
    }
}

impl v1::Approval {
    /// Returns true if the request is pending, and its person has yet to confirm it.
    #[must_use]
    pub fn awaits_confirmation(&self) -> bool {
        self.status() == v1::ApprovalStatus::Pending
            && !self.confirmer.is_empty()
            && self.confirmed_at_micros == 0
    }
}
