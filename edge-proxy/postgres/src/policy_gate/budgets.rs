//! Checks and charges the budgets of every principal in a delegation chain.

use std::sync::Arc;

use writ_model::{Budget, Limits, PrincipalId, Timestamp};

use crate::gate::{BudgetBalance, LeakBudgetBalance, RemainingBudgets};
use crate::usage_ledger::{BITS_PER_HOUR_MAX, UsageAccount};

type ChainAccounts = [(PrincipalId, Arc<UsageAccount>)];

fn account<'a>(accounts: &'a ChainAccounts, principal: &PrincipalId) -> Option<&'a UsageAccount> {
    accounts.iter().find(|(id, _)| id == principal).map(|(_, account)| &**account)
}

/// Returns the smallest row balance and the smallest byte balance among these budgets.
pub(super) fn left(
    accounts: &ChainAccounts,
    budgets: &[Budget],
    now: Timestamp,
) -> RemainingBudgets {
    let mut left = RemainingBudgets::default();
    for (position, budget) in budgets.iter().enumerate() {
        let known = account(accounts, &budget.principal);
        let used = known.map(|account| account.of_budget(budget, now)).unwrap_or_default();
        let rest = |max: Option<u64>, used: u64, before: Option<BudgetBalance>| {
            let own = max.map(|max| BudgetBalance { left: max.saturating_sub(used), position });
            own.into_iter().chain(before).min_by_key(|rest| rest.left)
        };
        left.rows = rest(budget.rows_max, used.rows, left.rows);
        left.bytes = rest(budget.bytes_max, used.bytes, left.bytes);
    }
    left
}

/// Charges the rows and bytes that the client received to every account, and to these budgets.
pub(super) fn charge(
    accounts: &ChainAccounts,
    budgets: &[Budget],
    now: Timestamp,
    (rows, bytes): (u64, u64),
) {
    for (_, account) in accounts {
        account.charge(now, rows, bytes);
    }
    for budget in budgets {
        if let Some(account) = account(accounts, &budget.principal) {
            account.charge_budget(budget, now, rows, bytes);
        }
    }
}

/// Returns the smallest balance in the chain of bits that rolled-back changes may leak.
pub(super) fn bits_left(
    accounts: &ChainAccounts,
    limits: &Limits,
    now: Timestamp,
) -> Option<LeakBudgetBalance> {
    let of_account = |(id, account): &(PrincipalId, Arc<UsageAccount>)| {
        let said = limits.bits.iter().find(|limit| limit.principal == *id);
        let max = said.map_or(BITS_PER_HOUR_MAX, |limit| limit.bits_max);
        LeakBudgetBalance {
            principal: id.clone(),
            max,
            left: max.saturating_sub(account.bits(now)),
        }
    };
    accounts.iter().map(of_account).min_by_key(|bits| bits.left)
}
