//! Tracks each principal's usage over time, across all of its sessions.
//!
//! Each counter is a sliding window made of fixed steps, and usage expires one step at a time.
//! Total usage in the last hour is local to the process and resets on restart. Rule budgets and
//! bits leaked by rolled-back changes are counted across edges and restarts: the caller supplies
//! the other edges' counts.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use writ_model::delegation::{DelegationMeter, DelegationUsage};
use writ_model::{Budget, DelegationId, PrincipalId, Timestamp, Usage, UsageCounter};

/// The maximum number of principals with their own account. Further principals share one account,
/// which only makes their limits stricter.
pub const ACCOUNTS_MAX: usize = 65_536;

/// The default hourly limit on bits of masked values that one principal's rolled-back changes may
/// leak. Policy can override it.
pub const BITS_PER_HOUR_MAX: u64 = 1_000;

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
    pub fn on_urgent(&self, notify: impl Fn() + Send + Sync + 'static) {
        self.on_urgent.get_or_init(|| Box::new(notify));
    }

    pub(crate) fn share_now(&self) {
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
    pub fn counted(&self, now: Timestamp) -> Vec<(PrincipalId, UsageCounter, UsageByStep)> {
        let accounts = lock(&self.accounts);
        let mut all = Vec::new();
        for (principal, account) in accounts.iter() {
            for (of, window) in lock(&account.counts).iter_mut() {
                window.slide(now);
                if !window.steps.is_empty() {
                    let steps =
                        window.steps.iter().map(|(step, usage)| (step * window.minutes, *usage));
                    all.push((principal.clone(), of.clone(), steps.collect()));
                }
            }
        }
        all
    }

    /// Replaces the usage reported by other edges.
    pub fn set_elsewhere(
        &self,
        mut told: BTreeMap<PrincipalId, BTreeMap<UsageCounter, UsageByStep>>,
        now: Timestamp,
    ) {
        for (principal, account) in lock(&self.accounts).iter() {
            account.set_elsewhere(told.remove(principal).unwrap_or_default());
        }
        for (principal, counts) in told {
            self.account(&principal, now).set_elsewhere(counts);
        }
    }
}

/// The usage counters of one principal.
#[derive(Debug)]
pub struct UsageAccount {
    /// Total usage on this edge in the last hour.
    taken: Mutex<SlidingWindow>,
    /// The counters that are shared across edges.
    counts: Mutex<BTreeMap<UsageCounter, SlidingWindow>>,
}

impl Default for UsageAccount {
    fn default() -> Self {
        Self { taken: Mutex::new(SlidingWindow::of(&UsageCounter::Bits)), counts: Mutex::default() }
    }
}

impl UsageAccount {
    /// Adds rows and bytes to the principal's total usage.
    pub fn charge(&self, now: Timestamp, rows: u64, bytes: u64) {
        lock(&self.taken).add(now, Usage { rows, bytes, bits: 0 });
    }

    /// Charges rows and bytes to a rule's budget.
    pub fn charge_budget(&self, budget: &Budget, now: Timestamp, rows: u64, bytes: u64) {
        self.count(of(budget), now, Usage { rows, bytes, bits: 0 });
    }

    /// Charges the bits of masked values that rolled-back changes could have leaked.
    pub fn charge_bits(&self, now: Timestamp, bits: u64) {
        self.count(UsageCounter::Bits, now, Usage { bits, ..Usage::default() });
    }

