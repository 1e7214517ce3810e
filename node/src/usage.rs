//! Budget usage across all edge processes.
//!
//! Each process counts its own usage, and every participant stores all counts, so that they survive
//! any restart (E3). A process's count only grows within a time bucket. Tables therefore merge by
//! taking the maximum, which is idempotent and independent of order.
//!
//! A compromised node can report false counts. Each node may therefore report only its own counts,
//! values are capped at what a statement can reveal, and each node has a quota of entries.

use std::collections::BTreeMap;

use writ_model::{BudgetWindow, DelegationId, PrincipalId, RuleId, Timestamp, Usage, UsageCounter};
use writ_proto::v1;

/// The maximum number of minutes that a count may be in the future. A later count is ignored, and
/// is resent until this clock catches up.
const MINUTES_AHEAD_MAX: i64 = 1;
/// The maximum number of stored counts, applied separately to each [`Quota`].
/// Further counts are dropped here, but their own process keeps them.
const COUNTS_MAX: usize = 65_536;
/// The maximum number of those counts per node.
const COUNTS_PER_NODE_MAX: usize = 16_384;
/// The maximum number of counts in one report. The rest follow in the next report.
const COUNTS_PER_REPORT_MAX: usize = 16_384;
/// The most bits that an edge charges for one rolled-back change, and therefore the most accepted
/// for one minute.
const LEAKED_BITS_MAX: u64 = u32::MAX as u64;
/// The maximum length of a process name, in bytes.
const PROCESS_NAME_BYTES_MAX: usize = 128;

/// Usage by time bucket, keyed by the bucket's first minute.
type UsageBuckets = BTreeMap<i64, Usage>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct UsageKey {
    process: String,
    principal: PrincipalId,
    counter: UsageCounter,
    minute: i64,
}

/// The kinds of counts, none of which can crowd out another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Quota {
    RolledBackChanges,
    Budgets,
    CreatedTables,
}

impl UsageKey {
    /// Returns the quota that this count uses, and its node.
    fn quota_key(&self) -> (Quota, &str) {
        let quota = match &self.counter {
            UsageCounter::Bits => Quota::RolledBackChanges,
            UsageCounter::Budget { rule, .. }
                if DelegationId::is_creation_counter(rule.as_str()) =>
            {
                Quota::CreatedTables
            }
            UsageCounter::Budget { .. } => Quota::Budgets,
        };
        (quota, node_name_of_process(&self.process))
    }

    fn is_expired(&self, now: i64) -> bool {
        self.minute <= now - (self.counter.step_count() + 1) * self.counter.step_minutes()
    }
}

/// The counts of all processes.
#[derive(Debug, Default)]
pub struct UsageTable {
    /// Each count with the sequence number of its last change.
    counts: BTreeMap<UsageKey, (Usage, u64)>,
    /// An index of the counts by that sequence number.
    changes: BTreeMap<u64, UsageKey>,
    /// The number of counts in each node's quotas.
    quota_usage: BTreeMap<(Quota, String), usize>,
    last_change: u64,
}

/// Returns a process name, which includes its node's name.
#[must_use]
pub fn process_name(node: &str, session: &str) -> String {
    format!("{node}/{session}")
}

/// Returns the node that a process belongs to.
fn node_name_of_process(process: &str) -> &str {
    process.rsplit_once('/').map_or(process, |(node, _)| node)
}

fn unix_minute(now: Timestamp) -> i64 {
    now.seconds().div_euclid(60)
}

/// Converts one count to protobuf.
#[must_use]
pub fn count_to_wire(
    process: &str,
    principal: &PrincipalId,
    of: &UsageCounter,
    minute: i64,
    usage: Usage,
) -> v1::UsageCount {
    let process = process.to_owned();
    let principal = principal.to_string();
    let Usage { rows, bytes, bits } = usage;
    let (rule, hours) = match of {
        UsageCounter::Bits => (String::new(), 0),
        UsageCounter::Budget { rule, span: BudgetWindow::Hour } => (rule.to_string(), 1),
        UsageCounter::Budget { rule, span: BudgetWindow::Day } => (rule.to_string(), 24),
        UsageCounter::Budget { rule, span: BudgetWindow::Delegation } => (rule.to_string(), 48),
    };
    v1::UsageCount { process, principal, minute, bits, rule, hours, rows, bytes }
}

