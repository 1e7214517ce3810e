//! Monitors the resident memory of the SQL processes.
//!
//! DataFusion does not reserve all the memory that it uses: a window that reaches a million rows
//! back keeps them untracked. As a backstop, a statement is aborted when the total is too large,
//! and its runner is the largest and has grown.

use std::time::Duration;

/// The limit on their total resident memory, excluding the executable, in bytes. Together with
/// ingest, this stays below 1 GB.
pub const RESIDENT_BYTES_MAX: u64 = 600 * 1024 * 1024;
/// The resident size at which a session process or a worker restarts, in bytes.
pub const PROCESS_BYTES_MAX: u64 = 2 * RESIDENT_BYTES_MAX;
/// The growth of its runner below which a statement is never aborted, in bytes. This protects a
/// small query that runs next to a large one.
pub const ABORT_GROWTH_BYTES_MIN: u64 = 64 * 1024 * 1024;
/// The interval between checks of resident memory.
pub const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Resident memory sizes, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct ResidentSizes {
    /// The size of the statement's runner, or 0 if it has not been measured yet.
    pub runner: u64,
    /// The total size if that runner is the largest, and 0 otherwise.
    pub total: u64,
}

/// Returns a process's resident memory in bytes, excluding file-backed pages, or `None` if it is
/// unknown.
pub fn resident_bytes(process: u32) -> Option<u64> {
    let statm = std::fs::read_to_string(format!("/proc/{process}/statm")).ok()?;
    let mut pages = statm.split(' ').skip(1).map(str::parse::<u64>);
    let all = pages.next()?.ok()?;
    let of_files = pages.next()?.ok()?;
    Some(all.saturating_sub(of_files) * rustix::param::page_size() as u64)
}

/// Returns the CPU time that a process has used.
pub fn cpu_time(process: u32) -> Option<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // User and system time, counted from the end of the process name.
    let times = stat.rsplit(')').next()?.split_whitespace().skip(11).take(2);
    let ticks = times.map(|ticks| ticks.parse::<u64>().ok()).sum::<Option<u64>>()?;
    Some(Duration::from_millis(ticks * 1_000 / rustix::param::clock_ticks_per_second()))
}

/// The smallest size of a runner during the current statement, in bytes.
struct MemoryBaseline(u64);

impl MemoryBaseline {
    /// Returns true if the statement must be aborted.
    fn should_abort_statement(&mut self, now: ResidentSizes) -> bool {
        self.0 = self.0.min(now.runner);
        now.total > RESIDENT_BYTES_MAX && now.runner - self.0 >= ABORT_GROWTH_BYTES_MIN
    }
}

/// Waits until a statement that starts now must be aborted for its memory use.
pub async fn wait_until_over_limit(sizes: impl Fn() -> ResidentSizes) {
    let mut least = MemoryBaseline(u64::MAX);
    while !least.should_abort_statement(sizes()) {
        tokio::time::sleep(MEMORY_CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first runner size at which a statement is aborted while other processes use
    /// `others`. All sizes are in MiB.
    fn abort_size(sizes: &[u64], others: u64) -> Option<u64> {
        let mut least = MemoryBaseline(u64::MAX);
        let now = |own: u64| ResidentSizes { runner: own << 20, total: (own + others) << 20 };
        sizes.iter().copied().find(|own| least.should_abort_statement(now(*own)))
    }

    #[test]
    fn statement_is_aborted_only_if_it_grew_and_the_total_is_over_the_limit() {
        assert_eq!(abort_size(&[100, 400, 601, 700], 0), Some(601));
        assert_eq!(abort_size(&[100, 600, 100], 0), None);
        assert_eq!(abort_size(&[900, 950, 960], 0), None, "it was large before");
        assert_eq!(abort_size(&[900, 100, 700], 0), Some(700), "it got what others gave back");
        assert_eq!(abort_size(&[20, 200, 301], 300), Some(301));
        assert_eq!(abort_size(&[20, 30, 80], 700), None, "it is another's doing");
    }
}
