//! Checks and charges the budgets of every principal in a delegation chain, and those of the delegation.

use std::collections::BTreeSet;
use std::sync::Arc;

use writ_decision::flows::RunColumns;
use writ_model::delegation::DelegationMeter;
use writ_model::flow::ALL_COLUMNS;
use writ_model::{
    Actor, Budget, ColumnRef, DatabaseName, Delegation, DelegationId, Limits, PrincipalId,
    StatementFacts, StatementKind, Tag, Timestamp, Usage,
};

use crate::usage::ledger::{LEAKED_BITS_PER_HOUR_MAX, UsageAccount, UsageLedger};
use crate::usage::{BudgetBalance, Budgets, LeakBudgetBalance, RemainingBudgets};

/// The accounts that one session's usage is charged to.
pub struct UsageAccounts {
    ledger: Arc<UsageLedger>,
    /// The accounts of the principal and of everyone it acts for.
    accounts: Box<[(PrincipalId, Arc<UsageAccount>)]>,
    /// It is boxed because most sessions have none.
    delegated: Option<Box<DelegatedUsage>>,
}

/// A session's delegation, deployment or run.
struct DelegatedUsage {
    delegation: Arc<Delegation>,
    /// The columns that it has created, if it is a run.
    run_columns: Option<Arc<CountedRunColumns>>,
}

/// The columns that a run has created. Each is a counter, so that edges share it and keep it across restarts.
#[derive(Debug)]
struct CountedRunColumns {
    account: Arc<UsageAccount>,
    run: DelegationId,
    database: DatabaseName,
}

impl RunColumns for CountedRunColumns {
    fn contains(&self, column: &ColumnRef) -> bool {
        let table = ColumnRef { column: ALL_COLUMNS.to_owned(), ..column.clone() };
        [&table, column].into_iter().any(|name| {
            let counter = self.run.counter(DelegationMeter::Created(&self.database, name));
            self.account.has_counter(&counter)
        })
    }
}

impl UsageAccounts {
    pub(crate) fn new(
        ledger: Arc<UsageLedger>,
        delegation: Option<Arc<Delegation>>,
        database: &DatabaseName,
        now: Timestamp,
    ) -> Self {
        let run = delegation.as_ref().filter(|it| it.job.is_some());
        let run_columns = run.map(|run| {
            let account = ledger.account(&run.person, now);
            Arc::new(CountedRunColumns { account, run: run.id.clone(), database: database.clone() })
        });

        let delegated =
            delegation.map(|delegation| Box::new(DelegatedUsage { delegation, run_columns }));
        Self { ledger, accounts: Box::default(), delegated }
    }

    pub(crate) fn open_accounts_for_chain(&mut self, actor: &Actor, now: Timestamp) {
        let all = std::iter::once(&actor.principal).chain(&actor.chain);
        self.accounts = all.map(|it| (it.id.clone(), self.ledger.account(&it.id, now))).collect();
    }

    /// Returns the connected principal's usage in the last hour.
    pub(crate) fn usage_in_last_hour(&self, now: Timestamp) -> Usage {
        self.accounts
            .first()
            .map(|(_, account)| account.local_usage_in_last_hour(now))
            .unwrap_or_default()
    }

    fn account(&self, principal: &PrincipalId) -> Option<&UsageAccount> {
        self.accounts.iter().find(|(id, _)| id == principal).map(|(_, account)| &**account)
    }

    /// Returns the delegation and the agent's account, which holds its counters.
    #[inline]
    fn delegation(&self) -> Option<(&Delegation, &UsageAccount)> {
        Some((&self.delegated.as_ref()?.delegation, &self.accounts.first()?.1))
    }

    /// Like [`Self::delegation`], but only an agent has a budget.
    #[inline]
    fn budgeted_delegation(&self) -> Option<(&Delegation, &UsageAccount)> {
        self.delegation().filter(|(delegation, _)| delegation.acts_for().is_some())
    }

    /// Returns the columns that the session's run has created, if it belongs to a run.
    #[must_use]
    pub fn run_columns(&self) -> Option<Arc<dyn RunColumns>> {
        let columns: Arc<CountedRunColumns> = self.delegated.as_ref()?.run_columns.clone()?;
        Some(columns)
    }

    /// Returns the tags that the delegation has read so far, in any session.
    #[must_use]
    pub fn tags_read(&self, now: Timestamp) -> BTreeSet<Tag> {
        self.delegation()
            .map(|(it, account)| account.delegation_usage(&it.id, now).has_read)
            .unwrap_or_default()
    }

    /// Remembers that the delegation reads these tags. Call this before any of the values reaches the agent.
    pub fn note_tags_read<'t>(&self, tags: impl IntoIterator<Item = &'t Tag>, now: Timestamp) {
        let Some((delegation, account)) = self.delegation() else { return };
        let is_new = |tag: &&Tag| {
            account.try_charge_delegation(&delegation.id, DelegationMeter::Read(tag), 1, 1, now)
        };
        if tags.into_iter().filter(is_new).count() > 0 {
            self.ledger.request_urgent_report();
        }
    }
}