/// Converts a count from protobuf. Returns `None` if it is invalid or zero.
fn count_from_wire(count: &v1::UsageCount) -> Option<(UsageKey, Usage)> {
    let v1::UsageCount { process, principal, minute, bits, rule, hours, rows, bytes } = count;
    let budget = |span| {
        let rule: RuleId = rule.parse().ok()?;
        Some((UsageCounter::Budget { rule, span }, Usage { rows: *rows, bytes: *bytes, bits: 0 }))
    };
    let (counter, usage) = match (rule.as_str(), hours) {
        ("", _) => {
            (UsageCounter::Bits, Usage { bits: (*bits).min(LEAKED_BITS_MAX), ..Usage::default() })
        }
        (_, 1) => budget(BudgetWindow::Hour)?,
        (_, 24) => budget(BudgetWindow::Day)?,
        (_, 48) => budget(BudgetWindow::Delegation)?,
        _ => return None,
    };
    let principal = principal.parse().ok()?;
    let is_count = usage != Usage::default() && process.len() <= PROCESS_NAME_BYTES_MAX;
    is_count.then(|| {
        (UsageKey { process: process.clone(), principal, counter, minute: *minute }, usage)
    })
}

fn max_usage(a: Usage, b: Usage) -> Usage {
    Usage { rows: a.rows.max(b.rows), bytes: a.bytes.max(b.bytes), bits: a.bits.max(b.bits) }
}

fn add_usage(a: Usage, b: Usage) -> Usage {
    Usage {
        rows: a.rows.saturating_add(b.rows),
        bytes: a.bytes.saturating_add(b.bytes),
        bits: a.bits.saturating_add(b.bits),
    }
}

impl UsageTable {
    /// Merges only the counts in `report` that belong to `node`. Returns true if anything changed.
    pub fn merge_from_node(&mut self, node: &str, report: v1::UsageReport, now: Timestamp) -> bool {
        let v1::UsageReport { mut counts } = report;
        counts.retain(|count| node_name_of_process(&count.process) == node);
        self.merge(&v1::UsageReport { counts }, now)
    }

    /// Merges the counts in `report`. Returns true if anything changed.
    pub fn merge(&mut self, report: &v1::UsageReport, now: Timestamp) -> bool {
        let now = unix_minute(now);
        self.drop_expired(now);
        let before = self.last_change;
        for (count, usage) in report.counts.iter().filter_map(count_from_wire) {
            if !count.is_expired(now) && count.minute <= now + MINUTES_AHEAD_MAX {
                self.merge_count(count, usage);
            }
        }
        self.last_change != before
    }

    /// Raises the count stored under `key` to at least `usage`, and records that as a change. A new
    /// count is dropped if there is no room for it.
    fn merge_count(&mut self, key: UsageKey, usage: Usage) {
        let stored = self.counts.get(&key).copied();
        if let Some((previous_usage, previous_change)) = stored {
            // Counts only grow, so a report that raises nothing is not a change.
            if max_usage(previous_usage, usage) == previous_usage {
                return;
            }
            // The index keeps only the latest change of each count.
            self.changes.remove(&previous_change);
        } else if !self.try_reserve_quota(&key) {
            return;
        }

        self.last_change += 1;
        self.changes.insert(self.last_change, key.clone());
        let previous_usage = stored.map(|(usage, _)| usage).unwrap_or_default();
        self.counts.insert(key, (max_usage(previous_usage, usage), self.last_change));
    }