    /// Adds `amount` to a delegation's counter, unless its total on all edges would exceed `max`.
    /// Returns true if it was added.
    pub fn try_charge(
        &self,
        (delegation, meter): (&DelegationId, DelegationMeter<'_>),
        (amount, max): (u64, u64),
        now: Timestamp,
    ) -> bool {
        let (of, mut counts) = (delegation.counter(meter), lock(&self.counts));
        let used = counts.get_mut(&of).map_or(0, |window| window.sum(now).rows);
        let fits = used.saturating_add(amount) <= max;
        if fits && amount > 0 {
            Self::add(&mut counts, of, now, Usage { rows: amount, ..Usage::default() });
        }
        fits
    }

    /// Returns the totals of a delegation's counters on all edges.
    #[must_use]
    pub fn of_delegation(&self, id: &DelegationId, now: Timestamp) -> DelegationUsage {
        let mut total = DelegationUsage::default();
        // The names of a delegation's counters start with its id, so they are adjacent.
        for (of, window) in lock(&self.counts).range_mut(id.counter(DelegationMeter::Output)..) {
            if !total.add(id, of, window.sum(now)) {
                break;
            }
        }
        total
    }

    fn count(&self, of: UsageCounter, now: Timestamp, more: Usage) {
        Self::add(&mut lock(&self.counts), of, now, more);
    }

    fn add(
        counts: &mut BTreeMap<UsageCounter, SlidingWindow>,
        of: UsageCounter,
        now: Timestamp,
        more: Usage,
    ) {
        if !counts.contains_key(&of) {
            // Drop empty counters, whose rules may no longer exist.
            counts.retain(|_, window| !window.is_empty(now));
        }
        counts.entry(of).or_insert_with_key(SlidingWindow::of).add(now, more);
    }

    /// Returns the usage on this edge in the last hour.
    #[must_use]
    pub fn last_hour(&self, now: Timestamp) -> Usage {
        lock(&self.taken).sum(now)
    }

    /// Returns the bits leaked by rolled-back changes in the last hour, on all edges.
    #[must_use]
    pub fn bits(&self, now: Timestamp) -> u64 {
        self.counted(&UsageCounter::Bits, now).bits
    }

    /// Returns the usage charged to a budget on all edges.
    #[must_use]
    pub fn of_budget(&self, budget: &Budget, now: Timestamp) -> Usage {
        self.counted(&of(budget), now)
    }

    fn counted(&self, of: &UsageCounter, now: Timestamp) -> Usage {
        lock(&self.counts).get_mut(of).map(|window| window.sum(now)).unwrap_or_default()
    }

    fn set_elsewhere(&self, mut told: BTreeMap<UsageCounter, UsageByStep>) {
        let mut counts = lock(&self.counts);
        for (of, window) in counts.iter_mut() {
            window.elsewhere = told.remove(of).unwrap_or_default();
        }
        for (of, elsewhere) in told {
            counts.entry(of).or_insert_with_key(SlidingWindow::of).elsewhere = elsewhere;
        }
    }

    fn is_empty(&self, now: Timestamp) -> bool {
        let nothing = lock(&self.taken).is_empty(now);
        nothing && lock(&self.counts).values_mut().all(|window| window.is_empty(now))
    }
}

fn of(budget: &Budget) -> UsageCounter {
    UsageCounter::Budget { rule: budget.rule.clone(), span: budget.span }
}

#[derive(Debug)]
struct SlidingWindow {
    /// The length of a step.
    minutes: i64,
    /// The number of steps in the window, excluding the current one.
    count: i64,
    /// The number and usage of each step, oldest first. Has at most `count` + 1 entries.
    steps: VecDeque<(i64, Usage)>,
    here: Usage,
    /// Usage on other edges, or before a restart.
    elsewhere: UsageByStep,
}

impl SlidingWindow {
    fn of(of: &UsageCounter) -> Self {
        Self {
            minutes: of.step_minutes(),
            count: of.step_count(),
            steps: VecDeque::new(),
            here: Usage::default(),
            elsewhere: UsageByStep::new(),
        }
    }

    fn add(&mut self, now: Timestamp, more: Usage) {
        let current = self.slide(now);
        self.here = plus(self.here, more);
        match self.steps.back_mut() {
            // If the clock went backwards, charge the newest step.
            Some((number, usage)) if *number >= current => *usage = plus(*usage, more),
            _ => self.steps.push_back((current, more)),
        }
    }

    fn sum(&mut self, now: Timestamp) -> Usage {
        let oldest = self.slide(now).saturating_sub(self.count).saturating_mul(self.minutes);
        self.elsewhere.range(oldest..).fold(self.here, |sum, (_, usage)| plus(sum, *usage))
    }

    fn is_empty(&mut self, now: Timestamp) -> bool {
        self.sum(now) == Usage::default()
    }

