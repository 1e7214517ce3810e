//! What the processes for SQL really have in memory. The engine asks for most of what it takes, and not for all: a window that looks a million rows
//! back keeps them unseen. Whatever else there is of that kind, statements end where all together get too large, and their runner is the largest and has grown.

use std::time::Duration;

/// What they may have together, without their program, in bytes. With ingest beside them that is less than a gigabyte.
pub(crate) const RESIDENT_BYTES_MAX: u64 = 600 * 1024 * 1024;
/// With so many bytes a process of sessions begins anew, and so does a worker.
pub(crate) const PROCESS_BYTES_MAX: u64 = 2 * RESIDENT_BYTES_MAX;
/// A statement is not ended where its runner has grown by fewer bytes while it ran: a short question beside a large one gets its answer.
pub(crate) const GROWN_BYTES_MIN: u64 = 64 * 1024 * 1024;
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(20);

/// In bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Sizes {
    /// Of the runner of a statement; 0: it was not measured yet.
    pub(crate) own: u64,
    /// Of all, where that runner is the largest; otherwise 0.
    pub(crate) all: u64,
}

/// How many bytes a process has; `None`: nobody can tell.
pub(crate) fn of(process: u32) -> Option<u64> {
    let said = std::fs::read_to_string(format!("/proc/{process}/statm")).ok()?;
    let mut pages = said.split(' ').skip(1).map(str::parse::<u64>);
    let (all, of_files) = (pages.next()?.ok()?, pages.next()?.ok()?);
    Some(all.saturating_sub(of_files) * rustix::param::page_size() as u64)
}

/// How long a process has had the processors.
pub(crate) fn busy(process: u32) -> Option<Duration> {
    let said = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // Behind its name: for itself, and in the kernel.
    let times = said.rsplit(')').next()?.split_whitespace().skip(11).take(2);
    let ticks = times.map(|ticks| ticks.parse::<u64>().ok()).sum::<Option<u64>>()?;
    Some(Duration::from_millis(ticks * 1_000 / rustix::param::clock_ticks_per_second()))
}

/// The least that its runner had while a statement ran, in bytes.
struct Least(u64);

impl Least {
    /// Whether the statement ends.
    fn is_outgrown(&mut self, now: Sizes) -> bool {
        self.0 = self.0.min(now.own);
        now.all > RESIDENT_BYTES_MAX && now.own - self.0 >= GROWN_BYTES_MIN
    }
}

/// Returns when a statement that begins now has to end.
pub(crate) async fn outgrown(sizes: impl Fn() -> Sizes) {
    let mut least = Least(u64::MAX);
    while !least.is_outgrown(sizes()) {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// At which of these sizes of its runner a statement ends while others have so much, all in MiB.
    fn ends_at(sizes: &[u64], others: u64) -> Option<u64> {
        let mut least = Least(u64::MAX);
        let now = |own: u64| Sizes { own: own << 20, all: (own + others) << 20 };
        sizes.iter().copied().find(|own| least.is_outgrown(now(*own)))
    }

    #[test]
    fn what_grew_while_all_got_too_large_ends() {
        assert_eq!(ends_at(&[100, 400, 601, 700], 0), Some(601));
        assert_eq!(ends_at(&[100, 600, 100], 0), None);
        assert_eq!(ends_at(&[900, 950, 960], 0), None, "it was large before");
        assert_eq!(ends_at(&[900, 100, 700], 0), Some(700), "it got what others gave back");
        assert_eq!(ends_at(&[20, 200, 301], 300), Some(301));
        assert_eq!(ends_at(&[20, 30, 80], 700), None, "it is another's doing");
    }
}
