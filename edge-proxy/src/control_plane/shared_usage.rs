//! Shares budget usage between edges and keeps it across restarts (E3). Each process reports its
//! counts to the control plane, saves them to disk, and receives the counts of the others.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Notify;
use writ_enforcement::usage::ledger::UsageLedger;
use writ_node::usage::{UsageTable, count_to_wire};
use writ_node::{Clock, files};
use writ_proto::v1;

/// Interval between usage reports.
pub(crate) const USAGE_REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// One report in this many contains all counts, in case the control plane has restarted.
const REPORTS_PER_FULL_REPORT: u32 = 15;

/// This process's view of the budget usage on all edges.
pub(crate) struct SharedUsage {
    /// The name under which this process reports its counts. Each process has a new one.
    process: String,
    path: PathBuf,
    ledger: Arc<UsageLedger>,
    clock: Clock,
    sync_state: Mutex<UsageSyncState>,
    /// Signals that a count cannot wait for the next regular report.
    pub(crate) urgent_signal: Arc<Notify>,
}

#[derive(Default)]
struct UsageSyncState {
    table: UsageTable,
    /// The number of the last change that was reported to the control plane.
    last_reported: u64,
    /// The number of the last change that is on disk.
    last_saved: u64,
    report_count: u32,
}

impl SharedUsage {
    /// Loads the usage that was saved before the last restart.
    pub(crate) fn open(
        data_dir: &Path,
        process: String,
        ledger: Arc<UsageLedger>,
        clock: Clock,
    ) -> Self {
        let path = data_dir.join("budget-usage.pb");
        let urgent_signal = Arc::new(Notify::new());
        let signal = Arc::clone(&urgent_signal);
        ledger.set_urgent_report_callback(move || signal.notify_one());
        let shared =
            Self { process, path, ledger, clock, sync_state: Mutex::default(), urgent_signal };

        match load_saved_report(&shared.path) {
            Ok(report) => shared.merge_report(&report),
            Err(error) => {
                tracing::warn!(%error, "could not load the budget usage that was saved before the restart");
            }
        }

        shared
    }

    /// Merges counts from other processes into the ledger.
    pub(crate) fn merge_report(&self, report: &v1::UsageReport) {
        let now = (self.clock)();
        let mut known = self.sync_state.lock();
        if known.table.merge(report, now) {
            self.ledger.set_remote_usage(known.table.usage_of_other_processes(&self.process), now);
        }
    }

    /// Saves the counts of a run that the control plane has sent, and returns the answer with this edge's counts.
    pub(crate) fn exchange_run_usage(&self, request: v1::RunUsage) -> v1::RunUsage {
        let v1::RunUsage { number, run, usage } = request;
        self.merge_report(&usage.unwrap_or_default());

        let mut state = self.sync_state.lock();
        self.merge_local_usage(&mut state);
        self.save(&mut state);
        v1::RunUsage { number, usage: Some(state.table.report_of_run(&run)), run }
    }

    /// Copies this process's usage into the table of all edges' usage. Returns true if any count has grown.
    fn merge_local_usage(&self, state: &mut UsageSyncState) -> bool {
        let now = (self.clock)();

        let mut counts = Vec::new();
        for (principal, budget, steps) in self.ledger.local_usage(now) {
            for (minute, usage) in steps {
                counts.push(count_to_wire(&self.process, &principal, &budget, minute, usage));
            }
        }
        state.table.merge(&v1::UsageReport { counts }, now)
    }

    /// Saves the table if it has changed, so that a restart does not reset the budgets.
    fn save(&self, state: &mut UsageSyncState) {
        let last_change = state.table.last_change_seq();
        if last_change == state.last_saved {
            return;
        }

        let bytes = state.table.to_report().encode_to_vec();
        match files::write(&self.path, &bytes) {
            Ok(()) => state.last_saved = last_change,
            Err(error) => {
                tracing::warn!(%error, "could not save budget usage; it will be lost on restart");
            }
        }
    }

