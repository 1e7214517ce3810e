//! Tracks each principal's usage over time, across all of its sessions.
//!
//! Each counter is a sliding window made of fixed steps, and usage expires one step at a time.
//! Total usage in the last hour is local to the process and resets on restart. Rule budgets and
//! bits leaked by rolled-back changes are counted across edges and restarts: the caller supplies
//! the other edges' counts.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use writ_model::delegation::{DelegationMeter, DelegationUsage};
use writ_model::{Budget, DelegationId, PrincipalId, Tag, Timestamp, Usage, UsageCounter};

/// The maximum number of principals with their own account. Further principals share one account,
/// which only makes their limits stricter.
pub const ACCOUNTS_MAX: usize = 65_536;

/// The default hourly limit on bits of masked values that one principal's rolled-back changes may
/// leak. Policy can override it.
pub const LEAKED_BITS_PER_HOUR_MAX: u64 = 1_000;

/// The most runs of one principal whose shared reads are remembered. An earlier one shares its reads again.
const REMEMBERED_RUNS_MAX: usize = 128;

/// Usage per window step, keyed by the minute in which the step began.
pub type UsageByStep = BTreeMap<i64, Usage>;

/// All accounts of one edge.
#[derive(Default)]
pub struct UsageLedger {
    accounts: Mutex<HashMap<PrincipalId, Arc<UsageAccount>>>,
    shared: Arc<UsageAccount>,
    on_urgent: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl UsageLedger {
    /// Sets the function that is called when a count must be saved and shared without delay.
    pub fn set_urgent_report_callback(&self, notify: impl Fn() + Send + Sync + 'static) {
        self.on_urgent.get_or_init(|| Box::new(notify));
    }

    pub(crate) fn request_urgent_report(&self) {
        self.on_urgent.get().into_iter().for_each(|notify| notify());
    }

    /// The account of `principal`.
    #[must_use]
    pub fn account(&self, principal: &PrincipalId, now: Timestamp) -> Arc<UsageAccount> {
        let mut accounts = lock(&self.accounts);
        if let Some(account) = accounts.get(principal) {
            return Arc::clone(account);
        }
        if accounts.len() >= ACCOUNTS_MAX {
            // Keep accounts that a session still references, so that its usage is not split.
            accounts.retain(|_, one| Arc::strong_count(one) > 1 || !one.is_empty(now));
        }
        if accounts.len() >= ACCOUNTS_MAX {
            return Arc::clone(&self.shared);
        }
        Arc::clone(accounts.entry(principal.clone()).or_default())
    }

    /// Returns this edge's contribution to the counters that are shared across edges.
    #[must_use]
    pub fn local_usage(&self, now: Timestamp) -> Vec<(PrincipalId, UsageCounter, UsageByStep)> {
        let accounts = lock(&self.accounts);
        let mut all = Vec::new();
        for (principal, account) in accounts.iter() {
            for (of, window) in lock(&account.shared_counters).iter_mut() {
                window.drop_expired_steps(now);
                if !window.steps.is_empty() {
                    let steps = window
                        .steps
                        .iter()
                        .map(|(step, usage)| (step * window.step_minutes, *usage));
                    all.push((principal.clone(), of.clone(), steps.collect()));
                }
            }
        }
        all
    }

    /// Replaces the usage reported by other edges.
    pub fn set_remote_usage(
        &self,
        mut remote: BTreeMap<PrincipalId, BTreeMap<UsageCounter, UsageByStep>>,
        now: Timestamp,
    ) {
        for (principal, account) in lock(&self.accounts).iter() {
            account.set_remote_counters(remote.remove(principal).unwrap_or_default());
        }
        for (principal, counts) in remote {
            self.account(&principal, now).set_remote_counters(counts);
        }
    }
}

/// The usage counters of one principal.
#[derive(Debug)]
pub struct UsageAccount {
    /// Total usage on this edge in the last hour.
    local_total: Mutex<SlidingWindow>,
    /// The counters that are shared across edges.
    shared_counters: Mutex<BTreeMap<UsageCounter, SlidingWindow>>,
    /// The tags that all edges know the principal's latest runs and deployments to have read. A later run has a greater ID.
    shared_reads: Mutex<BTreeMap<DelegationId, BTreeSet<Tag>>>,
}

impl Default for UsageAccount {
    fn default() -> Self {
        Self {
            local_total: Mutex::new(SlidingWindow::for_counter(&UsageCounter::Bits)),
            shared_counters: Mutex::default(),
            shared_reads: Mutex::default(),
        }
    }
}

impl UsageAccount {
    /// Returns those of `tags` that some edge may not know the run to have read.
    pub(crate) fn unshared_reads(&self, run: &DelegationId, tags: &BTreeSet<Tag>) -> BTreeSet<Tag> {
        match lock(&self.shared_reads).get(run) {
            Some(shared) => tags.difference(shared).cloned().collect(),
            None => tags.clone(),
        }
    }