    /// Drops steps that are older than the window. Returns the number of the current step.
    fn slide(&mut self, now: Timestamp) -> i64 {
        let current = now.seconds().div_euclid(60 * self.minutes);
        while let Some((number, usage)) = self.steps.front().copied() {
            if number >= current.saturating_sub(self.count) {
                break;
            }
            self.here.rows = self.here.rows.saturating_sub(usage.rows);
            self.here.bytes = self.here.bytes.saturating_sub(usage.bytes);
            self.here.bits = self.here.bits.saturating_sub(usage.bits);
            self.steps.pop_front();
        }
        current
    }
}

fn plus(a: Usage, b: Usage) -> Usage {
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
    fn what_was_taken_falls_out_after_an_hour() {
        let account = UsageAccount::default();
        account.charge(at(0), 5, 50);
        account.charge(at(1_800), 7, 70);
        assert_eq!(account.last_hour(at(3_600)), Usage { rows: 12, bytes: 120, bits: 0 });
        assert_eq!(account.last_hour(at(3_660)), Usage { rows: 7, bytes: 70, bits: 0 });
        assert_eq!(account.last_hour(at(1_800 + 3_660)), Usage::default());
    }

    #[test]
    fn a_clock_that_steps_back_loses_nothing() {
        let account = UsageAccount::default();
        account.charge(at(10_000), 5, 0);
        account.charge(at(0), 7, 0);
        assert_eq!(account.last_hour(at(10_000)).rows, 12);
    }

    #[test]
    fn principals_have_accounts_of_their_own() {
        let ledger = UsageLedger::default();
        let account = |name: &str| ledger.account(&name.parse().expect("id"), at(0));
        account("user:a").charge(at(0), 1, 1);
        assert_eq!(account("user:a").last_hour(at(0)).rows, 1);
        assert_eq!(account("user:b").last_hour(at(0)).rows, 0);
    }

    #[test]
    fn what_was_told_elsewhere_counts_for_an_hour() {
        let ledger = UsageLedger::default();
        let who: PrincipalId = "user:a".parse().expect("id");
        let told = |bits| Usage { bits, ..Usage::default() };
        ledger.account(&who, at(0)).charge_bits(at(0), 3);
        let own = (who.clone(), UsageCounter::Bits, UsageByStep::from([(0, told(3))]));
        assert_eq!(ledger.counted(at(0)), [own]);
        let elsewhere = |minute| {
            let steps = UsageByStep::from([(minute, told(5))]);
            BTreeMap::from([(who.clone(), BTreeMap::from([(UsageCounter::Bits, steps)]))])
        };
        ledger.set_elsewhere(elsewhere(1), at(60));
        let bits = |seconds| ledger.account(&who, at(seconds)).bits(at(seconds));
        assert_eq!((bits(60), bits(3_660), bits(3_720)), (8, 5, 0));
        assert_eq!(ledger.counted(at(3_660)), [], "what others counted is not this edge's own");
        ledger.account(&who, at(60)).charge_bits(at(3_720), 2);
        ledger.set_elsewhere(BTreeMap::new(), at(3_720));
        assert_eq!(bits(3_720), 2, "control: told anew");
    }

    #[test]
    fn each_rule_has_a_budget_of_its_own_which_comes_back() {
        let budget = |rule: &str, span| Budget {
            principal: "user:a".parse().expect("id"),
            rule: rule.parse().expect("id"),
            span,
            rows_max: Some(1),
            bytes_max: None,
        };
        let (day, hour) = (budget("a", BudgetWindow::Day), budget("a", BudgetWindow::Hour));
        let account = UsageAccount::default();
        account.charge_budget(&day, at(0), 5, 50);
        account.charge_budget(&hour, at(0), 5, 50);
        let rows = |budget: &Budget, hours: i64| account.of_budget(budget, at(hours * 3_600)).rows;
        assert_eq!((rows(&day, 0), rows(&budget("b", BudgetWindow::Day), 0)), (5, 0));
        assert_eq!((rows(&hour, 1), rows(&hour, 2)), (5, 0));
        assert_eq!((rows(&day, 24), rows(&day, 25)), (5, 0));
        assert_eq!(account.last_hour(at(0)), Usage::default(), "that is all that was taken");
    }

    proptest! {
        /// The count is at least the usage of the last 60 minutes and at most that of the last 61.
        #[test]
        fn the_window_is_between_an_hour_and_a_minute_more(
            steps in prop::collection::vec((0_i64..600, 0_u64..100), 1..200)
        ) {
            let account = UsageAccount::default();
            let (mut now, mut all) = (0, Vec::new());
            for (step, rows) in steps {
                now += step;
                account.charge(at(now), rows, 0);
                all.push((now, rows));
                let since = |age: i64| -> u64 {
                    all.iter().filter(|(t, _)| *t > now - age).map(|(_, rows)| rows).sum()
                };
                let found = account.last_hour(at(now)).rows;
                prop_assert!(found >= since(3_600) && found <= since(3_660 + 1));
                prop_assert!(lock(&account.taken).steps.len() <= 61);
            }
        }
    }
}