impl Budgets for UsageAccounts {
    fn note_program_read(&self, tags: &BTreeSet<Tag>, now: Timestamp) -> BTreeSet<Tag> {
        let Some((delegation, account)) = self.delegation() else { return BTreeSet::new() };
        let unshared = account.unshared_reads(&delegation.id, tags);
        self.note_tags_read(&unshared, now);
        unshared
    }

    fn note_reads_shared(&self, tags: &BTreeSet<Tag>) {
        if let Some((delegation, account)) = self.delegation() {
            account.note_reads_shared(&delegation.id, tags);
        }
    }

    fn note_created_columns(&self, columns: &BTreeSet<ColumnRef>, now: Timestamp) {
        let known = self.delegated.as_ref().and_then(|it| it.run_columns.as_ref());
        let Some(known) = known else { return };
        let CountedRunColumns { account, run, database } = &**known;

        for column in columns {
            let meter = DelegationMeter::Created(database, column);
            if account.try_charge_delegation(run, meter, 1, 1, now) {
                self.ledger.request_urgent_report();
            }
        }
    }

    fn has_read_untrusted_text(&self, now: Timestamp) -> bool {
        self.tags_read(now)
            .iter()
            .any(|it| it.as_str() == writ_model::delegation::untrusted_text::UNTRUSTED_TEXT)
    }

    fn remaining(&self, budgets: &[Budget], now: Timestamp) -> RemainingBudgets {
        let mut left = RemainingBudgets::default();
        for (position, budget) in budgets.iter().enumerate() {
            let known = self.account(&budget.principal);
            let used = known.map(|account| account.budget_usage(budget, now)).unwrap_or_default();
            let rest = |max: Option<u64>, used: u64, before: Option<BudgetBalance>| {
                let own =
                    max.map(|max| BudgetBalance { remaining: max.saturating_sub(used), position });
                own.into_iter().chain(before).min_by_key(|rest| rest.remaining)
            };
            left.rows = rest(budget.rows_max, used.rows, left.rows);
            left.bytes = rest(budget.bytes_max, used.bytes, left.bytes);
        }
        left
    }

    fn charge(&self, now: Timestamp, rows: u64, bytes: u64, budgets: &[Budget]) {
        for (_, account) in &self.accounts {
            account.charge(now, rows, bytes);
        }
        for budget in budgets {
            if let Some(account) = self.account(&budget.principal) {
                account.charge_budget(budget, now, rows, bytes);
            }
        }
    }

    fn bits_left(&self, limits: &Limits, now: Timestamp) -> Option<LeakBudgetBalance> {
        let of_account = |(id, account): &(PrincipalId, Arc<UsageAccount>)| {
            let configured = limits.bits.iter().find(|limit| limit.principal == *id);
            let max = configured.map_or(LEAKED_BITS_PER_HOUR_MAX, |limit| limit.bits_max);
            LeakBudgetBalance {
                principal: id.clone(),
                max,
                remaining: max.saturating_sub(account.leaked_bits(now)),
            }
        };
        self.accounts.iter().map(of_account).min_by_key(|bits| bits.remaining)
    }

    fn exhausted_unit(&self, facts: &StatementFacts, now: Timestamp) -> Option<&'static str> {
        self.budgeted_delegation().and_then(|(delegation, account)| {
            let used = account.delegation_usage(&delegation.id, now).used;
            let cost = statement_cost(facts);
            let left = delegation.budget.remaining_after(used);
            // An error can carry data, so even a write needs some of the bytes.
            [(cost > left.statements, "statements"), (cost > 0 && left.bytes == 0, "bytes")]
                .into_iter()
                .find_map(|(is_used_up, name)| is_used_up.then_some(name))
        })
    }

    fn charge_changed(&self, rows: u64, now: Timestamp) -> bool {
        if rows == 0 {
            return true;
        }

        self.budgeted_delegation().is_none_or(|(delegation, account)| {
            let max = delegation.budget.rows_changed;
            account.try_charge_delegation(
                &delegation.id,
                DelegationMeter::RowsChanged,
                rows,
                max,
                now,
            )
        })
    }

    #[inline]
    fn charge_statement(&self, facts: &StatementFacts, now: Timestamp) {
        if let Some((delegation, account)) = self.budgeted_delegation() {
            account.try_charge_delegation(
                &delegation.id,
                DelegationMeter::Statements,
                statement_cost(facts),
                u64::MAX,
                now,
            );
        }
    }

    fn charge_bits(&self, now: Timestamp, bits: u64) {
        self.accounts.iter().for_each(|(_, account)| account.charge_leaked_bits(now, bits));
    }
}

/// Returns the number of statements that a query costs. Ending a transaction is always possible.
fn statement_cost(facts: &StatementFacts) -> u64 {
    let is_free = facts.kinds.iter().all(|kind| *kind == StatementKind::Transaction);
    if is_free { 0 } else { u64::from(facts.statements.max(1)) }
}