    /// Reserves room for a new count. Returns false unless it fits both its node's quota and the
    /// total for its kind of counter.
    fn try_reserve_quota(&mut self, key: &UsageKey) -> bool {
        let (quota, node) = key.quota_key();
        let total: usize = self
            .quota_usage
            .iter()
            .filter(|((kind, _), _)| *kind == quota)
            .map(|(_, node_total)| node_total)
            .sum();
        let node_total = self.quota_usage.entry((quota, node.to_owned())).or_default();
        if *node_total >= COUNTS_PER_NODE_MAX || total >= COUNTS_MAX {
            return false;
        }
        *node_total += 1;
        true
    }

    /// Drops the counts that have left their budget's time window.
    fn drop_expired(&mut self, now: i64) {
        let changes = &mut self.changes;
        let of_nodes = &mut self.quota_usage;
        self.counts.retain(|count, (_, change)| {
            let is_over = count.is_expired(now);
            if is_over {
                changes.remove(change);
                let (quota, node) = count.quota_key();
                let of_node = of_nodes.get_mut(&(quota, node.to_owned()));
                of_node.into_iter().for_each(|of_node| *of_node = of_node.saturating_sub(1));
            }
            !is_over
        });
        of_nodes.retain(|_, count| *count > 0);
    }

    /// Returns the counts changed after sequence number `after`, oldest first, and the last
    /// sequence number included. Returns `None` if there are none.
    ///
    /// If `process` is given, only the counts of its node are returned, including those of the
    /// node's earlier processes.
    #[must_use]
    pub fn changes_since(
        &self,
        after: u64,
        process: Option<&str>,
    ) -> Option<(v1::UsageReport, u64)> {
        let new = self.changes.range(after.saturating_add(1)..);
        let wanted = new.filter(|(_, count)| {
            process.is_none_or(|process| {
                node_name_of_process(process) == node_name_of_process(&count.process)
            })
        });
        let mut last = after;
        let counts = wanted.take(COUNTS_PER_REPORT_MAX).filter_map(|(change, count)| {
            last = *change;
            let UsageKey { process, principal, counter, minute } = count;
            let (usage, _) = self.counts.get(count)?;
            Some(count_to_wire(process, principal, counter, *minute, *usage))
        });
        let counts: Vec<_> = counts.collect();
        (!counts.is_empty()).then_some((v1::UsageReport { counts }, last))
    }

    /// Returns the sequence number of the latest change.
    #[must_use]
    pub fn last_change_seq(&self) -> u64 {
        self.last_change
    }

    /// Returns every count with its principal and its counter.
    pub fn counts(&self) -> impl Iterator<Item = (&PrincipalId, &UsageCounter, Usage)> {
        self.counts.iter().map(|(key, (usage, _))| (&key.principal, &key.counter, *usage))
    }

    /// Returns all counts, for persistence.
    #[must_use]
    pub fn to_report(&self) -> v1::UsageReport {
        self.report_of(|_| true)
    }

    /// Returns the counts of the run or deployment `id`.
    #[must_use]
    pub fn report_of_run(&self, id: &str) -> v1::UsageReport {
        self.report_of(|counter| match counter {
            UsageCounter::Budget { rule, span: BudgetWindow::Delegation } => {
                rule.as_str().strip_prefix(id).is_some_and(|meter| meter.starts_with('/'))
            }
            UsageCounter::Budget { .. } | UsageCounter::Bits => false,
        })
    }

    fn report_of(&self, is_wanted: impl Fn(&UsageCounter) -> bool) -> v1::UsageReport {
        let wanted = self.counts.iter().filter(|(count, _)| is_wanted(&count.counter));
        let counts = wanted.map(|(count, (usage, _))| {
            count_to_wire(&count.process, &count.principal, &count.counter, count.minute, *usage)
        });
        v1::UsageReport { counts: counts.collect() }
    }