    /// Remembers that all edges know the run to have read `tags`.
    pub(crate) fn note_reads_shared(&self, run: &DelegationId, tags: &BTreeSet<Tag>) {
        let mut runs = lock(&self.shared_reads);
        if runs.len() >= REMEMBERED_RUNS_MAX && !runs.contains_key(run) {
            runs.pop_first();
        }
        runs.entry(run.clone()).or_default().extend(tags.iter().cloned());
    }

    /// Returns true if any edge is known to have charged this counter.
    pub(crate) fn has_counter(&self, counter: &UsageCounter) -> bool {
        lock(&self.shared_counters).contains_key(counter)
    }

    /// Adds rows and bytes to the principal's total usage.
    pub fn charge(&self, now: Timestamp, rows: u64, bytes: u64) {
        lock(&self.local_total).add(now, Usage { rows, bytes, bits: 0 });
    }

    /// Charges rows and bytes to a rule's budget.
    pub fn charge_budget(&self, budget: &Budget, now: Timestamp, rows: u64, bytes: u64) {
        self.charge_counter(budget_counter(budget), now, Usage { rows, bytes, bits: 0 });
    }

    /// Charges the bits of masked values that rolled-back changes could have leaked.
    pub fn charge_leaked_bits(&self, now: Timestamp, bits: u64) {
        self.charge_counter(UsageCounter::Bits, now, Usage { bits, ..Usage::default() });
    }

    /// Adds `amount` to a delegation's counter, unless its total on all edges would exceed `max`.
    /// Returns true if it was added.
    pub fn try_charge_delegation(
        &self,
        delegation: &DelegationId,
        meter: DelegationMeter<'_>,
        amount: u64,
        max: u64,
        now: Timestamp,
    ) -> bool {
        let of = delegation.counter(meter);
        let mut counts = lock(&self.shared_counters);
        let used = counts.get_mut(&of).map_or(0, |window| window.sum(now).rows);
        let fits = used.saturating_add(amount) <= max;
        if fits && amount > 0 {
            Self::add_to_counter(&mut counts, of, now, Usage { rows: amount, ..Usage::default() });
        }
        fits
    }

    /// Returns the totals of a delegation's counters on all edges.
    #[must_use]
    pub fn delegation_usage(&self, id: &DelegationId, now: Timestamp) -> DelegationUsage {
        let mut total = DelegationUsage::default();
        // The names of a delegation's counters start with its id, so they are adjacent.
        for (of, window) in
            lock(&self.shared_counters).range_mut(id.counter(DelegationMeter::Output)..)
        {
            if !total.add(id, of, window.sum(now)) {
                break;
            }
        }
        total
    }

    fn charge_counter(&self, of: UsageCounter, now: Timestamp, more: Usage) {
        Self::add_to_counter(&mut lock(&self.shared_counters), of, now, more);
    }

    fn add_to_counter(
        counts: &mut BTreeMap<UsageCounter, SlidingWindow>,
        of: UsageCounter,
        now: Timestamp,
        more: Usage,
    ) {
        if !counts.contains_key(&of) {
            // Drop empty counters, whose rules may no longer exist.
            counts.retain(|_, window| !window.is_empty(now));
        }
        counts.entry(of).or_insert_with_key(SlidingWindow::for_counter).add(now, more);
    }

    /// Returns the usage on this edge in the last hour.
    #[must_use]
    pub fn local_usage_in_last_hour(&self, now: Timestamp) -> Usage {
        lock(&self.local_total).sum(now)
    }

    /// Returns the bits leaked by rolled-back changes in the last hour, on all edges.
    #[must_use]
    pub fn leaked_bits(&self, now: Timestamp) -> u64 {
        self.counter_total(&UsageCounter::Bits, now).bits
    }