    /// Makes the next report have all counts, and sends it at once. A new connection may be to a control plane that has none.
    pub(crate) fn request_full_report(&self) {
        self.sync_state.lock().report_count = 0;
        self.urgent_signal.notify_one();
    }

    /// Passes a report of this edge's budget usage to `send`, unless there is nothing to report, and then saves the usage to
    /// disk. The control plane shares the report with the other edges.
    pub(crate) fn report_and_save(&self, send: impl FnOnce(v1::UsageReport)) {
        let mut state = self.sync_state.lock();
        let has_new_counts = self.merge_local_usage(&mut state);

        // A report normally has only the changes since the previous one. Some have all counts, in
        // case the control plane has restarted.
        let is_full_report = state.report_count.is_multiple_of(REPORTS_PER_FULL_REPORT);
        let reported_up_to = if is_full_report { 0 } else { state.last_reported };
        state.report_count = state.report_count.wrapping_add(1);

        let unreported = state.table.changes_since(reported_up_to, Some(&self.process));
        if let Some((changes, last_change)) = unreported {
            state.last_reported = last_change;
            send(changes);
        }
        if has_new_counts {
            self.save(&mut state);
        }
    }
}

/// Reads the usage that is saved at `path`. A missing file gives an empty report.
fn load_saved_report(path: &Path) -> Result<v1::UsageReport, String> {
    let contents = files::read(path).map_err(|error| error.to_string())?;
    let bytes = contents.unwrap_or_default();
    v1::UsageReport::decode(bytes.as_slice()).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use writ_model::{Budget, BudgetWindow, PrincipalId, Timestamp};

    use super::*;

    const NOW: Timestamp = Timestamp(1_000_000_000_000_000);

    fn open(dir: &Path, process: &str) -> (SharedUsage, Arc<UsageLedger>) {
        let ledger = Arc::new(UsageLedger::default());
        let shared = SharedUsage::open(dir, process.into(), Arc::clone(&ledger), Arc::new(|| NOW));
        (shared, ledger)
    }

    impl SharedUsage {
        fn save_and_build_report(&self) -> Option<v1::UsageReport> {
            let mut sent = None;
            self.report_and_save(|report| sent = Some(report));
            sent
        }
    }

    #[test]
    fn a_budget_is_the_same_after_a_restart_and_at_another_edge() {
        let dir = tempfile::tempdir().expect("a directory");
        let who: PrincipalId = "user:a".parse().expect("id");
        let budget = Budget {
            principal: who.clone(),
            rule: "site.customers".parse().expect("id"),
            span: BudgetWindow::Day,
            rows_max: Some(1),
            bytes_max: None,
        };
        let totals = |ledger: &UsageLedger| {
            let account = ledger.account(&who, NOW);
            (account.leaked_bits(NOW), account.budget_usage(&budget, NOW).rows)
        };
        let (shared, ledger) = open(dir.path(), "one");
        assert_eq!(shared.save_and_build_report(), None);
        ledger.account(&who, NOW).charge_leaked_bits(NOW, 900);
        ledger.account(&who, NOW).charge_budget(&budget, NOW, 70, 0);
        let report = shared.save_and_build_report().expect("counts");
        assert_eq!(shared.save_and_build_report(), None, "told once");
        assert_eq!(totals(&ledger), (900, 70));
        drop(shared);

        let (again, ledger) = open(dir.path(), "two");
        assert_eq!(totals(&ledger), (900, 70), "after a restart");
        again.merge_report(&report);
        assert_eq!(totals(&ledger), (900, 70), "told twice, counted once");

        let elsewhere = tempfile::tempdir().expect("a directory");
        let (other, ledger) = open(elsewhere.path(), "three");
        assert_eq!(totals(&ledger), (0, 0), "control");
        other.merge_report(&report);
        assert_eq!(totals(&ledger), (900, 70), "at another edge");
    }
}