    /// Returns the summed usage of all processes except `process`.
    #[must_use]
    pub fn usage_of_other_processes(
        &self,
        process: &str,
    ) -> BTreeMap<PrincipalId, BTreeMap<UsageCounter, UsageBuckets>> {
        let mut all: BTreeMap<PrincipalId, BTreeMap<UsageCounter, UsageBuckets>> = BTreeMap::new();
        for (count, (usage, _)) in self.counts.iter().filter(|(count, _)| count.process != process)
        {
            let of_principal = all.entry(count.principal.clone()).or_default();
            let steps = of_principal.entry(count.counter.clone()).or_default();
            let sum = steps.entry(count.minute).or_default();
            *sum = add_usage(*sum, *usage);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_minute(minutes: i64) -> Timestamp {
        Timestamp(minutes * 60_000_000)
    }

    fn bits_report(counts: &[(&str, &str, i64, u64)]) -> v1::UsageReport {
        let count = |(process, principal, minute, bits): &(&str, &str, i64, u64)| v1::UsageCount {
            process: (*process).to_owned(),
            principal: (*principal).to_owned(),
            minute: *minute,
            bits: *bits,
            ..v1::UsageCount::default()
        };
        v1::UsageReport { counts: counts.iter().map(count).collect() }
    }

    fn rows_report(process: &str, hours: u32, minute: i64, rows: u64) -> v1::UsageReport {
        let count = v1::UsageCount {
            process: process.to_owned(),
            principal: "user:x".to_owned(),
            minute,
            rule: "site.day".to_owned(),
            hours,
            rows,
            ..v1::UsageCount::default()
        };
        v1::UsageReport { counts: vec![count] }
    }

    fn totals_excluding(table: &UsageTable, process: &str) -> Vec<(String, u64)> {
        let all = table.usage_of_other_processes(process).into_iter();
        let sum = |counts: BTreeMap<UsageCounter, UsageBuckets>| {
            counts.values().flat_map(BTreeMap::values).map(|usage| usage.bits + usage.rows).sum()
        };
        all.map(|(who, counts)| (who.to_string(), sum(counts))).collect()
    }

    #[test]
    fn merging_reports_is_idempotent_and_sums_usage_across_processes() {
        let mut table = UsageTable::default();
        let report = bits_report(&[
            ("a", "user:x", 100, 5),
            ("b", "user:x", 100, 7),
            ("b", "user:y", 99, 1),
        ]);
        assert!(table.merge(&report, at_minute(100)));
        assert!(!table.merge(&report, at_minute(100)), "told twice, counted once");
        assert!(
            !table.merge(&bits_report(&[("a", "user:x", 100, 3)]), at_minute(100)),
            "older than what is known"
        );
        assert!(table.merge(&bits_report(&[("a", "user:x", 100, 6)]), at_minute(100)));
        assert_eq!(
            totals_excluding(&table, "a"),
            [("user:x".to_owned(), 7), ("user:y".to_owned(), 1)]
        );
        assert_eq!(
            totals_excluding(&table, "c"),
            [("user:x".to_owned(), 13), ("user:y".to_owned(), 1)]
        );
        let mut other = UsageTable::default();
        assert!(other.merge(&table.to_report(), at_minute(100)));
        assert_eq!(other.to_report(), table.to_report(), "who hears it has the same");
    }

    #[test]
    fn only_counts_changed_after_a_sequence_number_are_returned() {
        let mut table = UsageTable::default();
        table.merge(
            &bits_report(&[("a", "user:x", 100, 5), ("b", "user:x", 100, 7)]),
            at_minute(100),
        );
        let (first, last) = table.changes_since(0, None).expect("counts");
        assert_eq!((first.counts.len(), table.changes_since(last, None)), (2, None));
        assert_eq!(table.changes_since(0, Some("b")).expect("its own").0.counts.len(), 1);
        table.merge(&bits_report(&[("a", "user:x", 100, 6)]), at_minute(100));
        let (second, _) = table.changes_since(last, None).expect("what is new");
        assert_eq!(second, bits_report(&[("a", "user:x", 100, 6)]));
    }

    #[test]
    fn usage_counts_expire_at_the_end_of_their_budget_window() {
        let day = 24 * 60;
        let mut table = UsageTable::default();
        assert!(table.merge(&rows_report("a", 24, day, 9), at_minute(day + 30)));
        assert!(table.merge(&rows_report("a", 1, day, 4), at_minute(day + 30)));
        assert_eq!(totals_excluding(&table, "b"), [("user:x".to_owned(), 13)]);
        assert!(!table.merge(&bits_report(&[]), at_minute(day + 65)));
        assert_eq!(totals_excluding(&table, "b"), [("user:x".to_owned(), 9)], "the hour is over");
        assert!(!table.merge(&bits_report(&[]), at_minute(day + 25 * 60 - 1)));
        assert_eq!(totals_excluding(&table, "b"), [("user:x".to_owned(), 9)]);
        assert!(!table.merge(&bits_report(&[]), at_minute(day + 25 * 60)));
        assert_eq!(totals_excluding(&table, "b"), [], "and so is the day");
        assert!(!table.merge(&rows_report("a", 7, day, 9), at_minute(day)), "no such budget");
    }

    #[test]
    fn a_node_can_report_only_its_own_counts_and_values_are_capped() {
        let mut table = UsageTable::default();
        let own = process_name("edge/1", "s-1");
        let other = process_name("edge", "1");
        let report = bits_report(&[(&own, "user:x", 100, 5), (&other, "user:y", 100, 5)]);
        assert!(table.merge_from_node("edge/1", report.clone(), at_minute(100)));
        assert_eq!(totals_excluding(&table, ""), [("user:x".to_owned(), 5)]);
        assert!(!table.merge_from_node("lake-1", report, at_minute(100)));
        // One count exceeds the cap, and the other is in the future.
        table.merge(
            &bits_report(&[(&own, "user:z", 100, 1 << 63), (&own, "user:z", 104, 1)]),
            at_minute(100),
        );
        assert!(totals_excluding(&table, "").contains(&("user:z".to_owned(), LEAKED_BITS_MAX)));
    }

    #[test]
    fn a_node_that_fills_its_count_quota_does_not_block_other_nodes() {
        let mut table = UsageTable::default();
        let junk: Vec<String> = (0..=COUNTS_PER_NODE_MAX).map(|n| format!("user:{n}")).collect();
        let junk: Vec<_> = junk.iter().map(|who| ("bad/s-1", who.as_str(), 100, 1)).collect();
        table.merge(&bits_report(&junk), at_minute(100));
        assert_eq!(table.counts.len(), COUNTS_PER_NODE_MAX);
        assert!(
            !table.merge(&bits_report(&[("bad/s-2", "user:x", 100, 5)]), at_minute(100)),
            "its next process"
        );
        assert!(
            table.merge(&rows_report("bad/s-2", 1, 100, 5), at_minute(100)),
            "budgets have room of their own"
        );
        assert!(table.merge(&bits_report(&[("good/s-1", "user:x", 100, 5)]), at_minute(100)));
        assert!(
            table.merge(&bits_report(&[("bad/s-1", "user:0", 100, 2)]), at_minute(100)),
            "what is there"
        );
        assert!(
            table.merge(&bits_report(&[("bad/s-2", "user:x", 161, 5)]), at_minute(161)),
            "an hour later"
        );
    }

    #[test]
    fn expired_future_invalid_and_zero_counts_are_ignored() {
        let mut table = UsageTable::default();
        let report = bits_report(&[
            ("a", "user:x", 39, 5),
            ("a", "user:x", 102, 5),
            ("a", "nobody", 100, 5),
            ("a", "user:x", 100, 0),
        ]);
        assert!(!table.merge(&report, at_minute(100)));
        assert_eq!(table.changes_since(0, None), None);
        assert!(
            table.merge(&bits_report(&[("a", "user:x", 40, 5)]), at_minute(100)),
            "control: the hour's first minute"
        );
        assert!(!table.merge(&bits_report(&[]), at_minute(101)));
        assert_eq!(table.changes_since(0, None), None, "an hour later it is forgotten");
    }
}