    /// Returns the usage charged to a budget on all edges.
    #[must_use]
    pub fn budget_usage(&self, budget: &Budget, now: Timestamp) -> Usage {
        self.counter_total(&budget_counter(budget), now)
    }

    fn counter_total(&self, of: &UsageCounter, now: Timestamp) -> Usage {
        lock(&self.shared_counters).get_mut(of).map(|window| window.sum(now)).unwrap_or_default()
    }

    fn set_remote_counters(&self, mut remote: BTreeMap<UsageCounter, UsageByStep>) {
        let mut counts = lock(&self.shared_counters);
        for (of, window) in counts.iter_mut() {
            window.remote_steps = remote.remove(of).unwrap_or_default();
        }
        for (of, elsewhere) in remote {
            counts.entry(of).or_insert_with_key(SlidingWindow::for_counter).remote_steps =
                elsewhere;
        }
    }

    fn is_empty(&self, now: Timestamp) -> bool {
        let nothing = lock(&self.local_total).is_empty(now);
        nothing && lock(&self.shared_counters).values_mut().all(|window| window.is_empty(now))
    }
}

fn budget_counter(budget: &Budget) -> UsageCounter {
    UsageCounter::Budget { rule: budget.rule.clone(), span: budget.span }
}

#[derive(Debug)]
struct SlidingWindow {
    /// The length of a step.
    step_minutes: i64,
    /// The number of steps in the window, excluding the current one.
    step_count: i64,
    /// The number and usage of each step, oldest first. Has at most `count` + 1 entries.
    steps: VecDeque<(i64, Usage)>,
    local_sum: Usage,
    /// Usage on other edges, or before a restart.
    remote_steps: UsageByStep,
}

impl SlidingWindow {
    fn for_counter(of: &UsageCounter) -> Self {
        Self {
            step_minutes: of.step_minutes(),
            step_count: of.step_count(),
            steps: VecDeque::new(),
            local_sum: Usage::default(),
            remote_steps: UsageByStep::new(),
        }
    }

    fn add(&mut self, now: Timestamp, more: Usage) {
        let current = self.drop_expired_steps(now);
        self.local_sum = add_usage(self.local_sum, more);
        match self.steps.back_mut() {
            // If the clock went backwards, charge the newest step.
            Some((number, usage)) if *number >= current => *usage = add_usage(*usage, more),
            _ => self.steps.push_back((current, more)),
        }
    }

    fn sum(&mut self, now: Timestamp) -> Usage {
        let oldest = self
            .drop_expired_steps(now)
            .saturating_sub(self.step_count)
            .saturating_mul(self.step_minutes);
        self.remote_steps
            .range(oldest..)
            .fold(self.local_sum, |sum, (_, usage)| add_usage(sum, *usage))
    }

    fn is_empty(&mut self, now: Timestamp) -> bool {
        self.sum(now) == Usage::default()
    }

    /// Drops steps that are older than the window. Returns the number of the current step.
    fn drop_expired_steps(&mut self, now: Timestamp) -> i64 {
        let current = now.seconds().div_euclid(60 * self.step_minutes);
        while let Some((number, usage)) = self.steps.front().copied() {
            if number >= current.saturating_sub(self.step_count) {
                break;
            }
            self.local_sum.rows = self.local_sum.rows.saturating_sub(usage.rows);
            self.local_sum.bytes = self.local_sum.bytes.saturating_sub(usage.bytes);
            self.local_sum.bits = self.local_sum.bits.saturating_sub(usage.bits);
            self.steps.pop_front();
        }
        current
    }
}

fn add_usage(a: Usage, b: Usage) -> Usage {
    Usage {
        rows: a.rows.saturating_add(b.rows),
        bytes: a.bytes.saturating_add(b.bytes),
        bits: a.bits.saturating_add(b.bits),
    }
}

/// Locks `mutex` and ignores poisoning. The counters remain usable after a panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use writ_model::BudgetWindow;

    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp(seconds * 1_000_000)
    }

    #[test]
    fn charged_usage_expires_after_an_hour() {
        let account = UsageAccount::default();
        account.charge(at(0), 5, 50);
        account.charge(at(1_800), 7, 70);
        assert_eq!(
            account.local_usage_in_last_hour(at(3_600)),
            Usage { rows: 12, bytes: 120, bits: 0 }
        );
        assert_eq!(
            account.local_usage_in_last_hour(at(3_660)),
            Usage { rows: 7, bytes: 70, bits: 0 }
        );
        assert_eq!(account.local_usage_in_last_hour(at(1_800 + 3_660)), Usage::default());
    }

    #[test]
    fn usage_is_not_lost_when_the_clock_goes_backwards() {
        let account = UsageAccount::default();
        account.charge(at(10_000), 5, 0);
        account.charge(at(0), 7, 0);
        assert_eq!(account.local_usage_in_last_hour(at(10_000)).rows, 12);
    }

    #[test]
    fn each_principal_has_a_separate_usage_account() {
        let ledger = UsageLedger::default();
        let account = |name: &str| ledger.account(&name.parse().expect("id"), at(0));
        account("user:a").charge(at(0), 1, 1);
        assert_eq!(account("user:a").local_usage_in_last_hour(at(0)).rows, 1);
        assert_eq!(account("user:b").local_usage_in_last_hour(at(0)).rows, 0);
    }

    #[test]
    fn usage_reported_by_other_edges_counts_for_an_hour() {
        let ledger = UsageLedger::default();
        let who: PrincipalId = "user:a".parse().expect("id");
        let usage_of = |bits| Usage { bits, ..Usage::default() };
        ledger.account(&who, at(0)).charge_leaked_bits(at(0), 3);
        let own = (who.clone(), UsageCounter::Bits, UsageByStep::from([(0, usage_of(3))]));
        assert_eq!(ledger.local_usage(at(0)), [own]);
        let elsewhere = |minute| {
            let steps = UsageByStep::from([(minute, usage_of(5))]);
            BTreeMap::from([(who.clone(), BTreeMap::from([(UsageCounter::Bits, steps)]))])
        };
        ledger.set_remote_usage(elsewhere(1), at(60));
        let bits = |seconds| ledger.account(&who, at(seconds)).leaked_bits(at(seconds));
        assert_eq!((bits(60), bits(3_660), bits(3_720)), (8, 5, 0));
        assert_eq!(ledger.local_usage(at(3_660)), [], "what others counted is not this edge's own");
        ledger.account(&who, at(60)).charge_leaked_bits(at(3_720), 2);
        ledger.set_remote_usage(BTreeMap::new(), at(3_720));
        assert_eq!(bits(3_720), 2, "control: told anew");
    }

    #[test]
    fn each_rule_has_a_separate_budget_that_refills_after_its_window() {
        let budget = |rule: &str, span| Budget {
            principal: "user:a".parse().expect("id"),
            rule: rule.parse().expect("id"),
            span,
            rows_max: Some(1),
            bytes_max: None,
        };
        let day = budget("a", BudgetWindow::Day);
        let hour = budget("a", BudgetWindow::Hour);
        let account = UsageAccount::default();
        account.charge_budget(&day, at(0), 5, 50);
        account.charge_budget(&hour, at(0), 5, 50);
        let rows =
            |budget: &Budget, hours: i64| account.budget_usage(budget, at(hours * 3_600)).rows;
        assert_eq!((rows(&day, 0), rows(&budget("b", BudgetWindow::Day), 0)), (5, 0));
        assert_eq!((rows(&hour, 1), rows(&hour, 2)), (5, 0));
        assert_eq!((rows(&day, 24), rows(&day, 25)), (5, 0));
        assert_eq!(
            account.local_usage_in_last_hour(at(0)),
            Usage::default(),
            "that is all that was taken"
        );
    }

    proptest! {
        /// The count is at least the usage of the last 60 minutes and at most that of the last 61.
        #[test]
        fn hourly_usage_covers_the_last_60_to_61_minutes(
            steps in prop::collection::vec((0_i64..600, 0_u64..100), 1..200)
        ) {
            let account = UsageAccount::default();
            let mut now = 0;
            let mut all = Vec::new();
            for (step, rows) in steps {
                now += step;
                account.charge(at(now), rows, 0);
                all.push((now, rows));
                let since = |age: i64| -> u64 {
                    all.iter().filter(|(t, _)| *t > now - age).map(|(_, rows)| rows).sum()
                };
                let found = account.local_usage_in_last_hour(at(now)).rows;
                prop_assert!(found >= since(3_600) && found <= since(3_660 + 1));
                prop_assert!(lock(&account.local_total).steps.len() <= 61);
            }
        }
    }
}
